"""Explains an object from its status and events, for custom resources and other kinds without dedicated checks.

This module is pure (it does no I/O).
"""

import json
from collections.abc import Iterator
from typing import Any

from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import (
    ago,
    build_response,
    builtin_kind,
    kind_name,
    namespace_flag,
    object_arg,
    sentence,
)
from knarr.control.insight.health.custom import NO_STATUS, OUTDATED, conditions_of
from knarr.control.insight.health.other_kinds import judge_with_events, status_json
from knarr.control.insight.health.states import Health, State
from knarr.control.insight.object_health import health_of
from knarr.protos.knarr import insight_pb2 as pb

FIELDS_MAX = 12
"""How many conditions and fields of a status are shown."""
TEXT_MAX = 300
PHRASES = {
    State.FAILING: "reports a problem",
    State.STARTING: "is not ready yet",
    State.STOPPED: "is paused or stopped",
    State.READY: "reports that it is healthy",
}


def why_reported(obj: Any, cluster: ClusterView) -> pb.WhyResponse:
    """Explain an object from its status and events. If they do not reveal its health, just quote the status."""
    # Kubernetes warns about conflicting writes to Endpoints, and then retries them without another event.
    events = [] if builtin_kind(obj) == "Endpoints" else cluster.events(obj)
    health = judge_with_events(health_of(obj, cluster), events)
    warnings = [event for event in events if event.type == "Warning"][-3:]
    name = f"{kind_name(obj)} {obj.metadata.name}"
    reasons = [f"{ago(event.lastTimestamp, cluster.now)}: {sentence(event.message)}" for event in warnings]
    if builtin_kind(obj) and (health.is_good or health.reason in ("", NO_STATUS)):
        return build_response(obj, f"{name} reports no problems.", reasons, is_problem=False)

    fields = list(_describe_status(status_json(obj)))
    if len(fields) > FIELDS_MAX:
        fields[FIELDS_MAX:] = [f"Its status has {len(fields) - FIELDS_MAX} more entries."]
    show = f"ctl get {object_arg(obj)}{namespace_flag(obj)} -o yaml", "show its spec and its whole status"
    summary = sentence(f"{name} {_shorten(_describe_health(health))}")
    steps = [] if health.is_good else [show]
    response = build_response(obj, summary, map(_shorten, [*fields, *reasons]), steps, is_problem=health.is_problem)
    response.is_progressing = health.state is State.STARTING
    if health.state is State.UNKNOWN:
        response.not_checked.append("health (its status does not show it)")
    if health.reason == OUTDATED:
        response.observations.append(health.message)
    return response


def _describe_health(health: Health) -> str:
    if health.reason == NO_STATUS:
        return "has no status: either its kind has none, or no controller has processed it"
    if health.reason == OUTDATED:
        return f"has a change that its controller has not processed: {health.message}"
    text = PHRASES.get(health.state, "has a status that cannot be judged")
    if health.reason:
        text += f" ({health.reason})"
    return f"{text}: {health.message}" if health.message and not health.is_good else text


def _describe_status(status: object) -> Iterator[str]:
    conditions = conditions_of(status)
    for condition in conditions:
        details = [str(condition[key]) for key in ("reason", "message") if condition.get(key)]
        yield ": ".join([f"{condition['type']}={condition.get('status', '')}", *details])
    if isinstance(status, dict):
        for field, value in status.items():
            if field != "conditions" or not conditions:
                yield f"status.{field}: {json.dumps(value, ensure_ascii=False)}"
    elif status:
        yield f"status: {json.dumps(status, ensure_ascii=False)}"


def _shorten(text: str) -> str:
    line = " ".join(text.split())
    return line if len(line) <= TEXT_MAX else f"{line[:TEXT_MAX]}..."
