"""Reads unpacked layers, merged the way overlayfs merges them. Source: the kernel's overlayfs documentation."""

import errno
import os
import stat
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from knarr.cri_runtime.images.errors import UnsafeLayer
from knarr.cri_runtime.images.layers.layer_tree import LayerTree
from knarr.linux.compat import open_directory
from knarr.linux.layer_formats import is_whiteout, layer_format
from knarr.trees.entry import BadArchive, Entry
from knarr.trees.keep import Keep, is_portable_xattr
from knarr.trees.read import Reader, read_xattrs
from knarr.trees.tree import NOT_THERE, Rel, Tree, resolve
from knarr.trees.walk import walk

LAYER_KEEPS = Keep(needs_owners=True, xattrs=is_portable_xattr, special_files=True)
DEPTH_MAX = 256
"""The maximum directory depth. It is far more than images need, but low enough for recursive functions."""


def check_depth(rel: Rel) -> None:
    """Raise UnsafeLayer for a directory that is nested deeper than DEPTH_MAX."""
    if len(rel) > DEPTH_MAX:
        prefix = "/".join(rel[:4])
        raise UnsafeLayer(f'"/{prefix}/..." has directories nested more than {DEPTH_MAX} deep')


@contextmanager
def open_layers(paths: Iterable[Path]) -> Iterator[Stack]:
    """Open the directories of unpacked layers, topmost first. Raises OSError."""
    with ExitStack() as opened:
        yield Stack([opened.enter_context(LayerTree(path)) for path in paths])


class StackEntry(NamedTuple):
    """A file in a stack of layers, with its stat result and the layer that contains it."""

    st: os.stat_result
    tree: Tree

    @property
    def is_dir(self) -> bool:
        return stat.S_ISDIR(self.st.st_mode)

    @property
    def is_link(self) -> bool:
        return stat.S_ISLNK(self.st.st_mode)

    def read(self, reader: Reader, rel: Rel, parent: int) -> Iterator[Entry]:
        """Yield this file's archive entry, with the owner that the file has in the image.

        ``parent`` is a file descriptor for the directory that contains the file.
        """
        for entry in reader.read(rel[-1], "/".join(rel), self.st, parent):
            entry.uid, entry.gid = self.st.st_uid, self.st.st_gid
            yield entry

    def xattrs(self, rel: Rel) -> dict[str, bytes]:
        """Read the extended attributes of this directory, whose path is ``rel``."""
        with self.tree.directory(rel) as fd:
            return read_xattrs(fd, is_portable_xattr)


class Stack:
    """A merged view of layer directories (topmost first) that follows the rules of overlayfs.

    Except in :meth:`resolve`, the symbolic links in path arguments must already be resolved.
    """

    def __init__(self, trees: Sequence[Tree]) -> None:
        self.trees = tuple(trees)

    def lookup(self, rel: Rel) -> StackEntry | None:
        """Return the visible file at ``rel``, or None. The parents of ``rel`` must not be symbolic links."""
        for tree in self._candidates(rel):
            st = tree.lstat(rel)
            if st is not None:
                return None if is_whiteout(st) else StackEntry(st, tree)
        return None

    def readlink(self, rel: Rel) -> str | None:
        """Return the target of the symbolic link ``rel``, or None if it is not a link."""
        entry = self.lookup(rel)
        return entry.tree.readlink(rel) if entry and entry.is_link else None

    def resolve(self, path: Rel, follow_last: bool = False) -> Rel:
        """The canonical path of ``path``. Raises UnsafeLayer."""
        try:
            return resolve(path, self.readlink, follow_last)
        except BadArchive as err:
            raise UnsafeLayer(str(err)) from None

    def listdir(self, rel: Rel) -> list[str]:
        """The sorted names in the merged directory ``rel``."""
        check_depth(rel)
        is_visible: dict[str, bool] = {}
        for tree in self.narrow(rel).trees:
            with tree.directory(rel) as fd:
                for name in tree.listdir(rel):
                    if name not in is_visible:
                        is_visible[name] = not is_whiteout(os.lstat(name, dir_fd=fd))
        return sorted(name for name in is_visible if is_visible[name])

    def narrow(self, rel: Rel) -> Stack:
        """Return only the layers that contribute to the directory ``rel``. Lookups below it need no others."""
        trees = self._candidates((*rel, ""))
        return Stack([tree for tree in trees if (st := tree.lstat(rel)) and stat.S_ISDIR(st.st_mode)])

    def walk(self, top: Rel = ()) -> Iterator[tuple[Rel, StackEntry, int]]:
        """Like :func:`knarr.trees.walk.walk`, for the visible files below ``top``."""
        stack = self.narrow(top)
        if len(stack.trees) == 1:  # large directories usually come from one layer, which needs no merging
            (tree,) = stack.trees
            yield from ((rel, StackEntry(st, tree), fd) for rel, st, fd in walk(tree, top) if not is_whiteout(st))
            return
        for name in stack.listdir(top):
            if entry := stack.lookup(rel := (*top, name)):
                with entry.tree.directory(top) as fd:
                    yield rel, entry, fd
                if entry.is_dir:
                    yield from stack.walk(rel)

    def _candidates(self, rel: Rel) -> Iterator[Tree]:
        """Yield the layers to search for ``rel``, topmost first, stopping at a layer that hides the lower layers."""
        for tree in self.trees:
            yield tree
            if hides_lower(tree, rel):
                return


def hides_lower(tree: Tree, rel: Rel) -> bool:
    """Whether a parent of ``rel`` in ``tree`` is opaque or not a directory, which hides the trees below.

    To include ``rel`` itself, append an empty name to it.
    """
    fd = os.dup(tree.fd)
    try:
        for name in rel[:-1]:
            inner = open_directory(name, fd)
            os.close(fd)
            fd = inner
            if layer_format().has_opaque_mark(fd):
                return True
    except OSError as err:
        if err.errno not in NOT_THERE:
            raise
        return err.errno != errno.ENOENT
    finally:
        os.close(fd)
    return False
