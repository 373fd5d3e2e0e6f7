"""Detects pods and Services that rely on features of real kind nodes that knarr lacks.

This module is pure (it does no I/O).
"""

from collections.abc import Iterator

from knarr.containers.component_records import NAMESPACE
from knarr.containers.kind.boundary import COMPONENT_PORTS, why_unread
from knarr.control.api import meta
from knarr.protos.k8s import core_v1_pb2 as core

CONTAINERD_PATHS = ("/run/containerd", "/var/run/containerd", "/var/lib/containerd")


def needs_of_pod(pod: core.Pod) -> Iterator[str]:
    """Yield a message for each node feature that a pod needs but knarr lacks.

    Pods with the same controller get the same messages.
    """
    owner = meta.controller_of(pod)
    name = f"{owner.kind} {pod.metadata.namespace}/{owner.name}" if owner else f"Pod {meta.key(pod)}"
    for path in filter(None, (volume.volumeSource.hostPath.path for volume in pod.spec.volumes)):
        if reason := why_unread(path):
            yield f"{name} mounts {path}, but {reason}"
        elif path.startswith(CONTAINERD_PATHS):
            yield f"{name} mounts {path}, but the runtime serves only CRI, and lacks containerd's own API and files"
    contexts = [container.securityContext for container in (*pod.spec.initContainers, *pod.spec.containers)]
    if pod.spec.hostPID and any(context.privileged for context in contexts):
        yield f"{name} is privileged and sets hostPID, but process 1 is that of the host, and not that of the node"
    if pod.spec.hostNetwork and any("NET_ADMIN" in context.capabilities.add for context in contexts):
        yield f"{name} administers the node's network, but the traffic of other pods does not pass through it"


def needs_of_service(service: core.Service) -> Iterator[str]:
    """Yield a message for each closed control plane port that a monitoring Service points to."""
    if service.metadata.namespace != NAMESPACE or service.spec.clusterIP != "None":
        return
    for port in service.spec.ports:
        if component := COMPONENT_PORTS.get(port.port):
            yield f"Service {meta.key(service)} expects {component} at port {port.port}, but that port is closed"
