"""Builds the specs and statuses of the pods that represent host processes, such as the API server."""

import hashlib
from dataclasses import dataclass

from knarr.containers.component_records import IMAGE_PREFIX, NAMESPACE, ComponentRecord
from knarr.control.api import meta
from knarr.control.api.pods.staticpods import HASH, SOURCE
from knarr.protos.k8s import core_v1_pb2 as core


@dataclass(frozen=True)
class Run:
    """A running process of a component. It is ready once it accepts connections."""

    id: str
    started_s: int
    is_ready: bool = False


def component_of(pod: core.Pod) -> str:
    """Return the name of the cluster component that a pod's image refers to, or "" for an ordinary pod."""
    if pod.metadata.namespace != NAMESPACE or len(pod.spec.containers) != 1:
        return ""
    image: str = pod.spec.containers[0].image
    return image.removeprefix(IMAGE_PREFIX) if image.startswith(IMAGE_PREFIX) else ""


def static_pod(record: ComponentRecord) -> core.Pod:
    """Return a kubeadm-style static pod for a control plane component. The pod's UID changes with the command line."""
    digest = hashlib.sha256(repr(record).encode()).hexdigest()[:32]
    metadata = {
        "name": f"{record.mirror}-{record.node}",
        "namespace": NAMESPACE,
        "uid": digest,
        "labels": {"component": record.mirror, "tier": "control-plane"},
        "annotations": {SOURCE: "file", HASH: digest},
    }
    container = {
        "name": record.mirror,
        "image": IMAGE_PREFIX + record.name,
        "imagePullPolicy": "Never",
        "command": record.command,
    }
    spec = {
        "nodeName": record.node,
        "hostNetwork": True,
        "priorityClassName": "system-node-critical",
        "tolerations": [{"operator": "Exists", "effect": "NoExecute"}],
        "containers": [container],
    }
    return core.Pod(metadata=metadata, spec=spec)


def with_status(pod: core.Pod, run: Run | None, node_ip: str) -> core.Pod:
    """Return a copy of the pod whose status reflects a component's process.

    ``run`` is None if the component is stopped.
    """
    result: core.Pod = meta.copy_of(pod)
    status = result.status
    status.phase = "Running"
    status.observedGeneration = pod.metadata.generation
    if not status.HasField("startTime"):
        status.startTime.CopyFrom(pod.metadata.creationTimestamp)
    if status.hostIP != node_ip:
        status.hostIP = status.podIP = node_ip
        for addresses in (status.hostIPs, status.podIPs):
            del addresses[:]
            addresses.add(ip=node_ip)
    if not status.containerStatuses:
        spec = pod.spec.containers[0]
        status.containerStatuses.add(name=spec.name, image=spec.image, imageID="", restartCount=0)
    container = status.containerStatuses[0]
    _set_state(container, run)
    for condition in ("PodReadyToStartContainers", "Initialized", "PodScheduled"):
        meta.set_pod_condition(result, condition, "True")
    for condition in ("ContainersReady", "Ready"):
        meta.set_pod_condition(result, condition, str(container.ready), "" if container.ready else "ContainersNotReady")
    return result


def _set_state(container: core.ContainerStatus, run: Run | None) -> None:
    container.ready = run is not None and run.is_ready
    container.started = run is not None
    if run is None:
        message = "the component is not running: 'ctl status' shows why"
        container.state.CopyFrom(core.ContainerState(waiting={"reason": "ComponentStopped", "message": message}))
        return
    if container.containerID not in ("", run.id):
        container.restartCount += 1
    if container.containerID != run.id or not container.state.HasField("running"):
        container.containerID = run.id
        container.state.CopyFrom(core.ContainerState(running={"startedAt": {"seconds": run.started_s}}))
