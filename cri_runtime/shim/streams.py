"""Copies a container's output to its log and to attached clients, without blocking."""

import errno
import fcntl
import os

from knarr.cri_runtime.shim.logs import Framer, LogFile
from knarr.cri_runtime.shim.loop import WRITE, Loop
from knarr.linux.constants import F_GETPIPE_SZ, F_SETPIPE_SZ

CHUNK_BYTES = 64 << 10
ATTACH_BACKLOG_BYTES = 1 << 20
"""How far an attached client may fall behind before it is dropped. See ``Output.attach`` for the exception."""


class Output:
    """One stream (``stdout``, ``stderr``) of one container."""

    def __init__(self, loop: Loop, framer: Framer, fd: int, log: LogFile | None, keep: bool = False) -> None:
        """Start reading from ``fd``.

        With ``keep``, early output is replayed to the first client that attaches, unless it exceeds
        ATTACH_BACKLOG_BYTES or the client attaches with ``patient``.
        """
        self._loop = loop
        self._fd = fd
        self._log = log
        self._framer = framer
        self._missed: bytearray | None = bytearray() if keep else None
        self._attached: list[int] = []
        self._blocking_fds: set[int] = set()  # those of _attached that the container waits for
        self._held: dict[int, bytes] = {}  # the unsent data of each; meanwhile the container's output is not read
        os.set_blocking(fd, False)
        loop.watch(fd, self._pump)

    def attach(self, fd: int, patient: bool = False) -> None:
        """Copy future output to the pipe ``fd``, closing it at EOF or when its reader disconnects or lags.

        With ``patient``, a slow reader blocks the container instead of being dropped.
        """
        os.set_blocking(fd, False)
        if patient:
            self._blocking_fds.add(fd)
        try:
            fcntl.fcntl(fd, F_SETPIPE_SZ, ATTACH_BACKLOG_BYTES)
        except OSError:
            pass  # not a pipe, or above the limit for pipes: it keeps its size
        self._attached.append(fd)
        missed, self._missed = self._missed, None
        if missed and not patient:
            self._copy(fd, bytes(missed))

    def finish(self) -> None:
        """Read what is still in the pipe, end the log's last line and close everything.

        Another process may hold the pipe and write forever, so read no more than a full pipe holds.
        """
        remaining = _capacity(self._fd)
        while remaining > 0 and (taken := self._pump()):
            remaining -= taken
        self._close()
        # The early output was kept until now, because a client can attach after the stream has ended.
        self._missed = None
        self._drop_finished()

    def _pump(self) -> int:
        """Read and forward one chunk of output. Return its length, or 0 if nothing was available."""
        try:
            data = os.read(self._fd, CHUNK_BYTES)
        except BlockingIOError:
            return 0
        except OSError as err:
            if err.errno != errno.EIO:  # EIO: the last process on the terminal is gone
                raise
            data = b""
        if not data:
            self._close()
            return 0
        if self._log:
            entries = self._framer.feed(data)
            if entries:
                self._log.append(entries)
        if self._missed is not None:
            self._missed += data
            if len(self._missed) > ATTACH_BACKLOG_BYTES:
                self._missed = None
        for fd in list(self._attached):
            self._copy(fd, data)
        return len(data)

    def _copy(self, fd: int, data: bytes) -> None:
        if fd in self._held:  # the container has exited: the rest of its output waits as well
            self._held[fd] += data
            return
        rest = _write(fd, data)
        if rest and fd in self._blocking_fds:
            self._hold(fd, rest)
        elif rest is None or rest:
            self._drop(fd)

    def _hold(self, fd: int, rest: bytes) -> None:
        """Pause reading the container's output until ``rest`` has been written to ``fd``."""
        self._held[fd] = rest
        self._loop.forget(self._fd)
        self._loop.watch(fd, lambda: self._resume(fd), WRITE)

    def _resume(self, fd: int) -> None:
        rest = _write(fd, self._held[fd])
        if rest:
            self._held[fd] = rest
            return
        del self._held[fd]
        self._loop.forget(fd)
        if rest is None or self._fd < 0:
            self._drop(fd)
        if self._fd >= 0 and not self._held:
            self._loop.watch(self._fd, self._pump)

    def _drop(self, fd: int) -> None:
        self._attached.remove(fd)
        self._blocking_fds.discard(fd)
        os.close(fd)

    def _close(self) -> None:
        if self._fd < 0:
            return
        self._loop.forget(self._fd)
        os.close(self._fd)
        self._fd = -1
        if self._log:
            tail = self._framer.finish()
            if tail:
                self._log.append(tail)
        self._drop_finished()

    def _drop_finished(self) -> None:
        """Close the pipes of the clients that have no unsent data."""
        for fd in [fd for fd in self._attached if fd not in self._held]:
            self._drop(fd)


def _capacity(fd: int) -> int:
    """Return the capacity of a pipe in bytes, or an upper bound for a terminal."""
    if fd < 0:
        return 0
    try:
        return fcntl.fcntl(fd, F_GETPIPE_SZ)
    except OSError:
        return ATTACH_BACKLOG_BYTES


def _write(fd: int, data: bytes) -> bytes | None:
    """Write without blocking. Return the unwritten bytes, or None if the reader has disconnected."""
    try:
        return data[os.write(fd, data) :]
    except BlockingIOError:
        return data
    except OSError:
        return None
