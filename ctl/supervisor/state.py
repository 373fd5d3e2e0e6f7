"""The supervisor's state of each component, and of each connection from ``ctl``."""

import json
from contextlib import suppress

TYPE_CHECKING = False
if TYPE_CHECKING:
    import _socket
    from collections.abc import Callable

    from knarr.ctl.supervisor import probe
    from knarr.ctl.supervisor.spec import ComponentSpec


def unknown_status(pid: int) -> None:
    """Return None, because the wait status of a process that is not our child cannot be read."""


class Child:
    """The supervisor's state for one component, including its process and its restart history."""

    def __init__(self, part: ComponentSpec) -> None:
        self.part = part
        self.pid = 0
        """The component's pid, or 0 if it is not running."""
        self.pidfd = -1
        self.reap: Callable[[int], int | None] = unknown_status
        """A function that returns the process's wait status after it has exited."""
        self.should_restart = False
        """Whether the component is restarted whenever it exits."""
        self.is_removed = False
        """Whether ``ctl`` has asked the supervisor to stop supervising this component."""
        self.watcher: Request | None = None
        """The client connection that started the component. Automatic restarts are suspended while it is open."""
        self.started_at = 0.0
        self.log_size = 0
        self.starts_at: float | None = None
        """The monotonic time of the next scheduled restart, if any."""
        self.failures = self.restarts = self.hangs = 0
        self.reason = ""
        """A description of how the component last exited."""
        self.ended_at = 0.0
        """The Unix time of the component's last exit."""
        self.kill_reason = ""
        """The reason why the supervisor killed the component, or an empty string."""
        self.pending_probe: probe.LivenessProbe | None = None
        """The liveness probe that the component has not answered yet, if any."""
        self.has_responded = False
        """Whether the component has answered a liveness probe since it was started."""


class Request:
    """A connection from ``ctl``, with one request."""

    def __init__(self, connection: _socket.socket) -> None:
        self.connection = connection
        self.received = b""

    def respond(self, response: object) -> None:
        """Send a response. If the client is gone, do nothing."""
        with suppress(OSError):
            self.connection.sendall(json.dumps(response).encode() + b"\n")
