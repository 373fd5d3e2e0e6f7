"""Sends the responses and statuses of gRPC calls as HTTP/2 frames."""

import asyncio
from collections.abc import Callable
from struct import Struct

import grpc

from knarr.rpc.http2 import frames, headers
from knarr.rpc.http2.call import Call
from knarr.rpc.http2.core import TURN_BYTES_MAX, Events
from knarr.rpc.http2.frames import FRAME_BYTES_MAX, ErrorCode
from knarr.rpc.http2.writer import DATA_HEAD, Writer

_U32 = Struct(">I")
_HEADERS_HEAD = frames.HEAD.pack(0, len(headers.RESPONSE), frames.HEADERS, frames.END_HEADERS, 0)[:5]
_TRAILERS_HEAD = frames.HEAD.pack(
    0, len(headers.TRAILERS_OK), frames.HEADERS, frames.END_HEADERS | frames.END_STREAM, 0
)[:5]


class Sender(Writer):
    """Sends the responses of one connection's calls, and removes each call whose response is complete."""

    def __init__(self, events: Events) -> None:
        super().__init__(events, is_client=False)
        self.when_idle: Callable[[], None] | None = None
        """Called when the last call has ended."""
        self._turn_bytes = 0

    # -- for calls -----------------------------------------------------------------------------------------------

    def send_unary(self, call: Call, message: bytes) -> None:
        """Send a response message, and end the call with the status OK.

        A small response is built with a single ``join``, which saves a fifth of the CPU instructions of a store write.
        """
        size = len(message) + 5
        id = call.id
        if size > FRAME_BYTES_MAX or size > self.window or size > call.window or self.table_update:
            self.send_pieces(call, [message])
            return
        self.window -= size
        stream = _U32.pack(id)
        self.send(
            b"".join(
                (
                    _HEADERS_HEAD,
                    stream,
                    headers.RESPONSE,
                    DATA_HEAD.pack(size >> 8, size & 0xFF, 0, 0, id, 0, size - 5),
                    message,
                    _TRAILERS_HEAD,
                    stream,
                    headers.TRAILERS_OK,
                )
            )
        )
        self.forget(call)

    def send_pieces(self, call: Call, pieces: list[bytes]) -> None:
        """Send a response that is given as a list of chunks, and end the call with the status OK."""
        self.queue(call, pieces)
        self.end(call, headers.TRAILERS_OK + call.metadata)

    async def send_message(self, call: Call, message: bytes) -> None:
        """Send a stream message, waiting if flow control or a slow client delays it."""
        if not self.send_nowait(call, message):
            self.queue(call, [message])
            await self.wait_drained(call)
            if call.done:
                raise asyncio.CancelledError
        self._turn_bytes += len(message)
        if self._turn_bytes >= TURN_BYTES_MAX:  # frames are written, and the transport pauses, only between turns
            self._turn_bytes = 0
            await asyncio.sleep(0)

    def send_headers(self, call: Call) -> None:
        """Send the response headers, unless they were already sent."""
        if not call.headers_sent:
            call.headers_sent = True
            self.send_block(call.id, headers.RESPONSE, is_end=False)

    def send_status(self, call: Call, code: int, text: str) -> None:
        """End a call with a status."""
        if call.headers_sent:
            self.end(call, headers.trailers(code, text) + call.metadata)
        else:
            self.refuse(call.id, code, text, call.metadata)
            self.forget(call)

    # -- for frames of the client --------------------------------------------------------------------------------

    def refuse(self, stream: int, code: int, text: str, metadata: bytes = b"") -> None:
        """Send a response that consists only of a gRPC status."""
        block = headers.RESPONSE + headers.trailers(code, text) + metadata
        if code == grpc.StatusCode.UNIMPLEMENTED.value[0]:
            block += headers.ACCEPT_IDENTITY
        self.send_block(stream, block, is_end=True)

    def refuse_http(self, stream: int, status: int) -> None:
        """Reject a non-gRPC request with an HTTP status."""
        self.send_block(stream, headers.http_refusal(status), is_end=True)

    def forget(self, call: Call) -> None:
        """Remove a call whose response is complete. A client that is still sending is told to stop (§8.1)."""
        if self.streams.pop(call.id, None) is not None and not call.has_ended:
            self.send(frames.reset(call.id, ErrorCode.NO_ERROR))
        if self.when_idle is not None and not self.streams:
            self.when_idle()
