"""Read layer blobs as tar streams (gzip, zstd or plain, detected by their first bytes)."""

import io
import zlib
from collections import deque
from collections.abc import Iterator
from typing import TYPE_CHECKING, BinaryIO

from isal import isal_zlib

from knarr.cri_runtime.images.errors import UnsafeLayer
from knarr.cri_runtime.images.oci.digest import Digest, Hasher

if TYPE_CHECKING:
    from concurrent.futures import Future, ThreadPoolExecutor

CHUNK_BYTES = 1 << 18
_GZIP_MAGIC = b"\x1f\x8b"
_ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"
_ZSTD_WINDOW_MAX = 1 << 27  # the default limit of the zstd program
AHEAD = 4
"""How many chunks are decompressed ahead of the reader."""


def _thread() -> "ThreadPoolExecutor":
    from concurrent.futures import ThreadPoolExecutor  # slow to import, and most worker processes do not need it

    return ThreadPoolExecutor(1, thread_name_prefix="layer")


class ChunkReader(io.RawIOBase):
    """Reads an uncompressed tar stream from an iterator of chunks, none of which may be empty."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = chunks
        self._buffer = memoryview(b"")
        self._position = 0

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: memoryview) -> int:  # type: ignore[override]
        """Read into ``buffer`` and return the number of bytes, which is 0 at the end of the stream."""
        count = min(len(buffer), len(self._buffer) or self._next_chunk())
        buffer[:count] = self._buffer[:count]
        self.skip(count)
        return count

    def read(self, size: int = -1) -> bytes:
        """Read ``size`` bytes, or fewer at the end of the stream. A negative ``size`` reads all remaining bytes."""
        if 0 <= size <= len(self._buffer):
            data = bytes(self._buffer[:size])
            self.skip(size)
            return data
        parts = []
        while size and (self._buffer or self._next_chunk()):
            count = len(self._buffer) if size < 0 else min(size, len(self._buffer))
            parts.append(bytes(self._buffer[:count]))
            self.skip(count)
            size -= count if size > 0 else 0
        return b"".join(parts)

    def peek(self, size: int) -> bytes:
        """Return the next ``size`` bytes without consuming them.

        The result is shorter only at the end of the stream.
        """
        while len(self._buffer) < size:
            previous = self._buffer
            if not self._next_chunk():
                self._buffer = previous
                break
            if previous:
                self._buffer = memoryview(bytes(previous) + self._buffer)
        return bytes(self._buffer[:size])

    def skip(self, size: int) -> None:
        """Skip bytes that :meth:`peek` has returned."""
        self._buffer = self._buffer[size:]
        self._position += size

    def piece(self, size: int) -> memoryview:
        """Read up to ``size`` bytes without copying them. The result is empty at the end of the stream."""
        count = min(size, len(self._buffer) or self._next_chunk())
        piece = self._buffer[:count]
        self.skip(count)
        return piece

    def tell(self) -> int:
        """Number of uncompressed bytes read so far."""
        return self._position

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        """Skip forward to ``offset``, or to the end. Raises OSError for an offset before the position."""
        if whence != io.SEEK_SET or offset < self._position:
            raise io.UnsupportedOperation("a layer can only be read forward")
        while self._position < offset and (self._buffer or self._next_chunk()):
            self.skip(min(len(self._buffer), offset - self._position))
        return self._position

    @property
    def compressed_bytes(self) -> int:
        """Bytes of the input read so far."""
        return self._position

    def _next_chunk(self) -> int:
        """Load the next chunk into the buffer and return its size, which is 0 at the end of the stream."""
        self._buffer = memoryview(next(self._chunks, b""))
        return len(self._buffer)


class LayerReader(ChunkReader):
    """Reads the uncompressed bytes of a layer blob. A thread decompresses and hashes them ahead of the reader.

    The caller closes it. Reads raise UnsafeLayer for a broken or truncated compressed stream.
    """

    def __init__(self, blob: BinaryIO, ahead: int = AHEAD) -> None:
        """Read from ``blob``, prefetching up to ``ahead`` chunks in a thread. If ``ahead`` is 0, no thread is used."""
        super().__init__(decompressed_chunks(blob))
        self._blob = blob
        self._hasher = Hasher()
        self._ahead = ahead
        self._worker = _thread() if ahead else None
        self._prefetched: deque[Future[bytes]] = deque()

    def close(self) -> None:
        """Stop the thread. The caller closes the blob."""
        if self._worker is not None:
            self._worker.shutdown(cancel_futures=True)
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
        if self._worker is None:
            self._buffer = memoryview(self._unpack())
            return len(self._buffer)
        while len(self._prefetched) < self._ahead:
            self._prefetched.append(self._worker.submit(self._unpack))
        self._buffer = memoryview(self._prefetched.popleft().result())
        return len(self._buffer)

    def _unpack(self) -> bytes:
        """Decompress and hash the next chunk. Return empty bytes at the end of the stream."""
        chunk = next(self._chunks, b"")
        self._hasher.update(chunk)
        return chunk


def decompressed_chunks(blob: BinaryIO) -> Iterator[bytes]:
    """Yield the content of a gzip, zstd or plain file. The iteration raises UnsafeLayer for a damaged one."""
    magic = blob.read(4)
    blob.seek(0)
    if magic.startswith(_GZIP_MAGIC):
        return filter(None, _gunzip(blob))
    if magic == _ZSTD_MAGIC:
        return _unzstd(blob)
    return iter(lambda: blob.read(CHUNK_BYTES), b"")


def _gunzip(blob: BinaryIO) -> Iterator[bytes]:
    """Decompress every member of a gzip file in bounded steps, so that a small input cannot fill the memory."""
    engine = isal_zlib.decompressobj(zlib.MAX_WBITS | 16)
    data = blob.read(CHUNK_BYTES)
    try:
        while data or not engine.eof:
            if engine.eof:
                data = data.lstrip(b"\0")  # padding after a member
                if not data and not (data := blob.read(CHUNK_BYTES)):
                    return
                engine = isal_zlib.decompressobj(zlib.MAX_WBITS | 16)
            yield engine.decompress(data, CHUNK_BYTES << 1)
            data = engine.unused_data if engine.eof else engine.unconsumed_tail
            if not data and not (data := blob.read(CHUNK_BYTES)) and not engine.eof:
                raise UnsafeLayer("the layer's gzip stream is truncated")
    except isal_zlib.error as err:  # type: ignore[misc]
        raise UnsafeLayer(f"the layer's gzip stream is corrupt: {err}") from err


def _unzstd(blob: BinaryIO) -> Iterator[bytes]:
    import zstandard  # imported only when needed: most layers are gzip

    engine = zstandard.ZstdDecompressor(max_window_size=_ZSTD_WINDOW_MAX)
    with engine.stream_reader(blob, read_across_frames=True, closefd=False) as stream:
        try:
            while chunk := stream.read(CHUNK_BYTES):
                yield chunk
        except zstandard.ZstdError as err:
            raise UnsafeLayer(f"the layer's zstd stream is corrupt: {err}") from err
