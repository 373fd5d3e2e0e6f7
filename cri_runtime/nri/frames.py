"""The two framings of an NRI connection.

The outer one puts several logical connections on one socket. Each write is ``connection id, length`` (32 bits each,
big-endian) and payload. The inner one is ttrpc: ``length, stream id`` (32 bits each), type and flags (8 each), and
payload.

This module is pure (it does no I/O).
"""

import struct
from collections.abc import Iterator
from dataclasses import dataclass

PLUGIN, RUNTIME = 1, 2
"""The IDs of the two multiplexed connections, which carry calls to the plugin and calls to the runtime."""
REQUEST, RESPONSE = 1, 2
"""The ttrpc message types. NRI does not use streaming messages."""
MESSAGE_MAX = 4 << 20
OUTER, INNER = struct.Struct(">II"), struct.Struct(">IIBB")


class FrameError(Exception):
    """The peer sent an invalid frame, or one that is too long."""


@dataclass(frozen=True)
class Message:
    """One ttrpc message on one logical connection."""

    connection: int
    stream: int
    kind: int
    payload: bytes


def encode(message: Message) -> bytes:
    """Encode a ttrpc message as a frame. Raises FrameError if the message is too long."""
    if len(message.payload) > MESSAGE_MAX:
        raise FrameError(f"a message of {len(message.payload)} bytes exceeds the limit of {MESSAGE_MAX}")
    inner = INNER.pack(len(message.payload), message.stream, message.kind, 0) + message.payload
    return OUTER.pack(message.connection, len(inner)) + inner


class Decoder:
    """Splits received bytes into messages. Its memory is bounded: one frame, and one message per connection."""

    def __init__(self) -> None:
        self._outer = b""
        self._inner: dict[int, bytes] = {PLUGIN: b"", RUNTIME: b""}

    def feed(self, data: bytes) -> Iterator[Message]:
        """Add received bytes, and yield any complete messages. Raises FrameError."""
        self._outer += data
        while len(self._outer) >= OUTER.size:
            connection, length = OUTER.unpack_from(self._outer)
            if length > MESSAGE_MAX + INNER.size:
                raise FrameError(f"a frame of {length} bytes is too long")
            if len(self._outer) < OUTER.size + length:
                return
            payload = self._outer[OUTER.size : OUTER.size + length]
            self._outer = self._outer[OUTER.size + length :]
            if connection in self._inner:
                self._inner[connection] += payload
                yield from self._messages(connection)

    def _messages(self, connection: int) -> Iterator[Message]:
        while len(self._inner[connection]) >= INNER.size:
            buffer = self._inner[connection]
            length, stream, kind, _ = INNER.unpack_from(buffer)
            if length > MESSAGE_MAX:
                raise FrameError(f"a message of {length} bytes is too long")
            if len(buffer) < INNER.size + length:
                return
            self._inner[connection] = buffer[INNER.size + length :]
            yield Message(connection, stream, kind, buffer[INNER.size : INNER.size + length])
