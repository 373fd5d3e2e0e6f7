"""Requests to HTTP/2 backends. Requests to the same backend share a connection."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Hashable, Sequence
from typing import Any

from knarr.concurrency.tasks import TaskSet, race
from knarr.proxy.ingress.headers import value_of
from knarr.proxy.ingress.http2.fields import Head, request_block
from knarr.proxy.ingress.http2.session import STREAMS_MAX, Session
from knarr.proxy.ingress.http2.streams import Stream
from knarr.proxy.ingress.messages import WITHOUT_BODY, Response, request_fields
from knarr.rpc.http2.frames import ErrorCode, H2StreamError

ATTEMPTS_MAX = 8
"""The maximum number of new connections that one request waits for, not counting those that other requests fill."""
SETTINGS_S = 1.0
"""How long a new connection waits for the backend's settings before it is used without them."""


class Backend(Session):
    """A connection to a backend."""

    is_client = True
    is_used = False
    scheme = b"http"

    def __init__(self, forget: Callable[[Backend], None]) -> None:
        """``forget`` is called when the connection is lost."""
        super().__init__()
        self._on_lost = forget
        self.has_responded = asyncio.Event()
        """Set when the backend has sent its settings, or has closed the connection."""

    @property
    def has_room(self) -> bool:
        """Whether the connection accepts another request."""
        limit = min(self.core.streams_max, STREAMS_MAX)
        return not self.is_leaving and len(self.streams) < limit and self.core.last_stream < 1 << 30

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Start the HTTP/2 session, and record whether it uses TLS."""
        super().connection_made(transport)
        if transport.get_extra_info("ssl_object") is not None:
            self.scheme = b"https"

    def connection_lost(self, err: Exception | None) -> None:
        """Remove the connection from the pool, and reset its streams."""
        self._on_lost(self)
        self.has_responded.set()
        super().connection_lost(err)

    def on_settings(self) -> None:
        """Let the pool use the connection, now that the backend's limit on streams is known."""
        self.has_responded.set()

    def open(self, handler: Call) -> Stream:
        """Open a stream. The caller must send its headers immediately, because stream IDs must be used in order."""
        self.is_used = True
        stream = Stream(self, self.core.next_id(), handler)
        self.streams[stream.id] = stream
        return stream


