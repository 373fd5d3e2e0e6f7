"""Converts the deletions of a layer to those of overlayfs.

A layer marks a deleted file with an entry ``.wh.NAME``, and an emptied directory with an entry ``.wh..wh..opq`` in it.
These become a character device 0/0 and the opaque attribute, but only where a layer below has something to hide.
Otherwise, overlayfs would list the whiteout in a directory that it does not merge.
"""

import stat
from collections.abc import Callable
from functools import cache

from knarr.cri_runtime.images.errors import UnsafeLayer
from knarr.cri_runtime.images.layers.stack import Stack, hides_lower
from knarr.linux.layer_formats import layer_format
from knarr.trees.tree import Rel, Tree

WHITEOUT_PREFIX = ".wh."
OPAQUE_MARKER = ".wh..wh..opq"
_AUFS_PREFIX = ".wh..wh."
_PENDING_MAX = 4096


class Whiteouts:
    """The whiteouts of a layer that is being unpacked. They are applied late, because they need the layers below."""

    def __init__(self, tree: Tree, open_lower: Callable[[], Stack]) -> None:
        """``open_lower`` may block until the lower layers are unpacked."""
        self._tree = tree
        self._lower = cache(open_lower)
        self._pending: list[Rel] = []
        self.inodes = 0

    def add(self, marker: Rel) -> None:
        """Queue a whiteout, which is an entry whose name starts with ``.wh.``. Raises UnsafeLayer."""
        name = marker[-1]
        if name.removeprefix(WHITEOUT_PREFIX) in ("", ".", ".."):
            raise UnsafeLayer(f'"{"/".join(marker)}": invalid whiteout name')
        if name == OPAQUE_MARKER or not name.startswith(_AUFS_PREFIX):  # aufs kept its metadata under such names
            self._pending.append(marker)
        if len(self._pending) > _PENDING_MAX:
            self.apply()

    def merged(self) -> Stack:
        """Return the view of this layer on top of the lower ones, with all whiteouts so far applied."""
        self.apply()
        return Stack([self._tree, *self._lower().trees])

    def apply(self) -> None:
        """Apply the pending whiteouts."""
        for marker in self._pending:
            directory = marker[:-1]
            present = self._tree.lstat(directory)
            if present is None or not stat.S_ISDIR(present.st_mode):  # a later entry has replaced the directory
                continue
            if marker[-1] != OPAQUE_MARKER:
                self._hide((*directory, marker[-1].removeprefix(WHITEOUT_PREFIX)))
            elif directory:
                self._hide(directory)
            else:
                for name in self._lower().listdir(()):  # overlayfs merges roots whatever their attributes
                    self._hide((name,))
        self._pending.clear()

    def _hide(self, rel: Rel) -> None:
        """Hide the lower layers' files at ``rel``, without removing this layer's own files."""
        if self._lower().lookup(rel) is None or hides_lower(self._tree, rel):
            return
        present = self._tree.lstat(rel)
        if present is None:
            layer_format().make_whiteout(rel[-1], self._tree.cached_fd(rel[:-1]))
            self.inodes += 1
        elif stat.S_ISDIR(present.st_mode):
            make_opaque(self._tree, rel)


def make_opaque(tree: Tree, rel: Rel) -> None:
    """Let a directory hide the contents of the same directory in the layers below."""
    layer_format().mark_opaque(tree.cached_fd(rel))
