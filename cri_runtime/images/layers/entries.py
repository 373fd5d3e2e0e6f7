"""Converts the files of an unpacked layer back to tar entries."""

import os
import stat
from collections.abc import Iterator

from knarr.cri_runtime.images.layers.tree import Rel, StackEntry
from knarr.cri_runtime.images.layers.walk import open_file
from knarr.cri_runtime.images.layers.writer import (
    Entry,
    directory_entry,
    file_entry,
    link_entry,
    special_entry,
    symlink_entry,
)
from knarr.cri_runtime.images.layers.xattrs import read_xattrs
from knarr.linux.id_swap import NO_SWAP, IdSwap


class EntryReader:
    """Reads the entries of one archive. A further link to a file that it has read becomes a hard link."""

    def __init__(self, swap: IdSwap = NO_SWAP, mtime_max: int | None = None) -> None:
        """``swap`` translates the owners, and modification times after ``mtime_max`` are set to that Unix time."""
        self._swap = swap
        self._mtime_max = mtime_max
        self._first_links: dict[tuple[int, int], str] = {}

    def read(self, rel: Rel, found: StackEntry, directory_fd: int) -> Iterator[Entry]:
        """Yield the entry for a result of :func:`.walk`, or nothing for a socket. Raises OSError."""
        st = found.st
        name = "/".join(rel)
        mode, uid, gid, mtime = self.attributes(st)
        kind = stat.S_IFMT(st.st_mode)
        if kind == stat.S_IFDIR:
            yield directory_entry(name, mode, uid, gid, mtime), None
        elif kind == stat.S_IFLNK:
            yield symlink_entry(name, found.tree.readlink(rel) or "", uid, gid, mtime), None
        elif kind == stat.S_IFSOCK:
            return
        elif kind != stat.S_IFREG:
            yield special_entry(name, st, mode, uid, gid, mtime), None
        elif st.st_nlink > 1 and (first := self._first_links.setdefault((st.st_dev, st.st_ino), name)) != name:
            yield link_entry(name, first, mode, uid, gid, mtime), None
        else:
            with open(open_file(rel, found, directory_fd), "rb", buffering=0) as file:  # noqa: PTH123 (a descriptor)
                entry = file_entry(name, st.st_size, mode, uid, gid, mtime)
                entry.pax_headers = read_xattrs(file.fileno())
                yield entry, file

    def attributes(self, st: os.stat_result) -> tuple[int, int, int, int]:
        """Return the mode, owner, group and modification time that the archive records for a file."""
        mtime = int(st.st_mtime if self._mtime_max is None else min(st.st_mtime, self._mtime_max))
        return stat.S_IMODE(st.st_mode), *self._swap(st.st_uid, st.st_gid), mtime
