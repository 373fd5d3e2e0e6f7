"""Pipes for splice(2), which moves a bulk transfer from socket to socket without passing its data through Python.

A pipe holds pages by reference, so a transfer costs two system calls per megabyte and no copy. It also costs two
descriptors and two extra calls per read, so only a direction that proved to be bulk gets one.
"""

import fcntl
import os

from knarr.linux import compat
from knarr.linux.constants import F_GETPIPE_SZ, F_SETPIPE_SZ, SPLICE_F_MOVE, SPLICE_F_NONBLOCK

PIPE_BYTES = 1 << 20
"""The size requested for each pipe. The kernel gives less when the user's pipe pages are used up."""

IDLE_PIPES_MAX = 32
"""Empty pipes kept for the next bulk transfer."""


class Pipe:
    """A kernel pipe and how many bytes are in it."""

    __slots__ = ("capacity", "held", "read_fd", "write_fd")

    def __init__(self) -> None:
        """Raises OSError (EMFILE) when there are no descriptors left."""
        self.read_fd, self.write_fd = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
        self.held = 0
        try:
            self.capacity: int = fcntl.fcntl(self.write_fd, F_SETPIPE_SZ, PIPE_BYTES)
        except OSError:
            self.capacity = fcntl.fcntl(self.write_fd, F_GETPIPE_SZ)

    def fill(self, fd: int) -> int:
        """Move data from ``fd`` into the pipe. Returns its size, 0 at EOF. Raises BlockingIOError, OSError."""
        moved = compat.splice(fd, self.write_fd, self.capacity, SPLICE_F_NONBLOCK | SPLICE_F_MOVE)
        self.held += moved
        return moved

    def drain_to(self, fd: int) -> None:
        """Move bytes from the pipe to ``fd``, as many as it takes. Raises BlockingIOError, OSError."""
        self.held -= compat.splice(self.read_fd, fd, self.held, SPLICE_F_NONBLOCK | SPLICE_F_MOVE)

    def close(self) -> None:
        """Drop the pipe and what is in it."""
        os.close(self.read_fd)
        os.close(self.write_fd)


class PipePool:
    """A pool that keeps a few empty pipes for reuse."""

    def __init__(self) -> None:
        self._idle: list[Pipe] = []

    def take(self) -> Pipe | None:
        """Return an empty pipe. None if no descriptors are left: copying works as well, only slower."""
        if self._idle:
            return self._idle.pop()
        try:
            return Pipe()
        except OSError:
            return None

    def give_back(self, pipe: Pipe) -> None:
        """Return a pipe; one with bytes in it is dropped with them."""
        if pipe.held or len(self._idle) >= IDLE_PIPES_MAX:
            pipe.close()
        else:
            self._idle.append(pipe)

    def close(self) -> None:
        """Close the idle pipes."""
        for pipe in self._idle:
            pipe.close()
        self._idle.clear()
