"""The files, directories and links that a step adds to an image, and how they become a layer.

A context may have a million files, so they are never all in memory. Items are generated one by one, sorted by target,
and generated again for each iteration.
"""

import heapq
import stat
from collections import defaultdict
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from knarr.cri_runtime.build.diff import RESERVED_NAME
from knarr.cri_runtime.images.errors import UnsafeLayer
from knarr.cri_runtime.images.layers.stack import LAYER_KEEPS, Stack, StackEntry
from knarr.cri_runtime.images.layers.whiteouts import WHITEOUT_PREFIX
from knarr.trees.entry import DIRECTORY, SYMLINK, Entry
from knarr.trees.read import Reader
from knarr.trees.tree import Rel


class Item(NamedTuple):
    """One file, directory or link to add to the image."""

    target: Rel
    """The destination path in the image, with symlinks resolved."""
    uid: int
    gid: int
    mode: int
    mtime_ns: int
    source: tuple[Rel, StackEntry] | None = None
    """The file to copy, or None if the item is not copied from an existing file."""
    content: bytes | None = None
    """The content of a generated file. If ``content`` and ``source`` are both None, the item is a directory."""
    directory_fd: int = -1
    """A file descriptor for the source file's directory, or -1. It is valid only until the next item is generated."""
    group: int = 0
    """Identifies the COPY source of this item. Hard links are preserved only between items of the same source."""
    xattrs: Mapping[str, bytes] | None = None
    """The extended attributes that a directory already has in the image. Those of the source are added to them."""

    @property
    def is_dir(self) -> bool:
        return self.source[1].is_dir if self.source else self.content is None


def unchanged_item(place: Rel, found: StackEntry, directory_fd: int = -1) -> Item:
    """Return the item for a file that keeps its path and its attributes."""
    st = found.st
    return Item(
        place, st.st_uid, st.st_gid, stat.S_IMODE(st.st_mode), st.st_mtime_ns, (place, found), None, directory_fd
    )


Stream = Callable[[], Iterator[Item]]
"""A function that returns a new iterator over items, sorted by destination path."""


class Items:
    """An iterable that merges several sorted streams of layer entries, and adds all their parent directories.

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
                    yield unchanged_item(above, existing)
            yield item
            if item.is_dir:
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
            elif last is not None and last.is_dir != item.is_dir:
                raise UnsafeLayer(f'the sources have both a file and a directory for "/{"/".join(target)}"')
            elif last is not None and item.source is None and item.is_dir:
                continue  # a directory without a source is only a parent: it does not replace a real item
            last = item
        if last is not None:
            yield last


def items_from_list(items: Sequence[Item], stage: Stack) -> Items:
    """Wrap a sorted list of items in an iterable that adds their parent directories."""
    return Items([lambda: iter(items)], stage, lambda target: Item(target, 0, 0, 0o755, 0))


def entries_of(items: Iterable[Item], warn: Callable[[str], object] = lambda text: None) -> Generator[Entry]:
    """Yield the items as the entries of a layer. Does blocking I/O."""
    readers: defaultdict[int, Reader] = defaultdict(lambda: Reader(LAYER_KEEPS))
    for item in items:
        name = "/".join(item.target)
        if f"/{WHITEOUT_PREFIX}" in f"/{name}":
            warn(RESERVED_NAME.format(name))
            continue
        for entry in _read(item, name, readers[item.group]):
            entry.uid, entry.gid = item.uid, item.gid
            entry.mtime_ns = item.mtime_ns
            if entry.type != SYMLINK:
                entry.mode = item.mode
            if item.xattrs:
                entry.xattrs = {**item.xattrs, **entry.xattrs}
            yield entry


def _read(item: Item, name: str, reader: Reader) -> Iterator[Entry]:
    if item.content is not None:
        yield Entry(name, size=len(item.content), content=[item.content])
    elif item.source is None:
        yield Entry(name, DIRECTORY)
    else:
        place, found = item.source
        if item.directory_fd >= 0:
            yield from reader.read(place[-1], name, found.st, item.directory_fd)
        else:
            with found.tree.directory(place[:-1]) as parent:
                yield from reader.read(place[-1] if place else ".", name, found.st, parent)
