"""Read the bodies of responses, decompressed if necessary.

Requests specify uncompressed bodies (``identity``), but some storage backends and proxies compress them anyway, and
declare that in ``Content-Encoding`` (RFC 9110, section 8.4).
"""

import zlib
from collections.abc import AsyncIterable, AsyncIterator, Iterator

lazy import aiohttp

from knarr.cri_runtime.images.errors import ContentMismatch, InvalidManifest

IDENTITY_ENCODING = {"Accept-Encoding": "identity"}
_PIECE_BYTES = 1 << 18
_GZIP = 16 + zlib.MAX_WBITS
_ZLIB = zlib.MAX_WBITS
_RAW = -zlib.MAX_WBITS


def encoding_of(response: aiohttp.ClientResponse, size: int | None = None) -> str:
    """Return the response's Content-Encoding, or an empty string if the body must not be decompressed.

    ``size`` is the expected size of the content, if known. Some storage backends send ``Content-Encoding`` for a file
    that is itself compressed, such as a layer. So a body that already has the expected size is left as it is.
    """
    encoding = response.headers.get("Content-Encoding", "").strip().lower()
    if encoding in ("", "identity") or (size is not None and response.content_length == size):
        return ""
    return encoding


async def chunks(
    response: aiohttp.ClientResponse, chunk_bytes: int = _PIECE_BYTES, size: int | None = None
) -> AsyncIterator[bytes]:
    """Yield the decompressed response body in chunks. ``size`` is the expected size of the content, if known.

    Raises ContentMismatch for corrupt data or an unknown encoding.
    """
    sent = _receive(response.content, chunk_bytes)
    encoding = encoding_of(response, size)
    async for data in decompress(sent, encoding) if encoding else sent:
        yield data


async def _receive(content: aiohttp.StreamReader, chunk_bytes: int) -> AsyncIterator[bytes]:
    """Yield a body as it arrives. If the connection is lost, yield all that did arrive before raising the error."""
    try:
        async for data in content.iter_chunked(chunk_bytes):
            yield data
    except aiohttp.ClientError:
        # aiohttp's public methods raise at once and withhold the buffer. Over short-lived connections, a download
        # would then make no progress.
        if buffered := b"".join(content._buffer)[content._buffer_offset :]:
            yield buffered
        raise


async def decompress(sent: AsyncIterable[bytes], encoding: str) -> AsyncIterator[bytes]:
    """Decompress a body. Raises ContentMismatch for broken data or an unknown encoding."""
    if encoding not in ("gzip", "x-gzip", "deflate"):
        raise ContentMismatch(f'the response has the encoding "{encoding}", although identity was requested')
    inflater = _Inflater(encoding)
    async for data in sent:
        for piece in inflater.pieces(data):
            yield piece
    if not inflater.is_complete:
        raise ContentMismatch(f"the {encoding}-compressed response is truncated")


class _Inflater:
    """A streaming decompressor for gzip and deflate data. Deflate is accepted with or without a zlib header."""

    def __init__(self, encoding: str) -> None:
        self._is_gzip = encoding != "deflate"
        self._stream = zlib.decompressobj(_GZIP) if self._is_gzip else None
        self.is_complete = True

    def pieces(self, data: bytes) -> Iterator[bytes]:
        """Decompress ``data`` in pieces of bounded size. Raises ContentMismatch."""
        is_full = False
        while data or is_full:
            if self._stream is None:  # deflate should have a zlib header, but many servers omit it
                self._stream = zlib.decompressobj(_ZLIB if data[0] & 0x0F == zlib.DEFLATED else _RAW)
            try:
                piece = self._stream.decompress(data, _PIECE_BYTES)
            except zlib.error as err:
                raise ContentMismatch(f"the response's compressed data is corrupt: {err}") from err
            data = self._stream.unconsumed_tail
            self.is_complete = self._stream.eof
            is_full = len(piece) == _PIECE_BYTES
            if piece:
                yield piece
            if self.is_complete:
                if not self._is_gzip:
                    return
                data, is_full = self._stream.unused_data.lstrip(b"\0"), False  # another gzip member, or padding
                self._stream = zlib.decompressobj(_GZIP)


async def read_bounded(response: aiohttp.ClientResponse, size_max: int) -> bytes:
    """Read the whole content. Raises InvalidManifest if it is longer than ``size_max`` bytes, and ContentMismatch."""
    data = bytearray()
    async for chunk in chunks(response, 64 << 10):
        data += chunk
        if len(data) > size_max:
            raise InvalidManifest(f"the response is longer than {size_max} bytes")
    return bytes(data)
