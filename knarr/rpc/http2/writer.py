"""The HTTP/2 core on an asyncio transport, with gRPC's message framing.

Frames are collected, and written once per iteration of the event loop.
"""

import asyncio
from struct import Struct
from typing import Any

from knarr.rpc.http2.core import Core, Events, Stream
from knarr.rpc.http2.frames import FRAME_BYTES_MAX

DATA_HEAD = Struct(">HBBBIBI")
"""A frame's head, then a message's prefix."""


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
        """See Core: in the next iteration of the event loop."""
        if not self._is_pumping:
            self._is_pumping = True
            self._loop.call_soon(self._resume_pump)

    def _resume_pump(self) -> None:
        self._is_pumping = False
        self.pump_all()

    def resume(self) -> None:
        """Send bodies again, after ``is_paused``."""
        self.is_paused = False
        self.pump_all()
        self.wake_writers()

    # -- gRPC's messages -----------------------------------------------------------------------------------------

    def send_nowait(self, stream: Stream, message: bytes) -> bool:
        """Send one message of a stream unless it, or one before it, has to wait; return whether it was sent."""
        size = len(message) + 5
        if not self.fits(stream, size):
            return False
        self.send_headers(stream)
        self.send(DATA_HEAD.pack(size >> 8, size & 0xFF, 0, 0, stream.id, 0, size - 5))
        self.out.append(message)
        return True

    def queue(self, stream: Stream, pieces: list[bytes]) -> None:
        """Send a message in parts after those that wait, and as soon as the windows allow."""
        self.send_headers(stream)
        size = sum(map(len, pieces))
        pieces = [b"\0" + size.to_bytes(4), *pieces]
        self.write(stream, [b"".join(pieces)] if size < FRAME_BYTES_MAX else pieces)

    def send_headers(self, stream: Any) -> None:
        """Send what comes before the first message, unless it is sent."""

    async def wait_drained(self, call: Any) -> None:
        """Wait while messages are queued or the other end reads too slowly, but not longer than the call."""
        while (call.pending or self.is_paused) and not call.done:
            drained = self._loop.create_future()
            self._drained.append(drained)
            await drained

    def wake_writers(self) -> None:
        """Resume the tasks that wait in ``wait_drained``."""
        waiting, self._drained = self._drained, []
        for future in waiting:
            if not future.done():
                future.set_result(None)
