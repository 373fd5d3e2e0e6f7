"""The result of an intercepted system call that opens a file."""

import errno
import os
import resource
from collections.abc import Callable

from knarr.cri_runtime.id_emulation.model.credentials import require


class NewDescriptor:
    """A file that the emulator has opened on behalf of a thread.

    The thread receives a duplicate of the descriptor ``fd`` as the result of its system call. The emulator's own ``fd``
    is closed when this object is deleted. If the thread cannot receive it, ``undo`` removes the new file again.
    """

    def __init__(self, fd: int, closes_on_exec: bool, undo: Callable[[], None] | None = None) -> None:
        self.fd = fd
        self.undo = undo
        self.closes_on_exec = closes_on_exec

    def __del__(self) -> None:
        os.close(self.fd)


def require_free_descriptor(tid: int) -> None:
    """Raise OSError with EMFILE if a thread cannot open another file. Linux checks this before it creates a file."""
    limit = resource.prlimit(tid, resource.RLIMIT_NOFILE)[0]
    directory = f"/proc/{tid}/fd"
    # Descriptors are handed out from the lowest number, so the highest is nearly always free.
    if not limit or os.path.lexists(f"{directory}/{limit - 1}"):
        require(sum(int(name) < limit for name in os.listdir(directory)) < limit, errno.EMFILE)
