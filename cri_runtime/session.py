"""The interface between the owner of a process (``pod/sessions.py``) and the streaming server, which relays its
streams."""

import asyncio
import os
from contextlib import suppress
from typing import Protocol

from knarr.processes.subprocesses import wait_readable

DISCARD_PAUSE_S = 0.002
"""The pause after each chunk of discarded output, so that a process that writes endlessly takes little CPU time."""


class Session(Protocol):
    """The streams of one process, as non-blocking descriptors that the session owns. With a terminal, ``stdin`` and
    ``stdout`` may be the same descriptor, and ``stderr`` is None."""

    stdin: int | None
    stdout: int | None
    stderr: int | None
    tty: bool
    detaches_at_eof: bool
    """Whether EOF on the client's input ends the session, instead of being passed to the process."""

    def resize(self, width: int, height: int) -> None:
        """Set the terminal's size, in characters."""

    def close_stdin(self) -> None:
        """Close ``stdin``, which is None afterwards. Does nothing for a terminal, whose input has no EOF."""

    async def wait(self) -> int:
        """Wait for the process to exit, and return its exit code."""

    def close(self) -> None:
        """Close the streams. The process keeps running: it reads EOF on its input, and its output is discarded."""

    def hang_up(self) -> None:
        """Close the streams, including a command's terminal, so that the kernel sends SIGHUP to its processes."""


async def discard(fd: int) -> None:
    """Read and discard output until EOF, so that a process without a client neither blocks nor gets SIGPIPE."""
    while True:
        await wait_readable(fd)
        try:
            with suppress(BlockingIOError):
                if not os.read(fd, 64 << 10):
                    return
        except OSError:  # the last process on a terminal has exited
            return
        await asyncio.sleep(DISCARD_PAUSE_S)
