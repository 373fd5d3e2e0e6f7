"""Remembers which directory a path leads to, so that a lookup needs to find only the path's last name.

The part of a route in the root file system is valid until ``directory_cache.py`` is cleared. The part in a volume or a
bind mount can be changed by the host and by other containers, so it is checked at each use, with one lstat(2) for each
directory. That part may contain neither a symbolic link nor "..".
"""

import os
import stat
from collections.abc import Callable

from knarr.cri_runtime.ptrace_isolation.union import Mount, Node
from knarr.cri_runtime.syscalls.files import PROC, File
from knarr.cri_runtime.syscalls.walk import Walk

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

DEEP_BYTES = 2048
"""The length of a path above which its host path may be too long, so that ``long_paths.py`` shortens it."""


class RecordingWalk(Walk):
    """A walk that notes its way. ``layers`` is the root file system, whose files only the tracer changes."""

    __slots__ = ("_layers", "name", "parent", "way")

    def __init__(self, root: Callable[[], File], layers: Mount) -> None:
        super().__init__(root)
        self._layers = layers
        self.parent: Node | None = None
        """The directory of the latest step, or None once any step has been in another mount."""
        self.name = b""
        """The name that the latest step has looked up."""
        self.way: tuple[Node, ...] | None = ()
        """Each directory on the way that is outside the root file system, or None if the route cannot be remembered."""

    def _step(self, directory: Any, name: bytes, is_last: bool) -> File | bytes:
        node: Node = directory.node
        mount, way = node.mount, self.way
        self.name = name
        if mount is self._layers and way == ():
            self.parent = node
            return super()._step(directory, name, is_last)
        self.parent = self.way = None
        found = super()._step(directory, name, is_last)
        is_plain = not (
            mount.lowers or mount.shows or mount.refresh or mount.kind == PROC or len(node.upper) > DEEP_BYTES
        )
        if way is not None and is_plain and name != b".." and not isinstance(found, bytes):
            self.way = (*way, node)
        return found


def end_at(directory: Node, way: tuple[Node, ...]) -> Node:
    """Return the cache's entry for a route, which is a copy of its last directory."""
    end = Node(directory.path, directory.mount, directory.upper, directory.in_upper, directory.lowers, directory.st)
    end.way = way
    return end


def follow(end: Node, may_enter: Callable[[Node], bool]) -> Node | None:
    """Return the directory at the end of a route through a bind mount, or None if the path must be walked again.

    ``may_enter`` checks the thread's permission for a directory that is not open to all users.
    """
    try:
        for step in end.way:
            mode = (st := os.lstat(step.upper)).st_mode
            if mode & 0o170700 != stat.S_IFDIR | 0o700:
                return None
            if mode & 0o011 != 0o011 and not may_enter(Node(step.path, step.mount, step.upper, True, (), st)):
                return None
    except OSError:
        return None
    return Node(end.path, end.mount, end.upper, True, (), st)
