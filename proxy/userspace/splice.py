"""Pipes for splice(2), which moves data between sockets without copying it through Python.

Splicing takes two system calls per megabyte, but each pipe needs two descriptors and adds overhead to small reads. So a
connection gets a pipe only after it has started to transfer data in bulk.
"""

import fcntl
import os

from knarr.linux.constants import F_GETPIPE_SZ, F_SETPIPE_SZ, SPLICE_F_MOVE, SPLICE_F_NONBLOCK
from knarr.linux.libc import syscall

PIPE_BYTES = 1 << 20
"""The capacity to request for each pipe. If the user's pipe quota is used up, the default size is kept."""

IDLE_PIPES_MAX = 32
"""The maximum number of empty pipes to keep for reuse."""


class Pipe:
    """A kernel pipe and how many bytes are in it."""

    __slots__ = ("capacity", "held", "read_fd", "write_fd")

    def __init__(self) -> None:
        """Create the pipe. Raises OSError (EMFILE) if there are no file descriptors left."""
        self.read_fd, self.write_fd = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
        self.held = 0
        try:
            self.capacity: int = fcntl.fcntl(self.write_fd, F_SETPIPE_SZ, PIPE_BYTES)
        except OSError:
            self.capacity = fcntl.fcntl(self.write_fd, F_GETPIPE_SZ)

    def fill(self, fd: int) -> int:
        """Move data from ``fd`` into the pipe, and return the number of bytes moved, or 0 at EOF.

        Raises BlockingIOError or OSError.
        """
        moved = syscall("splice", fd, None, self.write_fd, None, self.capacity, SPLICE_F_NONBLOCK | SPLICE_F_MOVE)
        self.held += moved
        return moved

    def drain_to(self, fd: int) -> None:
        """Move as much data from the pipe to ``fd`` as it accepts. Raises BlockingIOError or OSError."""
        self.held -= syscall("splice", self.read_fd, None, fd, None, self.held, SPLICE_F_NONBLOCK | SPLICE_F_MOVE)

    def close(self) -> None:
        """Close the pipe, discarding any data in it."""
        os.close(self.read_fd)
        os.close(self.write_fd)


class PipePool:
    """A pool that keeps a few empty pipes for reuse."""

    def __init__(self) -> None:
        self._idle: list[Pipe] = []

    def take(self) -> Pipe | None:
        """Return an empty pipe, or None if there are no file descriptors left."""
        if self._idle:
            return self._idle.pop()
        try:
            return Pipe()
        except OSError:
            return None

    def give_back(self, pipe: Pipe) -> None:
        """Return a pipe to the pool, or close it if it still contains data or the pool is full."""
        if pipe.held or len(self._idle) >= IDLE_PIPES_MAX:
            pipe.close()
        else:
            self._idle.append(pipe)

    def close(self) -> None:
        """Close the idle pipes."""
        for pipe in self._idle:
            pipe.close()
        self._idle.clear()
