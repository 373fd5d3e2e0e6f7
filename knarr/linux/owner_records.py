"""Stores the emulated owners of files on a node with a single user ID, where every file belongs to root on disk.

The stored owner of a file is called its *owner record*. It is normally the extended attribute ``user.knarr.owner``,
with the text ``UID:GID``. The attribute follows renames and hard links, and overlayfs copies it with the file.

A node without namespaces has no privilege to bypass file permissions, so it makes every file readable and writable on
disk (see :func:`usable_mode`). If that changes a file's mode, the original mode is stored too, as ``UID:GID:MODE``.

Symbolic links, pipes and sockets cannot have such an attribute, nor can files on tmpfs before Linux 6.6. For these
files, the two IDs are encoded in the access time, as a date after the year 2106. The kernel does not update an access
time that is in the future (see ``relatime`` in mount(8)), so this record also stays with the file.

Unless stated otherwise, the functions follow symbolic links. To act on a link itself, open it with O_PATH and pass the
result of :func:`fd_path`.
"""

import errno
import os
import stat
from contextlib import suppress

from knarr.linux import compat
from knarr.linux.constants import O_PATH
from knarr.linux.paths import Held

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import AnyStr

Owner = tuple[int, int]
ROOT: Owner = (0, 0)
PREFIX = "user.knarr."
"""The prefix of knarr's own extended attributes. They are hidden from containers, and are never included in images."""
XATTR = f"{PREFIX}owner"
FIRST_TIME_NS = 2**32 * 10**9
"""The access time that encodes the owner 0:0. Each later nanosecond encodes a different pair of user and group IDs."""
_GIDS = 4 * 10**9
"""The number of group IDs, starting at 0, that can be encoded in a file's access time."""
_UIDS_MAX = 2_684_000_000
"""The number of user IDs, starting at 0, that can be encoded in a file's access time.

The limit keeps the encoded time before May 2446, which is the latest date that ext4 can store.
"""
_OPEN_MARK = b"+"
NO_OWNER = b"*"
"""A placeholder value for the attribute ``user.knarr.owner``. It marks an ownerless directory as a volume."""
CONVERTED = b"="
"""Like :data:`NO_OWNER`, for a volume whose files already have real owners, but may still have their records."""


class Record:
    """An owner record, which contains the emulated owner of a file.

    ``is_open`` is true for a file that was written by knarr 0.8 or earlier. Those releases did not enforce file modes,
    so all users get the same permissions on such a file as its owner (see ``id_emulation/old_records.py``).
    """

    __slots__ = ("is_in_time", "is_open", "mode", "owner")

    def __init__(self, owner: Owner, is_open: bool = False, is_in_time: bool = False, mode: int | None = None) -> None:
        self.owner = owner
        self.mode = mode
        """The permission bits that containers see, or None if they are the same as on disk."""
        self.is_open = is_open
        self.is_in_time = is_in_time

    def mode_of(self, on_disk: int) -> int:
        """Return the mode that containers see, given the file's mode on disk."""
        return on_disk if self.mode is None else on_disk & ~0o777 | self.mode


def usable_mode(mode: int) -> int:
    """Return the mode that a file needs on disk so that an unprivileged node can read and write it.

    If ``mode`` already allows that, it is returned unchanged. Otherwise, the result grants access to the owner and to
    nobody else. Clearing the other users' bits forces their permission checks to read the original mode from the owner
    record.
    """
    needed = 0o700 if stat.S_ISDIR(mode) or mode & 0o111 else 0o600
    is_usable = mode & needed == needed or stat.S_IFMT(mode) not in (0, stat.S_IFREG, stat.S_IFDIR)
    return mode if is_usable else mode & ~0o777 | needed


def fd_path(fd: int) -> str:
    """Return the path of ``fd`` in /proc, for system calls that do not accept an O_PATH descriptor."""
    return f"/proc/self/fd/{fd}"


def read(file: str, st: os.stat_result) -> Record | None:
    """Return the stored owner of a file whose status is ``st``, or None if it has none. Raises OSError."""
    if _may_have_xattrs(st):
        try:
            return parse(os.getxattr(file, XATTR))
        except OSError as err:
            if err.errno in (errno.ENODATA, errno.EACCES):
                return None
            if err.errno != errno.ENOTSUP:
                raise
    if st.st_atime_ns < FIRST_TIME_NS:
        return None
    return Record(divmod(st.st_atime_ns - FIRST_TIME_NS, _GIDS), is_in_time=True)


