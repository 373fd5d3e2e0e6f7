"""Build events, and define the event reasons that other components read."""

from typing import TYPE_CHECKING

from knarr.control.api.kinds import by_message
from knarr.protos.k8s import core_v1_pb2 as core

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject

REFUSED = "ConnectionRefused"
"""The event reason used when none of a Service's pods accepted a connection from the proxy."""
PORT_IN_USE = "PortInUse"
"""The event reason used when a proxy cannot open a Service port because another process is using the port."""
LISTEN_FAILED = "ListenFailed"
"""The event reason used when a proxy cannot open a Service port, although the port is not in use."""
LISTENING = "Listening"
"""The event reason used when a proxy opens a port that it had earlier failed to open."""
FIRST_CONNECTION = "FirstConnection"
"""The reason of the event that records a proxy's first connection to a pod, for ``ctl trace``."""
SCHEDULED = "Scheduled"
"""The event reason used when the scheduler has chosen a node for a pod."""


def reference_to(obj: ApiObject, field_path: str = "") -> core.ObjectReference:
    """Return a reference to ``obj``. ``field_path`` can point to a part of it, such as ``spec.containers{web}``."""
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
