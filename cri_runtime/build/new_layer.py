"""Adds a layer to the store as both a blob and a snapshot, in a single pass over its files.

The tar stream goes to the compressor and to the unpacker at the same time. So the snapshot has exactly the files that
another node gets from the blob, although the blob is never read.
"""

from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager
from itertools import chain
from pathlib import Path

from knarr.cri_runtime.build.meter import Count, counted, uncounted
from knarr.cri_runtime.images.layers.layer import ChunkReader
from knarr.cri_runtime.images.layers.unpack import Usage, unpack
from knarr.cri_runtime.images.layers.writer import Entry, LayerWriter, WrittenLayer
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import chain_ids
from knarr.cri_runtime.images.storage.store import ImageStore


class NewLayer:
    """A layer that is being created by :func:`new_layer`."""

    def __init__(self, store: ImageStore, below: Sequence[Digest], directory: Path, is_reproducible: bool) -> None:
        self._store = store
        self._lower = [store.snapshots.path(chain_id) for chain_id in reversed(chain_ids(below))]
        self._directory = directory
        self._is_reproducible = is_reproducible
        self.written: WrittenLayer | None = None
        """The layer's blob, once it has been written."""
        self.usage = Usage(0, 0)

    def write(self, entries: Iterable[Entry], count: Count = uncounted, donor: Path | None = None) -> None:
        """Write the layer. For ``donor``, see :func:`.unpack`. Blocks. Raises UnsafeLayer, OSError."""
        with LayerWriter(self._store.blobs, self._is_reproducible) as writer:
            chunks = counted(writer.add_all(entries), count)
            limits = self._store.snapshots.limits
            self.usage = unpack(ChunkReader(chunks), self._directory, self._lower, limits, donor=donor)
            self.written = writer.commit()

    def write_if_any(self, entries: Iterator[Entry], count: Count = uncounted, donor: Path | None = None) -> None:
        """Like :meth:`write`, but create no layer if there are no entries."""
        if first := next(entries, None):
            self.write(chain([first], entries), count, donor)


@asynccontextmanager
async def new_layer(
    store: ImageStore, below: Sequence[Digest], is_reproducible: bool = False
) -> AsyncIterator[NewLayer]:
    """Create a layer on top of the diff IDs ``below``. If the block writes the layer, it is durable afterwards.

    The caller must be inside :meth:`.ImageStore.holding`.
    """
    async with store.snapshots.scratch() as directory:
        layer = NewLayer(store, below, directory, is_reproducible)
        yield layer
        if written := layer.written:
            chain_id = chain_ids([*below, written.diff_id])[-1]
            async with store.holding([chain_id]):  # a sweep may be removing an earlier copy of this snapshot
                await store.snapshots.adopt(directory, written.diff_id, chain_id, layer.usage)
