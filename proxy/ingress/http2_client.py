"""The server side of HTTP/2 connections. The requests of a connection run concurrently."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from knarr.proxy.ingress.exchange import Exchange
from knarr.proxy.ingress.headers import value_of
from knarr.proxy.ingress.http2.fields import Head, response_block, trailers_block
from knarr.proxy.ingress.http2.session import Session
from knarr.proxy.ingress.http2.streams import Stream
from knarr.proxy.ingress.messages import (
    WITHOUT_BODY,
    LocalResponse,
    Request,
    Response,
    validate_request,
)
from knarr.proxy.ingress.state import Listener, ServerState
from knarr.rpc.http2.frames import ErrorCode, H2StreamError
from knarr.rpc.http2.headers import RESPONSE, trailers

if TYPE_CHECKING:
    import asyncio

GRPC_STATUS = {401: 16, 403: 7, 404: 12, 421: 14, 500: 14, 502: 14, 503: 14, 504: 14}
"""Maps the HTTP status of a proxy-generated error to a gRPC status code. Unlisted ones become INTERNAL (13)."""


class ClientSession(Session):
    """An HTTP/2 connection from a client."""

    def __init__(self, state: ServerState, listener: Listener, server_name: str = "") -> None:
        super().__init__()
        self.state = state
        self.listener = listener
        self.scheme = listener.scheme
        self.server_name = server_name
        self.address = ""
        self.last_active_at = state.clock()
        self._new: list[Http2Exchange] = []

    @property
    def is_idle(self) -> bool:
        """Whether no request is running."""
        return not self.streams

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Start the HTTP/2 session, and register the client with the server."""
        super().connection_made(transport)
        self.state.clients.add(self)

    def connection_lost(self, err: Exception | None) -> None:
        """Unregister the client, and cancel its requests."""
        self.state.clients.discard(self)
        super().connection_lost(err)

    def data_received(self, data: bytes) -> None:
        """Restart the idle timeout, and process the incoming frames."""
        self.last_active_at = self.state.clock()
        super().data_received(data)

    def opened(self, id: int, head: Head) -> Stream:
        """Create the stream for a new request, and queue the request for forwarding."""
        if not isinstance(head, Request):
            raise H2StreamError(ErrorCode.PROTOCOL_ERROR, "a request begins with its method")
        exchange = Http2Exchange(self, id, head)
        self._new.append(exchange)
        self.streams[id] = exchange.stream
        return exchange.stream

    def was_read(self) -> None:
        """Start forwarding the requests that arrived in the last socket read.

        Waiting until now means that a small request is usually complete, so it can be retried if its backend fails.
        """
        new, self._new = self._new, []
        for exchange in new:
            if not exchange.has_response:
                exchange.begin()


class Http2Exchange(Exchange):
    """An HTTP/2 request and its response."""

    client: ClientSession

    def __init__(self, client: ClientSession, id: int, request: Request) -> None:
        self.stream = Stream(client, id, self)
        lengths = request.headers.control.get(b"content-length")
        self._left = int(lengths[0]) if lengths else None  # remaining bytes of the declared content-length
        self._head: tuple[int, list[tuple[bytes, bytes]]] | None = None  # yet to be sent
        self._is_rejected = False
        super().__init__(client, request, validate_request(request))

    # -- the request: streams.StreamHandler ----------------------------------------------------------------------

    def on_head(self, head: Head, is_end: bool) -> None:
        """Validate and discard the request's trailers."""
        if not is_end or isinstance(head, Request | Response):
            raise H2StreamError(ErrorCode.PROTOCOL_ERROR, "trailers end a request")

    def on_data(self, data: bytes) -> None:
        """Forward a chunk of the request body, checking it against Content-Length."""
        if self._left is not None:
            self._left -= len(data)
            if self._left < 0:
                raise H2StreamError(ErrorCode.PROTOCOL_ERROR, "more than the content-length")
        self.body(data)

    def on_end(self) -> None:
        """Complete the request, checking that the body was not shorter than its Content-Length."""
        if not self._left:
            self.end()
        elif not (self.has_response or self._is_rejected):  # a client may abandon a body that is no longer needed
            raise H2StreamError(ErrorCode.PROTOCOL_ERROR, "less than the content-length")

    def on_reset(self, code: int) -> None:
        """Cancel the request, because its stream was reset."""
        self.abandon()

    def on_backpressure(self, is_full: bool) -> None:
        """Pause reading from the backend while the client is not keeping up."""
        self.throttle_backend(is_full)

    @property
    def has_chunks(self) -> bool:
        """Whether the request has a body without a Content-Length."""
        return self._left is None and (bool(self._unsent) or not self.is_request_complete)

    # -- the response --------------------------------------------------------------------------------------------

    def interim(self, response: Response) -> None:
        """Send an informational (1xx) response to the client."""
        self.stream.head(response_block(response.status, response.headers.end_to_end_fields()))

    def head(self, response: Response) -> None:
        """Queue the response's status and headers, and end the response if it cannot have a body."""
        self.has_head = True
        self._is_rejected = response.status >= 300
        self._head = response.status, response.headers.end_to_end_fields()
        if self.request.method == b"HEAD" or response.status in WITHOUT_BODY:
            self.finish()

    def data(self, data: bytes) -> None:
        """Send a chunk of the response body, after any queued headers."""
        self._write()
        self.stream.send(data)

    def finish(self, fields: Sequence[tuple[bytes, bytes]] = ()) -> None:
        """End the response, sending ``fields`` as trailers."""
        if self.has_response:
            return
        self.has_response = True
        head, self._head = self._head, None
        if head is None:
            self.stream.end(trailers_block(fields))
        elif fields:
            self.stream.head(response_block(*head))
            self.stream.end(trailers_block(fields))
        else:
            self.stream.head(response_block(*head), is_end=True)

    def _write(self) -> None:
        head, self._head = self._head, None
        if head is not None:
            self.stream.head(response_block(*head))

    def _write_refusal(self, refusal: LocalResponse) -> None:
        kind = value_of(self.request.headers, b"content-type") or b""
        if kind.startswith(b"application/grpc") and refusal.status >= 400:
            return self.stream.head(RESPONSE + trailers(GRPC_STATUS.get(refusal.status, 13), refusal.text), is_end=True)
        fields = [(name, value) for _, value, name in refusal.all_headers]
        has_body = self.request.method != b"HEAD" and bool(refusal.text)
        self.stream.head(response_block(refusal.status, fields), is_end=not has_body)
        if has_body:
            self.stream.send(refusal.body)
            self.stream.end()
        return None

    def _break_off(self) -> None:
        self.stream.reset(ErrorCode.INTERNAL_ERROR)

    def _is_full(self) -> bool:
        return self.stream.is_full

    def throttle_client(self, is_full: bool) -> None:
        """Pause or resume the client's upload through HTTP/2 flow control."""
        self.stream.hold(is_full)

    def _done(self) -> None:
        pass
