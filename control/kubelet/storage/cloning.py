"""Copy the directory of a volume, for a claim that clones another.

A pod may change the source during the copy. So every entry is opened relative to its parent's descriptor and without
following symbolic links: the copy never contains a file from outside the volume.
"""

import errno
import os
import shutil
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from knarr.linux.constants import O_PATH
from knarr.linux.trees import remove_tree
from knarr.storage.files import make_directory, sync_directory


def clone_directory(source: Path, target: Path) -> None:
    """Copy ``source`` to ``target`` atomically and durably. This call blocks, and may raise OSError."""
    if target.exists():
        return
    partial = target.with_name(f"{target.name}.partial")
    make_directory(target.parent)
    remove_tree(partial)
    try:
        _copy(str(source), None, partial, {})
        partial.rename(target)
    except RecursionError as err:
        raise OSError(errno.ELOOP, "directories are nested too deeply") from err
    finally:
        remove_tree(partial)
    sync_directory(target.parent)


@contextmanager
def _open(name: str, parent: int | None, flags: int) -> Iterator[int]:
    descriptor = os.open(name, flags | os.O_NOFOLLOW, dir_fd=parent)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _copy(name: str, parent: int | None, target: Path, links: dict[int, Path]) -> None:
    """Copy a file or directory tree, preserving owners, modes and times. ``links`` tracks hard links by inode."""
    with _open(name, parent, O_PATH) as descriptor:
        status = os.fstat(descriptor)
        source = f"/proc/self/fd/{descriptor}"
        if stat.S_ISLNK(status.st_mode):
            target.symlink_to(os.readlink("", dir_fd=descriptor))
            os.lchown(target, status.st_uid, status.st_gid)
            return
        if status.st_ino in links:
            target.hardlink_to(links[status.st_ino])
            return
        if stat.S_ISDIR(status.st_mode):
            target.mkdir(0o700)
            for child in Path(source).iterdir():
                with suppress(FileNotFoundError):  # deleted during the copy
                    _copy(child.name, descriptor, target / child.name, links)
        elif stat.S_ISREG(status.st_mode):
            shutil.copyfile(source, target)
            if status.st_nlink > 1:
                links[status.st_ino] = target
        else:  # sockets, pipes and devices hold no data
            return
        with _open(str(target), None, os.O_RDONLY) as copy:
            os.fchown(copy, status.st_uid, status.st_gid)
            shutil.copystat(source, target)
            os.fsync(copy)
