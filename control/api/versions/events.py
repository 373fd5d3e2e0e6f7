"""Convert and validate events.k8s.io/v1 Events, which are stored as core/v1 Events."""

from typing import TYPE_CHECKING

from knarr.control.api.checks import names as syntax
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import events_v1_pb2 as events

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from knarr.control.api.kind import MessageLike

NAMES = {
    "regarding": "involvedObject",
    "note": "message",
    "reportingController": "reportingComponent",
    "deprecatedSource": "source",
    "deprecatedFirstTimestamp": "firstTimestamp",
    "deprecatedLastTimestamp": "lastTimestamp",
    "deprecatedCount": "count",
}
"""Maps events.k8s.io field names to their core/v1 equivalents, where the names differ."""
SAME = ("metadata", "eventTime", "series", "reportingInstance", "action", "reason", "related", "type")
FIELDS = {**NAMES, **{name: name for name in SAME}}
BYTES_MAX = {"reportingInstance": 128, "action": 128, "reason": 128, "message": 1024}


def to_stored(event: events.Event) -> core.Event:
    """Convert to an event of the core group."""
    return _copy_fields(event, core.Event(), FIELDS)


def from_stored(event: core.Event) -> events.Event:
    """Convert to an event of events.k8s.io."""
    return _copy_fields(event, events.Event(), {old: new for new, old in FIELDS.items()})


def _copy_fields[MessageT: MessageLike](source: Message, target: MessageT, names: dict[str, str]) -> MessageT:
    for field, value in source.ListFields():
        name = names[field.name]
        if field.message_type is None:
            setattr(target, name, value)
        else:  # the series are messages of two types with the same fields
            getattr(target, name).MergeFromString(value.SerializeToString())
    return target


def validate(event: events.Event, errors: FieldErrors) -> None:
    """Validate a new events.k8s.io/v1 Event."""
    if not event.eventTime.seconds:
        errors.required("eventTime")
    else:
        validate_reporter(to_stored(event), "reportingController", errors)
    _validate_series(event, errors)
    if event.type not in ("Normal", "Warning"):
        errors.invalid("type", "", f"has invalid value: {event.type}")
    for name, core_name in NAMES.items():
        if name.startswith("deprecated") and getattr(event, name) not in (0, type(getattr(event, name))()):
            errors.invalid(core_name, "", "needs to be unset")


def validate_reporter(event: core.Event, controller_field: str, errors: FieldErrors) -> None:
    """Validate the reporter, action, reason and message of an Event that has an ``eventTime``."""
    if not event.reportingComponent:
        errors.required(controller_field)
    errors.invalid_for_each(controller_field, event.reportingComponent, syntax.qualified(event.reportingComponent))
    for name, limit in BYTES_MAX.items():
        if name != "message" and not getattr(event, name):
            errors.required(name)
        elif len(getattr(event, name).encode()) > limit:
            errors.invalid(name, "", f"can have at most {limit} characters")


def _validate_series(event: events.Event, errors: FieldErrors) -> None:
    if event.HasField("series"):
        if event.series.count < 2:
            errors.invalid("series.count", "", "should be at least 2")
        if not event.series.lastObservedTime.seconds:
            errors.required("series.lastObservedTime")


def validate_update(new: events.Event, old: events.Event, errors: FieldErrors) -> None:
    """Forbid changes to anything except an Event's series and metadata."""
    if new.series != old.series or not old.HasField("series"):
        _validate_series(new, errors)
    for name, core_name in FIELDS.items():
        if name not in ("metadata", "series"):
            errors.immutable(
                name if name == "reportingController" else core_name, getattr(new, name), getattr(old, name)
            )
    if new.related == old.related:
        errors.immutable_field("related", new, old, parent="")
