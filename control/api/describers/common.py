"""Sections that the descriptions of several kinds share. One level of indentation is two spaces."""

from __future__ import annotations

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
    """The header: name, namespace, ``extra``, labels and annotations."""
    meta = obj.metadata
    lines = [f"Name:\t{meta.name}"]
    if meta.namespace:
        lines.append(f"Namespace:\t{meta.namespace}")
    return [*lines, *extra, *mapping("Labels", meta.labels), *mapping("Annotations", visible_annotations(meta))]


def controlled_by(obj: ApiObject) -> Lines:
    """The object that controls this one; nothing if there is none."""
    owner = next((reference for reference in obj.metadata.ownerReferences if reference.controller), None)
    return [f"Controlled By:\t{owner.kind}/{owner.name}"] if owner else []


HIDDEN = {"kubectl.kubernetes.io/last-applied-configuration"}


def visible_annotations(meta: ObjectMeta) -> dict[str, str]:
    """The annotations, without those that only repeat the object's content."""
    return {key: value for key, value in meta.annotations.items() if key not in HIDDEN}


def mapping(title: str, pairs: Mapping[str, str], separator: str = "=", between: str | None = None) -> Lines:
    """A line ``Labels:  a=b`` with further pairs below it, or ``<none>``. Annotations use ``key: value``."""
    join = between or (": " if title == "Annotations" else separator)
    items = [f"{key}{join}{pairs[key]}" for key in sorted(pairs)] or [NONE]
    return [f"{title}:\t{items[0]}", *(f"\t{item}" for item in items[1:])]


mark: ContextVar[str] = ContextVar("mark", default="")
"""If set, times are not formatted: this marker delimits their seconds and format, so the client can localize them."""


def local(seconds: int, form: str) -> str:
    """Format a time in the local time zone. ``form`` is a ``strftime`` format."""
    if marker := mark.get():
        return f"{marker}{seconds} {form}{marker}"
    return time.strftime(form, time.localtime(seconds))


def timestamp(instant: Time | MicroTime) -> str:
    """``Tue, 24 Nov 2026 14:00:00 +0000``, in the local time zone; ``<unset>`` for none."""
    if not instant.seconds:
        return UNSET
    return local(instant.seconds, "%a, %d %b %Y %H:%M:%S %z")


def events(items: Sequence[core.Event] | None, now_s: float) -> Lines:
    """The Events section; nothing if ``items`` is None, which means that events are not shown."""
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
    """A title such as ``Limits:`` with a line per resource below; nothing if there are none."""
    if not resources:
        return []
    return [f"{title}:", *(f"  {name}:\t{resources[name].string}" for name in sorted(resources))]


def table(rows: Sequence[Sequence[str]]) -> Lines:
    """A table with a header, a line of dashes under each of its words, and rows, indented by one level."""
    rule = ["-" * len(word) for word in rows[0]]
    return ["  " + "\t".join(row) for row in (rows[0], rule, *rows[1:])]


Describe = Callable[..., Lines]
