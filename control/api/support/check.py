"""Find the unsupported settings of an object, and describe the gaps of fields.

The search visits only the fields below which something can be reported. So a pod's environment, probes and labels cost
nothing, and neither does a kind without gaps.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from typing import TYPE_CHECKING, Any, NamedTuple

from knarr.control.api.serialization.decode import class_of
from knarr.control.api.serialization.fields import Field, fields_of
from knarr.control.api.support.implemented import IMPLEMENTED, PASSIVE, parse_table
from knarr.control.api.support.unsupported import GAPS, LIMITS, NO_EFFECT, Gap

if TYPE_CHECKING:
    from knarr.control.api.kind import MessageDescriptor, MessageLike
    from knarr.control.api.meta import ApiObject

UNLISTED = Gap("", NO_EFFECT)
"""The gap of a field that is in no table."""


@dataclass(frozen=True)
class Finding:
    """An unsupported setting. ``path`` is its place in the object, ``field`` its name in the tables."""

    path: str
    field: str
    gap: Gap

    @property
    def detail(self) -> str:
        """What is unsupported, and what happens instead."""
        return f"{self.gap.case + ' is ' if self.gap.case else ''}not supported by knarr: {self.gap.effect}"

    def __str__(self) -> str:
        return f"{self.path}: {self.detail}"


class _Step(NamedTuple):
    """How to check a field. ``descends``: whether its messages can contain findings."""

    name: str
    field: Field
    gaps: tuple[Gap, ...]
    descends: bool


def table_name(full_name: str) -> str:
    """The name of a message in the tables: ``core.Pod``, or ``autoscalingv2.MetricSpec`` if its version is not v1."""
    group, version, name = full_name.split(".")[-3:]
    return f"{group}{'' if version == 'v1' else version}.{name}"


@cache
def _implemented_fields() -> frozenset[str]:
    return frozenset(name for table in IMPLEMENTED.values() for name in parse_table(table))


@cache
def _passive() -> frozenset[str]:
    return frozenset(parse_table(PASSIVE))


@cache
def _gaps() -> dict[str, tuple[Gap, ...]]:
    by_field: dict[str, tuple[Gap, ...]] = {}
    for gap in GAPS:
        for name in gap.fields.split():
            by_field[name] = (*by_field.get(name, ()), gap)
    return by_field


def classify_fields(
    descriptor: MessageDescriptor,
) -> Iterator[tuple[str, Field, tuple[Gap, ...], MessageDescriptor | None]]:
    """For each field of a message: its table name, the field, its gaps, and its message if the tables cover that too.

    Nothing below a passive or unsupported field needs an entry, and neither does a status: components write it.
    """
    for field in fields_of(descriptor).ordered:
        name = f"{table_name(descriptor.full_name)}.{field.name}"
        if field.name == "status" and field.message:
            continue
        gaps = _gaps().get(name, ())
        inner = None
        if name in _implemented_fields() or field.name in ("metadata", "spec"):
            inner = class_of(field.message).DESCRIPTOR if field.message else None
        elif name not in _passive() and all(gap.is_partial for gap in gaps):
            gaps = (*gaps, UNLISTED)
        yield name, field, gaps, inner if inner is not None and not fields_of(inner).special else None


@cache
def _can_report(descriptor: MessageDescriptor) -> bool:
    """Whether the message, or one in it, has a gap. Messages may contain themselves."""
    seen = {descriptor}
    pending = [descriptor]
    while pending:
        for _, _, gaps, inner in classify_fields(pending.pop()):
            if gaps:
                return True
            if inner is not None and inner not in seen:
                seen.add(inner)
                pending.append(inner)
    return False


@cache
def _steps(descriptor: MessageDescriptor) -> dict[Any, _Step]:
    """The fields of a message that need a check, by their descriptors."""
    steps = (
        _Step(name, field, gaps, inner is not None and _can_report(inner))
        for name, field, gaps, inner in classify_fields(descriptor)
    )
    return {descriptor.fields_by_name[step.field.name]: step for step in steps if step.gaps or step.descends}


def find_unsupported(obj: ApiObject) -> list[Finding]:
    """The unsupported settings of an object of a built-in kind."""
    findings: list[Finding] = []
    _search(obj, "", findings)
    return findings


def _search(message: MessageLike, prefix: str, findings: list[Finding]) -> None:
    steps = _steps(message.DESCRIPTOR)
    if not steps:
        return
    for descriptor, value in message.ListFields():
        if (step := steps.get(descriptor)) is None:
            continue
        field = step.field
        path = prefix + field.json
        if step.gaps:
            findings += _check_field(message, value, step, path)
        if not step.descends:
            continue
        if field.repeated or field.map:
            for key, item in sorted(value.items()) if field.map else enumerate(value):
                _search(item, f"{path}[{key}].", findings)
        else:
            _search(value, prefix if field.inline else f"{path}.", findings)


def _check_field(message: MessageLike, value: Any, step: _Step, path: str) -> list[Finding]:
    """The first gap that applies to the field, or to each of its annotations."""
    by_path: dict[str, Finding] = {}
    for gap in step.gaps:
        if gap.annotation:
            is_set = gap.annotation in value.annotations
        elif gap is UNLISTED:  # nothing is known of its default, so an explicit zero or an empty message counts
            is_set = step.field.pointer or bool(step.field.message) or bool(value)
        else:
            is_set = _has_content(value)
        if is_set and (gap.applies is None or gap.applies(message)):
            place = f"{path}.annotations[{gap.annotation}]" if gap.annotation else path
            by_path.setdefault(place, Finding(place, step.name, gap))
    return list(by_path.values())


def _has_content(value: object) -> bool:
    """Whether a value is more than zero or an empty message. Charts often contain ``seLinuxOptions: {}``."""
    if hasattr(value, "ListFields"):
        return any(_has_content(inner) for _, inner in value.ListFields())
    return bool(value)


def describe_support(message: str, field: str) -> str:
    """The sentences about gaps and limits that follow the description of a field. ``message`` is a full name."""
    name = f"{table_name(message)}.{field}"
    sentences = [f" In knarr, {LIMITS[name]}."] if name in LIMITS else []
    for gap in _gaps().get(name, ()):
        subject = gap.case or "this field"
        if gap.annotation:
            subject = (
                f"{gap.case} in the annotation {gap.annotation}" if gap.case else f"the annotation {gap.annotation}"
            )
        sentences.append(f" knarr {'refuses' if gap.is_refused else 'does not support'} {subject}: {gap.effect}.")
    return "".join(sentences)
