"""Detect the archives among ADD's files, and unpack them like a layer on top of the stage.

Files are unpacked to their final paths, so symbolic links of the image are followed as in a running container.
"""

import bz2
import lzma
import os
import tarfile
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import BinaryIO, cast

from knarr.cri_runtime.build.meter import Count, counted
from knarr.cri_runtime.images.errors import UnsafeLayer
from knarr.cri_runtime.images.layers.layer import LayerReader, decompressed_chunks
from knarr.cri_runtime.images.layers.layer_tree import LayerTree, owners_file
from knarr.cri_runtime.images.layers.stack import Stack
from knarr.cri_runtime.images.layers.unpack import unpack
from knarr.formats import magic
from knarr.linux.directories import remove_tree
from knarr.trees.chunks import ChunkReader
from knarr.trees.tar_reader import is_header
from knarr.trees.tree import Rel, Tree

IMPLIED_NS = 1_234_567 * 10**9
"""A sentinel modification time (in 1970) for directories that have no entry of their own in the archive."""

OpenFile = Callable[[], int]
"""A function that opens a file and returns its descriptor."""


def unpack_archive(
    open_file: OpenFile, scratch: Path, opened: ExitStack, stage: Stack, target: Rel, count: Count
) -> Tree | None:
    """Unpack an archive into ``scratch`` and return the tree, or return None if the file is not an archive.

    ``target`` is the destination directory in the image. The tree is removed when ``opened`` closes. Does blocking I/O.
    Raises UnsafeLayer, OSError.
    """
    if not _is_archive(open_file):
        return None
    existing = stage.lookup(target)
    if existing is not None and not existing.is_dir:
        raise UnsafeLayer(f'"/{"/".join(target)}" is not a directory in the image')
    scratch.mkdir(mode=0o755)
    opened.callback(remove_tree, scratch)
    opened.callback(owners_file(scratch).unlink, missing_ok=True)
    lowers = [tree.path for tree in stage.trees]
    try:
        with os.fdopen(open_file(), "rb") as file:
            reader = ChunkReader(counted(decompressed_chunks(decompress(file)), count))
            unpack(reader, scratch, lowers, whiteouts=False, below=target, implied_ns=IMPLIED_NS)
    except (EOFError, lzma.LZMAError) as err:
        raise UnsafeLayer(f"the archive is damaged: {err}") from err
    return opened.enter_context(LayerTree(scratch))


def decompress(file: BinaryIO | ChunkReader) -> BinaryIO:
    """Decompress bzip2 and xz, which ADD supports and layers do not. Other files are returned unchanged."""
    if isinstance(file, ChunkReader):
        head = file.peek(tarfile.BLOCKSIZE)
    else:
        head = file.read(tarfile.BLOCKSIZE)
        file.seek(0)
    if head.startswith(magic.BZIP2) and not is_header(head):  # a plain archive starts with a file name
        return cast(BinaryIO, bz2.BZ2File(file))
    if head.startswith(magic.XZ):
        return cast(BinaryIO, lzma.LZMAFile(cast(BinaryIO, file)))
    return cast(BinaryIO, file)


def _is_archive(open_file: OpenFile) -> bool:
    """Whether the uncompressed content of a file begins with a tar header."""
    try:
        with os.fdopen(open_file(), "rb") as file, LayerReader(decompress(file)) as reader:
            return is_header(reader.read(tarfile.BLOCKSIZE))
    except UnsafeLayer, EOFError, lzma.LZMAError, OSError:
        return False
