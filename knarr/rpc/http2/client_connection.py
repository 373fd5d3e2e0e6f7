"""The client side of an HTTP/2 connection that multiplexes many gRPC calls (RFC 9113).

The client trusts the server, so it does not limit the size of response messages.
"""

import asyncio
import ssl
from typing import Any

import grpc
import hpack

from knarr.rpc.http2 import frames, headers
from knarr.rpc.http2.core import Events
from knarr.rpc.http2.frames import FRAME_BYTES_MAX, WINDOW_MAX, ErrorCode, H2ConnectionError
from knarr.rpc.http2.replies import Reply, status_of
from knarr.rpc.http2.writer import DATA_HEAD, Writer
from knarr.rpc.targets import SocketAlias

WINDOW_BYTES = 1 << 30
"""The flow-control window for each call and for the connection."""
_PING = b"alive?\0\0"
LOST = "the connection was lost"


class ClientConnection(asyncio.Protocol, Events):
    """One connection to a server. A server that is silent during a call is pinged, and dropped if it stays silent."""

    def __init__(
        self, silence_s: float, ping_timeout_s: float, closes_on_goaway: bool = False, buffer_bytes: int = 0
    ) -> None:
        """Set up the connection's state. If ``closes_on_goaway`` is set, a GOAWAY also aborts running calls.

        If ``buffer_bytes`` is nonzero, flow control pauses a stream once that much of it is unread.
        """
        self._has_backpressure = bool(buffer_bytes)
        self._stream_window = buffer_bytes or WINDOW_BYTES
        self._loop = asyncio.get_running_loop()
        self._ping_interval_s = silence_s
        self._ping_timeout_s = ping_timeout_s
        self._closes_on_goaway = closes_on_goaway
        self._transport: Any = None
        self._decoder = hpack.Decoder(max_header_list_size=frames.HEADER_LIST_BYTES_MAX)
        self._writer = Writer(self, is_client=True)
        self._replies: dict[int, Reply] = self._writer.streams
        self._last_received_at = self._loop.time()
        self._timer: asyncio.TimerHandle | None = None
        self.is_open = True
        """Whether the connection accepts new calls."""

    # -- calls ---------------------------------------------------------------------------------------------------

    @property
    def quiet_s(self) -> float:
        """The time since the last data from the server."""
        return self._loop.time() - self._last_received_at

    @property
    def is_full(self) -> bool:
        """Whether a new call must wait because of the server's limit on streams. It is 1 until the server states it."""
        limit = self._writer.streams_max if self._writer.is_configured else 1
        return self.is_open and len(self._replies) >= limit

    async def wait_for_room(self) -> None:
        """Wait until another call may start, or until the connection no longer accepts calls."""
        while self.is_full:
            await self._writer.wait_for_change()

    def start(self, head: bytes, message: bytes | None, timeout_s: float | None) -> Reply:
        """Start a call with the encoded headers ``head``. If ``message`` is given, it is sent as the only request."""
        writer = self._writer
        reply = Reply(writer.next_id(), writer.initial_window)
        if timeout_s is not None:
            reply.timer = self._loop.call_later(timeout_s, self._expire, reply)
        self.is_open = reply.id + 2 < WINDOW_MAX
        self._replies[reply.id] = reply
        writer.send_block(reply.id, head, is_end=False)
        size = 0 if message is None else len(message) + 5
        if message is None or size > FRAME_BYTES_MAX or size > writer.window or size > reply.window:
            if message is not None:
                writer.queue(reply, [message])
                self.send(reply, None)
        else:
            writer.window -= size
            data = DATA_HEAD.pack(size >> 8, size & 0xFF, frames.DATA, frames.END_STREAM, reply.id, 0, size - 5)
            writer.send(data + message)
        return reply

    def send(self, reply: Reply, message: bytes | None) -> None:
        """Send the next message of a streaming request, or end the request if ``message`` is None."""
        if reply.status is not None:
            return
        if message is None:
            self._writer.end(reply)
        elif not self._writer.send_nowait(reply, message):
            self._writer.queue(reply, [message])

    async def wait_drained(self, reply: Reply) -> None:
        """Wait until the call's send queue is empty, so that a fast writer cannot exhaust memory."""
        await self._writer.wait_drained(reply)

    def credit(self, reply: Reply) -> None:
        """Extend a stream's flow-control window if needed. Call this after reading a response message."""
        if reply.received > self._stream_window // 4 and not (
            reply.done or (self._has_backpressure and reply.messages)
        ):
            self._writer.credit(reply)

    def flush(self) -> None:
        """Send the buffered frames now, instead of at the end of the event loop iteration."""
        self._writer.flush()

    def leave(self, reply: Reply) -> None:
        """Cancel a call, unless it has ended."""
        if reply.status is None:
            self._drop(reply, grpc.StatusCode.CANCELLED, "the call was cancelled")

    def _expire(self, reply: Reply) -> None:
        self._drop(reply, grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded")

    def _drop(self, reply: Reply, code: grpc.StatusCode, text: str) -> None:
        if self._replies.pop(reply.id, None) is not None:
            self._writer.send(frames.reset(reply.id, ErrorCode.CANCEL))
        reply.end(code, text)
        self._close_if_idle()

    def close(self) -> None:
        """Abort the connection and all its calls."""
        self.is_open = False
        if self._transport is not None:
            self._transport.abort()

    # -- asyncio.Protocol ----------------------------------------------------------------------------------------

    def connection_made(self, transport: Any) -> None:
        """Send the HTTP/2 preface and settings, and start the keepalive timer."""
        self._transport = self._writer.transport = transport
        self._writer.begin({frames.SETTINGS_INITIAL_WINDOW_SIZE: self._stream_window}, WINDOW_BYTES)
        self._timer = self._loop.call_later(self._ping_interval_s, self._keepalive)

    def connection_lost(self, exc: Exception | None) -> None:
        """Fail all running calls with the status UNAVAILABLE."""
        self.is_open = False
        if self._timer is not None:
            self._timer.cancel()
        for reply in self._replies.values():
            reply.end(grpc.StatusCode.UNAVAILABLE, f"{LOST}: {exc}" if exc else LOST)
        self._replies.clear()
        self._writer.wake_writers()

    def eof_received(self) -> None:
        """Stop accepting new calls, because the server has closed its side."""
        self.is_open = False

    def pause_writing(self) -> None:
        """Hold back message data while the transport's buffer is full."""
        self._writer.is_paused = True

    def resume_writing(self) -> None:
        """Resume sending queued message data."""
        self._writer.resume()

    def data_received(self, data: bytes) -> None:
        """Process incoming frames, and abort the connection on a protocol error."""
        self._last_received_at = self._loop.time()
        try:
            self._writer.receive(data)
        except (H2ConnectionError, hpack.HPACKError) as err:
            self._abort(f"the server does not speak HTTP/2: {err}")

    # -- core.Events ---------------------------------------------------------------------------------------------

    def on_data(self, stream: Reply, data: bytes, ends: bool) -> None:
        """Add received data to a call's response, and wake its reader if a message is complete."""
        stream.take(data)
        if ends:
            return self._finish(stream, grpc.StatusCode.INTERNAL, "the server ended the call without a status")
        self.credit(stream)
        if stream.messages:
            stream.wake()

    def on_reset(self, stream: Reply, code: int) -> None:
        """Fail a call whose stream was reset. A refused stream is marked as safe to retry."""
        stream.unprocessed = code == ErrorCode.REFUSED_STREAM
        stream.end(grpc.StatusCode.UNAVAILABLE, f"the server reset the call (HTTP/2 error {code})")
        self._close_if_idle()

    def on_settings(self) -> None:
        """Wake the calls that wait for room."""
        self._writer.wake_writers()

    def on_drained(self, stream: Reply) -> None:
        """Wake the tasks that are waiting to send more messages."""
        self._writer.wake_writers()

    def on_goaway(self, last: int, text: str) -> None:
        """Stop accepting new calls, and fail the calls that the server will not process."""
        self.is_open = False
        last = 0 if self._closes_on_goaway else last
        for stream in [stream for stream in self._replies if stream > last]:
            reply = self._replies.pop(stream)
            reply.unprocessed = True
            reply.end(grpc.StatusCode.UNAVAILABLE, f"received GOAWAY: {text}" if text else "received GOAWAY")
        self._close_if_idle()

    def on_headers(self, reply: Reply | None, block: bytes, ends: bool) -> None:
        """Decode a header block, and end the call if the block contains its trailers."""
        if block == headers.TRAILERS_OK:  # the usual trailers from knarr's server; they do not change HPACK's table
            if reply is not None and ends:
                reply.is_from_server = True
                self._finish(reply, grpc.StatusCode.OK, "")
        elif block != headers.RESPONSE:
            fields = [(bytes(name), bytes(value)) for name, value in self._decoder.decode(block, raw=True)]
            if reply is not None and ends:
                reply.is_from_server = True
                self._finish(reply, *status_of(fields))

    def _finish(
        self, reply: Reply, code: grpc.StatusCode, text: str, metadata: tuple[tuple[str, str | bytes], ...] = ()
    ) -> None:
        del self._replies[reply.id]
        reply.end(code, text, metadata)
        self._close_if_idle()

    def _close_if_idle(self) -> None:
        """After a call ends, close the connection if it is no longer needed."""
        self._writer.wake_writers()
        if not self.is_open and not self._replies:
            self._writer.flush()
            self._transport.close()

    def _keepalive(self) -> None:
        """Send a PING if calls are running and the server has been silent for the ping interval."""
        silence_s = self._loop.time() - self._last_received_at
        if silence_s < self._ping_interval_s or not self._replies:
            wait_s = self._ping_interval_s - silence_s if silence_s < self._ping_interval_s else self._ping_interval_s
            self._timer = self._loop.call_later(wait_s, self._keepalive)
            return
        self._writer.send(frames.frame(frames.PING, 0, 0, _PING))
        self._timer = self._loop.call_later(self._ping_timeout_s, self._on_ping_timeout, self._last_received_at)

    def _on_ping_timeout(self, received_at: float) -> None:
        if self._last_received_at != received_at:
            self._keepalive()
        else:
            self._abort(f"{LOST}: keepalive timed out")

    def _abort(self, text: str) -> None:
        for reply in self._replies.values():
            reply.end(grpc.StatusCode.UNAVAILABLE, text)
        self.close()


async def connect(target: str, tls: ssl.SSLContext | None, *options: Any) -> ClientConnection:
    """Connect to ``host:port`` or ``unix:///path``. ``options`` are passed to ClientConnection. Raises OSError."""
    loop = asyncio.get_running_loop()
    if target.startswith("unix:"):
        with SocketAlias(target.removeprefix("unix:").replace("//", "", 1)) as path:
            return (await loop.create_unix_connection(lambda: ClientConnection(*options), path))[1]
    host, _, port = target.rpartition(":")
    host = host.strip("[]")
    name = host if tls is not None else None
    connecting = loop.create_connection(
        lambda: ClientConnection(*options), host, int(port), ssl=tls, server_hostname=name
    )
    return (await connecting)[1]
