"""The actions that a plan consists of. The executor performs them."""

from dataclasses import dataclass

from knarr.control.kubelet.decisions.state import Limits


@dataclass(frozen=True)
class RunSandbox:
    """Start sandbox ``attempt``, after stopping the dead sandboxes in ``replaces``."""

    attempt: int
    replaces: tuple[str, ...] = ()

    @property
    def key(self) -> tuple[str, ...]:
        """Actions with equal keys never run at the same time."""
        return ("sandbox",)


@dataclass(frozen=True)
class PullImage:
    """Pull the image of container ``name`` while the sandbox starts."""

    name: str

    @property
    def key(self) -> tuple[str, ...]:
        """See RunSandbox."""
        return ("pull", self.name)


@dataclass(frozen=True)
class StartContainer:
    """Create and start instance ``attempt`` of container ``name``. ``created``: its id, if it only needs starting."""

    name: str
    attempt: int
    sandbox_id: str
    backoff_s: float = 0.0
    created: str = ""
    cycle: int = 0

    @property
    def key(self) -> tuple[str, ...]:
        """See RunSandbox."""
        return ("start", self.name)


@dataclass(frozen=True)
class ResizeContainer:
    """Change the limits of running container ``id``."""

    id: str
    name: str
    limits: Limits

    @property
    def key(self) -> tuple[str, ...]:
        """See RunSandbox."""
        return ("resize", self.id)


@dataclass(frozen=True)
class ResizePod:
    """Change the limits that the containers of sandbox ``id`` share."""

    id: str
    limits: Limits

    @property
    def key(self) -> tuple[str, ...]:
        """See RunSandbox."""
        return ("resize", self.id)


@dataclass(frozen=True)
class StopContainer:
    """Signal container ``id`` to stop, and kill it after ``grace_s`` seconds. ``reason`` is the Killing event's text.

    ``order``: the grace period of the pod's deletion; -1 if the pod is not being deleted. ``after``: ids of the
    containers that stop between its preStop hook and its signal. ``is_replaced``: it restarts under any policy.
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
        """Contains ``order``: a stop with a shorter grace period may run while the first stop is still in progress."""
        return ("stop", self.id, str(self.order))


@dataclass(frozen=True)
class RemoveContainer:
    """Remove container ``id``."""

    id: str

    @property
    def key(self) -> tuple[str, ...]:
        """See RunSandbox."""
        return ("remove", self.id)


@dataclass(frozen=True)
class StopSandbox:
    """Stop sandbox ``id`` without removing it, so that the logs of a finished pod stay readable."""

    id: str

    @property
    def key(self) -> tuple[str, ...]:
        """See RunSandbox."""
        return ("stop", self.id)


@dataclass(frozen=True)
class RemoveSandbox:
    """Stop and remove sandbox ``id`` with all its containers."""

    id: str

    @property
    def key(self) -> tuple[str, ...]:
        """See RunSandbox."""
        return ("remove", self.id)


@dataclass(frozen=True)
class FinishPod:
    """Delete the pod's object from the API: the runtime has nothing left of the deleted pod."""

    @property
    def key(self) -> tuple[str, ...]:
        """See RunSandbox."""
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
