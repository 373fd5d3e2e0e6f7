"""A file that a system call refers to, with the emulated owner that the container sees."""

import ctypes
import errno
import os
import struct
from itertools import pairwise

from knarr.cri_runtime.id_emulation.model.credentials import EFFECTIVE, Credentials
from knarr.cri_runtime.id_emulation.mounts import PROC, RECORDED, SHARED, VOLUME
from knarr.cri_runtime.id_emulation.threads import Thread
from knarr.linux import owner_records
from knarr.linux.constants import AT_EMPTY_PATH
from knarr.linux.libc import check, prepared_syscall
from knarr.linux.owner_records import ROOT, Owner, Record
from knarr.linux.privileges import PRIVILEGES

STATX_MNT_ID, AT_STATX_DONT_SYNC = 0x1000, 0x4000
_MOUNT_ID = struct.Struct("=144xQ")
statx = prepared_syscall("statx")
_buffer = ctypes.create_string_buffer(256)
_OWN_UID, _OWN_GID = PRIVILEGES.root_on_disk
_OF_ROOT = Record(ROOT)


def mount_id(fd: int) -> int:
    """Return the ID of the mount that contains an open file, without accessing the file system. Raises OSError."""
    check(statx(fd, b"", AT_EMPTY_PATH | AT_STATX_DONT_SYNC, STATX_MNT_ID, _buffer), "statx")
    return int(_MOUNT_ID.unpack_from(_buffer)[0])


class File:
    """An open file, as it appears to ``thread`` when that thread uses the credentials ``who``.

    The class implements the protocol ``permissions.Inode``. The descriptor ``fd`` is closed when the object is deleted.
    The methods raise OSError.
    """

    __slots__ = ("_kind", "_record", "fd", "mode", "st", "thread", "who")

    def __init__(self, fd: int, thread: Thread, who: Credentials) -> None:
        self.fd = fd
        self.thread = thread
        self.who = who
        self.st = st = os.fstat(fd)
        self.mode = st.st_mode
        self._kind = RECORDED if st.st_dev == thread.mounts.root_device else ""
        self._record: Record | None = None

    def __del__(self) -> None:
        os.close(self.fd)

    @property
    def path(self) -> str:
        """A path by which the emulator can access the file.

        The path is just the descriptor's number, because the emulator's working directory is /proc/self/fd.
        """
        return str(self.fd)

    @property
    def kind(self) -> str:
        """The category of the mount that contains the file, such as VOLUME or PROC (see ``mounts.py``)."""
        if not self._kind:
            self._kind = self.thread.mounts.kind_of(mount_id(self.fd), self.thread.tid)
        return self._kind

    @property
    def keeps_owner(self) -> bool:
        """Whether an emulated owner may be stored for this file.

        For example, this is false in /proc and in bind mounts of the host user's own files.
        """
        return self.kind in (RECORDED, VOLUME) and self.st.st_uid == _OWN_UID

    @property
    def record(self) -> Record:
        """The owner that stat(2) reports. If the file has no stored owner, the file's mount determines a default."""
        if self._record is None:
            self._record = record = self._read_record()
            if record.mode is not None:
                self.mode = record.mode_of(self.mode)
        return self._record

    @property
    def owner(self) -> Owner:
        """The owner that is used in permission checks.

        This is normally the owner that stat(2) reports. The exception is a file that gives every user the owner's
        permissions, such as a file in a bind mount. For such a file, the result is the thread's own user and group.
        """
        record = self.record
        return self.who.file_ids if record.is_open else record.owner

    def _read_record(self) -> Record:
        st = self.st
        kind = self._kind or self.kind
        # If the file belongs to another account on the host, leave the permission checks to the kernel.
        if st.st_uid != _OWN_UID:
            return Record((st.st_uid, st.st_gid), is_open=True)
        if kind == PROC:
            process = self.process()
            return Record(
                (process.credentials.uids[EFFECTIVE], process.credentials.gids[EFFECTIVE]) if process else ROOT
            )
        if kind != SHARED and (record := owner_records.read(self.path, st)):
            return record
        if kind == RECORDED:
            return _OF_ROOT
        uid, gid = self.who.file_ids
        return Record((uid, gid if st.st_gid == _OWN_GID else st.st_gid), is_open=True)

    def location(self) -> str:
        """Return the file's path in the container."""
        return os.readlink(self.path)

    def process(self) -> Thread | None:
        """Return the thread that this file in /proc describes, or None if the file describes no thread of the pod."""
        names = self.location().split("/")
        numbers = [name for above, name in pairwise(names) if name.isdigit() and above in ("proc", "task")]
        return self.thread.table.with_inner_id(self.thread, int(numbers[-1])) if numbers else None

    def set_owner(self, owner: Owner) -> None:
        """Store the file's emulated owner."""
        self._record = owner_records.Record(owner, mode=self._record.mode if self._record else None)
        owner_records.write(self.path, self.st, owner, mode=self._record.mode)

    def set_mode(self, mode: int) -> None:
        """Change the file's permission bits."""
        os.chmod(self.path, mode)
        # If the node once ran without namespaces, the old permission bits may be stored together with the owner. Remove
        # that copy, because it would override the new bits.
        if self.record.mode is not None:
            owner_records.write(self.path, self.st, self.record.owner, self.record.is_open)

    def drop_capabilities(self) -> None:
        """Remove the file's capabilities after a chown(2).

        This base method does nothing, because the kernel removes them. A subclass that stores the capabilities in
        another attribute overrides the method.
        """

    def writable(self) -> File:
        """Return a version of this file that may be modified.

        This base method returns the file itself. A subclass may instead copy the file to the container's writable
        layer, and return the copy.
        """
        return self

    @property
    def is_readonly(self) -> bool:
        """Whether the file is in a read-only mount."""
        return bool(self.mount_flags & os.ST_RDONLY)

    @property
    def mount_flags(self) -> int:
        """The flags of the file's mount, such as MS_NOSUID."""
        return os.fstatvfs(self.fd).f_flag

    @property
    def identity(self) -> tuple[int, int] | None:
        """The device and inode numbers that stat(2) must report, or None if the numbers on disk are right."""
        return None

    def xattrs(self) -> list[str]:
        """Return the names of the file's extended attributes."""
        try:
            return os.listxattr(self.path)
        except OSError as err:
            if err.errno != errno.ENOTSUP:
                raise
            return []

    def is_in_mount_of(self, other: File) -> bool:
        """Return whether both files are in the same mount."""
        return mount_id(self.fd) == mount_id(other.fd)

    def is_same(self, other: File) -> bool:
        """Return whether both objects refer to the same file, reached through the same mount."""
        return os.path.samestat(self.st, other.st) and self.is_in_mount_of(other)
