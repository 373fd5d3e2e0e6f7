"""The actions that the kubelet can plan for a pod. Two actions with the same ``key`` never run at the same time."""

from dataclasses import dataclass

from knarr.control.kubelet.decisions.state import Limits


@dataclass(frozen=True)
class RunSandbox:
    """Start a new pod sandbox, after stopping the dead sandboxes in ``replaces``."""

    attempt: int
    replaces: tuple[str, ...] = ()

    @property
    def key(self) -> tuple[str, ...]:
        """The key that identifies this action. Actions with equal keys never run at the same time."""
        return ("sandbox",)


@dataclass(frozen=True)
class PullImage:
    """Pull the image of container ``name`` while the sandbox starts."""

    name: str

    @property
    def key(self) -> tuple[str, ...]:
        return ("pull", self.name)


@dataclass(frozen=True)
class StartContainer:
    """Create and start a container. If the container already exists, ``created`` is its ID and it is only started."""

    name: str
    attempt: int
    sandbox_id: str
    backoff_s: float = 0.0
    created: str = ""
    cycle: int = 0

    @property
    def key(self) -> tuple[str, ...]:
        return ("start", self.name)


@dataclass(frozen=True)
class ResizeContainer:
    """Change the limits of running container ``id``."""

    id: str
    name: str
    limits: Limits

    @property
    def key(self) -> tuple[str, ...]:
        return ("resize", self.id)


@dataclass(frozen=True)
class ResizePod:
    """Change the limits that the containers of sandbox ``id`` share."""

    id: str
    limits: Limits

    @property
    def key(self) -> tuple[str, ...]:
        return ("resize", self.id)


@dataclass(frozen=True)
class StopContainer:
    """Signal a container to stop, and kill it after ``grace_s`` seconds.

    ``reason`` is the message of the Killing event. ``order`` is the pod's deletion grace period, or -1 if the pod is
    not being deleted. ``after`` lists the containers that must stop before the signal is sent. If ``is_replaced`` is
    true, the container restarts regardless of the restart policy.
    """

    id: str
    name: str
    grace_s: int
    reason: str
    order: int = -1
    after: tuple[str, ...] = ()
    is_replaced: bool = False

    @property
    def key(self) -> tuple[str, ...]:
        # The grace period is included, so that a stop with a shorter one can overtake a stop in progress.
        return ("stop", self.id, str(self.order))


@dataclass(frozen=True)
class RemoveContainer:
    """Remove container ``id``."""

    id: str

    @property
    def key(self) -> tuple[str, ...]:
        return ("remove", self.id)


@dataclass(frozen=True)
class StopSandbox:
    """Stop sandbox ``id`` without removing it, so that the logs of a finished pod stay readable."""

    id: str

    @property
    def key(self) -> tuple[str, ...]:
        return ("stop", self.id)


@dataclass(frozen=True)
class RemoveSandbox:
    """Stop and remove sandbox ``id`` with all its containers."""

    id: str

    @property
    def key(self) -> tuple[str, ...]:
        return ("remove", self.id)


@dataclass(frozen=True)
class FinishPod:
    """Delete the Pod object from the API server, once its containers and sandboxes are gone."""

    @property
    def key(self) -> tuple[str, ...]:
        return ("finish",)


Action = (
    RunSandbox
    | PullImage
    | StartContainer
    | ResizeContainer
    | ResizePod
    | StopContainer
    | RemoveContainer
    | StopSandbox
    | RemoveSandbox
    | FinishPod
)
