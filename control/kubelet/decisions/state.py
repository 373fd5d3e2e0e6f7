"""A pod's sandboxes and containers as the runtime reports them: the kubelet's only source of truth about them.

The kubelet has no database. What it must remember about a container (restart count, back-off before the next restart,
hash of its spec) is written into the container's CRI metadata and annotations at creation, and a restarted kubelet
reads it back.
"""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from enum import Enum
from typing import NamedTuple

from knarr.containers import interception
from knarr.protos.cri import runtime_pb2 as cri

POD_NAME = "io.kubernetes.pod.name"
POD_NAMESPACE = "io.kubernetes.pod.namespace"
POD_UID = "io.kubernetes.pod.uid"
CONTAINER_NAME = "io.kubernetes.container.name"
HASH = "io.kubernetes.container.hash"
RESTART_COUNT = "io.kubernetes.container.restartCount"
MESSAGE_PATH = "io.kubernetes.container.terminationMessagePath"
GRACE = "io.kubernetes.pod.terminationGracePeriod"
BACKOFF = "knarr.dev/restart-backoff-seconds"
LIMITS = "knarr.dev/limits"
MEMORY_REQUEST = "knarr.dev/memory-request"
CYCLE = "knarr.dev/restart-cycle"
OWNER = "knarr.dev/kubelet"
"""The annotation that marks which kubelet owns a pod on a shared runtime. The value is the kubelet's cgroup root."""

NS = 1_000_000_000


class State(Enum):
    """A container's state (CRI ContainerState)."""

    CREATED = cri.CONTAINER_CREATED
    RUNNING = cri.CONTAINER_RUNNING
    EXITED = cri.CONTAINER_EXITED
    UNKNOWN = cri.CONTAINER_UNKNOWN


class Limits(NamedTuple):
    """The cgroup limits that an in-place resize can change. 0 means no limit."""

    cpu_shares: int
    cpu_quota: int
    memory_bytes: int


class User(NamedTuple):
    """The user identity that a container's main process started with."""

    uid: int
    gid: int
    groups: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class Container:
    """One instance (run) of a container. ``attempt`` is the restart count."""

    id: str
    name: str
    attempt: int
    sandbox_id: str
    state: State
    created_s: float = 0.0
    started_s: float = 0.0
    finished_s: float = 0.0
    exit_code: int = 0
    reason: str = ""
    message: str = ""
    image: str = ""
    image_id: str = ""
    image_ref: str = ""
    spec_hash: str = ""
    backoff_s: float = 0.0
    log_path: str = ""
    message_path: str = ""
    limits: Limits | None = None
    """The limits that the container was created with, or None if an older knarr version created it."""
    cycle: int = 0
    """How many times a RestartAllContainers rule had restarted the pod before this container was created."""
    memory_request: int | None = None
    """The container's initial memory request in bytes, or None if an older knarr version created it."""
    user: User | None = None
    """The user that the container started as, or None if the runtime does not report the user."""
    recursive_mounts: tuple[str, ...] = ()
    """The paths of the container's recursive read-only mounts."""

    @property
    def running(self) -> bool:
        return self.state is State.RUNNING

    @property
    def is_intercepted(self) -> bool:
        """Whether a host process is temporarily serving in place of the container."""
        return self.running and self.reason == interception.REASON

    @property
    def over(self) -> bool:
        """Whether the container has exited or is in an unknown state."""
        return self.state in (State.EXITED, State.UNKNOWN)

    @property
    def succeeded(self) -> bool:
        """Whether the container exited with code 0."""
        return self.state is State.EXITED and self.exit_code == 0


