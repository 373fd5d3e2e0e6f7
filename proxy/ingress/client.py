"""The server side of HTTP/1.1 connections. The requests of a connection are handled sequentially."""

import asyncio
import re
from collections import deque
from collections.abc import Sequence
from typing import Any

from httptools import HttpParserError, HttpParserUpgrade, HttpRequestParser

from knarr.network.cluster_addresses import addresses
from knarr.proxy.ingress.certificates import server_name_of
from knarr.proxy.ingress.exchange import Exchange
from knarr.proxy.ingress.headers import RequestHeaders, extract_block
from knarr.proxy.ingress.messages import (
    CHUNKED,
    CLOSE,
    LAST_CHUNK,
    WITHOUT_BODY,
    LocalResponse,
    Request,
    Response,
    can_switch,
    chunk,
    redirect_to_tls,
    response_head,
    serialize_local_response,
    to_origin_form,
    validate_request,
    without_upgrade,
)
from knarr.proxy.ingress.state import Listener, ServerState
from knarr.proxy.userspace.sockets import keep_alive
lazy from knarr.proxy.ingress.http2_client import ClientSession

HEAD_BYTES_MAX = 64 << 10
"""The maximum size of a request's headers and request line."""
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
"""The connection preface of an HTTP/2 client, sent after ALPN or with prior knowledge (RFC 9113, 3.4)."""
REQUEST_LINE = re.compile(rb"([!#$%&'*+.^_`|~0-9A-Za-z-]+) +([!-~\x80-\xff]+) +HTTP/(1\.[01])\r\n")
LINE_START = re.compile(rb"[!#$%&'*+.^_`|~0-9A-Za-z-]{1,64}(?: |\Z)")
LINE_BREAKS = re.compile(rb"[\r\n]+")
SUBSTITUTE_LINE = b"POST / HTTP/"
TOO_LARGE = LocalResponse(431, f"the request headers must not exceed {HEAD_BYTES_MAX} bytes")


