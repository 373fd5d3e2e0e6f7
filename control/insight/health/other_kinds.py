"""Determines the health of kinds without pods, such as Nodes and PVCs. This module is pure (it does no I/O)."""

from collections.abc import Iterable
from typing import Any

from knarr.control.api import meta
from knarr.control.api.kinds import by_class
from knarr.control.api.serialization.custom_objects import content_of
from knarr.control.api.serialization.encode import encode
from knarr.control.insight.health.custom import judge_custom
from knarr.control.insight.health.pods import is_stopping
from knarr.control.insight.health.states import NOT_READY, Health, State
from knarr.protos.k8s import core_v1_pb2 as core


def judge_object(obj: Any, now: float) -> Health:
    """Return an object's health from its status. Most built-in kinds follow the conventions of custom resources."""
    if is_stopping(obj, now):
        return Health(State.TERMINATING)
    if meta.is_deleting(obj):
        return Health(State.FAILING, "Terminating", "its deletion has not finished")
    if isinstance(obj, core.Node):
        return _judge_node(obj)
    if isinstance(obj, core.PersistentVolumeClaim) and obj.status.phase == "Pending":
        return Health(State.UNKNOWN, "Pending")  # it may only be waiting for its first pod
    return judge_custom(status_json(obj), obj.metadata.generation)


def judge_with_events(health: Health, events: Iterable[core.Event]) -> Health:
    """Return the health of an object whose controller may report failures only as events.

    ``health`` is the judgment of its status. A later event or a good status supersedes a warning.
    """
    ordered = sorted(events, key=lambda event: event.lastTimestamp.seconds or event.eventTime.seconds)
    if ordered and ordered[-1].type == "Warning" and health.state in (State.UNKNOWN, State.STARTING):
        return Health(State.FAILING, f"event {ordered[-1].reason}", ordered[-1].message)
    return health


def status_json(obj: Any) -> object:
    """Return the JSON form of an object's status, or None if it has no status."""
    kind = by_class(obj)
    if kind is None or kind.custom:
        return content_of(obj).get("status")
    return encode(obj.status) if hasattr(obj, "status") else None


def _judge_node(node: core.Node) -> Health:
    if not meta.condition_is(node.status.conditions, "Ready"):
        return Health(State.FAILING, NOT_READY)
    for condition in node.status.conditions:
        if condition.type.endswith("Pressure") and condition.status == "True":
            return Health(State.FAILING, condition.type, condition.message)
    return Health(State.STOPPED, "SchedulingDisabled") if node.spec.unschedulable else Health(State.READY)
