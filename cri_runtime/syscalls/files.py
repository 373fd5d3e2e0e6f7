"""A file that a system call refers to, with the emulated owner that the container sees."""

import errno
import os
import stat
from contextlib import suppress
from itertools import pairwise

from knarr.cri_runtime.syscalls.local_devices import is_local
from knarr.cri_runtime.syscalls.model import permissions
from knarr.cri_runtime.syscalls.model.credentials import EFFECTIVE, Credentials, require
from knarr.cri_runtime.syscalls.peers import Identity
from knarr.cri_runtime.syscalls.record_cache import RecordCache, is_settled
from knarr.linux import owner_records, real_owners
from knarr.linux.layer_formats import layer_format
from knarr.linux.owner_records import ROOT, Owner, Record
from knarr.linux.paths import Held

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from contextlib import AbstractContextManager
    from typing import Protocol, Self

    class Viewer(Protocol):
        """What a file needs to know about the thread that looks at it."""

        tid: int
        credentials: Credentials
        is_native: bool

        @property
        def identity(self) -> Identity: ...

        def relative(self, tid: int) -> Self | None: ...


RECORDED = "recorded"
"""The kind of mount in which a file belongs to the owner that is stored with it, or to root if none is stored.

It is used for the container's root file system and for tmpfs mounts.
"""
VOLUME = "volume"
"""The kind of mount in which an owner is stored for every file that a container creates.

A file that has no stored owner appears to belong to whichever user accesses it. Such a file was written from outside
the containers, or by knarr 0.8.
"""
OWNED = "owned"
"""The kind of mount in which files have real owners, so that the host sees the same ones as the container.

It is used for volumes and bind mounts, if root runs a node without namespaces (see ``knarr/linux/real_owners.py``).
"""
SHARED = "shared"
"""The kind of mount that stores no owners, so that every file appears to belong to the user who accesses it.

It is used for bind mounts of the host user's own files, and for terminals.
"""
PROC = "proc"
"""The kind of the mount /proc, in which the files that describe a process belong to that process's user."""

_OF_ROOT = Record(ROOT)
_records = RecordCache()


