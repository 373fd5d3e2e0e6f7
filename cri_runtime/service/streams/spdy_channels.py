"""The channels of an exec or attach over SPDY: one stream per channel."""

import asyncio
from collections import deque
from collections.abc import Mapping
from contextlib import suppress

from knarr.streams import status
from knarr.streams.channels import ERROR, RESIZE, STDERR, STDIN, STDOUT, Input
from knarr.streams.spdy.codec import REFUSED_STREAM, Data, Event, Opened, Reset, SpdyError
from knarr.streams.spdy.link import SpdyLink

STREAM_TYPES = {"error": ERROR, "stdin": STDIN, "stdout": STDOUT, "stderr": STDERR, "resize": RESIZE}
CREATION_TIMEOUT_S = 30.0
"""How long the client may take to open its streams."""
EARLY_BYTES_MAX = 1 << 20
"""How much the client may send before all streams are open."""


async def accept_channels(link: SpdyLink, expected: set[int], version: int) -> SpdyChannels | None:
    """Wait until the client has opened a SPDY stream for each expected channel. Return None if the client disconnects.

    Raises TimeoutError if the client is too slow, and SpdyError if it sends too much data beforehand.
    """
    streams: dict[int, int] = {}
    early: deque[Event] = deque()
    async with asyncio.timeout(CREATION_TIMEOUT_S):
        while set(streams) != expected:
            event = await link.next_event()
            if event is None:
                return None
            if link.received_bytes > EARLY_BYTES_MAX:
                raise SpdyError(f"{link.received_bytes} bytes before all streams are open")
            if not isinstance(event, Opened):
                early.append(event)
                continue
            channel = channel_of(event.headers)
            if channel not in expected or channel in streams:
                await link.send(link.codec.reset(event.stream, REFUSED_STREAM))
                continue
            streams[channel] = event.stream
            with suppress(ConnectionError):  # the client may have sent its input and disconnected
                await link.send(link.codec.reply(event.stream))
            if event.fin:
                early.append(Data(event.stream, b"", fin=True))
    return SpdyChannels(link, streams, version, early)


def channel_of(headers: Mapping[str, str]) -> int:
    """Return the channel number for a SPDY stream's headers, or -1 for an unknown stream type."""
    return STREAM_TYPES.get(headers.get("streamtype", "").lower(), -1)


class SpdyChannels:
    """Carries the input and output of an exec or attach session over SPDY streams."""

    def __init__(self, link: SpdyLink, streams: dict[int, int], version: int, early: deque[Event]) -> None:
        self._link = link
        self._streams = streams
        self._channels = {stream: channel for channel, stream in streams.items()}
        self._version = version
        self._early = early  # events from before the last stream was open

    async def receive(self) -> Input | None:
        """Return the client's next input, or None if the client has disconnected."""
        while True:
            event = self._early.popleft() if self._early else await self._link.next_event()
            if event is None:
                return None
            if isinstance(event, Data) and event.stream in self._channels:
                return Input(self._channels[event.stream], event.data, event.fin)
            if isinstance(event, Reset) and event.stream in self._channels:
                return Input(self._channels[event.stream], b"", end=True)

    async def send(self, channel: int, data: bytes) -> None:
        """Send output, waiting while the client is slow."""
        if channel in self._streams:
            await self._link.send(self._link.codec.data(self._streams[channel], data))

    async def finish(self, outcome: dict[str, object]) -> None:
        """Send the status on the error stream, close every stream, then the connection."""
        text = status.encode(outcome, self._version)
        frames = [
            self._link.codec.data(stream, text if channel == ERROR else b"", fin=True)
            for channel, stream in sorted(self._streams.items())
        ]
        await self._link.send(b"".join(frames))
        await self._link.finish()
