"""The HTTP/2 core on an asyncio transport, with gRPC's message framing.

Frames are collected, and written once per iteration of the event loop.
"""

import asyncio
from struct import Struct
from typing import Any

from knarr.rpc.http2.core import Core, Events, Stream
from knarr.rpc.http2.frames import FRAME_BYTES_MAX

DATA_HEAD = Struct(">HBBBIBI")
"""An HTTP/2 frame header, followed by the five-byte prefix of a gRPC message."""


class Writer(Core):
    """Sends the frames of one connection."""

    def __init__(self, events: Events, is_client: bool) -> None:
        self._loop = asyncio.get_running_loop()
        super().__init__(events, is_client, self._loop.time)
        self.transport: Any = None
        self._is_pumping = False
        self._drained: list[asyncio.Future[None]] = []

    def send(self, data: bytes | memoryview) -> None:
        """Send frames at the end of this iteration of the event loop."""
        if not self.out:
            self._loop.call_soon(self.flush)
        self.out.append(data)

    def flush(self) -> None:
        """Send the collected frames now."""
        out, self.out = self.out, []
        if out and not self.transport.is_closing():
            self.transport.write(b"".join(out))

    def send_later(self) -> None:
        """Schedule more of the queued data to be sent in the next iteration of the event loop."""
        if not self._is_pumping:
            self._is_pumping = True
            self._loop.call_soon(self._resume_pump)

    def _resume_pump(self) -> None:
        self._is_pumping = False
        self.pump_all()

    def resume(self) -> None:
        """Resume sending queued data after the transport was paused."""
        self.is_paused = False
        self.pump_all()
        self.wake_writers()

    # -- gRPC's messages -----------------------------------------------------------------------------------------

    def send_nowait(self, stream: Stream, message: bytes) -> bool:
        """Send a gRPC message if it fits into one frame and nothing delays it. Return whether it was sent."""
        size = len(message) + 5
        if not self.fits(stream, size):
            return False
        self.send_headers(stream)
        self.send(DATA_HEAD.pack(size >> 8, size & 0xFF, 0, 0, stream.id, 0, size - 5))
        self.out.append(message)
        return True

    def queue(self, stream: Stream, pieces: list[bytes]) -> None:
        """Queue a gRPC message that is given as a list of chunks, and send as much as flow control allows."""
        self.send_headers(stream)
        size = sum(map(len, pieces))
        pieces = [b"\0" + size.to_bytes(4), *pieces]
        self.write(stream, [b"".join(pieces)] if size < FRAME_BYTES_MAX else pieces)

    def send_headers(self, stream: Any) -> None:
        """A hook that lets the server send its response headers before the first message."""

    async def wait_drained(self, call: Any) -> None:
        """Wait until the call's queue is empty and the transport is writable, or until the call ends."""
        while (call.pending or self.is_paused) and not call.done:
            await self.wait_for_change()

    async def wait_for_change(self) -> None:
        """Wait for the next call of ``wake_writers``."""
        drained = self._loop.create_future()
        self._drained.append(drained)
        await drained

    def wake_writers(self) -> None:
        """Resume the tasks that wait in ``wait_for_change``."""
        waiting, self._drained = self._drained, []
        for future in waiting:
            if not future.done():
                future.set_result(None)
