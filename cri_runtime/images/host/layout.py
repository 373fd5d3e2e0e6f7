"""Plans which host files go into an image, and writes them as a reproducible layer.

Each file keeps its host path, and every symbolic link that leads to the file is included.
"""

import os
import stat
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from io import BytesIO

from knarr.cri_runtime.images.errors import HostProgramError
from knarr.cri_runtime.images.layers.writer import LayerWriter, directory_entry, file_entry, symlink_entry

_LINKS_MAX = 40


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
        resolved = ""
        todo = list(reversed(_components(path)))
        links = 0
        while todo:
            name = todo.pop()
            if name == "..":
                self._copy(resolved, path)  # the kernel enters the directory before it leaves it
                resolved = resolved.rpartition("/")[0]
                continue
            current = f"{resolved}/{name}"
            target = _readlink(current)
            if target is None:
                resolved = current
                continue
            links += 1
            if links > _LINKS_MAX:
                raise HostProgramError(f"{path}: too many symbolic links")
            self.put(current, Link(target))
            resolved = "" if target.startswith("/") else resolved
            todo.extend(reversed(_components(target)))
        self._copy(resolved, path)
        return resolved

    def add_tree(self, path: str, select: Callable[[str, str], bool] = lambda parent, name: True) -> Iterator[str]:
        """Add a directory and the files below it that ``select(parent, name)`` accepts. Yield their real paths."""
        for parent, subdirs, files in os.walk(self.add(path)):
            subdirs[:] = sorted(name for name in subdirs if select(parent, name))
            for name in sorted(files):
                if select(parent, name) and _exists(f"{parent}/{name}"):
                    yield self.add(f"{parent}/{name}")
            for name in subdirs:
                if os.path.islink(f"{parent}/{name}"):  # noqa: PTH114
                    self.put(f"{parent}/{name}", Link(os.readlink(f"{parent}/{name}")))  # noqa: PTH115
                else:
                    self.put(f"{parent}/{name}", Directory())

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


def write(layout: Layout, layer: LayerWriter) -> int:
    """Write a layout in sorted order. Return the newest modification time of its host files, in seconds.

    Host files keep their modification time, in whole seconds, because Python's compiled modules are valid only for one
    time of their source. Everything else has time 0. The owner is root, and files keep their mode.
    """
    newest = 0
    for path in sorted(layout.nodes):
        node = layout.nodes[path]
        name = path.lstrip("/")
        if isinstance(node, HostFile):
            newest = max(newest, _write_file(layer, name, node))
        elif isinstance(node, Link):
            layer.add(symlink_entry(name, node.target))
        elif isinstance(node, Text):
            layer.add(file_entry(name, len(node.content), node.mode), BytesIO(node.content))
        elif name:
            layer.add(directory_entry(name, node.mode))
    return newest


def _write_file(layer: LayerWriter, name: str, node: HostFile) -> int:
    with open(node.path, "rb") as file:  # noqa: PTH123
        st = os.fstat(file.fileno())
        mtime = int(st.st_mtime)
        layer.add(file_entry(name, st.st_size, stat.S_IMODE(st.st_mode), mtime=mtime), file)
    return mtime


def _components(path: str) -> list[str]:
    return [name for name in path.split("/") if name not in ("", ".")]


def _parents(path: str) -> Iterator[str]:
    parts = _components(path)
    for depth in range(1, len(parts)):
        yield "/" + "/".join(parts[:depth])


def _readlink(path: str) -> str | None:
    try:
        return os.readlink(path)  # noqa: PTH115
    except OSError:
        return None


def _exists(path: str) -> bool:
    try:
        mode = os.stat(path).st_mode  # noqa: PTH116
    except OSError:
        return False
    return stat.S_ISREG(mode)
