"""Write layer blobs as gzip-compressed tar streams."""

import tarfile
import zlib
from collections import deque
from collections.abc import Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass

from isal import isal_zlib

from knarr.cri_runtime.images.content.blobs import BlobStore, BlobWriter
from knarr.cri_runtime.images.layers.layer import LayerReader
from knarr.cri_runtime.images.oci.digest import Digest, Hasher
from knarr.cri_runtime.images.oci.manifest import OCI_LAYER, Descriptor
from knarr.trees.entry import CHUNK_BYTES, Entry
from knarr.trees.pack import pack

_GZIP_LEVEL = 4  # measured on interpreter files: 2% larger than level 6 in less than half its time
_ISAL_LEVEL = 2  # measured on programs: 10% larger than zlib's level 4 in a fifth of its time
_GZIP_WBITS = zlib.MAX_WBITS | 16
_BATCH_BYTES = 1 << 20
_BATCHES_MAX = 4
"""How many batches may wait for the thread that compresses them."""


@dataclass(frozen=True)
class WrittenLayer:
    """A finished layer: its blob, and the digest of the uncompressed tar in it."""

    descriptor: Descriptor
    diff_id: Digest


class LayerWriter:
    """Writes one layer into a blob store. A thread hashes and compresses it, while the caller adds more entries.

    Use it as a context manager: leaving without :meth:`commit` discards the layer.
    """

    def __init__(self, blobs: BlobStore, is_reproducible: bool = True) -> None:
        """The same entries always give the same diff ID. With ``is_reproducible``, they give the same blob too.

        Otherwise the layer is compressed by ISA-L, which is much faster, but whose output depends on the CPU.
        """
        self._blob: BlobWriter = blobs.writer()
        self._engine = (
            zlib.compressobj(_GZIP_LEVEL, wbits=_GZIP_WBITS)
            if is_reproducible
            else isal_zlib.compressobj(_ISAL_LEVEL, wbits=_GZIP_WBITS)
        )
        self._hasher = Hasher()
        self._size = 0
        self._thread = ThreadPoolExecutor(1, "layer")
        self._batches: deque[Future[None]] = deque()

    def __enter__(self) -> "LayerWriter":
        return self

    def __exit__(self, *exc: object) -> None:
        self._thread.shutdown(cancel_futures=True)
        self._blob.__exit__()

    def write(self, entries: Iterable[Entry]) -> WrittenLayer:
        """Write the layer, and :meth:`commit` it. Raises OSError."""
        for _ in self.stream(entries):
            pass
        return self.commit()

    def stream(self, entries: Iterable[Entry]) -> Iterator[bytes]:
        """Write the layer while the caller iterates over its uncompressed bytes. Raises OSError."""
        for chunk in pack(entries, _BATCH_BYTES):
            self._write(chunk)
            yield chunk

    def commit(self) -> WrittenLayer:
        """Finish the layer, make its blob durable, and return its descriptor and diff id."""
        self._write(bytes(-self._size % tarfile.RECORDSIZE))
        return self._finish()

    def copy(self, archive: LayerReader) -> WrittenLayer:
        """Instead of adding entries, copy a whole tar archive unchanged, and finish as :meth:`commit` does."""
        while chunk := archive.read(CHUNK_BYTES):
            self._write(chunk)
        return self._finish()

    def _finish(self) -> WrittenLayer:
        for batch in self._batches:
            batch.result()
        self._blob.write(self._engine.flush())
        digest = self._blob.commit()
        return WrittenLayer(Descriptor(OCI_LAYER + "+gzip", digest, self._blob.size), self._hasher.digest())

    def _write(self, data: bytes) -> None:
        self._size += len(data)
        self._batches.append(self._thread.submit(self._compress, data))
        if len(self._batches) > _BATCHES_MAX:
            self._batches.popleft().result()

    def _compress(self, data: bytes) -> None:
        self._hasher.update(data)
        self._blob.write(self._engine.compress(data))
