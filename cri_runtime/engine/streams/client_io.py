"""The client side of a process's streams: buffered output, input forwarding and detach keys."""

import asyncio
import re
from collections import deque
from collections.abc import AsyncIterator, Collection
from typing import Protocol

from knarr.cri_runtime.engine.errors import BadRequest
from knarr.cri_runtime.engine.streams.connection import StreamConnection

BACKLOG_BYTES = 256 << 10
"""The amount of unread output to buffer for a client before applying backpressure to the process."""
DEFAULT_KEYS = "ctrl-p,ctrl-q"


class Client(Protocol):
    """The connection of a client."""

    async def read(self) -> bytes:
        """Read the next chunk of input, or return empty bytes at EOF."""

    async def write(self, stream: int, data: bytes) -> None:
        """Send output of STDOUT or STDERR, waiting while the client is slow. Raises ConnectionError."""

    async def wait_closed(self) -> None:
        """Wait until the client has closed both halves of the connection."""


class OutputBuffer:
    """Buffers a process's output for one client, with backpressure."""

    def __init__(self, streams: Collection[int]) -> None:
        self._streams = streams
        self._chunks: deque[tuple[int, bytes]] = deque()
        self._size_bytes = 0
        self._changed = asyncio.Event()
        self._has_capacity = asyncio.Event()
        self._is_limited = True
        self._has_ended = False

    async def put(self, stream: int, data: bytes) -> None:
        """Add output to the buffer, and wait if the reader has fallen behind."""
        if stream in self._streams and not self._has_ended:
            self._chunks.append((stream, data))
            self._size_bytes += len(data)
            self._changed.set()
            while self._is_limited and self._size_bytes > BACKLOG_BYTES:
                self._has_capacity.clear()
                await self._has_capacity.wait()

    def lift_limit(self) -> None:
        """Remove the buffer's size limit, so that writers no longer block."""
        self._is_limited = False
        self._has_capacity.set()

    def end(self) -> None:
        """Stop accepting output. The reader still gets the buffered data."""
        self._has_ended = True
        self._changed.set()
        self.lift_limit()

    async def __aiter__(self) -> AsyncIterator[tuple[int, bytes]]:
        """Yield (stream, bytes) until the buffer is closed and empty."""
        while self._chunks or not self._has_ended:
            if not self._chunks:
                self._changed.clear()
                await self._changed.wait()
                continue
            stream, data = self._chunks.popleft()
            self._size_bytes -= len(data)
            self._has_capacity.set()
            yield stream, data

    async def drain_to(self, client: Client) -> None:
        """Send all output to a client. Raises ConnectionError."""
        async for stream, data in self:
            await client.write(stream, data)


async def forward_input(client: Client, link: StreamConnection, keys: bytes) -> bool:
    """Forward a client's input until EOF or the detach ``keys``. Return whether the client detached."""
    watcher = DetachKeys(keys)
    while chunk := await client.read():
        passed, is_detached = watcher.feed(chunk)
        if passed:
            await link.write(passed)
        if is_detached:
            return True
    return False


def parse_keys(text: str) -> bytes:
    """Convert detach keys such as ``ctrl-p,ctrl-q`` (the default) to terminal input bytes. Raises BadRequest."""
    sequence = b""
    for key in (text or DEFAULT_KEYS).split(","):
        if len(key) == 1:
            sequence += key.encode()
        elif key == "DEL":
            sequence += b"\x7f"
        elif match := re.fullmatch(r"ctrl-([a-z@\[\\\]^_])", key):
            sequence += bytes([ord(match[1].upper()) & 0x1F])
        else:
            raise BadRequest(f"Invalid detach keys ({text}) provided")
    return sequence


class DetachKeys:
    """Detects the detach key sequence in terminal input, holding back bytes that may be the start of the sequence."""

    def __init__(self, keys: bytes) -> None:
        self._keys = keys
        self._matched = 0

    def feed(self, data: bytes) -> tuple[bytes, bool]:
        """Return the bytes to forward, and whether the sequence is complete."""
        if not self._keys:
            return data, False
        passed = bytearray()
        for byte in data:
            if byte != self._keys[self._matched]:
                passed += self._keys[: self._matched]
                self._matched = 0
            if byte == self._keys[self._matched]:
                self._matched += 1
                if self._matched == len(self._keys):
                    return bytes(passed), True
            else:
                passed.append(byte)
        return bytes(passed), False