def read_link[AnyStr: (bytes, str)](path: AnyStr, dir_fd: int | None = None) -> AnyStr:
    """Return a symbolic link's target, and preserve the owner that is stored in its access time. Raises OSError."""
    if not compat.IS_GVISOR:
        return os.readlink(path, dir_fd=dir_fd)
    st = os.lstat(path, dir_fd=dir_fd)
    target = os.readlink(path, dir_fd=dir_fd)
    if st.st_atime_ns >= FIRST_TIME_NS:  # unlike Linux, gVisor overwrites an access time that is in the future
        with suppress(OSError):  # this fails on a read-only file system, where the time has not changed
            os.utime(path, ns=(st.st_atime_ns, st.st_mtime_ns), dir_fd=dir_fd, follow_symlinks=False)
    return target


def parse(text: bytes) -> Record | None:
    """Parse the value of the owner attribute. Return None if the value names no owner."""
    uid, _, rest = text.removesuffix(_OPEN_MARK).partition(b":")
    gid, _, mode = rest.partition(b":")
    if not (uid.isdigit() and gid.isdigit()) or mode.strip(b"01234567"):
        return None
    return Record((int(uid), int(gid)), text.endswith(_OPEN_MARK), mode=int(mode, 8) & 0o777 if mode else None)


def text_of(owner: Owner, mode: int | None) -> bytes:
    """Encode an owner and a mode as the value of the owner attribute. If ``mode`` is None, no mode is stored."""
    return b"%d:%d" % owner + (b"" if mode is None else b":%o" % (mode & 0o777))


def write(file: str, st: os.stat_result, owner: Owner, is_open: bool = False, mode: int | None = None) -> None:
    """Replace the stored owner of a file whose status is ``st``. Raises OSError."""
    if _may_have_xattrs(st):
        try:
            return os.setxattr(file, XATTR, text_of(owner, mode) + (_OPEN_MARK if is_open else b""))
        except OSError as err:
            if err.errno != errno.ENOTSUP:
                raise
    uid, gid = owner
    if uid >= _UIDS_MAX or gid >= _GIDS:
        raise OSError(errno.EOVERFLOW, f"without subordinate IDs, this type of file cannot belong to {uid}:{gid}")
    return os.utime(file, ns=(FIRST_TIME_NS + uid * _GIDS + gid, st.st_mtime_ns))


def remove(file: str, st: os.stat_result) -> None:
    """Remove the stored owner of a file, if it has one. Raises OSError."""
    if (record := read(file, st)) and record.is_in_time:
        os.utime(file, ns=(st.st_mtime_ns, st.st_mtime_ns))
    elif XATTR in os.listxattr(file):
        os.removexattr(file, XATTR)
        if record and record.mode is not None:
            os.chmod(file, stat.S_IMODE(record.mode_of(st.st_mode)))


def make_usable(file: str, st: os.stat_result, default: Owner = ROOT) -> None:
    """Change a file's mode on disk to its :func:`usable_mode`, and store the original mode in its owner record.

    If the file has no owner record yet, the new record has the owner ``default``.
    """
    if (mode := usable_mode(st.st_mode)) != st.st_mode:
        os.chmod(file, stat.S_IMODE(mode))
        record = read(file, st) or Record(default)
        write(file, st, record.owner, record.is_open, st.st_mode)


def _may_have_xattrs(st: os.stat_result) -> bool:
    return stat.S_IFMT(st.st_mode) in (stat.S_IFREG, stat.S_IFDIR)


def record_of(path: str | os.PathLike[str], dir_fd: int | None = None) -> Record | None:
    """Return a file's stored owner, like :func:`read`, but do not follow a symbolic link at the end of the path."""
    with Held(os.open(path, O_PATH | os.O_NOFOLLOW, dir_fd=dir_fd)) as fd:
        return read(fd_path(fd), os.fstat(fd))


def recorded_owner(path: str | os.PathLike[str], dir_fd: int | None = None) -> Owner | None:
    """Return the stored user and group of a file, or None. If ``path`` is a symbolic link, it is not followed."""
    record = record_of(path, dir_fd)
    return record.owner if record else None


def is_volume(path: str | os.PathLike[str]) -> bool:
    """Return whether ``path`` is a volume that knarr has created, in which emulated owners may be stored.

    Such a volume is recognized by its top directory, which has a stored owner or :data:`NO_OWNER`. A bind
    mount of the user's own files has neither.
    """
    with suppress(OSError):  # the file system may not support extended attributes
        if XATTR in os.listxattr(path):
            return True
    with suppress(OSError):
        return read(os.fspath(path), os.stat(path)) is not None
    return False
