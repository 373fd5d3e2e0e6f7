"""Sections that the descriptions of several kinds share. One level of indentation is two spaces."""

import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextvars import ContextVar
from typing import TYPE_CHECKING

from knarr.control.api.printers.common import NONE, UNSET, age

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject
    from knarr.protos.k8s import core_v1_pb2 as core
    from knarr.protos.k8s.meta_v1_pb2 import MicroTime, ObjectMeta, Time
    from knarr.protos.k8s.resource_pb2 import Quantity

Lines = list[str]


def indent_lines(level: int, lines: Iterable[str]) -> Lines:
    """Indent lines by ``level`` levels."""
    return [f"{'  ' * level}{line}" for line in lines]


def head(obj: ApiObject, *extra: str) -> Lines:
    """Format an object's name, namespace, labels and annotations. The ``extra`` lines go before the labels."""
    meta = obj.metadata
    lines = [f"Name:\t{meta.name}"]
    if meta.namespace:
        lines.append(f"Namespace:\t{meta.namespace}")
    return [*lines, *extra, *mapping("Labels", meta.labels), *mapping("Annotations", visible_annotations(meta))]


def controlled_by(obj: ApiObject) -> Lines:
    """Return the "Controlled By" line, or no lines if the object has no controller."""
    owner = next((reference for reference in obj.metadata.ownerReferences if reference.controller), None)
    return [f"Controlled By:\t{owner.kind}/{owner.name}"] if owner else []


HIDDEN = {"kubectl.kubernetes.io/last-applied-configuration"}


def visible_annotations(meta: ObjectMeta) -> dict[str, str]:
    """Return all annotations except kubectl's last-applied-configuration."""
    return {key: value for key, value in meta.annotations.items() if key not in HIDDEN}


def mapping(title: str, pairs: Mapping[str, str], separator: str = "=", between: str | None = None) -> Lines:
    """Format a titled list of key-value pairs, one pair per line. An empty mapping is shown as ``<none>``."""
    join = between or (": " if title == "Annotations" else separator)
    items = [f"{key}{join}{pairs[key]}" for key in sorted(pairs)] or [NONE]
    return [f"{title}:\t{items[0]}", *(f"\t{item}" for item in items[1:])]


mark: ContextVar[str] = ContextVar("mark", default="")
"""The delimiter for timestamp placeholders.

If it is set, times are written as placeholders, which the client then formats in its own time zone.
"""


def local(seconds: int, form: str) -> str:
    """Format a time in the local time zone. ``form`` is a ``strftime`` format."""
    if marker := mark.get():
        return f"{marker}{seconds} {form}{marker}"
    return time.strftime(form, time.localtime(seconds))


def timestamp(instant: Time | MicroTime) -> str:
    """Format a time in the local time zone, such as ``Tue, 24 Nov 2026 14:00:00 +0000``, or return ``<unset>``."""
    if not instant.seconds:
        return UNSET
    return local(instant.seconds, "%a, %d %b %Y %H:%M:%S %z")


def events(items: Sequence[core.Event] | None, now_s: float) -> Lines:
    """Format the Events section. If ``items`` is None, the section is omitted."""
    if items is None:
        return []
    if not items:
        return [f"Events:\t{NONE}"]
    rows = [("Type", "Reason", "Age", "From", "Message"), ("----", "------", "----", "----", "-------")]
    rows += [(e.type, e.reason, _age_cell(e, now_s), _source(e), _message(e)) for e in items]
    return ["Events:", *("  " + "\t".join(row) for row in rows)]


def _age_cell(event: core.Event, now_s: float) -> str:
    first = event.firstTimestamp if event.firstTimestamp.seconds else event.eventTime
    last = event.series.lastObservedTime if event.HasField("series") else event.lastTimestamp
    count = event.series.count if event.HasField("series") else event.count
    latest = age(last if last.seconds else first, now_s)
    return f"{latest} (x{count} over {age(first, now_s)})" if count > 1 else latest


def _message(event: core.Event) -> str:
    """The event's message, prefixed with the field path that it refers to."""
    field_path = event.involvedObject.fieldPath
    return f"{field_path}: {event.message.strip()}" if field_path else str(event.message.strip())


def _source(event: core.Event) -> str:
    return str(event.source.component or event.reportingComponent)


def quantities(title: str, resources: Mapping[str, Quantity]) -> Lines:
    """Format a section such as ``Limits:`` with one line per resource. An empty section is omitted."""
    if not resources:
        return []
    return [f"{title}:", *(f"  {name}:\t{resources[name].string}" for name in sorted(resources))]


def table(rows: Sequence[Sequence[str]]) -> Lines:
    """Format an indented table. The first row is the header, and is underlined with dashes."""
    rule = ["-" * len(word) for word in rows[0]]
    return ["  " + "\t".join(row) for row in (rows[0], rule, *rows[1:])]


Describe = Callable[..., Lines]
