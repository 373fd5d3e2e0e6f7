"""The formats in which a node stores layers and volumes: whiteouts, opaque directories, modes, capabilities and owners.

:func:`layer_format` returns this process's format. Do not call it at import, because ``main`` may install another one.
"""

import errno
import os
import stat
from contextlib import suppress

from knarr.linux import owner_records, real_owners
from knarr.linux.constants import O_PATH
from knarr.linux.owner_records import PREFIX, ROOT, Owner, fd_path
from knarr.linux.paths import Held
from knarr.linux.privileges import PRIVILEGES

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

_PLAIN_WHITEOUT = stat.S_IFREG | stat.S_ISVTX


def is_whiteout(st: os.stat_result) -> bool:
    """Whether the file is a whiteout in any format, which marks a file of a lower layer as deleted."""
    return (st.st_mode == _PLAIN_WHITEOUT and not st.st_size) or (stat.S_ISCHR(st.st_mode) and st.st_rdev == 0)


class LayerFormat:
    """The format of overlayfs, with real owners. Subclasses replace what a node cannot do. Methods raise OSError."""

    is_overlay = True
    """Whether overlayfs understands the whiteouts and opaque directories."""
    emulates_owners = False
    """Whether all files belong to one user on disk, and containers see their owner records instead."""
    has_real_owners = True
    """Whether the files in volumes and bind mounts get real owners, even if those in layers do not."""
    root_on_disk = ROOT
    """The user and group that the files of a container's root have on disk."""
    # A process that is not root can read only the layers of a rootless cluster.
    overlay_marks = "user.overlay." if PRIVILEGES.is_confined or os.geteuid() else "trusted.overlay."
    """The prefix of the extended attributes of overlayfs."""
    opaque_xattr = f"{overlay_marks}opaque"
    capability_xattr = "security.capability"
    _whiteout = stat.S_IFCHR

    def make_whiteout(self, path: str | bytes, dir_fd: int | None = None) -> None:
        """Create a whiteout, which hides any file with the same path in the lower layers."""
        os.mknod(path, self._whiteout, 0, dir_fd=dir_fd)

    def has_opaque_mark(self, directory: int | str | bytes) -> bool:
        """Whether a directory is opaque, so that it hides the contents of the same directory in lower layers."""
        try:
            return os.getxattr(directory, self.opaque_xattr) == b"y"
        except OSError:
            return False

    def mark_opaque(self, directory: int | str | bytes) -> None:
        os.setxattr(directory, self.opaque_xattr, b"y")

    def convert_marks(self, upper: str) -> None:
        """Convert the whiteouts and opaque directories of a writable layer from another format to this one."""
        for directory, _, names in os.walk(upper):
            for name in set(os.listxattr(directory)) & {f"{PREFIX}opaque", "user.overlay.opaque"} - {self.opaque_xattr}:
                self.mark_opaque(directory)
                os.removexattr(directory, name)
            for path in (f"{directory}/{name}" for name in names):
                if is_whiteout(os.lstat(path)):
                    self.make_whiteout(scratch := f"{os.path.dirname(upper)}/whiteout")
                    os.rename(scratch, path)

    def mode_on_disk(self, mode: int, is_directory: bool) -> int:
        """Return the permissions to give a regular file or directory that containers should see with ``mode``."""
        return mode

    def mode_from_disk(self, name: str, dir_fd: int, st: os.stat_result) -> int:
        """Return the mode that containers see for a file whose status is ``st``."""
        return st.st_mode

    def owner_from_disk(self, uid: int, gid: int) -> Owner:
        """Convert a file's real owner to the IDs that the node reports, without looking at its owner record."""
        return uid, gid

    def owner_to_disk(self, chown: Callable[[int, int], None], uid: int, gid: int) -> None:
        """Change a file's real owner by calling ``chown``, if the format allows that owner."""
        chown(uid, gid)

    def chown(self, path: str | os.PathLike[str], uid: int = -1, gid: int = -1) -> None:
        """Set the owner that containers see for a file that knarr mounts into them. An ID of -1 stays unchanged.

        Call this even if root should own the file, because an emulated owner must be recorded. A real owner gets 0 in
        place of an ID that the node's user namespace does not map.
        """
        if (uid, gid) != (-1, -1):
            os.chown(path, *PRIVILEGES.owner(uid, gid))

    def record_owner(
        self, path: str | os.PathLike[str], owner: Owner, dir_fd: int | None = None, mode: int | None = None
    ) -> None:
        """Write a file's owner record, with ``mode`` if one is given. A symbolic link at ``path`` is not followed."""
        with Held(os.open(path, O_PATH | os.O_NOFOLLOW, dir_fd=dir_fd)) as fd:
            self._record(fd_path(fd), os.fstat(fd), owner, mode)

    def _record(self, file: str, st: os.stat_result, owner: Owner, mode: int | None) -> None:
        record = owner_records.read(file, st)
        owner_records.write(file, st, owner, mode=record.mode if record and mode is None else mode)

    def mark_volume(self, path: str | os.PathLike[str]) -> None:
        """Mark a directory as a volume in which owners may be emulated, without giving the directory an owner."""


