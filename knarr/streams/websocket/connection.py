"""An open WebSocket, for clients and servers.

Pings are answered while a message is awaited, and sending waits while the peer is slow. Source: RFC 6455, sections 5
and 7.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import suppress

from knarr.streams.transport import is_writable, send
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
    encode_frame,
    mask,
)

MESSAGE_BYTES = 1 << 20
"""The longest message that a server accepts by default; most clients send 32 KiB. A client accepts any: it has chosen
its server."""
CLOSE_TIMEOUT_S = 5.0

NORMAL, PROTOCOL_ERROR, TOO_BIG = 1000, 1002, 1009


class ConnectionBroken(ConnectionError):
    """The peer cannot be reached, or the connection is lost."""


class ProtocolViolation(Exception):
    """The peer violated the protocol; ``code`` is for the close frame."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(text)
        self.code = code


class WebSocket:
    """One end of a connection, by default a server's. One task may receive, any number may send.

    ``protocol`` is the negotiated subprotocol. ``touch()`` is called after each transfer.
    """

    def __init__(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        protocol: str = "",
        touch: Callable[[], None] = lambda: None,
        is_client: bool = False,
        message_bytes: int = MESSAGE_BYTES,
    ) -> None:
        self.protocol = protocol
        self._reader, self._writer = reader, writer
        self._touch = touch
        self._is_client = is_client
        self._message_bytes = message_bytes
        self._closing = False
        self._header, self._parts = b"", bytearray()  # kept here, so that a canceled receive loses nothing

    async def receive(self) -> bytes | None:
        """The next message; None once the peer has closed or the connection is lost.

        A lost connection looks like a closed one: the caller must know whether something is missing. A violation of the
        protocol closes the connection with its code.
        """
        try:
            return await self._next_message()
        except ProtocolViolation as err:
            self.send_close(err.code)
            return None
        except (asyncio.IncompleteReadError, ConnectionError):
            return None

    async def __aiter__(self) -> AsyncIterator[bytes]:
        """Receive messages until the end."""
        while (message := await self.receive()) is not None:
            yield message

    async def send(self, message: bytes, text: bool = False) -> None:
        """Send one message, waiting while the peer is slow. Raises Broken."""
        await self._send_frame(TEXT if text else BINARY, message)

    async def close(self) -> None:
        """Send a close frame and wait up to CLOSE_TIMEOUT_S for the peer's. Closing at once could lose data in
        transit."""
        self.send_close()
        try:
            async with asyncio.timeout(CLOSE_TIMEOUT_S):
                while await self.receive() is not None:
                    pass
        except TimeoutError:
            pass

    def send_close(self, code: int = NORMAL) -> None:
        """Send a close frame, unless one was sent before. Does not wait: the peer may read no more."""
        if not self._closing:
            self._closing = True
            self._send_control(CLOSE, code.to_bytes(2))

    def ping(self) -> None:
        """Send a ping, which keeps an idle connection open and lets TCP detect a dead peer. Does not wait."""
        self._send_control(PING, b"")

    def _send_control(self, opcode: int, payload: bytes) -> None:
        if is_writable(self._writer):
            self._writer.write(encode_frame(opcode, payload, masked=self._is_client))

    async def _send_frame(self, opcode: int, payload: bytes) -> None:
        try:
            await send(self._writer, encode_frame(opcode, payload, masked=self._is_client))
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
                self._parts += payload
                if final:
                    message = bytes(self._parts)
                    self._parts = bytearray()
                    return message

    async def _frame(self, received: int) -> tuple[int, bool, bytes]:
        """The next frame: opcode, whether it ends its message, and payload. ``received``: the message's size so far."""
        self._header = self._header or await self._reader.readexactly(2)
        first, second = self._header[:2]
        if first & RESERVED or bool(second & MASKED) == self._is_client:
            raise ProtocolViolation(PROTOCOL_ERROR, "reserved bits are set, or the mask is wrong for this direction")
        size = second & 0x7F
        if size >= 126:
            if len(self._header) == 2:
                self._header += await self._reader.readexactly(2 if size == 126 else 8)
            size = int.from_bytes(self._header[2:])
        if received + size > self._message_bytes and not self._is_client:
            raise ProtocolViolation(TOO_BIG, f"a message of more than {self._message_bytes} bytes")
        body = await self._reader.readexactly(size if self._is_client else 4 + size)
        self._header = b""
        return first & 0xF, bool(first & FIN), body if self._is_client else mask(body[4:], body[:4])
