"""Write layer blobs as gzip-compressed tar streams."""

import zlib
from collections import deque
from collections.abc import Callable, Iterable
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass

from isal import isal_zlib

from knarr.cri_runtime.images.content.blobs import BlobStore, BlobWriter
from knarr.cri_runtime.images.oci.digest import Digest, Hasher
from knarr.cri_runtime.images.oci.manifest import OCI_LAYER, Descriptor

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

    def __init__(
        self, blobs: BlobStore, is_reproducible: bool = True, count: Callable[[int], None] = lambda size: None
    ) -> None:
        """Start a layer. The same entries always give the same diff ID, and with ``is_reproducible`` the same blob.

        Without that flag, the layer is compressed by ISA-L, which is much faster, but whose output depends on the CPU.
        ``count`` receives the size of each batch of uncompressed bytes.
        """
        self._blob: BlobWriter = blobs.writer()
        self._engine = (
            zlib.compressobj(_GZIP_LEVEL, wbits=_GZIP_WBITS)
            if is_reproducible
            else isal_zlib.compressobj(_ISAL_LEVEL, wbits=_GZIP_WBITS)
        )
        self._hasher = Hasher()
        self._count = count
        self._batch = bytearray()
        self._thread = ThreadPoolExecutor(1, "layer")
        self._batches: deque[Future[None]] = deque()

    def __enter__(self) -> LayerWriter:
        return self

    def __exit__(self, *exc: object) -> None:
        self._thread.shutdown(cancel_futures=True)
        self._blob.__exit__()

    def write(self, data: bytes | memoryview) -> None:
        """Append a part of the uncompressed tar archive. Raises OSError."""
        self._batch += data
        if len(self._batch) >= _BATCH_BYTES:
            self._submit()

    def commit(self, rest: Iterable[bytes] = ()) -> WrittenLayer:
        """Write the ``rest`` of the archive, make the blob durable, and return it. Raises OSError."""
        for chunk in rest:
            self.write(chunk)
        self._submit()
        for batch in self._batches:
            batch.result()
        self._blob.write(self._engine.flush())
        digest = self._blob.commit()
        return WrittenLayer(Descriptor(OCI_LAYER + "+gzip", digest, self._blob.size), self._hasher.digest())

    def _submit(self) -> None:
        self._count(len(self._batch))
        self._batches.append(self._thread.submit(self._compress, bytes(self._batch)))
        self._batch.clear()
        if len(self._batches) > _BATCHES_MAX:
            self._batches.popleft().result()

    def _compress(self, data: bytes) -> None:
        self._hasher.update(data)
        self._blob.write(self._engine.compress(data))