class ClientConnection(asyncio.Protocol):
    """An HTTP/1.1 connection from a client."""

    def __init__(self, state: ServerState, listener: Listener, lacks_tls: bool = False) -> None:
        """``lacks_tls`` means that the client speaks plain HTTP on an HTTPS port, so it gets only redirects."""
        self._lacks_tls = lacks_tls
        self.state = state
        self.listener = listener
        self.scheme = listener.scheme
        self.transport: Any = None
        self.address = ""
        self.server_name = ""
        self.last_active_at = 0.0
        self.is_full = False
        """Whether the write buffer to the client is full."""
        self._parser: Any = HttpRequestParser(self)
        self._exchanges: deque[Http1Exchange] = deque()  # the first is running, the others wait for it (pipelining)
        self._reading: Http1Exchange | None = None  # the exchange whose request is being read; None during headers
        self._tunnel: asyncio.Transport | None = None
        self._held: bytes | None = None  # data that followed a request to switch protocols
        self._is_read_closed = False  # nothing more is read
        self._is_held_back = False
        self._head_bytes = 0  # the size of an incomplete head
        self._replayed_head = b""  # request headers to parse again, without the Upgrade header
        self._line = b""  # an incomplete request line
        self._request_line: re.Match[bytes] | None = None
        self._body_left = 0  # the remaining bytes of a body with a known length
        self._target = b""
        self._head = b""  # what the parser has been given of the current head
        self._is_between = True  # the parser has read all of the last request, and nothing of another
        self._is_new = not lacks_tls  # the first bytes determine the HTTP version
        self._preface = b""

    @property
    def is_idle(self) -> bool:
        """Whether no request is active and the connection has not been upgraded."""
        return not self._exchanges or self._exchanges[0].has_response

    # -- asyncio.Protocol ----------------------------------------------------------------------------------------

    def connection_made(self, transport: Any) -> None:
        """Register the new client, and abort the connection if its source address is not allowed."""
        self.transport = transport
        keep_alive(transport.get_extra_info("socket"))
        peer = transport.get_extra_info("peername")
        self.address = addresses().client_of(transport.get_extra_info("socket"), peer) if peer else ""
        if (peer and not self.address) or not self.listener.admits(self.address):
            self._is_read_closed = True
            transport.abort()
        self.server_name = server_name_of(transport.get_extra_info("ssl_object"))
        self.last_active_at = self.state.clock()
        self.state.clients.add(self)

    def data_received(self, data: bytes) -> None:
        """Parse bytes from the client as HTTP, or forward them unchanged if the connection was upgraded."""
        if self._is_read_closed:
            return None
        if self._is_new:
            data = self._preface + data
            self._preface = b""
            if data.startswith(PREFACE[: len(data)]):
                return self._start_http2(data)
            self._is_new = False
        self.last_active_at = self.state.clock()
        if self._tunnel is not None:
            return self._tunnel.write(data)
        if self._held is not None:
            self._held += data
        else:
            self._read(data)
        return self._advance()

    def _start_http2(self, data: bytes) -> None:
        """Hand the connection over to an HTTP/2 session, once its preface is complete."""
        if len(data) < len(PREFACE):
            self._preface = data
            return
        session = ClientSession(self.state, self.listener, self.server_name)
        session.address = self.address
        self.state.clients.discard(self)
        self.transport.set_protocol(session)
        session.connection_made(self.transport)
        session.data_received(data)

    def leave(self) -> None:
        """Close the connection, unless a request is running."""
        if self.is_idle:
            self.transport.close()

    def connection_lost(self, err: Exception | None) -> None:
        """Unregister the client, and cancel the request in progress."""
        self.state.clients.discard(self)
        self._parser = self._reading = None  # break the reference cycles, so that no garbage collection is needed
        if self._exchanges:
            self._exchanges[0].abandon()

    def pause_writing(self) -> None:
        """Pause reading from the backend, because the client is not keeping up."""
        self.is_full = True
        if self._exchanges:
            self._exchanges[0].throttle_backend(True)

    def resume_writing(self) -> None:
        """Resume reading from the backend, because the client has caught up."""
        self.is_full = False
        if self._exchanges:
            self._exchanges[0].throttle_backend(False)

    # -- reading -------------------------------------------------------------------------------------------------

    def _read(self, data: bytes) -> None:
        start = 0
        self._head_bytes = self._head_bytes + len(data) if self._reading is None else 0
        data = self._line + data
        self._line = b""
        while start < len(data) and not self._is_read_closed:
            try:
                start = self._feed(data, start)
            except HttpParserError as err:
                self._fail(LocalResponse(400, f"malformed HTTP request: {err}"))
        if (self._head_bytes if self._reading is None else len(self._line)) > HEAD_BYTES_MAX:
            self._fail(TOO_LARGE)

    def _feed(self, data: bytes, start: int) -> int:
        """Parse ``data`` from ``start`` up to the end of one request at most, and return the offset to continue at.

        httptools rejects unknown methods and non-ASCII URLs. So the request line is parsed here, and httptools is given
        a placeholder line. Raises HttpParserError.
        """
        substitute = b""
        if self._is_between:
            self._request_line = line = REQUEST_LINE.match(data, start)
            if line is not None:
                substitute = SUBSTITUTE_LINE + line[3]
                start = line.end() - len(b"\r\n")
            elif data.find(b"\n", start) < 0 and LINE_START.match(data, start):
                self._line = data[start:]
                return len(data)
        if self._body_left:
            end = start + self._body_left
        elif not substitute and (boundary := LINE_BREAKS.match(data, start)):  # an empty line may have been split
            end = boundary.end()
        else:  # a head and a chunked body both end with an empty line
            end = blank + 4 if (blank := data.find(b"\r\n\r\n", start)) >= 0 else len(data)
        piece = substitute + data[start:end]
        if self._is_between:
            self._head = piece
        elif self._head:
            self._head += piece
        try:
            self._parser.feed_data(piece)
        except HttpParserUpgrade as upgrade:
            end = start + upgrade.args[0] - len(substitute)
            if self._reading is not None:
                self._held = data[end:]
                return len(data)
            # The upgrade was declined. Parse the headers again without it, or the parser would skip the body.
            self._parser = HttpRequestParser(self)
            self._head = self._replayed_head
            self._parser.feed_data(self._head)
        return end

    def _fail(self, error: LocalResponse) -> None:
        """Stop reading, and close with an error response. Earlier requests get their responses first."""
        self._is_read_closed = True
        if self._reading is not None and not self._reading.is_request_complete:
            self._reading.break_off(error)
        elif not (self._exchanges and self._exchanges[-1].is_last):  # data after the last request is ignored
            self._exchanges.append(Http1Exchange(self, Request(is_last=True), error))
            self._exchanges[-1].end()

    def on_message_begin(self) -> None:
        """Handle the parser's notification that a new request has begun."""
        self._reading = None
        self._target = b""
        self._is_between = False

    def on_url(self, target: bytes) -> None:
        """Collect a fragment of the request URL from the parser."""
        self._target += target

    def on_headers_complete(self) -> None:
        """Validate the parsed request headers, and queue the request for forwarding."""
        parser, head, self._head = self._parser, self._head, b""
        headers = RequestHeaders(extract_block(head, HttpRequestParser)[0])
        if self._request_line is not None:
            method, target, version = self._request_line.groups()
        else:
            method = parser.get_method()
            target = self._target
            version = parser.get_http_version().encode()
        is_modern = version == b"1.1"
        upgrades = parser.should_upgrade()
        is_last = not (is_modern and parser.should_keep_alive())  # RFC 9112, 9.3: no keep-alive for HTTP/1.0
        request = Request(method, target, headers, is_modern, is_last, upgrades)
        size = len(target) + len(headers.text)
        error = TOO_LARGE if size > HEAD_BYTES_MAX else validate_request(request)
        if error is None and self._lacks_tls:
            error = redirect_to_tls(to_origin_form(request))
        if error is None and upgrades and not can_switch(request):
            replayed = request._replace(method=b"POST", target=b"/") if self._request_line else request
            self._replayed_head = without_upgrade(replayed)
            return
        lengths = headers.control.get(b"content-length")
        self._body_left = int(lengths[0]) if lengths else 0
        self._reading = Http1Exchange(self, to_origin_form(request), error)
        self._exchanges.append(self._reading)

    def on_body(self, data: bytes) -> None:
        """Forward a chunk of the request body from the parser."""
        self._body_left = max(self._body_left - len(data), 0)
        if self._reading is not None:
            self._reading.body(data)

    def on_message_complete(self) -> None:
        """Handle the parser's notification that the whole request has been read."""
        if self._reading is not None:
            self._is_between = not self._reading.is_last
            self._reading.end()

    # -- called by exchanges -------------------------------------------------------------------------------------

    def finish_exchange(self, is_last: bool) -> None:
        """Move on to the next request after a response, or close the connection if ``is_last`` is true."""
        self.last_active_at = self.state.clock()
        self._exchanges.popleft()
        if is_last:
            # If the client is still sending, closing causes a reset, and the client may lose the response.
            lingers = self._is_read_closed and self.transport.can_write_eof()
            if lingers:
                self.transport.write_eof()
            else:
                self.transport.close()
        elif self._exchanges or self._held is not None:
            asyncio.get_running_loop().call_soon(self._advance)

    def join(self, tunnel: asyncio.Transport) -> None:
        """Forward all further data to ``tunnel``, unchanged."""
        self._tunnel = tunnel
        held, self._held = self._held, None
        if held:
            tunnel.write(held)
        self._update_reading()

    def hold_back(self, is_full: bool) -> None:
        """Pause reading while the write buffer to the backend is full (``is_full``)."""
        if self._is_held_back is not is_full:
            self._is_held_back = is_full
            self._update_reading()

    def _advance(self) -> None:
        """Start forwarding the next queued request, unless a request is already in progress."""
        if self.transport.is_closing():
            return
        if self._held is not None and not self._exchanges:  # the backend did not upgrade, so the data is HTTP
            held, self._held = self._held, None
            self._read(held)
        if self._exchanges and not self._exchanges[0].is_started:
            self._exchanges[0].begin()
        self._update_reading()

    def _update_reading(self) -> None:
        """Pause reading from the client if its data cannot be forwarded yet, and resume otherwise."""
        is_saturated = self._is_held_back or len(self._exchanges) > 1 or bool(self._held)
        self.transport.pause_reading() if is_saturated else self.transport.resume_reading()


