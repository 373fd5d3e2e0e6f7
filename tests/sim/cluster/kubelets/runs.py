"""What has really happened to the containers of a node. The invariants compare the kubelet's acts with this."""

from dataclasses import dataclass, field

from sim.runtime.processes import Process

from knarr.protos.k8s import core_v1_pb2 as core


@dataclass(eq=False)
class Run:
    """One run of a container. ``pod`` is the latest version of its pod at the start. Times are the world's."""

    process: Process
    pod: core.Pod
    started_at: float
    is_unconfirmed: bool
    """Whether the kubelet lost its connection during the start, so that it cannot know when the start takes effect."""
    kubelet: object
    """The process of the kubelet that started the container."""
    exited_at: float | None = None
    terminated_at: float | None = None
    """When the container first got SIGTERM."""
    is_lost: bool = False
    """Whether the container died with its pod's supervisor."""
    failing: dict[str, float] = field(default_factory=dict)
    """The time until which each probe or hook fails, by its command."""
    passed: dict[str, float] = field(default_factory=dict)
    """When each probe or hook first succeeded, by its command."""
    failed: dict[str, float] = field(default_factory=dict)
    """When each probe or hook first failed, by its command."""

    def __post_init__(self):
        self.id = self.process.record.id
        self.sandbox_id = self.process.record.sandbox_id
        self.uid = self.pod.metadata.uid
        self.name = self.process.config.metadata.name
        self.attempt = self.process.config.metadata.attempt
        self.image = self.process.config.image.user_specified_image
        self.spec = spec_of(self.pod, self.name)
        self.is_regular = any(spec.name == self.name for spec in self.pod.spec.containers)
        self.is_init = any(spec.name == self.name for spec in self.pod.spec.initContainers)
        self.is_sidecar = self.is_init and self.spec.restartPolicy == "Always"

    def __str__(self):
        return f"container {self.pod.metadata.name}#{self.uid[:4]}/{self.name}.{self.attempt}"

    @property
    def is_running(self):
        return self.exited_at is None

    @property
    def exit_code(self):
        """The exit code that the runtime reports."""
        return 255 if self.is_lost else self.process.exit_code


def spec_of(pod, name):
    """Return the spec of a regular, init or ephemeral container, or None if this version of the pod lacks it."""
    ephemeral = (container.ephemeralContainerCommon for container in pod.spec.ephemeralContainers)
    specs = (*pod.spec.initContainers, *pod.spec.containers, *ephemeral)
    return next((spec for spec in specs if spec.name == name), None)


def statuses_of(pod):
    """Return the statuses of all containers of a pod, by name."""
    status = pod.status
    entries = (*status.initContainerStatuses, *status.containerStatuses, *status.ephemeralContainerStatuses)
    return {entry.name: entry for entry in entries}
