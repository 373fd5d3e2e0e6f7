"""The pipe on the container engine's stdin, which announces work and shows whether the engine is still responsive.

The engine's main loop discards whatever is in the pipe, at least four times a minute. A request to its API would not do
as a liveness probe, because it would keep an idle engine from exiting.
"""

import asyncio
import fcntl
import os
import sys
import termios
from contextlib import suppress

from knarr.processes import liveness

PROBE_INTERVAL_S = 15.0
_WORK = b"\n"
_PROBE = b"?"


class EnginePipe:
    """The stdin pipe that successive engine processes share. This class counts the bytes that they read."""

    def __init__(self) -> None:
        self.stdin, self._writer = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
        self._written = 0
        self._hangs = 0
        """The number of engine processes that have hung since the last successful liveness probe."""

    def announce_work(self) -> None:
        """Notify the engine that there is work. If no engine is running, the next one gets the notification."""
        self._write(_WORK)

    def has_work(self) -> bool:
        """Return whether work was announced that no process has seen. Call this only while no process is running."""
        with suppress(BlockingIOError):
            if _WORK in os.read(self.stdin, self._unread()):
                self.announce_work()
                return True
        return False

    async def until_hung(self, pid: int) -> str:
        """Probe the new engine process ``pid`` until it is considered hung, and return the reason for killing it."""
        read_at_start = self._bytes_read()
        while True:
            await asyncio.sleep(PROBE_INTERVAL_S)
            read = self._bytes_read()
            self._write(_PROBE)
            silence = liveness.Silence(pid)
            while self._bytes_read() == read:
                silence.count()
                if liveness.is_hung(silence.effective_s, read > read_at_start, self._hangs):
                    self._hangs += 1
                    return silence.describe_kill()
                await asyncio.sleep(liveness.CHECK_INTERVAL_S)
            self._hangs = 0

    def _write(self, byte: bytes) -> None:
        with suppress(BlockingIOError):  # the pipe is full, so one more byte would add nothing
            self._written += os.write(self._writer, byte)

    def _unread(self) -> int:
        return int.from_bytes(fcntl.ioctl(self.stdin, termios.FIONREAD, bytes(4)), sys.byteorder)

    def _bytes_read(self) -> int:
        return self._written - self._unread()
