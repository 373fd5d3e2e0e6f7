"""Export an image's merged root file system, as a container sees it, as one tar stream."""

from collections.abc import Iterator
from pathlib import Path

from knarr.cri_runtime.images.layers.stack import LAYER_KEEPS, open_layers
from knarr.trees.pack import pack
from knarr.trees.read import Reader


def export(lower: list[Path]) -> Iterator[bytes]:
    """Merge the layer directories ``lower`` (topmost first) and yield a reproducible tar stream. Raises OSError."""
    reader = Reader(LAYER_KEEPS)
    with open_layers(lower) as stack:
        files = (found.read(reader, rel, parent) for rel, found, parent in stack.walk())
        yield from pack(entry for file in files for entry in file)
