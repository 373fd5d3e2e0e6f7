"""The client of the fork server (``knarr.processes.forks``), from which components are started."""

import _socket  # socket adds enumerations to this, which would take memory
import json
import os
import signal
from contextlib import suppress

from knarr.ctl.supervisor.children import writable_log
from knarr.linux import compat

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from typing import Any

    from knarr.ctl.supervisor.spec import ComponentSpec

RESPONSE_BYTES_MAX = 1 << 12


class ForkServer:
    """A handle to a fork server process. The methods remain safe to call after that process has exited."""

    def __init__(self, argv: list[str], env: Mapping[str, str]) -> None:
        """Start the fork server without waiting for it to become ready. Raises OSError."""
        self.argv = argv
        self.env = env
        self._on_loaded: list[Callable[[], None]] = []
        """One callback for each ``load`` that has no response yet."""
        self.is_ready = False
        self.connection, server_end = _socket.socketpair(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
        try:
            self._pid = compat.spawn_session(argv, env, [(os.POSIX_SPAWN_DUP2, server_end.fileno(), 0)])
        finally:
            server_end.close()

    def read_ready(self) -> bool:
        """Read the message that the server sends after imports. Returns False if it has exited."""
        self.is_ready = self._receive() is not None
        if self._on_loaded:
            self._on_loaded.pop(0)()
        return self.is_ready

    def load(self, modules: Sequence[str], then: Callable[[], None]) -> None:
        """Ask the server to import more modules. ``then`` is called when the imports finish or the server exits."""
        self._on_loaded.append(then)
        with suppress(OSError):
            self.connection.send(json.dumps({"load": modules}).encode())

    def is_compatible(self, argv: Sequence[str], env: Mapping[str, str]) -> bool:
        """Return whether the server is ready, and has the same interpreter, options and environment as the command."""
        return self.is_ready and argv[:3] == self.argv[:3] and env == self.env

    def start(self, part: ComponentSpec) -> int:
        """Fork a component, and return its pid. Returns 0 if this server cannot start the component."""
        if not self.is_compatible(part.argv, part.env):
            return 0
        response = self._request({"argv": part.argv, "log": writable_log(part.log)})
        return int(response["pid"]) if response else 0

    def reap(self, pid: int) -> int | None:
        """Return the wait status of a component that has exited, or None if the status is unknown."""
        response = self._request({"reap": pid}) if self.is_ready else None
        return int(response["status"]) if response else None

    def close(self) -> None:
        """Kill the server. The components that it has started keep running."""
        self.is_ready = False
        while self._on_loaded:
            self._on_loaded.pop()()
        if self._pid:
            self.connection.close()
            os.kill(self._pid, signal.SIGKILL)  # it may still import modules, and has nothing to save
            os.waitpid(self._pid, 0)
            self._pid = 0

    def _request(self, request: Mapping[str, Any]) -> dict[str, Any] | None:
        while self._on_loaded:  # responses come in order
            self.read_ready()
        with suppress(OSError):
            self.connection.send(json.dumps(request).encode())
            return self._receive()
        return None

    def _receive(self) -> dict[str, Any] | None:
        with suppress(OSError):
            if response := self.connection.recv(RESPONSE_BYTES_MAX):
                return dict(json.loads(response))
        self.is_ready = False
        return None
