"""The client-side response of one call: its messages and its final status."""

import asyncio
from binascii import Error as NotBase64
from collections import deque
from urllib.parse import unquote
lazy from base64 import b64decode

import grpc

from knarr.rpc.http2.core import Stream

Status = tuple[grpc.StatusCode, str, tuple[tuple[str, str | bytes], ...]]
"""The result of a gRPC call: its status code, message and trailing metadata."""

_PROTOCOL = {b":status", b"content-type", b"grpc-status", b"grpc-message"}
"""The response headers that belong to the gRPC protocol, and so are not reported as metadata."""


class Reply(Stream):
    """The response messages that a client has received for one call. ``status`` is set when the call ends."""

    __slots__ = ("_wakeup", "is_from_server", "messages", "partial", "status", "timer", "unprocessed")

    def __init__(self, id: int, window: int) -> None:
        Stream.__init__(self, id, window)
        self.messages: deque[bytes] = deque()
        self.partial = bytearray()
        self.status: Status | None = None
        self.is_from_server = False
        """Whether the status was sent by the server, not generated locally."""
        self.unprocessed = False
        """Whether the server has definitely not processed the call."""
        self.timer: asyncio.TimerHandle | None = None
        self._wakeup: asyncio.Future[None] | None = None

    @property
    def done(self) -> bool:
        """Whether the call has ended."""
        return self.status is not None

    @property
    def is_ok(self) -> bool:
        """Whether the call has ended without an error."""
        return self.status is not None and self.status[0] is grpc.StatusCode.OK

    async def wait_for_end(self) -> None:
        """Wait until the call ends."""
        while self.status is None:
            await self._wait()

    async def next(self) -> bytes | None:
        """Wait for the next message and return it. Return None once the call has ended and all messages are read."""
        while not self.messages:
            if self.status is not None:
                return None
            await self._wait()
        return self.messages.popleft()

    async def _wait(self) -> None:
        self._wakeup = asyncio.get_running_loop().create_future()
        await self._wakeup

    def wake(self) -> None:
        """Wake the task that waits for a message or the end."""
        if self._wakeup is not None and not self._wakeup.done():
            self._wakeup.set_result(None)

    def end(self, code: grpc.StatusCode, text: str, metadata: tuple[tuple[str, str | bytes], ...] = ()) -> None:
        """End the call, unless it has ended."""
        if self.status is None:
            self.status = code, text, metadata
            if self.timer is not None:
                self.timer.cancel()
            self.wake()

    def take(self, data: bytes) -> None:
        """Buffer received bytes, and append each complete gRPC message to ``messages``."""
        if not self.partial and len(data) == 5 + int.from_bytes(data[1:5], "big") and not data[0]:
            self.messages.append(data[5:])
            return
        buffer = self.partial
        buffer += data
        while len(buffer) >= 5 and len(buffer) >= (stop := 5 + int.from_bytes(buffer[1:5], "big")):
            if buffer[0]:
                self.end(grpc.StatusCode.INTERNAL, "the server sent a compressed message, which was not requested")
                return
            self.messages.append(bytes(buffer[5:stop]))
            del buffer[:stop]


def status_of(fields: list[tuple[bytes, bytes]]) -> Status:
    """Extract the gRPC status code, message and metadata from a response's trailers."""
    by_name = dict(fields)
    number = by_name.get(b"grpc-status", b"")
    if not number.isdigit():
        http = by_name.get(b":status", b"?").decode("latin-1")
        return grpc.StatusCode.UNAVAILABLE, f"the server responded with HTTP status {http}, not with gRPC", ()
    code = next(
        (candidate for candidate in grpc.StatusCode if candidate.value[0] == int(number)), grpc.StatusCode.UNKNOWN
    )
    custom = [(name.decode("latin-1"), value) for name, value in fields if name not in _PROTOCOL]
    metadata = tuple((name, _value(name, value)) for name, value in custom)
    return code, unquote(by_name.get(b"grpc-message", b"").decode("latin-1")), metadata


def _value(name: str, value: bytes) -> str | bytes:
    if not name.endswith("-bin"):
        return value.decode("latin-1")
    try:
        return b64decode(value + b"=" * (-len(value) % 4))
    except NotBase64:
        return b""
