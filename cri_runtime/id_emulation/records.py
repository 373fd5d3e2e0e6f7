"""Stores the owners that a container has given to the files in its writable layer.

A record is the text ``UID:GID``. It is an extended attribute of the file in the overlay's upper directory, so it
follows renames and hard links, and disappears with the file. overlayfs hides attributes with this prefix from the
container, which can therefore neither copy nor change a record.

Symbolic links and pipes cannot have such attributes. Their records are in the directory ``owners`` beside the upper
directory, as links that are named after the file's handle. Unlike an inode number, a handle is not reused. The same
directory holds notes about what the supervisor could not observe.
"""

import ctypes
import errno
import os
import stat
import struct
from contextlib import suppress

from knarr.cri_runtime.id_emulation.image_owners import Owner
from knarr.linux.constants import AT_EMPTY_PATH
from knarr.linux.libc import syscall

XATTR = "user.overlay.knarr.owner"
_DIRECTORY = "owners"
_BLIND = "?"
_HANDLE_BYTES_MAX = 128
_INCOMPLETE = "incomplete"
_UNRECORDED_PAST = "unrecorded-past"
_UNOBSERVED = "unobserved-"


class Record:
    """A recorded owner. It is blind if a program may only have passed on the owner that stat(2) wrongly reported."""

    def __init__(self, owner: Owner, is_blind: bool = False) -> None:
        self.owner = owner
        self.is_blind = is_blind


class Records:
    """The records of one writable layer. The methods take descriptors of its files, and raise OSError."""

    def __init__(self, upper: str) -> None:
        self._directory = _directory_of(upper)

    def exist(self) -> bool:
        """Return whether owners have ever been recorded for this layer, which knarr 0.7 and earlier did not do."""
        return os.path.isdir(self._directory)

    def begin(self) -> None:
        """Prepare the layer for records."""
        with suppress(FileExistsError):
            os.mkdir(self._directory)

    def read(self, fd: int, st: os.stat_result, xattrs: list[str]) -> Record | None:
        """Return the record of a file, given its status and the names of its extended attributes."""
        if _has_xattrs(st) and XATTR not in xattrs:
            return None
        try:
            text = os.getxattr(fd_path(fd), XATTR).decode() if _has_xattrs(st) else os.readlink(self._link_of(fd))
        except OSError as err:
            if err.errno in (errno.ENODATA, errno.ENOENT, errno.ENOTSUP, errno.ENOSYS, errno.EPERM):
                return None
            raise
        return Record(_parse(text.removesuffix(_BLIND)), text.endswith(_BLIND))

    def write(self, fd: int, record: Record) -> None:
        """Replace the record of a file."""
        text = _format(record.owner) + (_BLIND if record.is_blind else "")
        if _has_xattrs(os.fstat(fd)):
            os.setxattr(fd_path(fd), XATTR, text.encode())
            return
        link = self._link_of(fd)
        with suppress(FileNotFoundError):
            os.unlink(link)
        os.symlink(text, link)

    def _link_of(self, fd: int) -> str:
        handle = ctypes.create_string_buffer(struct.pack("=Ii", _HANDLE_BYTES_MAX, 0), 8 + _HANDLE_BYTES_MAX)
        syscall("name_to_handle_at", fd, b"", handle, ctypes.byref(ctypes.c_int()), AT_EMPTY_PATH)
        (size,) = struct.unpack_from("=I", handle)
        return f"{self._directory}/{handle.raw[8 : 8 + size].hex()}"

    # --- notes

    def note_incomplete(self) -> None:
        """Note that an owner may have been set without a record."""
        self._note(_INCOMPLETE)

    def is_incomplete(self) -> bool:
        """Return whether :meth:`note_incomplete` was called."""
        return os.path.exists(f"{self._directory}/{_INCOMPLETE}")

    def note_unrecorded_past(self) -> None:
        """Note that a container has written to the layer before owners were recorded."""
        self.begin()
        self._note(_UNRECORDED_PAST)

    def cover_all_writes(self) -> bool:
        """Return whether owners have been recorded since the layer was created."""
        return self.exist() and not os.path.exists(f"{self._directory}/{_UNRECORDED_PAST}")

    def note_unobserved(self, user: Owner) -> None:
        """Note that ``user`` may create files without a record."""
        self._note(f"{_UNOBSERVED}{_format(user)}")

    def unobserved(self) -> dict[int, Owner]:
        """Return the users that may have created files without a record, by their user ID."""
        names = sorted(os.listdir(self._directory)) if self.exist() else []
        users = [_parse(name.removeprefix(_UNOBSERVED)) for name in names if name.startswith(_UNOBSERVED)]
        return {user[0]: user for user in users}

    def _note(self, name: str) -> None:
        with suppress(OSError):  # the disk is full, or the container is being removed
            os.close(os.open(f"{self._directory}/{name}", os.O_CREAT | os.O_WRONLY | os.O_CLOEXEC, 0o600))


def move_records(source: str, target: str) -> None:
    """Move the records beside the upper directory ``source`` to ``target``, unless that is done. Raises OSError."""
    with suppress(FileNotFoundError):
        os.rename(_directory_of(source), _directory_of(target))


def _directory_of(upper: str) -> str:
    return f"{os.path.dirname(upper)}/{_DIRECTORY}"


def fd_path(fd: int) -> str:
    """Return a path for the calls that do not accept a descriptor that was opened with O_PATH."""
    return f"/proc/self/fd/{fd}"


def _has_xattrs(st: os.stat_result) -> bool:
    return stat.S_ISREG(st.st_mode) or stat.S_ISDIR(st.st_mode)


def _format(owner: Owner) -> str:
    return f"{owner[0]}:{owner[1]}"


def _parse(text: str) -> Owner:
    uid, _, gid = text.partition(":")
    return int(uid), int(gid)
