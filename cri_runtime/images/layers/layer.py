"""Read layer blobs as tar streams (gzip, zstd or plain, detected by their first bytes)."""

import zlib
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, BinaryIO
lazy from compression import zstd
lazy from concurrent.futures import ThreadPoolExecutor

from isal import isal_zlib

from knarr.cri_runtime.images.errors import UnsafeLayer
from knarr.cri_runtime.images.oci.digest import Digest, Hasher
from knarr.formats import magic
from knarr.trees.chunks import ChunkReader
from knarr.trees.entry import CHUNK_BYTES

if TYPE_CHECKING:
    from concurrent.futures import Future, ThreadPoolExecutor

_ZSTD_WINDOW_BITS_MAX = 27  # the default limit of the zstd program
AHEAD = 4
"""How many chunks are decompressed ahead of the reader."""


def _thread() -> ThreadPoolExecutor:
    return ThreadPoolExecutor(1, thread_name_prefix="layer")


class LayerReader(ChunkReader):
    """Reads the uncompressed bytes of a layer blob. Two threads decompress and hash them ahead of the reader.

    The caller closes it. Reads raise UnsafeLayer for a broken or truncated compressed stream.
    """

    def __init__(self, blob: BinaryIO, ahead: int = AHEAD) -> None:
        """Read from ``blob``, prefetching up to ``ahead`` chunks in threads. If ``ahead`` is 0, no thread is used."""
        # This comes first, because close() runs even if the constructor fails.
        self._threads = [_thread(), _thread()] if ahead else []
        super().__init__(decompressed_chunks(blob))
        self._blob = blob
        self._hasher = Hasher()
        self._ahead = ahead
        self._prefetched: deque[Future[bytes]] = deque()

    def close(self) -> None:
        """Stop the threads. The caller closes the blob."""
        for thread in self._threads:
            thread.shutdown(cancel_futures=True)
        super().close()

    @property
    def compressed_bytes(self) -> int:
        """Bytes of the blob read so far."""
        return self._blob.tell()

    def diff_id(self) -> Digest:
        """Read to the end and return the digest of all the uncompressed bytes."""
        while self._next_chunk():
            pass
        return self._hasher.digest()

    def _next_chunk(self) -> int:
        if not self._threads:
            self._buffer = memoryview(self._hash(self._decompress))
            return len(self._buffer)
        decompressing, hashing = self._threads
        while len(self._prefetched) < self._ahead:
            decompressed = decompressing.submit(self._decompress)
            self._prefetched.append(hashing.submit(self._hash, decompressed.result))
        self._buffer = memoryview(self._prefetched.popleft().result())
        return len(self._buffer)

    def _decompress(self) -> bytes:
        """Decompress the next chunk. Return empty bytes at the end of the stream."""
        return next(self._chunks, b"")

    def _hash(self, get_chunk: Callable[[], bytes]) -> bytes:
        chunk = get_chunk()
        self._hasher.update(chunk)
        return chunk


def is_compressed(head: bytes) -> bool:
    """Return whether a stream that begins with ``head`` needs :func:`decompressed_chunks`. Four bytes are enough."""
    return head.startswith((magic.GZIP, *magic.ZSTD))


def decompressed_chunks(blob: BinaryIO | ChunkReader) -> Iterator[bytes]:
    """Yield the content of a gzip, zstd or plain stream. The iteration raises UnsafeLayer for a damaged one."""
    head = blob.read(CHUNK_BYTES)
    chunks = chain([head] if head else [], iter(partial(blob.read, CHUNK_BYTES), b""))
    if head.startswith(magic.GZIP):
        return filter(None, _gunzip(chunks))
    if head.startswith(magic.ZSTD):
        return _unzstd(ChunkReader(chunks))
    return chunks


def _gunzip(chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Decompress every member of a gzip file in bounded steps, so that a small input cannot fill the memory."""
    engine = isal_zlib.decompressobj(zlib.MAX_WBITS | 16)
    data = next(chunks)
    try:
        while data or not engine.eof:
            if engine.eof:
                data = data.lstrip(b"\0")  # padding after a member
                if not data and not (data := next(chunks, b"")):
                    return
                engine = isal_zlib.decompressobj(zlib.MAX_WBITS | 16)
            yield engine.decompress(data, CHUNK_BYTES << 1)
            data = engine.unused_data if engine.eof else engine.unconsumed_tail
            if not data and not (data := next(chunks, b"")) and not engine.eof:
                raise UnsafeLayer("the layer's gzip stream is truncated")
    except isal_zlib.error as err:  # type: ignore[misc]
        raise UnsafeLayer(f"the layer's gzip stream is corrupt: {err}") from err


def _unzstd(blob: ChunkReader) -> Iterator[bytes]:
    limit: dict[int, int] = {zstd.DecompressionParameter.window_log_max: _ZSTD_WINDOW_BITS_MAX}
    with zstd.ZstdFile(blob, options=limit) as stream:
        try:
            while chunk := stream.read(CHUNK_BYTES):
                yield chunk
        except (zstd.ZstdError, EOFError) as err:
            raise UnsafeLayer(f"the layer's zstd stream is corrupt: {err}") from err
