"""The answer of one call, on the client's side: its messages, and the status at its end."""

import asyncio
from binascii import Error as NotBase64
from collections import deque
from urllib.parse import unquote

import grpc

from knarr.rpc.http2.core import Stream

Status = tuple[grpc.StatusCode, str, tuple[tuple[str, str | bytes], ...]]
"""Code, text, and metadata."""

_PROTOCOL = {b":status", b"content-type", b"grpc-status", b"grpc-message"}
"""Fields of an answer that are no metadata of the server's."""


class Reply(Stream):
    """The answer of one call, as far as it has come. ``status`` is set at its end: code, text, trailing metadata."""

    __slots__ = ("_news", "is_from_server", "messages", "partial", "status", "timer", "unprocessed")

    def __init__(self, id: int, window: int) -> None:
        Stream.__init__(self, id, window)
        self.messages: deque[bytes] = deque()
        self.partial = bytearray()
        self.status: Status | None = None
        self.is_from_server = False
        """Whether the status is the server's, not ours."""
        self.unprocessed = False
        """Whether the server has certainly not seen the call."""
        self.timer: asyncio.TimerHandle | None = None
        self._news: asyncio.Future[None] | None = None

    @property
    def done(self) -> bool:
        """Whether the call has ended."""
        return self.status is not None

    @property
    def is_ok(self) -> bool:
        """Whether the call has ended without an error."""
        return self.status is not None and self.status[0] is grpc.StatusCode.OK

    async def ended(self) -> None:
        """Wait for the end."""
        while self.status is None:
            await self._wait()

    async def next(self) -> bytes | None:
        """Wait for the next message; None at the end."""
        while not self.messages:
            if self.status is not None:
                return None
            await self._wait()
        return self.messages.popleft()

    async def _wait(self) -> None:
        self._news = asyncio.get_running_loop().create_future()
        await self._news

    def wake(self) -> None:
        """Wake who waits for a message or the end."""
        if self._news is not None and not self._news.done():
            self._news.set_result(None)

    def end(self, code: grpc.StatusCode, text: str, metadata: tuple[tuple[str, str | bytes], ...] = ()) -> None:
        """End the call, unless it has ended."""
        if self.status is None:
            self.status = code, text, metadata
            if self.timer is not None:
                self.timer.cancel()
            self.wake()

    def take(self, data: bytes) -> None:
        """Take over bytes of messages, which may come in parts."""
        if not self.partial and len(data) == 5 + int.from_bytes(data[1:5], "big") and not data[0]:
            self.messages.append(data[5:])
            return
        held = self.partial
        held += data
        while len(held) >= 5 and len(held) >= (stop := 5 + int.from_bytes(held[1:5], "big")):
            if held[0]:
                self.end(grpc.StatusCode.INTERNAL, "the server compresses messages, which nobody has asked for")
                return
            self.messages.append(bytes(held[5:stop]))
            del held[:stop]


def status_of(fields: list[tuple[bytes, bytes]]) -> Status:
    """Code, text and metadata in trailers."""
    by_name = dict(fields)
    number = by_name.get(b"grpc-status", b"")
    if not number.isdigit():
        http = by_name.get(b":status", b"?").decode("latin-1")
        return grpc.StatusCode.UNAVAILABLE, f"the server has answered with HTTP status {http}, not with gRPC", ()
    code = next((each for each in grpc.StatusCode if each.value[0] == int(number)), grpc.StatusCode.UNKNOWN)
    own = [(name.decode("latin-1"), value) for name, value in fields if name not in _PROTOCOL]
    metadata = tuple((name, _value(name, value)) for name, value in own)
    return code, unquote(by_name.get(b"grpc-message", b"").decode("latin-1")), metadata


def _value(name: str, value: bytes) -> str | bytes:
    if not name.endswith("-bin"):
        return value.decode("latin-1")
    from base64 import b64decode  # here: only errors have such metadata

    try:
        return b64decode(value + b"=" * (-len(value) % 4))
    except NotBase64:
        return b""