class File:
    """A file as it appears to ``thread`` when that thread uses the credentials ``who``.

    This class implements the protocol ``permissions.Inode``. Each kind of container has a subclass, which implements
    the methods in the second half. The methods raise OSError.
    """

    __slots__ = ("_record", "mode", "st", "thread", "who")
    thread: Viewer
    who: Credentials
    st: os.stat_result
    mode: int
    _record: Record | None

    @property
    def keeps_owner(self) -> bool:
        """Whether the container can give this file an owner, either a real or an emulated one.

        For example, this is false in /proc and in bind mounts of the host user's own files.
        """
        kind = self.kind
        return kind == OWNED or (kind in (RECORDED, VOLUME) and self.st.st_uid == layer_format().root_on_disk[0])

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

    @property
    def acl(self) -> bytes:
        """The file's access control list, or empty bytes. Only a file with a real owner can have one that counts."""
        if self.kind == OWNED:
            with suppress(OSError):  # the file has none
                return os.getxattr(self.path, "system.posix_acl_access")
        return b""

    def _read_record(self) -> Record:
        st = self.st
        kind = self.kind
        if kind == OWNED:
            return self._read_stored(real_owners.read) or _OF_ROOT
        # If the file belongs to another account on the host, leave the permission checks to the kernel.
        if st.st_uid != layer_format().root_on_disk[0]:
            return Record((st.st_uid, st.st_gid), is_open=True)
        if kind == PROC:
            process = self.thread.relative(self.process_id())
            return Record(
                (process.credentials.uids[EFFECTIVE], process.credentials.gids[EFFECTIVE]) if process else ROOT
            )
        if kind != SHARED and (record := self._read_stored(owner_records.read)):
            return record
        if kind == RECORDED:
            return _OF_ROOT
        uid, gid = self.who.file_ids
        return Record((uid, gid if st.st_gid == layer_format().root_on_disk[1] else st.st_gid), is_open=True)

    def _read_stored(self, read: Callable[[str, os.stat_result], Record | None]) -> Record | None:
        """Return the result of ``read`` for this file, from the cache if possible."""
        st = self.st
        if stat.S_IFMT(st.st_mode) not in (stat.S_IFREG, stat.S_IFDIR):  # the status itself contains the record
            return read("", st)
        key = ((st.st_ctime_ns << 64 | st.st_ino) << 64 | st.st_dev) << 1 | (read is real_owners.read)
        if key in _records:
            return _records[key]
        record = read(path := self.path, st)
        if is_settled(st.st_ctime):
            with suppress(OSError):  # the file has just been removed
                is_same = not self.may_be_replaced or os.path.samestat(os.stat(path), st)
                if is_same and is_local(st.st_dev, path):
                    _records.put(key, record)
        return record

    def set_owner(self, owner: Owner) -> None:
        """Change the file's real owner, or store its emulated one."""
        if self.kind == OWNED:
            with Held(self.open_inside(None)) as fd:
                real_owners.give(str(fd), owner)
            self._record = Record(owner)
            return
        self._record = Record(owner, mode=self._record.mode if self._record else None)
        owner_records.write(self.path, self.st, owner, mode=self._record.mode)

    def set_mode(self, mode: int) -> None:
        """Change the file's permission bits."""
        record = self.record
        on_disk = stat.S_IMODE(self.mode_on_disk(stat.S_IFMT(self.mode) | mode))
        # A stored mode overrides the one on disk. In this order, the file has the old or the new mode at every step.
        if on_disk != mode:
            owner_records.write(self.path, self.st, record.owner, record.is_open, mode)
        os.chmod(self.path, on_disk)
        if on_disk == mode and record.mode is not None:
            owner_records.write(self.path, self.st, record.owner, record.is_open)

    def process_id(self) -> int:
        """Return the ID of the thread that this file in /proc describes, or 0 if it describes none."""
        names = self.location().split("/")
        numbers = [name for above, name in pairwise(names) if name.isdigit() and above in ("proc", "task")]
        return int(numbers[-1]) if numbers else 0

    def check_inspection(self, process: Viewer) -> None:
        """Raise EACCES unless the thread may read the links in the directory of ``process`` in /proc."""
        is_own = process.identity.pid == self.thread.identity.pid
        require(is_own or permissions.may_inspect(self.who, process.credentials), errno.EACCES)

    def read_link(self) -> bytes:
        """Return the target of a symbolic link."""
        # The kernel would resolve /proc/self to the process that handles the call, instead of the calling one.
        if self.kind == PROC and (name := self.location().rpartition("/")[2]) in ("self", "thread-self"):
            identity = self.thread.identity
            return b"%d" % identity.inner_pid + (b"" if name == "self" else b"/task/%d" % identity.inner_tid)
        return self._read_target()

    @property
    def is_passable(self) -> bool:
        """Whether a path can lead through this file, so that a change requires ``Paths.forget_directories``."""
        return stat.S_ISDIR(self.mode) or stat.S_ISLNK(self.mode)

    def is_below(self, directory: File) -> bool:
        """Return whether this file is ``directory``, or is somewhere inside it."""
        return f"{self.location()}/".startswith(f"{directory.location().rstrip('/')}/")

    # --- what differs between the two kinds of container

    @property
    def fd(self) -> int:
        """A descriptor of the file, which is closed when this object is deleted."""
        raise NotImplementedError

    @property
    def path(self) -> str:
        """A path by which this process can access the file. Its working directory is /proc/self/fd."""
        raise NotImplementedError

    def for_stat(self) -> tuple[int, bytes, int]:
        """Return the directory, the path and the flags with which statx(2) finds the file."""
        raise NotImplementedError

    @property
    def known_status(self) -> bytes:
        """The ``struct stat`` that was passed to :meth:`note_status`, or empty bytes if it may be out of date."""
        return b""

    def note_status(self, status: bytes) -> None:
        """Record the ``struct stat`` that the container has been shown for this file."""

    @property
    def kind(self) -> str:
        """The kind of the mount that contains the file, such as VOLUME or PROC."""
        raise NotImplementedError

    @property
    def mount_flags(self) -> int:
        """The flags of the file's mount, such as MS_RDONLY and MS_NOSUID."""
        return os.fstatvfs(self.fd).f_flag

    @property
    def identity(self) -> tuple[int, int] | None:
        """The device and inode numbers that stat(2) must report, or None if the numbers on disk are right."""
        return None

    @property
    def may_be_replaced(self) -> bool:
        """Whether ``path`` can lead to another file than the one that was looked up."""
        return False

    @property
    def is_top_of_proc(self) -> bool:
        """Whether this directory of the kind PROC is /proc itself."""
        raise NotImplementedError

    def location(self) -> str:
        """Return the file's path in the container."""
        raise NotImplementedError

    def child(self, name: bytes) -> Self | None:
        """Return an entry of this directory, or None if there is no such entry. Links are not followed."""
        raise NotImplementedError

    def _read_target(self) -> bytes:
        raise NotImplementedError

    def jump(self, name: bytes) -> Self:
        """Follow a magic link in this directory, such as /proc/PID/fd/1. It leads to a file that may have no path."""
        raise NotImplementedError

    def is_in_mount_of(self, other: Self) -> bool:
        """Return whether both files are in the same mount."""
        raise NotImplementedError

    def writable(self, is_emptied: bool = False) -> Self:
        """Return a version of this file that may be modified, which may be a copy in the writable layer.

        Pass ``is_emptied`` if the caller is about to empty the file, so that a copy needs no data.
        """
        return self

    def open_inside(self, new: bytes | None) -> int:
        """Open this file with O_PATH, and check that the descriptor is inside the file's mount, which must be writable.

        ``new`` is a path from :meth:`creating`, to open a new entry of this directory instead.
        """
        raise NotImplementedError

    def drop_privileges(self) -> None:
        """Remove the capabilities and the setuid and setgid bits that a change clears, unless the kernel does that."""

    def note_entered(self) -> None:
        """Record that this directory is becoming the thread's working directory."""

    def note_created(self, fd: int) -> None:
        """Record that this process has created the open file ``fd`` in this directory, on behalf of the thread."""

    def mode_on_disk(self, mode: int) -> int:
        """Return the mode that this file, or a new file in this directory, needs on disk to appear as ``mode``."""
        return mode

    def masked(self, mode: int) -> int:
        """Apply the thread's umask to the mode of a new file in this directory, unless the kernel will apply it."""
        return mode

    def is_direct(self, name: bytes) -> bool:
        """Return whether the kernel can create an entry of this directory with a single system call."""
        return True

    def creating(self, creator: Viewer, name: bytes, has_steps: bool) -> AbstractContextManager[bytes]:
        """Return a context manager for a path at which this process must create the entry ``name``.

        If ``has_steps`` is true, the entry should appear only when the block has succeeded.
        """
        raise NotImplementedError


