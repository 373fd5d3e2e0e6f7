"""Converts between protobuf requests and responses, and the objects, pages and watch events of the client."""

from dataclasses import dataclass, field

from google.protobuf.any_pb2 import Any as AnyMessage

from knarr.control.api.kind import MessageLike
from knarr.control.api.kinds import UnknownKind, type_name
from knarr.protos.knarr import cluster_pb2 as pb

PROPAGATION = {
    "": pb.DeleteOptions.PROPAGATION_UNSPECIFIED,
    "Background": pb.DeleteOptions.BACKGROUND,
    "Foreground": pb.DeleteOptions.FOREGROUND,
    "Orphan": pb.DeleteOptions.ORPHAN,
}


@dataclass
class Page[T: "MessageLike"]:
    """One page of a list. Watch from ``resource_version``; pass ``continue_token`` to get the next page."""

    items: list[T]
    resource_version: str
    continue_token: str = ""
    remaining_item_count: int = 0


@dataclass
class WatchEvent[T: "MessageLike"]:
    """A watch event, whose ``type`` is ADDED, MODIFIED, DELETED or BOOKMARK.

    A bookmark has no object, and reports that all changes up to ``resource_version`` were sent. If initial events were
    requested, ``initial_events_end`` marks the bookmark that follows them.
    """

    type: str
    object: T
    resource_version: str
    initial_events_end: bool = field(default=False)


def type_of(cls: type[MessageLike]) -> pb.TypeRef:
    """Return the API version and kind of a protobuf class. Raises UnknownKind."""
    named = type_name(cls)
    if named is None:
        raise UnknownKind(f"{cls.DESCRIPTOR.full_name} is not a kind of object")
    return pb.TypeRef(api_version=named[0], kind=named[1])


def pack(obj: MessageLike) -> AnyMessage:
    """Pack an object for a request."""
    return AnyMessage(
        type_url=f"type.googleapis.com/{obj.DESCRIPTOR.full_name}", value=obj.SerializeToString(deterministic=True)
    )


def unpack[T: "MessageLike"](cls: type[T], packed: AnyMessage) -> T:
    """Unpack an object from a response."""
    return cls.FromString(packed.value)


def page_of[T: "MessageLike"](cls: type[T], response: pb.ListResponse) -> Page[T]:
    """Convert a list response to a Page."""
    items = [unpack(cls, item) for item in response.items]
    return Page(items, response.resource_version, response.continue_token, response.remaining_item_count)


def event_of[T: "MessageLike"](cls: type[T], event: pb.WatchEvent) -> WatchEvent[T]:
    """Convert a protobuf watch event to a WatchEvent."""
    name = pb.WatchEvent.Type.Name(event.type)
    return WatchEvent(name, unpack(cls, event.object), event.resource_version, event.initial_events_end)


def delete_options(
    grace_period_seconds: int | None,
    propagation: str = "",
    uid: str = "",
    resource_version: str = "",
    dry_run: bool = False,
) -> pb.DeleteOptions:
    """Build a DeleteOptions message."""
    return pb.DeleteOptions(
        grace_period_seconds=grace_period_seconds,
        propagation=PROPAGATION[propagation],
        uid=uid,
        resource_version=resource_version,
        dry_run=dry_run,
    )
