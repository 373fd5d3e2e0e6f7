"""Adds a layer to the store as both a blob and a snapshot, in a single pass over its files.

Each entry goes to the compressor and to the unpacker at the same time. So the snapshot has exactly the files that
another node gets from the blob, although the blob is never read.
"""

from collections.abc import AsyncIterator, Generator, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, closing
from dataclasses import replace
from itertools import chain
from pathlib import Path

from knarr.cri_runtime.build.meter import Count, uncounted
from knarr.cri_runtime.images.layers.unpack import Usage, unpack
from knarr.cri_runtime.images.layers.writer import LayerWriter, WrittenLayer
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import OCI_LAYER, Descriptor, chain_ids
from knarr.cri_runtime.images.storage.store import ImageStore
from knarr.trees.chunks import ChunkReader
from knarr.trees.entry import SECOND_NS, Entry
from knarr.trees.pack import tee

Entries = Generator[Entry]


class NewLayer:
    """A layer that is being created by :func:`new_layer`."""

    def __init__(self, store: ImageStore, below: Sequence[Digest], directory: Path, epoch: int | None) -> None:
        self._store = store
        self._lower = [store.snapshots.path(chain_id) for chain_id in reversed(chain_ids(below))]
        self._directory = directory
        self._epoch = epoch
        self.written: WrittenLayer | None = None
        """The layer's blob, once it has been written."""
        self.usage = Usage(0, 0)

    def write(self, entries: Entries, count: Count = uncounted, donor: Path | None = None) -> None:
        """Write the layer. Files may be moved out of ``donor`` (see :func:`.unpack`).

        Does blocking I/O. Raises UnsafeLayer, OSError.
        """
        # An exception would keep the generator alive, whose open file would occupy the disk even after its removal.
        with closing(entries):
            self._write(entries, count, donor)

    def write_if_any(self, entries: Entries, count: Count = uncounted, donor: Path | None = None) -> None:
        """Like :meth:`write`, but create no layer if there are no entries."""
        with closing(entries):
            if first := next(entries, None):
                self._write(chain([first], entries), count, donor)

    def copy(self, tar: Iterable[bytes]) -> None:
        """Use a tar archive as the layer, without compressing it. Blocks. Raises UnsafeLayer, OSError."""

        def stored() -> Iterator[bytes]:
            for chunk in tar:
                blob.write(chunk)
                yield chunk

        with self._store.blobs.writer() as blob:
            chunks = stored()
            self.usage = unpack(ChunkReader(chunks), self._directory, self._lower, self._store.snapshots.limits)
            for _ in chunks:  # the padding after the end marker belongs to the diff ID too
                pass
            digest = blob.commit()
            self.written = WrittenLayer(Descriptor(OCI_LAYER, digest, blob.size), digest)

    def discard(self) -> None:
        """Discard the layer that was written. The next garbage collection removes its blob."""
        self.written = None

    def _write(self, entries: Iterable[Entry], count: Count, donor: Path | None) -> None:
        if (epoch := self._epoch) is not None:
            entries = (replace(entry, mtime_ns=min(entry.mtime_ns, epoch * SECOND_NS)) for entry in entries)
        with LayerWriter(self._store.blobs, is_reproducible=epoch is not None, count=count) as writer:
            limits = self._store.snapshots.limits
            self.usage = unpack(tee(entries, writer.write), self._directory, self._lower, limits, donor=donor)
            self.written = writer.commit()


@asynccontextmanager
async def new_layer(store: ImageStore, below: Sequence[Digest], epoch: int | None = None) -> AsyncIterator[NewLayer]:
    """Create a layer on top of the diff IDs ``below``. If the block writes the layer, it is durable afterwards.

    If ``epoch`` is given, the layer is reproducible, and no file is newer than that Unix time.
    The caller must be inside :meth:`.ImageStore.holding`.
    """
    async with store.snapshots.scratch() as directory:
        layer = NewLayer(store, below, directory, epoch)
        yield layer
        if written := layer.written:
            chain_id = chain_ids([*below, written.diff_id])[-1]
            async with store.holding([chain_id]):  # a sweep may be removing an earlier copy of this snapshot
                await store.snapshots.adopt(directory, written.diff_id, chain_id, layer.usage)
