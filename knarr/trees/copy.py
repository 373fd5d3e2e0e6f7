"""Copies a directory tree."""

import errno
from contextlib import closing
from pathlib import Path

from knarr.trees.entry import BadArchive
from knarr.trees.keep import Keep
from knarr.trees.parallel import ParallelUnpacker
from knarr.trees.read import Reader
from knarr.trees.tree import Tree


def copy_tree(source: Path, target: Path, keep: Keep, source_fd: int | None = None, is_live: bool = False) -> None:
    """Copy the directory ``source``, which may be relative to ``source_fd``, to the new directory ``target``.

    For ``is_live``, see :class:`.Reader`. Raises OSError.
    """
    target.mkdir(0o700)
    reader = Reader(Keep(xattrs=keep.xattrs, is_volume=keep.is_volume, special_files=keep.special_files), is_live)
    with Tree(target) as tree, closing(reader.read_tree(source, ".", source_fd)) as entries:
        try:
            ParallelUnpacker(tree, keep, changes_top=True).unpack(entries)
        except BadArchive as err:
            raise OSError(errno.EINVAL, str(err)) from err
