"""The supervisor's state of each component, and of each connection from ``ctl``."""

from __future__ import annotations

import json
from contextlib import suppress

TYPE_CHECKING = False
if TYPE_CHECKING:
    import _socket
    from collections.abc import Callable

    from knarr.ctl.supervisor import probe
    from knarr.ctl.supervisor.spec import ComponentSpec


def unknown_status(pid: int) -> None:
    """The wait status of a process that this one has not started."""


class Child:
    """A component: its process, if it runs, and what happened to it before."""

    def __init__(self, part: ComponentSpec) -> None:
        self.part = part
        self.pid = 0
        """0 if it is not running."""
        self.pidfd = -1
        self.reap: Callable[[int], int | None] = unknown_status
        """Returns the wait status of its process, once that has exited."""
        self.should_restart = False
        """Whether to restart it whenever it exits."""
        self.is_removed = False
        """Whether ``ctl`` removed it from the supervised components while it was running."""
        self.watcher: Request | None = None
        """The request that started it and waits for its exit. While there is one, the component is not restarted."""
        self.started_at = 0.0
        self.log_size = 0
        self.starts_at: float | None = None
        """When to start it again."""
        self.failures = self.restarts = self.hangs = 0
        self.reason = ""
        """How it last exited."""
        self.ended_at = 0.0
        """When it exited, by the wall clock."""
        self.kill_reason = ""
        """Why the supervisor killed it."""
        self.pending_probe: probe.LivenessProbe | None = None
        """The probe that it has not responded to yet."""
        self.has_responded = False
        """Whether it has responded to a probe since it was started."""


class Request:
    """A connection from ``ctl``, with one request."""

    def __init__(self, connection: _socket.socket) -> None:
        self.connection = connection
        self.received = b""

    def respond(self, response: object) -> None:
        """Send a response. If the client is gone, do nothing."""
        with suppress(OSError):
            self.connection.sendall(json.dumps(response).encode() + b"\n")
