"""Plans which host files go into an image, and writes them as a reproducible layer.

Each file keeps its host path, and every symbolic link that leads to the file is included.
"""

import os
import stat
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from knarr.cri_runtime.images.errors import HostProgramError
from knarr.linux.symlinks import TooManyLinks, walk_path
from knarr.trees.entry import DIRECTORY, SYMLINK, Entry
from knarr.trees.keep import Keep
from knarr.trees.read import Reader
from knarr.trees.tree import Rel, Tree, split
from knarr.trees.walk import walk


@dataclass(frozen=True)
class Directory:
    """A directory owned by root."""

    mode: int = 0o755


@dataclass(frozen=True)
class Link:
    """A symbolic link."""

    target: str


@dataclass(frozen=True)
class HostFile:
    """A file that is copied from the host into the image."""

    path: str


@dataclass(frozen=True)
class Text:
    """A file with the given content."""

    content: bytes
    mode: int = 0o644


Node = Directory | Link | HostFile | Text


class Layout:
    """The files of an image by path (absolute, no trailing slash). The first file added at a path wins."""

    def __init__(self) -> None:
        self.nodes: dict[str, Node] = {}

    def put(self, path: str, node: Node) -> None:
        """Add a file and its parent directories, without replacing existing entries."""
        for parent in _parents(path):
            self.nodes.setdefault(parent, Directory())
        self.nodes.setdefault(path, node)

    def add(self, path: str) -> str:
        """Add a file or directory of the host at the same path, with the symbolic links that lead to it.

        Returns the real path. Raises HostProgramError if it does not exist or is neither a file nor a directory.
        """

        def step(directory: Rel, name: str, is_last: bool) -> Rel | str:
            if name == ".":
                return directory
            if name == "..":
                self._copy(_absolute(directory), path)  # the kernel enters the directory before it leaves it
                return directory[:-1]
            rel = (*directory, name)
            if (target := _readlink(_absolute(rel))) is None:
                return rel
            self.put(_absolute(rel), Link(target))
            return target

        try:
            resolved = _absolute(walk_path(path, (), tuple, step))
        except TooManyLinks:
            raise HostProgramError(f"{path}: too many symbolic links") from None
        self._copy(resolved, path)
        return resolved

    def add_tree(self, path: str, select: Callable[[str, str], bool] = lambda parent, name: True) -> Iterator[str]:
        """Add a directory and the files below it that ``select(parent, name)`` accepts. Yield their real paths."""
        top = Path(self.add(path) or "/")

        def is_selected(rel: Rel, *_: object) -> bool:
            return select(str(top.joinpath(*rel[:-1])), rel[-1])

        with suppress(NotADirectoryError, PermissionError), Tree(top) as tree:
            for rel, _, _ in walk(tree, enters=is_selected, on_denied=lambda rel: None):
                file = os.path.join(top, *rel)  # noqa: PTH118
                if not is_selected(rel):
                    continue
                if os.path.isfile(file):  # noqa: PTH113 (never raises)
                    yield self.add(file)
                elif os.path.isdir(file):  # noqa: PTH112
                    self.put(file, Link(target) if (target := _readlink(file)) else Directory())

    def _copy(self, real: str, path: str) -> None:
        try:
            mode = os.stat(real or "/").st_mode  # noqa: PTH116
        except OSError as err:
            raise HostProgramError(f"{path}: {err.strerror}") from err
        if stat.S_ISDIR(mode):
            self.put(real or "/", Directory())
        elif stat.S_ISREG(mode):
            self.put(real, HostFile(real))
        else:
            raise HostProgramError(f"{path}: neither a file nor a directory")


def entries_of(layout: Layout) -> Iterator[Entry]:
    """Yield the files of a layout in sorted order.

    Host files keep their modification time, because Python's compiled modules are valid only for one time of their
    source. Everything else has time 0. The owner is root, and files keep their mode.
    """
    reader = Reader(Keep(owner=(0, 0)))
    for path, node in sorted(layout.nodes.items()):
        name = path.lstrip("/")
        if isinstance(node, HostFile):
            yield from reader.read_tree(node.path, name)
        elif isinstance(node, Link):
            yield Entry(name, SYMLINK, 0o777, linkname=node.target)
        elif isinstance(node, Text):
            yield Entry(name, mode=node.mode, size=len(node.content), content=[node.content])
        elif name:
            yield Entry(name, DIRECTORY, node.mode)


def newest_time(layout: Layout) -> int:
    """Return the latest modification time of the host files, in seconds."""
    files = (Path(node.path) for node in layout.nodes.values() if isinstance(node, HostFile))
    return max((int(file.stat().st_mtime) for file in files), default=0)


def _parents(path: str) -> Iterator[str]:
    parts = split(path)
    for depth in range(1, len(parts)):
        yield _absolute(parts[:depth])


def _absolute(rel: Rel) -> str:
    """Return the absolute path of ``rel``. The root's path is an empty string."""
    return "/".join(("", *rel))


def _readlink(path: str) -> str | None:
    try:
        return os.readlink(path)  # noqa: PTH115
    except OSError:
        return None