class Http1Exchange(Exchange):
    """An HTTP/1.1 request and its response."""

    client: ClientConnection

    def __init__(self, client: ClientConnection, request: Request, error: LocalResponse | None = None) -> None:
        super().__init__(client, request, error)
        self.is_last = request.is_last or error is not None
        """Whether the client's connection is closed after this exchange."""
        self._out: list[bytes] = []
        self._makes_chunks = False

    @property
    def has_chunks(self) -> bool:
        """Whether the request body uses chunked transfer encoding."""
        return b"transfer-encoding" in self.request.headers.control

    def break_off(self, error: LocalResponse) -> None:
        """Fail the request with ``error`` and close the connection, as the rest of the request cannot be read."""
        self.is_request_complete = self.is_last = True
        if not self.is_started:
            self._error = self._error or error
        elif self.has_response:
            self.client.finish_exchange(is_last=True)
        else:
            self._fail(error)

    # -- the response --------------------------------------------------------------------------------------------

    def interim(self, response: Response) -> None:
        """Queue a 1xx response, unless the client uses HTTP/1.0."""
        if self.request.is_modern:
            self._out.append(response_head(response))

    def head(self, response: Response) -> None:
        """Queue the response's status line and headers, and decide whether to use chunked encoding."""
        self.has_head = True
        has_body = response.status not in WITHOUT_BODY and self.request.method != b"HEAD"
        self._makes_chunks = has_body and response.length is None and self.request.is_modern
        # A client that waited for the response before sending the body may omit it: the next bytes would be ambiguous.
        self.is_last |= not self.is_request_complete
        framing = CHUNKED if self._makes_chunks else b""
        self._out.append(response_head(response, framing + CLOSE if self.is_last else framing))
        self.has_response = self.request.method == b"HEAD"

    def data(self, data: bytes) -> None:
        """Queue a part of the response body."""
        self._out.append(chunk(data) if self._makes_chunks else data)

    def finish(self, fields: Sequence[tuple[bytes, bytes]] = ()) -> None:
        """End the response body. Trailers are not forwarded to HTTP/1 clients."""
        self.has_response = True
        if self._makes_chunks:
            self._out.append(LAST_CHUNK)

    def join(self, response: Response, rest: bytes, tunnel: asyncio.Transport) -> asyncio.Transport | None:
        """Turn the connection into a raw tunnel to the backend, if the client requested a protocol upgrade."""
        if not self.request.upgrades or self._upstream is None:
            return super().join(response, rest, tunnel)
        self._cancel_timeout()
        self._out += (response_head(response), rest)
        self.client.join(tunnel)
        transport: asyncio.Transport = self.client.transport
        return transport

    def abandon(self) -> None:
        """Cancel the request, and discard any unsent part of the response."""
        self._out.clear()
        super().abandon()

    def _write(self) -> None:
        if self._out:
            self.client.transport.write(b"".join(self._out))
            self._out.clear()

    def _write_refusal(self, refusal: LocalResponse) -> None:
        self.is_last |= not self.is_request_complete
        self.client.transport.write(serialize_local_response(refusal, self.request.method, self.is_last))

    def _break_off(self) -> None:
        if self.request.is_modern:
            self.client.transport.close()  # not by a reset, which could destroy the end of earlier responses
        else:
            self.client.transport.abort()  # only a reset shows that an HTTP/1.0 response is incomplete

    def _is_full(self) -> bool:
        return self.client.is_full

    def throttle_client(self, is_full: bool) -> None:
        """Pause or resume reading from the client's socket."""
        self.client.hold_back(is_full)

    def _done(self) -> None:
        self.client.finish_exchange(self.is_last)
