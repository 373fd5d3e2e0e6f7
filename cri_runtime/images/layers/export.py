"""Export an image's merged root file system, as a container sees it, as one tar stream."""

import tarfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from knarr.cri_runtime.images.layers.entries import EntryReader
from knarr.cri_runtime.images.layers.tree import Stack, Tree
from knarr.cri_runtime.images.layers.walk import walk
from knarr.cri_runtime.images.layers.writer import tar_chunks


def export(lower: list[Path]) -> Iterator[bytes]:
    """Merge the layer directories ``lower`` (topmost first) and yield a reproducible tar stream. Raises OSError."""
    with ExitStack() as cleanup:
        stack = Stack([cleanup.enter_context(Tree(path)) for path in lower])
        reader = EntryReader()
        yield from tar_chunks(entry for found in walk(stack, ()) for entry in reader.read(*found))
    yield b"\0" * tarfile.BLOCKSIZE * 2