class RecordedOwners(LayerFormat):
    """The format of a node with a single user ID, which stores owners in records (see ``owner_records.py``)."""

    emulates_owners = True
    has_real_owners = False

    def chown(self, path: str | os.PathLike[str], uid: int = -1, gid: int = -1) -> None:
        record = owner_records.read(file := os.fspath(path), st := os.stat(path))
        old_uid, old_gid = record.owner if record else ROOT
        self._record(file, st, (old_uid if uid == -1 else uid, old_gid if gid == -1 else gid), None)

    def mark_volume(self, path: str | os.PathLike[str]) -> None:
        with suppress(OSError):  # the volume already has the attribute, or its file system cannot store it
            os.setxattr(path, owner_records.XATTR, owner_records.NO_OWNER, os.XATTR_CREATE)


class PlainFiles(RecordedOwners):
    """The format of a node without namespaces, which needs no privileges and works on top of an outer overlayfs.

    A whiteout is an empty file whose only mode bit is the sticky bit. Opaque directories and capabilities use knarr's
    own extended attributes. Every file is readable and writable on disk, and its record has the original mode.
    """

    is_overlay = False
    root_on_disk = os.geteuid(), os.getegid()
    overlay_marks = "user.overlay."
    opaque_xattr = f"{PREFIX}opaque"
    capability_xattr = f"{PREFIX}capability"
    _whiteout = _PLAIN_WHITEOUT

    def mode_on_disk(self, mode: int, is_directory: bool) -> int:
        return stat.S_IMODE(owner_records.usable_mode(mode | (stat.S_IFDIR if is_directory else 0)))

    def mode_from_disk(self, name: str, dir_fd: int, st: os.stat_result) -> int:
        record = None if st.st_mode & 0o077 else owner_records.record_of(name, dir_fd)
        return record.mode_of(st.st_mode) if record else st.st_mode

    def owner_from_disk(self, uid: int, gid: int) -> Owner:
        return ROOT

    def owner_to_disk(self, chown: Callable[[int, int], None], uid: int, gid: int) -> None:
        if uid or gid:  # refuse, because the node might be unable to use a file of another owner
            raise OSError(errno.EPERM, "this node has a single user")

    def _record(self, file: str, st: os.stat_result, owner: Owner, mode: int | None) -> None:
        owner_records.make_usable(file, st)
        super()._record(file, st, owner, mode)


class PlainFilesOfRoot(PlainFiles):
    """The format of a node without namespaces whose root may change owners. Only its layers have owner records."""

    has_real_owners = True

    def chown(self, path: str | os.PathLike[str], uid: int = -1, gid: int = -1) -> None:
        if (uid, gid) != (-1, -1):
            old_uid, old_gid = real_owners.read(file := os.fspath(path), os.stat(path)).owner
            real_owners.give(file, (old_uid if uid == -1 else uid, old_gid if gid == -1 else gid))

    def mark_volume(self, path: str | os.PathLike[str]) -> None:
        pass


_installed = RecordedOwners() if PRIVILEGES.has_one_id else LayerFormat()


def layer_format() -> LayerFormat:
    """Return the format of this process's node."""
    return _installed


def volume_format() -> LayerFormat:
    """Return the format that converts the owners of the files in this node's volumes, when they are copied."""
    return LayerFormat() if _installed.has_real_owners else _installed


def install(chosen: LayerFormat) -> None:
    """Replace the format that suits this process's user namespace. Only a program's ``main`` may do this."""
    global _installed
    _installed = chosen
