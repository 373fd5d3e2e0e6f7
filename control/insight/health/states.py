"""The states of an object's health. This module is pure (it does no I/O)."""

from enum import StrEnum
from typing import NamedTuple


class State(StrEnum):
    """The health of an object, ordered from worst to best."""

    FAILING = "failing"
    UNREACHABLE = "unreachable"
    """The pod's node is not ready, so the pod's status may be outdated."""
    PENDING = "pending"
    """The object cannot run until something else changes, for example because no node has room for a pod."""
    UNKNOWN = "unknown"
    """The status shows neither success nor failure."""
    STARTING = "starting"
    TERMINATING = "terminating"
    STOPPED = "stopped"
    """The user has stopped the object, or has not started it."""
    COMPLETED = "completed"
    READY = "ready"

    @property
    def rank(self) -> int:
        """A sort key that puts the worst state first."""
        return list(State).index(self)


class Health(NamedTuple):
    """The state of an object, and the reason for it."""

    state: State
    reason: str = ""
    """A machine-readable reason for the state, such as ``ImagePullBackOff``."""
    message: str = ""
    """Details for the user, which are often quoted from the status."""
    part: str = ""
    """The name of the container, pod or Job that causes the object's state, if any."""

    @property
    def is_problem(self) -> bool:
        """Whether the object needs the user's attention."""
        return self.state in (State.FAILING, State.UNREACHABLE, State.PENDING)

    @property
    def is_good(self) -> bool:
        """Whether the object is ready or has completed."""
        return self.state in (State.READY, State.COMPLETED)

    def describe(self) -> str:
        """Return the reason and the message on one line, or the state if there is neither."""
        text = ": ".join(filter(None, (self.reason, self.message)))
        return " ".join(text.split()) or self.state.value


CRASHED = "Crashed"
"""The ``Health.reason`` for a container that has failed and will not be restarted."""
CRASH_LOOP = "CrashLoop"
"""The ``Health.reason`` for a container that is waiting to be restarted, or is running between repeated crashes."""
NOT_READY = "NotReady"
"""The ``Health.reason`` for a running container that does not pass its probe or health check."""
