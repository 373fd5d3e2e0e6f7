"""Whether a pod can serve, and on which ports. Shared by the Endpoints and EndpointSlice controllers.

This module is pure (it does no I/O).
"""

from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import intstr_pb2

Ports = tuple[tuple[str, str, int, str], ...]
"""A sorted tuple of (name, protocol, port number, application protocol) entries."""


def serves(pod: core.Pod) -> bool:
    """Whether a pod has an address and may still respond on it."""
    return bool(pod.status.podIP) and pod.status.phase not in ("Succeeded", "Failed")


def ports_of(service: core.Service, pod: core.Pod) -> Ports:
    """Resolve the Service's target ports for a pod, omitting named ports that the pod does not have."""
    ports = []
    for port in service.spec.ports:
        number = target_port(port, pod)
        if number is not None:
            ports.append((port.name, port.protocol or "TCP", number, port.appProtocol))
    return tuple(sorted(ports))


def target_port(port: core.ServicePort, pod: core.Pod) -> int | None:
    """Resolve a Service port to a port number in ``pod``. Return None if a named target port does not exist."""
    target: intstr_pb2.IntOrString = port.targetPort
    # An IntOrString of type 1 holds a string.
    if target.type == 1:
        return _named_port(target.strVal, port.protocol or "TCP", pod)
    return target.intVal or port.port


def _named_port(name: str, protocol: str, pod: core.Pod) -> int | None:
    sidecars = [spec for spec in pod.spec.initContainers if spec.restartPolicy == "Always"]
    for spec in (*pod.spec.containers, *sidecars):
        for port in spec.ports:
            if port.name == name and (port.protocol or "TCP") == protocol:
                return port.containerPort
    return None
