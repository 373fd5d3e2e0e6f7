"""Lists the events of an object."""

from typing import TYPE_CHECKING, Any

from knarr.control.api.kinds import by_name
from knarr.control.api.pods.staticpods import MIRROR
from knarr.control.commands.listing import list_all

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject
    from knarr.control.client import Client
    from knarr.protos.k8s import core_v1_pb2 as core


def event_sort_key(event: core.Event) -> tuple[int, int, str]:
    """Return a key that sorts events by their last occurrence, and then by name."""
    stamps: list[Any] = [event.lastTimestamp, event.series.lastObservedTime, event.eventTime, event.firstTimestamp]
    seconds, nanos = max(((stamp.seconds, stamp.nanos) for stamp in stamps), default=(0, 0))
    return seconds, nanos, event.metadata.name


def selector_for(kind: str, name: str, namespace: str = "", uid: str = "") -> str:
    """The field selector for events about one object."""
    fields = {"kind": kind, "name": name, "namespace": namespace, "uid": uid}
    return ",".join(f"involvedObject.{key}={value}" for key, value in fields.items() if value)


async def events_about(client: Client, obj: ApiObject, kind: str) -> list[core.Event]:
    """The events about one object, oldest first."""
    meta = obj.metadata
    uid = meta.annotations.get(MIRROR, meta.uid)  # events of a static pod are about itself, not its mirror
    selector = selector_for(kind, meta.name, meta.namespace, "" if kind == "Node" else uid)
    events = await list_all(client, by_name("events"), meta.namespace, field_selector=selector)
    return sorted(events, key=event_sort_key)
