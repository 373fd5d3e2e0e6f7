"""Creates a file with the owner and the mode that Linux would give it."""

import errno
import os
import stat
from collections.abc import Callable

from knarr.cri_runtime.syscalls.files import OWNED, PROC, RECORDED, VOLUME, Changing, Place
from knarr.cri_runtime.syscalls.model import permissions
from knarr.cri_runtime.syscalls.model.credentials import require
from knarr.linux import owner_records, real_owners
from knarr.linux.constants import O_PATH
from knarr.linux.layer_formats import layer_format
from knarr.linux.paths import Held

TYPE_CHECKING = False
if TYPE_CHECKING:
    from contextlib import AbstractContextManager

    from knarr.cri_runtime.syscalls.files import Viewer


class Creation:
    """A file that a thread is about to create. The constructor checks that it may. The methods raise OSError.

    If the file needs an owner, this process creates the file itself. That way, no thread of the container
    can see the file before it has the right owner.
    """

    def __init__(self, thread: Viewer, place: Place, mode: int) -> None:
        require(place.file is None, errno.EEXIST)
        require(stat.S_ISDIR(mode) or not place.has_slash, errno.ENOENT)
        self._thread, self._place = thread, place
        directory = place.directory
        require(directory.kind != PROC, errno.ENOENT)
        with Changing(directory):
            self._owner, mode = permissions.new_file(thread.credentials, directory, mode)
        self.mode = mode if stat.S_ISLNK(mode) else directory.masked(mode)
        self.mode_on_disk = directory.mode_on_disk(self.mode)
        if directory.kind == OWNED:
            self.needs_owner = self._owner != layer_format().root_on_disk
            if self.needs_owner:  # the file must never be a setuid program of root
                self.mode_on_disk &= ~(stat.S_ISUID | stat.S_ISGID)
        else:
            is_plain = self._owner == owner_records.ROOT and self.mode_on_disk == self.mode
            self.needs_owner = directory.kind == VOLUME or (directory.kind == RECORDED and not is_plain)

    def run(self, make: Callable[[bytes, int], object]) -> int | None:
        """Create the file by calling ``make`` with a path and a mode, or return None if the kernel can create it."""
        if self._thread.is_native and not self.needs_owner:
            return None
        with self.begin() as path:
            make(path, self.mode_on_disk)
            self.finish(path)
        return 0

    def begin(self, has_steps: bool = True) -> AbstractContextManager[bytes]:
        """Return a context manager for the path at which the caller must create the file, and call :meth:`finish`."""
        return self._place.directory.creating(self._thread, self._place.name, has_steps and self.needs_owner)

    def finish(self, path: bytes, fd: int | None = None) -> None:
        """Set the owner of the new file at ``path``. ``fd`` is a descriptor of that file, if the caller has one."""
        if not self.needs_owner:
            return
        directory = self._place.directory
        is_real = directory.kind == OWNED
        if is_real:
            held = Held(directory.open_inside(path if fd is None else b"/proc/self/fd/%d" % fd))
        else:
            held = Held(os.open(path, O_PATH | os.O_NOFOLLOW) if fd is None else os.dup(fd))
        with held as opened:
            try:
                if is_real:
                    real_owners.give_new(str(opened), self._owner, self.mode)
                else:
                    mode = None if self.mode == self.mode_on_disk else self.mode
                    owner_records.write(str(opened), os.fstat(opened), self._owner, mode=mode)
            except OSError:  # the disk is full, so remove the file instead of leaving it with the wrong owner
                if self._place.name != b".":  # with O_TMPFILE, the file has no name
                    (os.rmdir if stat.S_ISDIR(self.mode) else os.unlink)(path)
                raise
