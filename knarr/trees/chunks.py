"""Reads a stream that arrives in chunks, with as little copying as possible."""

import io
from collections.abc import Iterator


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
            raise io.UnsupportedOperation("the stream can only be read forward")
        while self._position < offset and (self._buffer or self._next_chunk()):
            self.skip(min(len(self._buffer), offset - self._position))
        return self._position

    @property
    def compressed_bytes(self) -> int:
        """The number of input bytes read so far, before any decompression."""
        return self._position

    def _next_chunk(self) -> int:
        """Load the next chunk into the buffer and return its size, which is 0 at the end of the stream."""
        self._buffer = memoryview(next(self._chunks, b""))
        return len(self._buffer)
