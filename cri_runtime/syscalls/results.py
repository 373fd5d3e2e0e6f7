"""The ways in which a handler can finish a system call."""

import errno
import os
import resource
from collections.abc import Callable, Generator

from knarr.cri_runtime.linux.process import soft_limit
from knarr.cri_runtime.syscalls.model.credentials import require

type Injection[T] = Generator[tuple[str | int, ...], int, T]
"""A generator that makes a thread execute other system calls. Only ptrace can do that.

It yields the name and the arguments of each call, and receives that call's result or negated errno.
"""
type Steps = Injection[int]
"""An :data:`Injection` that takes the place of the thread's own call, and returns the result for that call."""
type Result = int | NewDescriptor | Steps | None
"""What a handler returns: the call's result, a file, other calls to make, or None to let the kernel execute it."""


class Unknown(Exception):
    """Raised in a container with namespaces if a path must not be followed, for example into a FUSE mount.

    The kernel then executes the call without any check.
    """


class NewDescriptor:
    """A file that a handler has opened on behalf of a thread, which has asked for the open(2) flags ``flags``.

    The thread receives its own descriptor as the result of its system call, and ``fd`` is closed when this object is
    deleted. If the thread cannot receive a descriptor, ``undo`` removes a new file again.
    """

    def __init__(self, fd: int, flags: int, undo: Callable[[], object] = lambda: None) -> None:
        self.fd = fd
        self.flags = flags
        self.undo = undo
        self.is_final = False
        """Whether the file is open with ``flags``. Without namespaces, it must otherwise be opened again."""
        self.is_closed_first = False
        """Whether ``fd`` must be closed before the thread continues, so that the thread's close(2) is the last."""

    @property
    def path(self) -> bytes:
        """A path by which a thread of a container without namespaces can open the file."""
        return b"/proc/%d/fd/%d" % (os.getpid(), self.fd)

    def close(self) -> None:
        """Close ``fd``, unless it is already closed."""
        fd, self.fd = self.fd, -1
        if fd >= 0:
            os.close(fd)

    __del__ = close


def require_free_descriptor(tid: int) -> None:
    """Raise OSError with EMFILE if a thread cannot open another file. Linux checks this before it creates a file."""
    limit = soft_limit(resource.RLIMIT_NOFILE, tid)
    directory = f"/proc/{tid}/fd"
    # Descriptors are handed out from the lowest number, so the highest is nearly always free.
    if not limit or os.path.lexists(f"{directory}/{limit - 1}"):
        require(sum(int(name) < limit for name in os.listdir(directory)) < limit, errno.EMFILE)
