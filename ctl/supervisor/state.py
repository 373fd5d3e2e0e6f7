"""The supervisor's state of each component, and of each connection from ``ctl``."""

from __future__ import annotations

import json
from contextlib import suppress

TYPE_CHECKING = False
if TYPE_CHECKING:
    import _socket
    from collections.abc import Callable

    from ctl.supervisor import probe
    from ctl.supervisor.part import Part


def unknown(pid: int) -> None:
    """The wait status of a process that this one has not started."""


class Child:
    """A component: its process, if it runs, and what happened to it before."""

    def __init__(self, part: Part) -> None:
        self.part = part
        self.pid = 0
        """0: it does not run."""
        self.pidfd = -1
        self.reap: Callable[[int], int | None] = unknown
        """Tells the wait status of its process, once that has ended."""
        self.is_kept = False
        """Whether to start it again whenever it ends."""
        self.is_dismissed = False
        """Whether ``ctl`` said, while it ran, that it is no longer to be kept running."""
        self.watcher: Request | None = None
        """The request that started it and waits for its end. While there is one, the component is not started again."""
        self.started_at = 0.0
        self.log_size = 0
        self.starts_at: float | None = None
        """When to start it again."""
        self.failures = self.restarts = self.hangs = 0
        self.reason = ""
        """How it ended last."""
        self.ended_at = 0.0
        """When it ended, by the wall clock."""
        self.kill_reason = ""
        """Why the supervisor killed it."""
        self.question: probe.Question | None = None
        """The question that it has not answered yet."""
        self.has_answered = False
        """Whether it has answered a question since it was started."""


class Request:
    """A connection from ``ctl``, with one request."""

    def __init__(self, connection: _socket.socket) -> None:
        self.connection = connection
        self.received = b""

    def answer(self, response: object) -> None:
        """Send an answer. If the client is gone, do nothing."""
        with suppress(OSError):
            self.connection.sendall(json.dumps(response).encode() + b"\n")
