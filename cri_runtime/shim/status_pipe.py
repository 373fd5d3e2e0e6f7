"""Reads the status pipe of a new process: the socket that it has as descriptor 3 until it calls exec."""

import socket
from collections.abc import Callable

from knarr.cri_runtime.shim import messages
from knarr.cri_runtime.shim.loop import Loop

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.cri_runtime.shim.messages import Message


def _noop() -> None:
    pass


class StatusPipe:
    """Receives the reports of one process.

    ``error`` is what failed, in the form for ``cri_runtime.shim.failures.complete_error``. ``child_pid`` is the pid
    of the process that continues in place of the first, or that reported the failure, or -1. Other processes may obtain
    the socket, so an unexpected message closes it.
    """

    def __init__(self, loop: Loop, sock: socket.socket, on_end: Callable[[], None]) -> None:
        self.error: Message | None = None
        self.child_pid = -1
        self._loop = loop
        self._socket = sock
        self._on_end = on_end
        self._reader = messages.Reader(sock, ancillary=messages.CREDENTIALS_BYTES)
        sock.setblocking(False)
        loop.watch(sock.fileno(), self.read_reports)

    def read_reports(self) -> None:
        """Read all pending status reports, and call ``on_end()`` once at EOF.

        EOF means that the program is running, unless an error was reported.
        """
        while self._socket.fileno() >= 0:
            try:
                for message, _ in self._reader.receive():
                    self._handle(message)
            except BlockingIOError:
                return
            except Exception:  # EOF, or garbage from another process
                self._reader.close()
                self._loop.forget(self._socket.fileno())
                self._socket.close()
                on_end, self._on_end = self._on_end, _noop  # no reference cycle: free the memory at once
                on_end()

    def _handle(self, message: Message) -> None:
        if self.error is not None or ("error" not in message and self.child_pid >= 0):
            # Endless messages would block the supervisor.
            raise messages.ProtocolError("unexpected message after the last report")
        if self.child_pid < 0:
            self.child_pid = self._reader.sender
        if "error" in message:
            self.error = {name: str(message["error"][name]) for name in ("step", "path", "text")}

    def finish(self) -> None:
        """Read the remaining reports after the process has exited, and refuse further data from other processes."""
        if self._socket.fileno() >= 0:
            self._socket.shutdown(socket.SHUT_RD)
            self.read_reports()
