"""Describes a pod as a Compose container, so that ``ps``, ``ls`` and ``port`` need only one implementation."""

import time

from knarr.containers.docker_responses import ContainerSummary, Port
from knarr.control.insight.health.pods import judge_pod_container
from knarr.ctl.lib.printing.formatting import ago
from knarr.ctl.projects.engine.containers import Container
from knarr.formats.units import human_duration
from knarr.linux.host_access import shift_port
from knarr.protos.k8s.core_v1_pb2 import ContainerStatus, Pod


class PodContainer(Container):
    """A pod presented as a Compose container. Without root, host ports below ``lowest_port`` are shifted upward."""

    def __init__(self, pod: Pod, labels: dict[str, str], lowest_port: int = 0) -> None:
        spec = pod.spec.containers[0]
        status = status_of(pod)
        self.pod = pod
        self.exit_code = status.state.terminated.exitCode
        self.health = ""
        state, text = _describe_state(status)
        if state == "running" and spec.HasField("readinessProbe"):
            # As in Docker, a container is not unhealthy before its health check has used all of its retries.
            probe = spec.readinessProbe
            is_new = time.time() - status.state.running.startedAt.seconds < probe.periodSeconds * probe.failureThreshold
            is_failing = not is_new and judge_pod_container(pod, status, time.time()).is_problem
            unready = "unhealthy" if is_failing else "starting"
            self.health = "healthy" if status.ready else unready
            text += " (health: starting)" if self.health == "starting" else f" ({self.health})"
        summary = ContainerSummary(
            Id=container_id(pod) or pod.metadata.uid.replace("-", ""),
            Names=[f"/{pod.metadata.name}"],
            Image=spec.image,
            ImageID=status.imageID,
            Command=" ".join([*spec.command, *spec.args]),
            Created=pod.metadata.creationTimestamp.seconds,
            Ports=_published_ports(pod, lowest_port) if state == "running" else [],
            Labels=labels,
            State=state,
            Status=text,
            Mounts=[],
            HostConfig={},
            NetworkSettings={"Networks": {}},
        )
        super().__init__(summary)


def status_of(pod: Pod) -> ContainerStatus:
    """Return the status of the service's container, which is empty until the kubelet reports it."""
    name = pod.spec.containers[0].name
    return next((status for status in pod.status.containerStatuses if status.name == name), ContainerStatus())


def container_id(pod: Pod) -> str:
    """Return the runtime's ID of the service's container, or an empty string if it has not been created."""
    return status_of(pod).containerID.rpartition("/")[2]


def _describe_state(status: ContainerStatus) -> tuple[str, str]:
    """Return Docker's name for a container's state, and the text of the column STATUS."""
    if status.state.HasField("running"):
        return "running", f"Up {human_duration(time.time() - status.state.running.startedAt.seconds)}"
    for name, state in (("exited", status.state), ("restarting", status.lastState)):
        if state.HasField("terminated"):
            end = state.terminated
            return name, f"{name.title()} ({end.exitCode}) {ago(end.finishedAt.seconds * 10**9)}"
    return "created", "Created"


def _published_ports(pod: Pod, lowest_port: int) -> list[Port]:
    return [
        Port(
            IP=port.hostIP or "0.0.0.0",
            PrivatePort=port.containerPort,
            PublicPort=shift_port(port.hostPort, lowest_port),
            Type=port.protocol.lower(),
        )
        for port in pod.spec.containers[0].ports
        if port.hostPort
    ]
