"""An open WebSocket, for clients and servers.

Pings are answered while a message is awaited, and sending waits while the peer is slow. Source: RFC 6455, sections 5
and 7.
"""

import asyncio
import os
from collections.abc import AsyncIterator, Callable
from contextlib import suppress

from knarr.streams.transport import send, send_nowait
from knarr.streams.websocket.frames import (
    BINARY,
    CLOSE,
    CONTINUATION,
    FIN,
    MASKED,
    PING,
    PONG,
    RESERVED,
    TEXT,
    ZERO_KEY,
    encode_frame,
    mask,
)

MESSAGE_BYTES = 1 << 20
"""The default maximum message size for servers. Clients have no limit, because they trust their server."""
CLOSE_TIMEOUT_S = 5.0

NORMAL, PROTOCOL_ERROR, TOO_BIG = 1000, 1002, 1009


class ConnectionBroken(ConnectionError):
    """The peer cannot be reached, or the connection is lost."""


class ProtocolViolation(Exception):
    """The peer violated the WebSocket protocol. ``code`` is the status to send in the close frame."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(text)
        self.code = code


class WebSocket:
    """A server or client WebSocket connection. Only one task may receive, but any number of tasks may send.

    ``protocol`` is the negotiated subprotocol. ``touch()`` is called after each transfer to report activity.

    RFC 6455 requires random masking keys, so that a web page cannot make a proxy mistake its data for HTTP requests
    (section 10.3). Masking takes more CPU time than the rest of a transfer. A client with ``is_direct`` therefore uses
    a key of zeros. Set it only if there can be no proxy between the client and the server.
    """

    def __init__(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        protocol: str = "",
        touch: Callable[[], None] = lambda: None,
        is_client: bool = False,
        message_bytes: int = MESSAGE_BYTES,
        is_direct: bool = False,
    ) -> None:
        self.protocol = protocol
        self._reader, self._writer = reader, writer
        self._touch = touch
        self._is_client = is_client
        self._is_direct = is_direct
        self._message_bytes = message_bytes
        self._closing = False
        self._header, self._parts = b"", bytearray()  # kept here, so that a canceled receive loses nothing

    async def receive(self) -> bytes | None:
        """Return the next message, or None once the connection is closed or lost.

        The two cases look the same, so the caller must detect truncated data itself. A protocol violation sends a close
        frame and also returns None.
        """
        try:
            return await self._next_message()
        except ProtocolViolation as err:
            self.send_close(err.code)
            return None
        except asyncio.IncompleteReadError, ConnectionError:
            return None

    async def __aiter__(self) -> AsyncIterator[bytes]:
        """Yield messages until the connection closes."""
        while (message := await self.receive()) is not None:
            yield message

    async def send(self, message: bytes, text: bool = False) -> None:
        """Send one message, waiting if the peer reads slowly. Raises ConnectionBroken."""
        await self._send_frame(TEXT if text else BINARY, message)

    async def close(self) -> None:
        """Send a close frame and wait briefly for the peer's, because closing at once could lose data in transit."""
        self.send_close()
        try:
            async with asyncio.timeout(CLOSE_TIMEOUT_S):
                while await self.receive() is not None:
                    pass
        except TimeoutError:
            pass

    def send_close(self, code: int = NORMAL) -> None:
        """Send a close frame, unless one was already sent. This does not wait, since the peer may not be reading."""
        if not self._closing:
            self._closing = True
            self._send_control(CLOSE, code.to_bytes(2))

    def ping(self) -> None:
        """Send a ping, which keeps an idle connection open and lets TCP detect a dead peer. Does not wait."""
        self._send_control(PING, b"")

    def _encode(self, opcode: int, payload: bytes) -> bytes:
        if not self._is_client:
            return encode_frame(opcode, payload)
        return encode_frame(opcode, payload, ZERO_KEY if self._is_direct else os.urandom(4))

    def _send_control(self, opcode: int, payload: bytes) -> None:
        send_nowait(self._writer, self._encode(opcode, payload))

    async def _send_frame(self, opcode: int, payload: bytes) -> None:
        try:
            await send(self._writer, self._encode(opcode, payload))
        except ConnectionError as err:
            raise ConnectionBroken(str(err)) from err
        self._touch()

    async def _next_message(self) -> bytes | None:
        while True:
            opcode, final, payload = await self._frame(len(self._parts))
            self._touch()
            if opcode == CLOSE:
                self.send_close()
                return None
            if opcode == PING:
                with suppress(ConnectionBroken):  # a disconnected peer may have sent more data
                    await self._send_frame(PONG, payload)
            elif opcode in (TEXT, BINARY, CONTINUATION):
                if final and not self._parts:
                    return payload
                self._parts += payload
                if final:
                    message = bytes(self._parts)
                    self._parts = bytearray()
                    return message

    async def _frame(self, received: int) -> tuple[int, bool, bytes]:
        """Read a frame, and return its opcode, FIN flag and payload. ``received`` is the message's size so far."""
        self._header = self._header or await self._reader.readexactly(2)
        first, second = self._header[:2]
        if first & RESERVED or bool(second & MASKED) == self._is_client:
            raise ProtocolViolation(PROTOCOL_ERROR, "reserved bits are set, or the mask is wrong for this direction")
        size = second & 0x7F
        key_offset = 2 + {126: 2, 127: 8}.get(size, 0)  # these two values announce a longer size field
        if len(self._header) < key_offset:
            self._header += await self._reader.readexactly(key_offset - 2)
        if size >= 126:
            size = int.from_bytes(self._header[2:key_offset])
        if received + size > self._message_bytes and not self._is_client:
            raise ProtocolViolation(TOO_BIG, f"a message of more than {self._message_bytes} bytes")
        if not self._is_client and len(self._header) == key_offset:
            self._header += await self._reader.readexactly(4)
        payload = await self._reader.readexactly(size)
        key = self._header[key_offset:] or ZERO_KEY
        self._header = b""
        return first & 0xF, bool(first & FIN), mask(payload, key)
