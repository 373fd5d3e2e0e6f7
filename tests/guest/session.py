"""The host side of ``agent.sh``: sends commands as lines, and receives their output followed by their exit status."""

import base64
import secrets
import select
import shlex
import socket
import time
from collections.abc import Callable, Mapping, Sequence


class GuestDied(Exception):
    """The guest exited or did not respond in time; the message includes the end of its console output."""


class Session:
    """One connection to a guest's agent, from its greeting until the guest powers off."""

    def __init__(self, port: socket.socket, deadline: float) -> None:
        self._port = port
        self._deadline = deadline
        self._take_until(b"ready\n", lambda data: None)

    def run(
        self, command: Sequence[str], cwd: str, environment: Mapping[str, str], write: Callable[[bytes], object]
    ) -> int:
        """Run ``command`` to completion, streaming its output to ``write``. Returns the exit status."""
        mark = secrets.token_hex(8)
        exports = "".join(f"export {name}={shlex.quote(value)}\n" for name, value in environment.items())
        script = f"{exports}cd {shlex.quote(cwd)} || exit 126\nexec {shlex.join(command)}\n"
        self._port.sendall(f"{mark} {base64.b64encode(script.encode()).decode()}\n".encode())
        self._take_until(b"\0%s " % mark.encode(), write)
        status: list[bytes] = []
        self._take_until(b"\n", status.append)
        return int(b"".join(status))

    def wait_for_shutdown(self) -> None:
        """Wait until the guest is off."""
        while self._receive():
            pass

    def _take_until(self, mark: bytes, write: Callable[[bytes], object]) -> None:
        """Forward the data before ``mark``. A possible prefix of the mark is buffered until more data arrives."""
        buffer = b""
        while mark not in buffer:
            partial = next((size for size in range(len(mark) - 1, 0, -1) if buffer.endswith(mark[:size])), 0)
            if len(buffer) > partial:
                write(buffer[: len(buffer) - partial])
            buffer = buffer[len(buffer) - partial :]
            received = self._receive()
            if not received:
                raise GuestDied("the guest ended before its command did")
            buffer += received
        before, _, after = buffer.partition(mark)
        if before:
            write(before)
        self._early = after

    def _receive(self) -> bytes:
        early, self._early = self._early, b""
        if early:
            return early
        ready, _, _ = select.select([self._port], [], [], max(self._deadline - time.monotonic(), 0))
        if not ready:
            raise GuestDied("the guest was stopped: its time was over")
        try:
            return self._port.recv(1 << 16)
        except ConnectionResetError:
            return b""

    _early = b""
    """The bytes that came after the last mark."""
