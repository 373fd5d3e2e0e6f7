"""Changes the entries of a writable layer atomically, as overlayfs does with its work directory.

A new file is completed in the work directory, and then renamed into the layer. A reader, or the next tracer after a
crash, therefore sees either the old entry or the whole new one. Paths are host paths. The functions raise OSError.
"""

import errno
import itertools
import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from knarr.linux import owner_records
from knarr.linux.holes import allocated_bytes, copy_data
from knarr.linux.layer_formats import layer_format
from knarr.linux.libc import syscall
from knarr.linux.paths import Held

RENAME_NOREPLACE, RENAME_EXCHANGE = 1, 2


class Workspace:
    """A private directory on the file system of a writable layer.

    If ``is_durable`` is true, the layer must survive a power cut.
    """

    def __init__(self, directory: bytes, is_durable: bool) -> None:
        self.directory = directory
        self.is_durable = is_durable
        self._numbers = itertools.count()

    @contextmanager
    def scratch(self) -> Iterator[bytes]:
        """Yield an unused path, and afterwards remove whatever is still there."""
        path = b"%s/%d-%d" % (self.directory, os.getpid(), next(self._numbers))
        try:
            yield path
        finally:
            with suppress(OSError):  # the file has been moved into the layer, or was never created
                discard(path)

    def replace(self, source: bytes, target: bytes, involves_directory: bool) -> None:
        """Put ``source`` in the place of the existing file ``target``.

        rename(2) cannot replace a directory with a whiteout, or a whiteout with a directory. If ``involves_directory``
        is true, the two files are therefore exchanged, which leaves the old one at ``source``.
        """
        if not involves_directory:
            return os.rename(source, target)
        try:
            rename(source, target, RENAME_EXCHANGE)
        except OSError as err:
            if err.errno != errno.EINVAL:
                raise
            with self.scratch() as aside:  # gVisor cannot exchange files
                os.rename(target, aside)
                os.rename(source, target)
                os.rename(aside, source)
        return None

    def copy(self, source: bytes, target: bytes, st: os.stat_result, is_emptied: bool = False) -> None:
        """Copy a file to ``target``, which appears only when the copy is complete. Raises FileExistsError."""
        with self.scratch() as copy:
            copy_file(source, copy, st, is_emptied)
            if self.is_durable and stat.S_ISREG(st.st_mode):
                with Held(os.open(copy, os.O_RDONLY)) as fd:
                    os.fsync(fd)
            rename(copy, target, RENAME_NOREPLACE)


def rename(source: bytes, target: bytes, flags: int) -> None:
    """Call renameat2(2) with two absolute paths."""
    syscall("renameat2", 0, source, 0, target, flags)


def discard(path: bytes) -> None:
    """Remove a file, or a directory that contains nothing but whiteouts."""
    try:
        os.unlink(path)
    except IsADirectoryError:
        for name in os.listdir(path):
            os.unlink(path + b"/" + name)
        os.rmdir(path)


def copy_file(source: bytes, target: bytes, st: os.stat_result, is_emptied: bool = False, bits: int = 0o7777) -> None:
    """Copy a file of any type with its attributes. For a directory, the copy is empty.

    If ``is_emptied`` is true, the copy of a regular file looks as if it had just been truncated to no data. Only
    the ``bits`` of the mode are copied.
    """
    if stat.S_ISLNK(st.st_mode):
        os.symlink(owner_records.read_link(source), target)
    elif stat.S_ISDIR(st.st_mode):
        os.mkdir(target, 0o700)
    else:
        os.mknod(target, stat.S_IFMT(st.st_mode) | 0o600)
    if stat.S_ISREG(st.st_mode) and not is_emptied:
        with Held(os.open(source, os.O_RDONLY | os.O_NOFOLLOW)) as old, Held(os.open(target, os.O_WRONLY)) as new:
            now = os.fstat(old)
            copy_data(old, new, now.st_size, is_sparse=allocated_bytes(now) < now.st_size)
    if not stat.S_ISLNK(st.st_mode):
        for name in os.listxattr(source):
            if name.startswith("user.") and name != layer_format().opaque_xattr:
                os.setxattr(target, name, os.getxattr(source, name))
        os.chmod(target, st.st_mode & bits)
    modified_ns = os.lstat(target).st_mtime_ns if is_emptied else st.st_mtime_ns
    os.utime(target, ns=(st.st_atime_ns, modified_ns), follow_symlinks=False)
