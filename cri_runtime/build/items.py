"""The files, directories and links that a step adds to an image, and how they become a layer.

A context may have a million files, so they are never all in memory. Items are generated one by one, sorted by target,
and generated again for each iteration.
"""

import heapq
import os
import stat
from collections.abc import Callable, Iterable, Iterator, Sequence
from io import BytesIO
from typing import BinaryIO, NamedTuple

from knarr.cri_runtime.images.errors import UnsafeLayer
from knarr.cri_runtime.images.layers.tree import Rel, Stack, StackEntry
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

_KINDS = {stat.S_IFDIR: "dir", stat.S_IFLNK: "link", stat.S_IFREG: "file"}


class Item(NamedTuple):
    """One file, directory or link to add to the image."""

    target: Rel
    """The destination path in the image, with symlinks resolved."""
    uid: int
    gid: int
    mode: int
    mtime_ns: int
    source: tuple[Stack, Rel, StackEntry] | None = None
    """The file to copy, or None if the item is not copied from an existing file."""
    content: bytes | None = None
    """The content of a generated file. If ``content`` and ``source`` are both None, the item is a directory."""
    directory_fd: int = -1
    """A file descriptor for the source file's directory, or -1. It is valid only until the next item is generated."""
    group: int = 0
    """Identifies the COPY source of this item. Hard links are preserved only between items of the same source."""

    @property
    def kind(self) -> str:
        """The file type: ``dir``, ``file``, ``link`` or ``special`` (a device or FIFO)."""
        if self.source is None:
            return "dir" if self.content is None else "file"
        return _KINDS.get(stat.S_IFMT(self.source[2].st.st_mode), "special")

    @property
    def inode(self) -> tuple[int, int, int] | None:
        """A key that is shared by all hard links to the same file, or None if the file has only one link."""
        if self.source is None:
            return None
        st = self.source[2].st
        return (self.group, st.st_dev, st.st_ino) if st.st_nlink > 1 and stat.S_ISREG(st.st_mode) else None

    @property
    def size_bytes(self) -> int:
        """The size of a file's content."""
        return len(self.content or b"") if self.source is None else self.source[2].st.st_size


Stream = Callable[[], Iterator[Item]]
"""Returns a new iterator over items, sorted by target."""


class Items:
    """An iterable that merges several sorted streams of layer entries, and adds missing parent directories.

    If two entries have the same path, the later stream wins. Iteration does blocking I/O, and raises StepFailed,
    UnsafeLayer or OSError.
    """

    def __init__(self, streams: Sequence[Stream], stage: Stack, new_directory: Callable[[Rel], Item]) -> None:
        """``new_directory`` returns the item for a parent directory that ``stage`` lacks."""
        self._streams = streams
        self._stage = stage
        self._new_directory = new_directory

    def __iter__(self) -> Iterator[Item]:
        one = len(self._streams) == 1
        above: Rel = ()  # this directory and its parents have been yielded
        for item in self._streams[0]() if one else self._merge_streams():
            parent = item.target[:-1]
            while parent[: len(above)] != above:
                above = above[:-1]
            while len(above) < len(parent):
                above = parent[: len(above) + 1]
                existing = self._stage.lookup(above)
                if existing is None:
                    yield self._new_directory(above)
                elif not existing.is_dir:
                    raise UnsafeLayer(f'"/{"/".join(above)}" is not a directory in the image')
                else:  # dockerd's overlay2 driver gives a directory to root if a layer does not list it
                    st = existing.st
                    source = self._stage, above, existing
                    yield Item(above, st.st_uid, st.st_gid, stat.S_IMODE(st.st_mode), st.st_mtime_ns, source)
            yield item
            if item.kind == "dir":
                above = item.target

    def _merge_streams(self) -> Iterator[Item]:
        def numbered(number: int, stream: Stream) -> Iterator[tuple[Rel, int, Item]]:
            for item in stream():
                yield item.target, number, item._replace(directory_fd=-1) if item.directory_fd >= 0 else item

        last: Item | None = None  # the item to yield next, unless a later stream replaces it
        rows = heapq.merge(
            *(numbered(number, stream) for number, stream in enumerate(self._streams)), key=lambda row: row[:2]
        )
        for target, _, item in rows:
            if last is not None and last.target != target:
                yield last
            elif last is not None and (last.kind == "dir") != (item.kind == "dir"):
                raise UnsafeLayer(f'the sources have both a file and a directory for "/{"/".join(target)}"')
            elif last is not None and item.source is None and item.kind == "dir":
                continue  # a directory without a source is only a parent: it does not replace a real item
            last = item
        if last is not None:
            yield last

    def changed(self, change: Callable[[Item], Item]) -> "Items":
        """Return a copy that applies ``change`` to each item, except to automatically created parent directories."""

        def wrapped(stream: Stream) -> Stream:
            return lambda: map(change, stream())

        return Items([wrapped(stream) for stream in self._streams], self._stage, self._new_directory)


def items_from_list(items: Sequence[Item], stage: Stack) -> Items:
    """Wrap a sorted list of items in an iterable that adds any missing parent directories."""
    return Items([lambda: iter(items)], stage, lambda target: Item(target, 0, 0, 0o755, 0))


def hard_links(items: Iterable[Item]) -> Iterator[tuple[Item, str]]:
    """Yield (item, link target) pairs. The target is empty unless the item is a hard link to an earlier item."""
    first: dict[tuple[int, int, int], str] = {}
    for item in items:
        inode = item.inode
        if inode is None:
            yield item, ""
            continue
        path = "/".join(item.target)
        yield item, "" if (first_path := first.setdefault(inode, path)) == path else first_path


def entries_of(items: Iterable[Item]) -> Iterator[Entry]:
    """Yield the items as the entries of a layer. Does blocking I/O."""
    for item, linked in hard_links(items):
        name = "/".join(item.target)
        kind = item.kind
        mtime = _seconds(item.mtime_ns)
        if linked:
            yield link_entry(name, linked, item.mode, item.uid, item.gid, mtime), None
        elif kind == "dir":
            yield directory_entry(name, item.mode, item.uid, item.gid, mtime), None
        elif kind == "link":
            yield symlink_entry(name, link_target(item), item.uid, item.gid, mtime), None
        elif kind == "special" and item.source is not None:
            yield special_entry(name, item.source[2].st, item.mode, item.uid, item.gid, mtime), None
        else:
            with open_item(item) as file:
                entry = file_entry(name, item.size_bytes, item.mode, item.uid, item.gid, mtime)
                entry.pax_headers = {} if item.source is None else read_xattrs(file.fileno())
                yield entry, file


def _seconds(mtime_ns: int) -> float:
    """Round a time down to whole seconds, which tar can store without an extended header."""
    return mtime_ns // 1_000_000_000


def link_target(item: Item) -> str:
    """The target of a link item."""
    if item.source is None:
        return ""
    stack, place, _ = item.source
    if item.directory_fd >= 0:
        return os.readlink(place[-1], dir_fd=item.directory_fd)
    return stack.readlink(place) or ""


def open_item(item: Item) -> BinaryIO:
    """Open the content of a file item. The caller closes it."""
    if item.source is None:
        return BytesIO(item.content or b"")
    return open(open_source(item), "rb", buffering=0)


def open_source(item: Item) -> int:
    """Open the source file of an item, and return its descriptor. The caller closes it."""
    assert item.source is not None
    _, place, entry = item.source
    return open_file(place, entry, item.directory_fd)
