"""Keeps a container's /dev/shm in the host's shared memory, on a node that isolates containers with ptrace.

Where the node would have a directory on disk, it has a symbolic link to ``/dev/shm/knarr-shm-NODE-KEY/shm``. The
directory above ``shm`` has the mode 700. NODE consists of the device and inode numbers of the directory in which a
component keeps its pods or containers, so other nodes and copies of the state directory get other names.

Other users can create any name in /dev/shm. A directory is therefore used or deleted only if this user owns it.
"""

import errno
import os
import stat
import zlib
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from knarr.linux import owner_records
lazy from knarr.linux.directories import remove_tree

HOST_SHM = Path("/dev/shm")
PREFIX = "knarr-shm-"
UNLIMITED_BYTES = 1 << 30
"""The space that a /dev/shm is assumed to need if the user has not chosen its size."""
_RESERVED_BYTES = 64 << 20
"""The space that must remain for the host's own programs."""


class SharedMemory:
    """The directories in the host's shared memory for the links below ``home``. The methods block."""

    def __init__(self, home: Path) -> None:
        self._home = home

    def allocate(self, link: Path, size_bytes: int) -> Path | None:
        """Return a new directory for ``link`` to point to, or None if the caller must use the disk instead."""
        with suppress(OSError):
            space, mode = os.statvfs(HOST_SHM), HOST_SHM.stat().st_mode
            others_may_rename = mode & 0o022 and not mode & stat.S_ISVTX
            if others_may_rename or space.f_bavail * space.f_frsize < size_bytes + _RESERVED_BYTES:
                return None
            _remove_own(private := self._private_directory(link))
            private.mkdir(0o700)
            try:
                os.setxattr(private, f"{owner_records.PREFIX}probe", b"")  # a tmpfs refuses this before Linux 6.6
                (private / "shm").mkdir()
            except OSError:
                private.rmdir()
                raise
            return private / "shm"
        return None

    def has(self, link: Path) -> bool:
        """Return whether a directory is allocated for ``link``, even if the link itself is gone."""
        with suppress(FileNotFoundError):
            return _is_own(self._private_directory(link))
        return False

    def remove(self, link: Path) -> None:
        """Delete ``link`` and its directory, or the directory on disk that is in its place. Neither has to exist."""
        with suppress(FileNotFoundError):
            _remove_own(self._private_directory(link))
        if link.is_symlink():
            link.unlink(missing_ok=True)
        remove_tree(link)

    def remove_all(self, kept: Iterable[Path] = ()) -> None:
        """Delete all directories except for those of the links ``kept``. Nobody may allocate one meanwhile."""
        with suppress(FileNotFoundError):
            for private in set(HOST_SHM.glob(f"{self._prefix()}*")) - set(map(self._private_directory, kept)):
                _remove_own(private)

    def _prefix(self) -> str:
        home = self._home.stat()
        return f"{PREFIX}{home.st_dev:x}.{home.st_ino:x}-"

    def _private_directory(self, link: Path) -> Path:
        relative = link.relative_to(self._home)
        return HOST_SHM / f"{self._prefix()}{relative.parts[0][:13]}-{zlib.crc32(bytes(relative)):08x}"


def require_own(source: Path) -> None:
    """Raise OSError if ``source`` is or links to an allocated directory that has since been deleted or replaced."""
    private = (source.readlink() if source.is_symlink() else source).parent
    if private.parent == HOST_SHM and private.name.startswith(PREFIX) and not _is_own(private):
        raise OSError(errno.ENOENT, f"another program has deleted {private}: create the pod or container again")


def _is_own(private: Path) -> bool:
    with suppress(OSError):
        st = private.lstat()
        return st.st_uid == os.geteuid() and st.st_mode & ~stat.S_ISGID == stat.S_IFDIR | 0o700
    return False


def _remove_own(private: Path) -> None:
    if _is_own(private):
        remove_tree(private)
