"""Copies a directory tree with all of its attributes, like ``cp -a``.

A container may change the target during the copy. Therefore, all files are reached through descriptors, and no symbolic
link can lead the copy out of its target.
"""

import errno
import os
import stat
from collections.abc import Callable, Iterator
from typing import NamedTuple, TypeVar

from knarr.linux.constants import O_PATH
from knarr.linux.id_swap import NO_SWAP
from knarr.linux.paths import Held, openat2

OwnerMap = Callable[[int, int], tuple[int, int]]
T = TypeVar("T")

_READ = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
_CREATE = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
_SENDFILE_BYTES_MAX = 1 << 30
_UNSUPPORTED = (errno.EPERM, errno.EACCES, errno.EINVAL, errno.ENOTSUP)
"""The errors of a file system or user namespace that cannot store an owner or an extended attribute."""


class CopyRules(NamedTuple):
    """How the attributes of files are copied."""

    map_owner: OwnerMap = NO_SWAP
    """Translates each file's user and group ID."""
    needs_owners: bool = True
    """Whether the copy fails if it cannot set an owner. Otherwise, that file only loses its setuid and setgid bits."""
    keeps_xattr: Callable[[str], bool] = lambda name: True


class _Directory(NamedTuple):
    """A directory that is being copied, with the names that are still to copy."""

    path: str
    source: int
    target: int
    names: Iterator[str]

    @classmethod
    def open(cls, path: str, source_parent: int, target_parent: int) -> "_Directory":
        """Open the last component of ``path`` in both trees."""
        name = path.rpartition("/")[2]
        with (
            Held(os.open(name, _READ | os.O_DIRECTORY, dir_fd=source_parent)) as source,
            Held(os.open(name, _READ | os.O_DIRECTORY, dir_fd=target_parent)) as target,
        ):
            names = iter(sorted(os.listdir(source)))
            return cls(path, os.dup(source), os.dup(target), names)

    def close(self) -> None:
        """Close both descriptors."""
        os.close(self.source)
        os.close(self.target)


def copy_tree(source: int, target: int, rules: CopyRules) -> None:
    """Copy the content and the attributes of the open directory ``source`` to the empty directory ``target``.

    The source must not change meanwhile. Raises OSError.
    """
    first_links: dict[tuple[int, int], tuple[str, str]] = {}
    directories = [_Directory.open(".", source, target)]
    try:
        while directories:
            current = directories[-1]
            if (name := next(current.names, None)) is None:
                # This comes last, because a directory's mode may forbid new entries, and they change its time.
                _copy_attributes(current.source, current.target, os.fstat(current.source), rules)
                directories.pop().close()
                continue
            info = os.lstat(name, dir_fd=current.source)
            if first := first_links.get((info.st_dev, info.st_ino)):
                first_directory, first_name = first
                with Held(openat2(target, first_directory, O_PATH)) as parent:
                    os.link(first_name, name, src_dir_fd=parent, dst_dir_fd=current.target, follow_symlinks=False)
                continue
            _copy_entry(current, name, info, rules)
            if stat.S_ISDIR(info.st_mode):
                directories.append(_Directory.open(f"{current.path}/{name}", current.source, current.target))
            elif info.st_nlink > 1:
                first_links[info.st_dev, info.st_ino] = current.path, name
    finally:
        for directory in directories:
            directory.close()


def _copy_entry(parent: _Directory, name: str, info: os.stat_result, rules: CopyRules) -> None:
    """Copy a file of any type. A directory is only created."""
    if stat.S_ISDIR(info.st_mode):
        os.mkdir(name, 0o700, dir_fd=parent.target)
    elif stat.S_ISREG(info.st_mode):
        with (
            Held(os.open(name, _READ, dir_fd=parent.source)) as source,
            Held(os.open(name, _CREATE, 0o600, dir_fd=parent.target)) as target,
        ):
            remaining = info.st_size
            while remaining and (count := os.sendfile(target, source, None, min(remaining, _SENDFILE_BYTES_MAX))):
                remaining -= count
            _copy_attributes(source, target, info, rules)
    else:
        if stat.S_ISLNK(info.st_mode):
            os.symlink(os.readlink(name, dir_fd=parent.source), name, dir_fd=parent.target)
        else:
            os.mknod(name, info.st_mode, info.st_rdev, dir_fd=parent.target)
        with (
            Held(os.open(name, O_PATH | _READ, dir_fd=parent.source)) as source,
            Held(os.open(name, O_PATH | _READ, dir_fd=parent.target)) as target,
        ):
            # Such files cannot be opened for I/O, and most calls accept an O_PATH descriptor only as a path.
            _copy_attributes(f"/proc/self/fd/{source}", f"/proc/self/fd/{target}", info, rules)


def _copy_attributes(source: int | str, target: int | str, info: os.stat_result, rules: CopyRules) -> None:
    """Set the owner first, because chown(2) clears setuid bits and capabilities."""
    mode = stat.S_IMODE(info.st_mode)
    try:
        os.chown(target, *rules.map_owner(info.st_uid, info.st_gid))
    except OSError as err:
        if rules.needs_owners or err.errno not in _UNSUPPORTED:
            raise
        mode &= ~(stat.S_ISUID | stat.S_ISGID)
    for key in filter(rules.keeps_xattr, _if_supported(os.listxattr, source) or ()):
        _if_supported(os.setxattr, target, key, os.getxattr(source, key))
    if not stat.S_ISLNK(info.st_mode):
        os.chmod(target, mode)
    os.utime(target, ns=(info.st_atime_ns, info.st_mtime_ns))


def _if_supported(call: Callable[..., T], *args: object) -> T | None:
    try:
        return call(*args)
    except OSError as err:
        if err.errno not in _UNSUPPORTED:
            raise
        return None
