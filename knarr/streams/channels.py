"""Kubernetes' channel protocols, which multiplex streams over a WebSocket.

Each message consists of a channel number and data. Exec and attach use five fixed channels, and port-forward uses two
per port (``forwarding.py``).

Versions 4 and 5 end with a Status object, while version 1 sends plain text on failure. Only version 5 can close stdin
separately. All versions have a binary form. Versions 1 and 4 also have a base64 form, in which the channel number is an
ASCII digit.
"""

import base64
import binascii
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from knarr.streams import status

STDIN, STDOUT, STDERR, ERROR, RESIZE = range(5)
CLOSE = 255
"""The first byte of a message that closes the channel given in its second byte.

Only protocol v5 defines this, but knarr accepts it in every version.
"""
V5 = "v5.channel.k8s.io"
V4 = "v4.channel.k8s.io"
V1 = "channel.k8s.io"
MESSAGE_DATA_BYTES = 32 << 10
"""The maximum payload of a message from the server, as in Kubernetes. Some clients reject messages over 64 KiB."""


class Messages(Protocol):
    """The interface that a server-side WebSocket implementation must provide."""

    async def receive(self) -> bytes | None:
        """Return the next message, or None once the peer has disconnected."""

    async def send(self, message: bytes, text: bool = False) -> None:
        """Send a message, waiting while the peer is slow. Raises ConnectionError."""

    async def close(self) -> None:
        """Close the WebSocket with code 1000."""


class Input(NamedTuple):
    """Data that the client sent on a channel. ``end`` is True if the client closed the channel."""

    channel: int
    data: bytes
    end: bool = False


@dataclass(frozen=True)
class ChannelProtocol:
    """A version of Kubernetes' channel protocol. Messages are base64 text if ``text`` is set, and otherwise binary."""

    version: int
    text: bool = False

    def encode(self, channel: int, data: bytes) -> bytes:
        """Encode a message."""
        return b"%d" % channel + base64.b64encode(data) if self.text else bytes([channel]) + data

    def decode(self, message: bytes) -> tuple[int, bytes] | None:
        """Split a message into its channel number and data, or return None if it is malformed."""
        if not message:
            return None
        if not self.text:
            return message[0], message[1:]
        try:
            return message[0] - ord("0"), base64.b64decode(message[1:], validate=True)
        except binascii.Error:
            return None


PROTOCOLS = {
    V5: ChannelProtocol(5),
    V4: ChannelProtocol(4),
    "v4.base64.channel.k8s.io": ChannelProtocol(4, text=True),
    V1: ChannelProtocol(1),
    "base64.channel.k8s.io": ChannelProtocol(1, text=True),
}


def split_data(data: bytes) -> list[bytes]:
    """Split data into chunks that each fit in one message. Empty data yields one empty chunk."""
    return [data[at : at + MESSAGE_DATA_BYTES] for at in range(0, len(data) or 1, MESSAGE_DATA_BYTES)]


def choose(offered: Sequence[str], known: Sequence[str]) -> str | None:
    """Return the first supported channel protocol that the client offers."""
    return next((name for name in offered if name in known), None)


class WebSocketChannels:
    """The server side of the exec and attach streams that are multiplexed over one WebSocket."""

    def __init__(self, websocket: Messages, protocol: ChannelProtocol) -> None:
        self._websocket = websocket
        self._protocol = protocol

    async def send_ready(self) -> None:
        """Send an empty message on stdout, which tells the client that the streams are open, as the kubelet does."""
        await self.send(STDOUT, b"")

    async def receive(self) -> Input | None:
        """Return the client's next input, or None if it has disconnected."""
        while (message := await self._websocket.receive()) is not None:
            decoded = self._protocol.decode(message)
            if decoded is None:
                continue
            channel, data = decoded
            if channel == CLOSE and data:
                return Input(data[0], b"", end=True)
            return Input(channel, data)
        return None

    async def send(self, channel: int, data: bytes) -> None:
        """Send output, waiting while the client is slow."""
        for part in split_data(data):
            await self._websocket.send(self._protocol.encode(channel, part), self._protocol.text)

    async def finish(self, outcome: dict[str, object]) -> None:
        """Send the status on the error channel, then close the WebSocket."""
        text = status.encode(outcome, self._protocol.version)
        if text:
            await self.send(ERROR, text)
        await self._websocket.close()
