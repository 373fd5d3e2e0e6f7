"""The description of one file of a tree, whether it comes from a directory or from a tar archive."""

import stat
import tarfile
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

CHUNK_BYTES = 1 << 18
SECOND_NS = 10**9
XATTR_PREFIX = "SCHILY.xattr."
"""The prefix of extended attributes in pax headers. All tools write it."""

FILE = tarfile.REGTYPE
DIRECTORY = tarfile.DIRTYPE
SYMLINK = tarfile.SYMTYPE
HARD_LINK = tarfile.LNKTYPE
DEVICE_TYPES = (tarfile.CHRTYPE, tarfile.BLKTYPE)
SPECIAL_TYPES = {tarfile.FIFOTYPE: stat.S_IFIFO, tarfile.CHRTYPE: stat.S_IFCHR, tarfile.BLKTYPE: stat.S_IFBLK}
"""The types of named pipes and devices, with their bits in a file's mode."""

Owner = tuple[int, int]
"""A user ID and a group ID."""


class BadArchive(ValueError):
    """An archive cannot be read, or one of its entries is refused."""


@dataclass(slots=True)
class SparseContent:
    """The content of a sparse file in an archive. Iterating over it yields the holes as zeros."""

    pieces: Iterable[bytes | memoryview | int]
    """The file's data, with the length of each hole in the hole's place."""

    def __iter__(self) -> Iterator[bytes | memoryview]:
        for piece in self.pieces:
            if isinstance(piece, int):
                yield from (bytes(min(piece - done, CHUNK_BYTES)) for done in range(0, piece, CHUNK_BYTES))
            else:
                yield piece


@dataclass(slots=True)
class Entry:
    """A file, directory or link, with its attributes and content."""

    name: str
    """The path relative to the tree's root directory. The root itself is named ``.``."""
    type: bytes = FILE
    mode: int = 0o644
    uid: int = 0
    gid: int = 0
    size: int = 0
    mtime_ns: int = 0
    linkname: str = ""
    """The target of a symbolic link. For a hard link, it is the name of an earlier entry."""
    device: tuple[int, int] = (0, 0)
    xattrs: dict[str, bytes] = field(default_factory=dict)
    is_sparse: bool = False
    """Whether the file has holes, which ``content`` yields as zeros."""
    content: Iterable[bytes | memoryview] = field(default=(), compare=False)
    """The ``size`` bytes of a regular file. They can be read once, and only until the next entry is requested."""

    def give_to(self, uid: int, gid: int) -> None:
        """Change the owner, and clear a file's setuid or setgid bit so that it cannot run as the new user or group."""
        if self.type != DIRECTORY:
            if uid != self.uid:
                self.mode &= ~stat.S_ISUID
            if gid != self.gid:
                self.mode &= ~stat.S_ISGID
        self.uid, self.gid = uid, gid


class PendingParents:
    """Defers directory entries during a walk, so that a directory is emitted only if an entry inside it is."""

    def __init__(self) -> None:
        self._directories: list[Entry] = []

    def add(self, directory: Entry) -> None:
        """Defer a directory until an entry inside it is emitted."""
        self._directories = self.followed_by(directory)

    def followed_by(self, entry: Entry) -> list[Entry]:
        """Return the deferred parent directories of ``entry``, and then the entry. Other deferred ones are dropped."""
        pending, self._directories = self._directories, []
        return (
            [*(parent for parent in pending if entry.name.startswith(f"{parent.name}/")), entry] if pending else [entry]
        )