class Place:
    """A directory entry that a path refers to, which need not exist yet.

    ``name`` is the last component of the path, and ``directory`` is its parent. ``file`` is None if the entry does not
    exist. ``has_slash`` is true if the path ends with a slash.
    """

    __slots__ = ("directory", "file", "has_slash", "name")

    def __init__(self, directory: File, name: bytes, file: File | None, has_slash: bool) -> None:
        self.directory = directory
        self.name = name
        self.file = file
        self.has_slash = has_slash

    def existing(self) -> File:
        """Return the file, or raise OSError with ENOENT if it does not exist."""
        if self.file is None:
            raise OSError(errno.ENOENT, "no such file")
        require(not self.has_slash or stat.S_ISDIR(self.file.mode), errno.ENOTDIR)
        return self.file


class Changing:
    """A context manager that wraps the checks for changing a file.

    If a check fails and the file is on a read-only mount, the error is replaced with EROFS, as in the kernel.
    """

    __slots__ = ("_file",)

    def __init__(self, file: File) -> None:
        self._file = file

    def __enter__(self) -> None:
        pass

    def __exit__(self, _: object, err: BaseException | None, __: object) -> None:
        if isinstance(err, OSError):
            require(not self._file.mount_flags & os.ST_RDONLY, errno.EROFS)
