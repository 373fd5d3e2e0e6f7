"""Finds the files of a build context that have changed since the context was last sent to the node.

The node stores a listing of the context for ctl, with one line per file. As in Git's index, a file counts as unchanged
if its stat(2) data is the same, including the inode and the ctime, which programs cannot set. That is not enough in two
cases. A file that has just changed can change again within the same tick of the file system's clock. And some file
systems, such as FAT or sshfs, have no reliable ctime. In both cases the line also holds a digest of the content, which
the next build checks.
"""

import os
import stat
import time
from collections.abc import Iterator
from hashlib import sha256
from typing import IO, NamedTuple

from knarr.cri_runtime.build.context.packing import CONTEXT_KEEPS, ContextFile, ContextFiles
from knarr.installation import portable
from knarr.linux.constants import O_PATH
from knarr.linux.mount import type_of
from knarr.linux.paths import Held
from knarr.trees.content import observed
from knarr.trees.entry import HARD_LINK, SECOND_NS, Entry
from knarr.trees.read import Reader
from knarr.trees.tree import OPEN_FILE

FORMAT = 1
"""The file listing's format version. It is part of the cached context's name, so versions are never mixed."""
SETTLED_NS = 2 * SECOND_NS
"""How old a ctime must be for any new write to change it. Some file systems store only whole seconds."""
_RELIABLE_FILE_SYSTEMS = {
    0xEF53: "ext4",
    0x58465342: "xfs",
    0x9123683E: "btrfs",
    0x2FC12FC1: "zfs",
    0xF2F52010: "f2fs",
    0xCA451A4E: "bcachefs",
    0x01021994: "tmpfs",
    0x794C7630: "overlay",
}
"""The file systems whose ctimes come from this host's clock, keyed by their type number in statfs(2)."""
_BLOCK_BYTES = 4096


class _Line(NamedTuple):
    """One file in a build context's listing. ``digest`` is empty if stat(2) is enough to detect any change."""

    status: str
    digest: str
    name: str


class Comparison:
    """Compares a build context with the file listing ``previous``, and writes a new listing to ``current``.

    Both listings are sorted files, so that memory use does not grow with the size of the project.
    """

    def __init__(self, files: ContextFiles, previous: IO[bytes], current: IO[bytes]) -> None:
        self._files = files
        self._previous = map(_decode, previous)
        self._upcoming = next(self._previous, None)
        self._current = current
        self._settled_before_ns = time.time_ns() - SETTLED_NS
        self._is_reliable: dict[int, bool] = {}
        """Maps each device number to whether its file system has reliable ctimes."""
        self._first_names: dict[tuple[int, int], str] = {}
        """The first path seen for each file with several hard links, keyed by device and inode."""
        self._replaced: set[str] = set()
        """The paths in ``_first_names`` that are uploaded again, which breaks their hard links on the node."""
        self.removed = bytearray()
        """The paths that are no longer in the context, each followed by a zero byte."""
        self.size_bytes = 0

    def changed_entries(self) -> Iterator[Entry]:
        """Yield the new and the modified files. The caller must read their content. Raises OSError."""
        for file in self._files:
            old = self._take_previous(file.name)
            st = file.st
            if st.st_nlink > 1 and (first := self._first_names.get((st.st_dev, st.st_ino))):
                yield from self._compare_link(file, first, old)
                continue
            status = f"{st.st_mode} {st.st_dev} {st.st_ino} {st.st_size} {st.st_mtime_ns} {st.st_ctime_ns}"
            if old and old.status == status and (not old.digest or old.digest == self._read_digest(file)):
                self._list(file, status, "" if self._is_settled(file) else old.digest)
            else:
                yield from self._send(file, status, old)
        while self._upcoming:
            self._remove(self._upcoming)
            self._upcoming = next(self._previous, None)

    def _take_previous(self, name: str) -> _Line | None:
        """Advance the old listing to ``name``, and return its line or None. Record any skipped files as removed."""
        while (line := self._upcoming) and (line.name == name or line.name.split("/") < name.split("/")):
            self._upcoming = next(self._previous, None)
            if line.name == name:
                return line
            self._remove(line)
        return None

    def _compare_link(self, file: ContextFile, first: str, old: _Line | None) -> Iterator[Entry]:
        status = f"link {first!a}"
        if not old or old.status != status or first in self._replaced:
            yield Entry(file.name, HARD_LINK, linkname=first)
        self._list(file, status, "")

    def _send(self, file: ContextFile, status: str, old: _Line | None) -> Iterator[Entry]:
        is_sent = False
        for entry in self._files.read(Reader(CONTEXT_KEEPS), file):
            # The digest is taken from the bytes that are sent, because a second reading may give other bytes.
            digest = None if self._is_settled(file) else _Digest(entry)
            yield entry
            self._list(file, status, digest.finish() if digest else "")
            is_sent = True
        if old and not is_sent:
            self._remove(old)
        elif old and file.st.st_nlink > 1:
            self._replaced.add(file.name)

    def _read_digest(self, file: ContextFile) -> str:
        return "".join(_Digest(entry).finish() for entry in self._files.read(Reader(CONTEXT_KEEPS), file))

    def _is_settled(self, file: ContextFile) -> bool:
        """Return whether any future change to the file is certain to show in its stat(2) data."""
        device = file.st.st_dev
        if device not in self._is_reliable:
            self._is_reliable[device] = portable.LINUX and _has_change_times(file)
        return self._is_reliable[device] and file.st.st_ctime_ns < self._settled_before_ns

    def _list(self, file: ContextFile, status: str, digest: str) -> None:
        # A file's name can contain a line break, but no zero byte.
        self._current.write(os.fsencode(f"{status}\t{digest}\t{file.name}".replace("\n", "\0")) + b"\n")
        st = file.st
        self.size_bytes += st.st_size + -st.st_size % _BLOCK_BYTES
        if st.st_nlink > 1 and stat.S_ISREG(st.st_mode):
            self._first_names.setdefault((st.st_dev, st.st_ino), file.name)

    def _remove(self, line: _Line) -> None:
        self.removed += os.fsencode(line.name) + b"\0"


def _decode(line: bytes) -> _Line:
    return _Line(*os.fsdecode(line[:-1]).replace("\0", "\n").split("\t", 2))


def _has_change_times(file: ContextFile) -> bool:
    try:
        fd = os.open(file.name.rpartition("/")[2], O_PATH | OPEN_FILE, dir_fd=file.parent)
        with Held(fd):
            return type_of(fd) in _RELIABLE_FILE_SYSTEMS
    except OSError:
        return False


class _Digest:
    """Hashes an entry while its content is read."""

    def __init__(self, entry: Entry) -> None:
        self._state = sha256(ascii((entry.mode, entry.linkname, entry.xattrs)).encode())
        self._content = entry.content = observed(entry.content, self._state.update)

    def finish(self) -> str:
        """Read the rest of the content, and return the digest."""
        for _ in self._content:
            pass
        return self._state.hexdigest()[:32]
