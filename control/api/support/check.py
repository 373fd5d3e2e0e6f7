"""Find the settings in an object that knarr does not support.

For speed, the search skips every field whose type cannot contain an unsupported setting, such as a pod's environment
variables and labels.
"""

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
"""The result for a field that is missing from the support tables. Such a field is reported as having no effect."""


@dataclass(frozen=True)
class Finding:
    """An unsupported setting at ``path`` in an object. ``field`` is a name such as ``core.PodSpec.schedulingGroup``."""

    path: str
    field: str
    gap: Gap

    @property
    def detail(self) -> str:
        """A description of the unsupported setting and of what knarr does instead."""
        return f"{self.gap.case + ' is ' if self.gap.case else ''}not supported by knarr: {self.gap.effect}"

    def __str__(self) -> str:
        return f"{self.path}: {self.detail}"


class _Step(NamedTuple):
    """The checks to run on one field. ``descends`` is true if nested messages must be searched too."""

    name: str
    field: Field
    gaps: tuple[Gap, ...]
    descends: bool


def table_name(full_name: str) -> str:
    """Shorten a protobuf message name for the support tables, such as ``core.Pod`` or ``autoscalingv2.MetricSpec``."""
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
    """Yield (name, field, unsupported features, nested type) for each field of a message, except its status.

    The nested type is None if the field's contents need no classification, for example because the whole field is
    unsupported.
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
    """Return whether a message type can contain an unsupported setting at any depth."""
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
    """Return the checks to run on a protobuf message's fields, keyed by field descriptor."""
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
    """Return the findings for one field. Only the first match is kept for the field, and for each annotation."""
    by_path: dict[str, Finding] = {}
    for gap in step.gaps:
        if gap.annotation:
            is_set = gap.annotation in value.annotations
        elif gap is UNLISTED:  # nothing is known of its default, so an explicit zero or an empty message counts
            is_set = step.field.pointer or bool(step.field.message) or bool(value)
        else:  # even an explicit zero can restrict access, as a directory mode of 0 does
            is_set = _has_content(value) or (gap.is_refused and step.field.pointer)
        if is_set and (gap.applies is None or gap.applies(message)):
            place = f"{path}.annotations[{gap.annotation}]" if gap.annotation else path
            by_path.setdefault(place, Finding(place, step.name, gap))
    return list(by_path.values())


def _has_content(value: object) -> bool:
    """Return whether a value has any non-zero content.

    Helm charts often set empty values like ``seLinuxOptions: {}``.
    """
    if hasattr(value, "ListFields"):
        return any(_has_content(inner) for _, inner in value.ListFields())
    return bool(value)


def describe_support(message: str, field: str) -> str:
    """Return notes on knarr's limitations to append to a field's documentation. ``message`` is a full protobuf name."""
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