class Call:
    """One request to an HTTP/2 backend. It implements the ``exchange.Upstream`` protocol."""

    _stream: Stream

    def __init__(self, backend: Backend) -> None:
        self.is_used = backend.is_used
        self._backend = backend
        self._exchange: Any = None
        self._has_head = False
        self._left: int | None = None  # remaining bytes of the declared content-length

    # -- exchange.Upstream ---------------------------------------------------------------------------------------

    def send_request(self, exchange: Any, body: Sequence[bytes]) -> None:
        """Open a stream, and send the request headers and the body received so far."""
        self._exchange, self._stream = exchange, self._backend.open(self)
        request = exchange.outgoing
        client = exchange.client
        fields = request_fields(request, client.address, client.scheme)
        if (value_of(exchange.request.headers, b"te") or b"").lower() == b"trailers":
            fields.append((b"te", b"trailers"))
        host = request.headers.host
        is_end = exchange.is_request_complete and not body
        self._stream.head(request_block(request.method, self._backend.scheme, host, request.target, fields), is_end)
        for data in body:
            self._stream.send(data)
        if exchange.is_request_complete:
            self._stream.end()

    def send(self, data: bytes) -> None:
        """Send a chunk of the request body."""
        self._stream.send(data)

    def finish(self) -> None:
        """End the request body."""
        self._stream.end()

    def hold_back(self, is_full: bool) -> None:
        """Pause or resume the backend's response through HTTP/2 flow control."""
        self._stream.hold(is_full)

    def release(self, is_reusable: bool) -> None:
        """Stop delivering the response, and cancel the stream if it is still open."""
        self._exchange = None
        self._stream.reset(ErrorCode.CANCEL)  # unless both sides have ended

    # -- streams.StreamHandler -----------------------------------------------------------------------------------

    def on_head(self, head: Head, is_end: bool) -> None:
        """Validate the backend's response headers or trailers, and forward them to the client."""
        exchange = self._exchange
        if exchange is None:
            return
        if self._has_head:
            if isinstance(head, Response) or not is_end:
                raise H2StreamError(ErrorCode.PROTOCOL_ERROR, "trailers end a response")
            self._check_end()
            exchange.finish(head)
            return
        if not isinstance(head, Response) or head.status == 101:
            raise H2StreamError(ErrorCode.PROTOCOL_ERROR, "a response begins with its status")
        if head.status < 200:
            exchange.interim(head)
            return
        self._has_head = True
        has_body = head.status not in WITHOUT_BODY and exchange.request.method != b"HEAD"
        self._left = head.length if has_body else None
        exchange.head(exchange.filter(head))
        if not is_end:
            exchange.flush()

    def on_data(self, data: bytes) -> None:
        """Forward a chunk of the response body, checking it against Content-Length."""
        if self._exchange is None:
            return
        if self._left is not None:
            self._left -= len(data)
            if self._left < 0:
                raise H2StreamError(ErrorCode.PROTOCOL_ERROR, "more than the content-length")
        self._exchange.data(data)
        self._exchange.flush()

    def _check_end(self) -> None:
        if self._left:
            raise H2StreamError(ErrorCode.PROTOCOL_ERROR, "less than the content-length")

    def on_end(self) -> None:
        """Complete the response when the backend ends the stream."""
        exchange = self._exchange
        if exchange is None:
            return
        if not self._has_head:
            exchange.on_invalid_response("the stream ended without a status")
            return
        if not exchange.has_response:
            self._check_end()
            exchange.finish()
        exchange.flush()

    def on_reset(self, code: int) -> None:
        """Retry or fail the request, because its stream was reset."""
        exchange, self._exchange = self._exchange, None
        if exchange is not None:
            exchange.on_backend_close(is_unseen=code == ErrorCode.REFUSED_STREAM)

    def on_backpressure(self, is_full: bool) -> None:
        """Pause the client's upload while the backend is not keeping up."""
        if self._exchange is not None:
            self._exchange.throttle_client(is_full)


class Http2Pool:
    """A pool of HTTP/2 connections to backends. It opens another connection only when the existing ones are full."""

    def __init__(self, open: Callable[[Any, Callable[[], Backend]], Awaitable[Backend]], tasks: TaskSet) -> None:
        """``open(address, protocol_factory)`` must open a connection, or raise OSError."""
        self._open = open
        self._tasks = tasks
        self._backends: dict[Any, list[Backend]] = defaultdict(list)
        self._connecting: dict[Any, asyncio.Task[bool]] = {}

    def take(self, address: Hashable) -> Call | None:
        """Return a new ``Call`` on an existing connection to ``address``, or None if no connection has capacity."""
        backend = next((candidate for candidate in self._backends.get(address, ()) if candidate.has_room), None)
        return Call(backend) if backend is not None else None

    async def connect(self, address: Hashable) -> Call:
        """Return a new ``Call``, connecting first if needed. Concurrent callers share one attempt. Raises OSError."""
        failures = 0
        while failures < ATTEMPTS_MAX:  # other requests may fill a connection before this one resumes
            if (call := self.take(address)) is not None:
                return call
            if address not in self._connecting:
                self._connecting[address] = self._tasks.submit(self._add_connection(address))
            # A canceled request must not cancel the attempt for the others.
            failures += not await asyncio.shield(self._connecting[address])
        raise ConnectionError("it accepts connections, and closes them at once")

    async def _add_connection(self, address: Hashable) -> bool:
        """Open a connection, and return whether it accepts a request."""
        try:
            backend = await self._open(address, lambda: Backend(lambda closed: self._forget(address, closed)))
            try:
                await race(backend.has_responded.wait(), asyncio.sleep(SETTINGS_S))
            finally:
                if not backend.core.is_closed:
                    self._backends[address].append(backend)
            return backend.has_room
        finally:
            del self._connecting[address]

    def _forget(self, address: Hashable, closed: Backend) -> None:
        backends = self._backends.get(address, [])
        if closed in backends:
            backends.remove(closed)
        if not backends:
            self._backends.pop(address, None)

    def close(self) -> None:
        """Close each connection after its last response."""
        for backend in [item for backends in self._backends.values() for item in backends]:
            backend.leave()
