"""Build events, and define the event reasons that other components read."""

from __future__ import annotations

from typing import TYPE_CHECKING

from knarr.control.api.kinds import by_message
from knarr.protos.k8s import core_v1_pb2 as core

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject

REFUSED = "ConnectionRefused"
"""A proxy found that no pod of a service accepted a connection."""
PORT_IN_USE = "PortInUse"
"""A proxy cannot open a port of a Service, because another process has it. The message names that process."""
LISTEN_FAILED = "ListenFailed"
"""A proxy cannot open a port of a Service for another reason."""
LISTENING = "Listening"
"""A proxy has opened a port for which it had reported PortInUse or ListenFailed."""
FIRST_CONNECTION = "FirstConnection"
"""A proxy has opened the first connection to a pod, at ``eventTime``. ``ctl trace`` shows it."""
SCHEDULED = "Scheduled"
"""The scheduler has chosen a node for a pod."""


def reference_to(obj: ApiObject, field_path: str = "") -> core.ObjectReference:
    """A reference to ``obj``, or with ``field_path`` to a part of it (``spec.containers{web}``)."""
    kind = by_message(obj)
    metadata = obj.metadata
    reference = core.ObjectReference(
        kind=kind.kind,
        apiVersion=kind.api_version,
        namespace=metadata.namespace,
        name=metadata.name,
        uid=metadata.uid,
        resourceVersion=metadata.resourceVersion,
    )
    if field_path:
        reference.fieldPath = field_path
    return reference


def new_event(
    reference: core.ObjectReference, type_: str, reason: str, message: str, at: float, component: str
) -> core.Event:
    """Build the first occurrence of an event that ``component`` reports about an object at time ``at``."""
    event = core.Event(involvedObject=reference, type=type_, reason=reason, message=message, count=1)
    event.metadata.namespace = reference.namespace or "default"
    event.metadata.name = f"{reference.name}.{int(at * 1e9):x}"
    event.source.component = event.reportingComponent = component
    event.firstTimestamp.seconds = event.lastTimestamp.seconds = int(at)
    return event


def scheduled(pod: core.Pod, node: str, at: float) -> core.Event:
    """Build the event that reports which node the scheduler has chosen for ``pod``."""
    message = f"Successfully assigned {pod.metadata.namespace}/{pod.metadata.name} to {node}"
    return new_event(reference_to(pod), "Normal", SCHEDULED, message, at, pod.spec.schedulerName)
