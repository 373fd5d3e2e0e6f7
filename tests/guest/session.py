"""The host's end of ``agent.sh``: commands go in as lines, their output comes back, then their exit status."""

import base64
import secrets
import select
import shlex
import socket
import time
from collections.abc import Callable, Mapping, Sequence


class GuestDied(Exception):
    """The guest ended or did not answer in time; the text has the end of its console."""


class Session:
    """One connection to the agent of a guest, from its greeting to the end of the guest."""

    def __init__(self, port: socket.socket, deadline: float) -> None:
        self._port = port
        self._deadline = deadline
        self._take_until(b"ready\n", lambda data: None)

    def run(
        self, command: Sequence[str], cwd: str, environment: Mapping[str, str], write: Callable[[bytes], object]
    ) -> int:
        """Run ``command`` to its end; ``write`` gets its output as it comes. Returns the exit status."""
        mark = secrets.token_hex(8)
        exports = "".join(f"export {name}={shlex.quote(value)}\n" for name, value in environment.items())
        script = f"{exports}cd {shlex.quote(cwd)} || exit 126\nexec {shlex.join(command)}\n"
        self._port.sendall(f"{mark} {base64.b64encode(script.encode()).decode()}\n".encode())
        self._take_until(b"\0%s " % mark.encode(), write)
        status: list[bytes] = []
        self._take_until(b"\n", status.append)
        return int(b"".join(status))

    def wait_for_end(self) -> None:
        """Wait until the guest is off."""
        while self._receive():
            pass

    def _take_until(self, mark: bytes, write: Callable[[bytes], object]) -> None:
        """Pass on what comes before ``mark``. What may be a part of the mark is held back until more has come."""
        held = b""
        while mark not in held:
            kept = next((size for size in range(len(mark) - 1, 0, -1) if held.endswith(mark[:size])), 0)
            if len(held) > kept:
                write(held[: len(held) - kept])
            held = held[len(held) - kept :]
            received = self._receive()
            if not received:
                raise GuestDied("the guest ended before its command did")
            held += received
        before, _, after = held.partition(mark)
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
