"""The client's connection for many calls at once: requests out, and the answers of each call in (RFC 9113).

What a server can make us keep in memory is bounded by the size of its messages: the caller trusts it.
"""

import asyncio
import ssl
from typing import Any

import grpc
import hpack

from knarr.rpc.http2 import frames, headers
from knarr.rpc.http2.core import Events
from knarr.rpc.http2.frames import FRAME_BYTES_MAX, WINDOW_MAX, ConnectionFault, ErrorCode
from knarr.rpc.http2.replies import Reply, status_of
from knarr.rpc.http2.writing import DATA_HEAD, Writer

WINDOW_BYTES = 1 << 30
"""How much the server may send before we grant more, for each call and for all."""
_PING = b"alive?\0\0"
LOST = "the connection was lost"


class Caller(asyncio.Protocol, Events):
    """One connection to a server. A server that is silent during a call gets a PING, and is given up without answer."""

    def __init__(self, silence_s: float, patience_s: float, ends_at_goodbye: bool = False) -> None:
        """``ends_at_goodbye``: a server that stops ends the running calls, too."""
        self._loop = asyncio.get_running_loop()
        self._silence_s, self._patience_s = silence_s, patience_s
        self._ends_at_goodbye = ends_at_goodbye
        self._transport: Any = None
        self._decoder = hpack.Decoder(max_header_list_size=frames.HEADER_LIST_BYTES_MAX)
        self._writer = Writer(self, is_client=True)
        self._replies: dict[int, Reply] = self._writer.streams
        self._heard_at = self._loop.time()
        self._timer: asyncio.TimerHandle | None = None
        self.is_open = True
        """Whether it takes new calls."""

    # -- calls ---------------------------------------------------------------------------------------------------

    @property
    def quiet_s(self) -> float:
        """For how long the server has said nothing."""
        return self._loop.time() - self._heard_at

    def start(self, head: bytes, message: bytes | None, timeout_s: float | None) -> Reply:
        """Begin a call with an encoded header block. With a ``message``, that is the whole request."""
        writer = self._writer
        reply = Reply(writer.next_id(), writer.initial_window)
        if timeout_s is not None:
            reply.timer = self._loop.call_later(timeout_s, self._expire, reply)
        self.is_open = reply.id + 2 < WINDOW_MAX
        self._replies[reply.id] = reply
        opening = frames.header_frames(reply.id, head, is_end=False)
        size = 0 if message is None else len(message) + 5
        if message is None or size > FRAME_BYTES_MAX or size > writer.window or size > reply.window:
            writer.send(opening)
            if message is not None:
                writer.queue(reply, [message])
                self.send(reply, None)
        else:
            writer.window -= size
            data = DATA_HEAD.pack(size >> 8, size & 0xFF, frames.DATA, frames.END_STREAM, reply.id, 0, size - 5)
            writer.send(opening + data + message)
        return reply

    def send(self, reply: Reply, message: bytes | None) -> None:
        """Send a further message of a call that has begun without one. None: there are no more."""
        if reply.status is not None:
            return
        if message is None:
            self._writer.end(reply)
        elif not self._writer.send_nowait(reply, message):
            self._writer.queue(reply, [message])

    async def drained(self, reply: Reply) -> None:
        """Wait until nothing of the call waits to be sent: else a fast writer would fill the memory."""
        await self._writer.drained(reply)

    def flush(self) -> None:
        """Send now what would be sent at the end of this iteration of the event loop."""
        self._writer.flush()

    def leave(self, reply: Reply) -> None:
        """Give up a call, unless it has ended."""
        if reply.status is None:
            self._drop(reply, grpc.StatusCode.CANCELLED, "the call was given up")

    def _expire(self, reply: Reply) -> None:
        self._drop(reply, grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded")

    def _drop(self, reply: Reply, code: grpc.StatusCode, text: str) -> None:
        if self._replies.pop(reply.id, None) is not None:
            self._writer.send(frames.reset(reply.id, ErrorCode.CANCEL))
        reply.end(code, text)
        self._tidy()

    def close(self) -> None:
        """End all calls, and the connection."""
        self.is_open = False
        if self._transport is not None:
            self._transport.abort()

    # -- asyncio.Protocol ----------------------------------------------------------------------------------------

    def connection_made(self, transport: Any) -> None:
        """See asyncio.Protocol."""
        self._transport = self._writer.transport = transport
        self._writer.begin({frames.SETTINGS_INITIAL_WINDOW_SIZE: WINDOW_BYTES}, WINDOW_BYTES)
        self._timer = self._loop.call_later(self._silence_s, self._ask)

    def connection_lost(self, exc: Exception | None) -> None:
        """See asyncio.Protocol."""
        self.is_open = False
        if self._timer is not None:
            self._timer.cancel()
        for reply in self._replies.values():
            reply.end(grpc.StatusCode.UNAVAILABLE, f"{LOST}: {exc}" if exc else LOST)
        self._replies.clear()
        self._writer.wake_writers()

    def eof_received(self) -> None:
        """See asyncio.Protocol: the connection closes."""
        self.is_open = False

    def pause_writing(self) -> None:
        """See asyncio.Protocol."""
        self._writer.is_paused = True

    def resume_writing(self) -> None:
        """See asyncio.Protocol."""
        self._writer.resume()

    def data_received(self, data: bytes) -> None:
        """See asyncio.Protocol."""
        self._heard_at = self._loop.time()
        try:
            self._writer.receive(data)
        except (ConnectionFault, hpack.HPACKError) as err:
            self._give_up(f"the server does not speak HTTP/2: {err}")

    # -- core.Events ---------------------------------------------------------------------------------------------

    def on_data(self, stream: Reply, data: bytes, ends: bool) -> None:
        """See Events."""
        stream.take(data)
        if ends:
            return self._finish(stream, grpc.StatusCode.INTERNAL, "the server has ended the call without a status")
        if stream.received > WINDOW_BYTES // 4:
            self._writer.credit(stream)
        if stream.messages:
            stream.wake()

    def on_reset(self, stream: Reply, code: int) -> None:
        """See Events."""
        stream.unprocessed = code == ErrorCode.REFUSED_STREAM
        stream.end(grpc.StatusCode.UNAVAILABLE, f"the server has reset the call (HTTP/2 error {code})")
        self._tidy()

    def on_drained(self, stream: Reply) -> None:
        """See Events."""
        self._writer.wake_writers()

    def on_goaway(self, last: int, text: str) -> None:
        """See Events."""
        self.is_open = False
        last = 0 if self._ends_at_goodbye else last
        for stream in [stream for stream in self._replies if stream > last]:
            reply = self._replies.pop(stream)
            reply.unprocessed = True
            reply.end(grpc.StatusCode.UNAVAILABLE, f"the server goes away: {text}" if text else "the server goes away")
        self._tidy()

    def on_headers(self, reply: Reply | None, block: bytes, ends: bool) -> None:
        """See Events."""
        if block == headers.TRAILERS_OK:  # most calls of our own server end so; it leaves HPACK's table as it is
            if reply is not None and ends:
                reply.is_from_server = True
                self._finish(reply, grpc.StatusCode.OK, "")
        elif block != headers.RESPONSE:
            fields = [(bytes(name), bytes(value)) for name, value in self._decoder.decode(block, raw=True)]
            if reply is not None and ends:
                reply.is_from_server = True
                self._finish(reply, *status_of(fields))

    def _finish(self, reply: Reply, code: grpc.StatusCode, text: str, metadata: Any = ()) -> None:
        del self._replies[reply.id]
        reply.end(code, text, metadata)
        self._tidy()

    def _tidy(self) -> None:
        """After the end of a call: close a connection that is no longer of use."""
        self._writer.wake_writers()
        if not self.is_open and not self._replies:
            self._writer.flush()
            self._transport.close()

    def _ask(self) -> None:
        """Send a PING if the server has been silent for an interval in which it had calls."""
        silence_s = self._loop.time() - self._heard_at
        if silence_s < self._silence_s or not self._replies:
            wait_s = self._silence_s - silence_s if silence_s < self._silence_s else self._silence_s
            self._timer = self._loop.call_later(wait_s, self._ask)
            return
        self._writer.send(frames.frame(frames.PING, 0, 0, _PING))
        self._timer = self._loop.call_later(self._patience_s, self._judge, self._heard_at)

    def _judge(self, heard_at: float) -> None:
        if self._heard_at != heard_at:
            self._ask()
        else:
            self._give_up(f"{LOST}: the server is silent")

    def _give_up(self, text: str) -> None:
        for reply in self._replies.values():
            reply.end(grpc.StatusCode.UNAVAILABLE, text)
        self.close()


async def connect(target: str, tls: ssl.SSLContext | None, *options: Any) -> Caller:
    """Connect to ``host:port`` or ``unix:///path``. ``options`` are those of Caller. Raises OSError."""
    loop = asyncio.get_running_loop()
    if target.startswith("unix:"):
        path = target.removeprefix("unix:").replace("//", "", 1)
        return (await loop.create_unix_connection(lambda: Caller(*options), path))[1]
    host, _, port = target.rpartition(":")
    host = host.strip("[]")
    name = host if tls is not None else None
    connecting = loop.create_connection(lambda: Caller(*options), host, int(port), ssl=tls, server_hostname=name)
    return (await connecting)[1]
