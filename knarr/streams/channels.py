"""Kubernetes' channels over a WebSocket: each message is a channel number and that channel's bytes.

An exec or attach has the channels below, a port-forward two per port (``forwarding.py``).

Protocols: v5 and v4, which end with a Status object, and the first version, which sends text on failure. Only v5 can
close stdin alone. All have a binary form. v4 and the first version also have a base64 form: text messages in which the
channel number is an ASCII digit.
"""

import base64
import binascii
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from knarr.streams import status

STDIN, STDOUT, STDERR, ERROR, RESIZE = range(5)
CLOSE = 255
"""The message ``255, channel`` closes the client's side of that channel. Only v5 defines it; we accept it from all."""
V5 = "v5.channel.k8s.io"
V4 = "v4.channel.k8s.io"
V1 = "channel.k8s.io"
MESSAGE_DATA_BYTES = 32 << 10
"""The most data in a message of a server, as in Kubernetes. Some libraries reject a message of more than 64 KiB."""


class Messages(Protocol):
    """The messages of an open WebSocket: those of ``websocket/`` or of another implementation."""

    async def receive(self) -> bytes | None:
        """The next message; None once the peer has disconnected."""

    async def send(self, message: bytes, text: bool = False) -> None:
        """Send a message, waiting while the peer is slow. Raises ConnectionError."""

    async def close(self) -> None:
        """Close the WebSocket with code 1000."""


class Input(NamedTuple):
    """Data that the client sent on a channel. ``end``: the client has closed the channel."""

    channel: int
    data: bytes
    end: bool = False


@dataclass(frozen=True)
class ChannelProtocol:
    """A protocol's version and its form: binary, or base64 if ``text``."""

    version: int
    text: bool = False

    def encode(self, channel: int, data: bytes) -> bytes:
        """Encode a message."""
        return b"%d" % channel + base64.b64encode(data) if self.text else bytes([channel]) + data

    def decode(self, message: bytes) -> tuple[int, bytes] | None:
        """The (channel, data) of a message; None if it is malformed."""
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
    """The parts of ``data`` that fit in a message each. Empty data is one part."""
    return [data[at : at + MESSAGE_DATA_BYTES] for at in range(0, len(data) or 1, MESSAGE_DATA_BYTES)]


def choose(offered: Sequence[str], known: Sequence[str]) -> str | None:
    """The first protocol offered by the client that we support."""
    return next((name for name in offered if name in known), None)


class WebSocketChannels:
    """The server's side of the channels."""

    def __init__(self, websocket: Messages, protocol: ChannelProtocol) -> None:
        self._websocket = websocket
        self._protocol = protocol

    async def send_ready(self) -> None:
        """Send an empty message on stdout, which tells the client that the streams are open, as the kubelet does."""
        await self.send(STDOUT, b"")

    async def receive(self) -> Input | None:
        """The client's next input; None if it has disconnected."""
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