@dataclass(frozen=True, slots=True)
class Sandbox:
    """One pod sandbox. ``attempt`` counts the pod's sandboxes from 0."""

    id: str
    attempt: int
    ready: bool
    created_s: float = 0.0
    ips: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class PodRuntime:
    """The sandboxes and containers of one pod, both sorted newest first."""

    uid: str
    name: str = ""
    namespace: str = ""
    sandboxes: tuple[Sandbox, ...] = ()
    containers: tuple[Container, ...] = ()
    grace_s: int = 30

    @property
    def empty(self) -> bool:
        """True if the runtime has neither sandboxes nor containers of the pod."""
        return not self.sandboxes and not self.containers

    @property
    def sandbox(self) -> Sandbox | None:
        """The sandbox in which containers may run: the newest one, if it is ready."""
        newest = self.sandboxes[0] if self.sandboxes else None
        return newest if newest is not None and newest.ready else None

    @property
    def has_started_containers(self) -> bool:
        """True if a container has been started in the ready sandbox."""
        sandbox = self.sandbox
        started = (container for container in self.containers if container.state is not State.CREATED)
        return sandbox is not None and any(container.sandbox_id == sandbox.id for container in started)

    def instances(self, name: str) -> list[Container]:
        """Every instance of container ``name``, newest first, whichever sandbox it is in."""
        return [container for container in self.containers if container.name == name]

    def newest(self, name: str) -> Container | None:
        """The newest instance of container ``name``."""
        return next((container for container in self.containers if container.name == name), None)

    def in_sandbox(self, name: str) -> Container | None:
        """Return a container's newest instance if that instance is in the ready sandbox, or else None."""
        newest = self.newest(name)
        sandbox = self.sandbox
        return newest if newest is not None and sandbox is not None and newest.sandbox_id == sandbox.id else None


def sandbox_of(item: cri.PodSandbox, status: cri.PodSandboxStatus | None) -> Sandbox:
    """Build a Sandbox from CRI messages. The IP addresses are only known if ``status`` is given."""
    ips: tuple[str, ...] = ()
    if status is not None and status.network.ip:
        ips = (status.network.ip, *(extra.ip for extra in status.network.additional_ips))
    ready = (status or item).state == cri.SANDBOX_READY
    return Sandbox(item.id, item.metadata.attempt, ready, item.created_at / NS, ips)


def container_of(item: cri.Container, status: cri.ContainerStatus) -> Container:
    """Build a Container from its CRI list entry and status."""
    annotations = status.annotations
    user = status.user.linux
    return Container(
        id=status.id,
        name=status.metadata.name,
        attempt=status.metadata.attempt,
        sandbox_id=item.pod_sandbox_id,
        state=State(status.state),
        created_s=status.created_at / NS,
        started_s=status.started_at / NS,
        finished_s=status.finished_at / NS,
        exit_code=255 if status.state == cri.CONTAINER_UNKNOWN else status.exit_code,
        reason=status.reason,
        message=status.message,
        image=status.image.image,
        image_id=status.image_id or item.image_id,
        image_ref=status.image_ref,
        spec_hash=annotations.get(HASH, ""),
        backoff_s=float(annotations.get(BACKOFF, "0")),
        log_path=status.log_path,
        message_path=annotations.get(MESSAGE_PATH, ""),
        limits=Limits(*map(int, annotations[LIMITS].split())) if LIMITS in annotations else None,
        cycle=int(annotations.get(CYCLE, "0")),
        memory_request=int(annotations[MEMORY_REQUEST]) if MEMORY_REQUEST in annotations else None,
        user=User(user.uid, user.gid, tuple(user.supplemental_groups)) if status.user.HasField("linux") else None,
        recursive_mounts=tuple(mount.container_path for mount in status.mounts if mount.recursive_read_only),
    )


def pod_runtime(uid: str, sandboxes: Iterable[Sandbox], containers: Iterable[Container]) -> PodRuntime:
    """A ``PodRuntime`` with sandboxes and containers sorted newest first, by attempt and then by creation time."""
    return PodRuntime(
        uid,
        sandboxes=tuple(sorted(sandboxes, key=lambda s: (s.attempt, s.created_s), reverse=True)),
        containers=tuple(sorted(containers, key=lambda c: (c.attempt, c.created_s), reverse=True)),
    )


def with_sandbox_metadata(runtime: PodRuntime, labels: dict[str, str], annotations: dict[str, str]) -> PodRuntime:
    """Return a copy of ``runtime`` with the pod's name, namespace and grace period, read from sandbox metadata."""
    return replace(
        runtime,
        name=labels.get(POD_NAME, runtime.name),
        namespace=labels.get(POD_NAMESPACE, runtime.namespace),
        grace_s=int(annotations.get(GRACE, runtime.grace_s)),
    )
