"""Moves a container's descriptors from a file of the image to that file's copy in the writable layer.

overlayfs does this inside the kernel. Without it, a reader would never see a later change, and would take its locks on
a file that all containers of the image share.
"""

import os
import stat
from collections.abc import Callable
from contextlib import suppress

from knarr.cri_runtime.ptrace_isolation.descriptors import by_process, link_of
from knarr.cri_runtime.ptrace_isolation.paths import UnionPaths
from knarr.cri_runtime.ptrace_isolation.union import Node
from knarr.cri_runtime.syscalls.results import Injection, NewDescriptor, Steps
from knarr.cri_runtime.syscalls.threads import Thread, Threads
from knarr.cri_runtime.syscalls.walk import INT
from knarr.linux import procfs
from knarr.linux.constants import AT_FDCWD, O_PATH

_SLOTS = 65521


class OpenOriginals:
    """The files that a container has opened in its image. ``send_on_errand`` makes a thread execute calls."""

    def __init__(self, paths: UnionPaths, threads: Threads, send_on_errand: Callable[[Thread, Steps], None]) -> None:
        self._paths = paths
        self._threads = threads
        self._send_on_errand = send_on_errand
        self._opened = bytearray(_SLOTS)
        """A flag for each original that has ever been opened, indexed by its inode number modulo the size.

        Copying a file without the flag needs no search. If two files share a flag, that only costs a needless search.
        """
        self._moving: set[tuple[int, int]] = set()
        """The pid and the number of each descriptor that one of the process's threads is moving."""
        paths.union.on_copy = self._on_copy

    def note(self, node: Node) -> None:
        """Record that an original is about to be opened."""
        self._opened[node.st.st_ino % _SLOTS] = True

    def open(self, thread: Thread, node: Node, opening: Steps) -> Steps:
        """Run the steps that open an original, and move the new descriptor if the file is copied in the meantime."""
        original = node.host
        if (fd := (yield from opening)) >= 0 and original in self._paths.union.copies:
            with suppress(OSError):  # the copy has already been removed
                yield from self._move(thread, fd, original, _hold(node.upper))
        return fd

    def lock(self, thread: Thread, call: str, fd: int, *args: int) -> Steps | None:
        """Handle flock(2), or a command of fcntl(2) for locks. A file of the image is copied first."""
        original = link_of(thread, fd & INT)
        found = self._paths.path_of(original)
        if not found or found[2]:
            return None
        node = self._paths.descriptor(thread, fd).node
        if not node.mount.workspace:  # the file has been removed, or has no writable layer
            return None
        return self._lock_copy(thread, original, _hold(self._paths.union.copy_up(node).upper), call, fd & INT, *args)

    def _lock_copy(self, thread: Thread, original: bytes, copy: NewDescriptor, call: str, fd: int, *args: int) -> Steps:
        # Move all descriptors first, because closing one of them would release the process's record locks.
        for name in os.listdir(f"/proc/{thread.tid}/fd"):
            yield from self._move(thread, int(name), original, copy)
        return (yield call, fd, *args)

    def _on_copy(self, node: Node) -> None:
        if not self._opened[node.st.st_ino % _SLOTS] or not stat.S_ISREG(node.st.st_mode):
            return
        original, copy = node.lowers[0], _hold(node.upper)
        for members, links in by_process(self._threads):
            if fds := [fd for fd, link in links.items() if link == original]:
                for thread in members:  # any of them may be the next to use the descriptor
                    self._send_on_errand(thread, self._move_all(thread, fds, original, copy))

    def _move_all(self, thread: Thread, fds: list[int], original: bytes, copy: NewDescriptor) -> Steps:
        for fd in fds:
            yield from self._move(thread, fd, original, copy)
        return 0

    def _move(self, thread: Thread, fd: int, original: bytes, copy: NewDescriptor) -> Injection[None]:
        key = thread.identity.pid, fd
        while key in self._moving:
            yield ("sched_yield",)
        if link_of(thread, fd) != original:
            return
        flags = int(procfs.status(thread.tid, f"fdinfo/{fd}")["flags"], 8) & ~os.O_NOFOLLOW
        self._moving.add(key)
        try:
            if (new := (yield "openat", AT_FDCWD, thread.scratch.put(copy.path), flags | os.O_CLOEXEC, 0)) >= 0:
                yield "lseek", new, (yield "lseek", fd, 0, os.SEEK_CUR), os.SEEK_SET
                yield "dup3", new, fd, flags & os.O_CLOEXEC
                yield "close", new
        finally:
            self._moving.discard(key)


def _hold(host: bytes) -> NewDescriptor:
    """Open a copy, so that it can be found even if it is renamed before all descriptors have been moved."""
    return NewDescriptor(os.open(host, O_PATH), 0)
