"""Unmounts knarr's mounts without letting the unmount propagate to the host's own mounts.

Under systemd all mounts are shared, so a bind mount is a *peer* of its source, and the kernel repeats unmounts in all
peers. For example, unmounting ``pts`` in a bind mount of ``/dev`` would also unmount the host's ``/dev/pts``.

So a mount tree is first made private, and then unmounted as a whole. Only the unmount of its top propagates, which
removes the copies that propagation had created. The kernel skips copies that have submounts, so these are unmounted
separately in the same way. Source: mount_namespaces(7).
"""

import errno
import os
import stat
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from knarr.linux import procfs
from knarr.linux.constants import CLONE_NEWNS, MNT_DETACH, MS_PRIVATE, MS_REC, O_PATH, UMOUNT_NOFOLLOW
from knarr.linux.libc import libc
from knarr.linux.mount import mount, umount2
from knarr.linux.paths import Held


def mounts_below(*directories: Path) -> list[Path]:
    """The mount points inside the directories. Outer ones come first, which is the order for :func:`unmount`."""
    tops = [directory.resolve() for directory in directories]
    points = {Path(entry.target) for entry in procfs.mounts()}
    return sorted(point for point in points if any(top in point.parents for top in tops))


def unmount(target: Path) -> None:
    """Lazily unmount everything at and below the mount point ``target``. Raises OSError.

    It is not an error if ``target`` is missing or is not a mount point. A symlink is not followed.
    """
    # Only the mount table is read, because a lookup of the target would block while its NFS server is down.
    path = str(target.parent.resolve() / target.name)
    table = procfs.mounts()
    stacked = [entry for entry in table if entry.target == path]
    is_tree = any(entry.target.startswith(f"{path}/") for entry in table)
    if len(stacked) > 1 and any(entry.is_shared for entry in stacked):
        _replace_mount_point(target)
    _unmount_all(target, is_tree)
    if is_tree:
        for copy in _copies_of(path, table):
            _unmount_copy(copy)


def _copies_of(path: str, table: list[procfs.Mount]) -> list[procfs.Mount]:
    """Return the copies of the mount at ``path`` that mount propagation has created elsewhere.

    Such copies exist if the state directory is itself a bind mount. They would prevent the removal of the mount point.
    """
    shared = {entry.id: entry for entry in table if entry.is_shared}
    places = {}
    for entry in table:
        parent = shared.get(entry.parent_id)
        if parent and parent.target != entry.target:
            places[entry] = parent.peer_group, Path(parent.root, os.path.relpath(entry.target, parent.target))
    own_places = {place for entry, place in places.items() if entry.target == path}
    return [entry for entry, place in places.items() if place in own_places and entry.target != path]


def _unmount_copy(copy: procfs.Mount) -> None:
    with suppress(FileNotFoundError), _open_top(Path(copy.target)) as top:
        if procfs.mount_id(top) == copy.id:  # otherwise it is gone, or covered
            _make_private(top)
            umount2(copy.target, MNT_DETACH | UMOUNT_NOFOLLOW)


def _unmount_all(target: Path, is_tree: bool) -> None:
    try:
        while True:
            if is_tree:
                with _open_top(target) as top:
                    _make_private(top)
            umount2(str(target), MNT_DETACH | UMOUNT_NOFOLLOW)
    except OSError as err:
        if err.errno not in (errno.EINVAL, errno.ENOENT):  # these mean that no mount is left
            raise


def _open_top(target: Path) -> Held:
    return Held(os.open(target, O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC))


def _make_private(top: int) -> None:
    mount("", f"/proc/self/fd/{top}", "", MS_REC | MS_PRIVATE)


def _replace_mount_point(target: Path) -> None:
    """Remove stacked mounts on ``target`` without propagation, by deleting and recreating the empty mount point.

    If the user mounts a disk on the source of a bind mount, the disk also covers the bind mount, which can then no
    longer be made private. But when a mount point is deleted from another mount namespace, the kernel drops all its
    mounts.
    """

    def replace() -> None:
        libc("unshare", CLONE_NEWNS, subject="mount namespace")
        mount("", "/", "", MS_REC | MS_PRIVATE)
        _unmount_all(target, is_tree=False)
        point = target.lstat()
        mode = stat.S_IMODE(point.st_mode)
        if stat.S_ISDIR(point.st_mode):
            with suppress(OSError):  # it has files, so it is not one of knarr's own mount points
                target.rmdir()
                target.mkdir(mode)
        elif stat.S_ISREG(point.st_mode) and point.st_size == 0:
            target.unlink()
            target.touch(mode)

    with ThreadPoolExecutor(1, "unmount") as thread:  # the new namespace ends with this thread
        thread.submit(replace).result()
