"""HTTP/1.1 connections to backends, and the pool that reuses them."""

import asyncio
import os
import socket
import ssl
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from httptools import HttpParserError, HttpParserUpgrade, HttpResponseParser

from knarr.concurrency.tasks import TaskSet
from knarr.containers import container_hosts
from knarr.network.cluster_addresses import addresses
from knarr.network.host_names import is_ip
from knarr.proxy.ingress.headers import ResponseHeaders, extract_block
from knarr.proxy.ingress.messages import CHUNKED, LAST_CHUNK, SWITCHING, WITHOUT_BODY, Response, chunk, request_head
from knarr.proxy.userspace.sockets import is_host_local, keep_alive
lazy from knarr.proxy.ingress.http2_upstream import Http2Pool

if TYPE_CHECKING:
    from knarr.proxy.ingress.http2_upstream import Call

CONNECT_TIMEOUT_S = 5.0
"""How long a backend may take to accept a connection before the next one is tried, in seconds."""

IDLE_MAX = 64
"""The maximum number of idle connections to keep for each backend."""

NO_CONTENT = 204
HTTP2 = frozenset(("h2c", "h2"))
TLS = frozenset(("https", "h2"))

Address = tuple[str, int, str]
"""A backend's host, port and protocol.

The protocol is "" for HTTP/1.1, "https" for HTTP/1.1 over TLS, "h2c" for HTTP/2, or "h2" for HTTP/2 over TLS.
"""


class Upstream(asyncio.Protocol):
    """An HTTP/1.1 connection to a backend, which carries one request at a time."""

    def __init__(self, pool: Pool, address: Address) -> None:
        self.address = address
        self._pool = pool
        self.transport: Any = None
        self.exchange: Any = None
        self.tunnel: asyncio.Transport | None = None
        """The client's transport if the connection has been upgraded, such as to WebSocket, or else None."""
        self.is_used = False
        """Whether the connection is being reused, in which case the backend may be about to close it."""
        self._keeps_alive = False
        """Whether the backend allows the connection to be reused after the current request."""
        self._has_head = False
        self._ends_with_connection = False
        self._sends_chunks = False
        self._reason = b""
        self._headers = ResponseHeaders()
        self._head = b""  # what has been received since the start of the current head
        self._parser: Any = HttpResponseParser(self)  # one for all responses, which saves creating it each time
        self._parser.set_dangerous_leniencies(lenient_optional_cr_before_lf=True)  # CGI scripts end lines with LF

    # -- the request ---------------------------------------------------------------------------------------------

    def send_request(self, exchange: Any, body: Sequence[bytes]) -> None:
        """Send the request headers and the body received so far."""
        self.exchange = exchange
        self._has_head = self._keeps_alive = self._ends_with_connection = False
        request = exchange.outgoing
        client = exchange.client
        self._sends_chunks = exchange.has_chunks
        head = request_head(request, client.address, client.scheme, CHUNKED if self._sends_chunks else b"")
        if self._sends_chunks:
            body = [*map(chunk, body), LAST_CHUNK * exchange.is_request_complete]
        self.transport.write(b"".join((head, *body)) if body else head)

    def send(self, data: bytes) -> None:
        """Send a part of the request body."""
        self.transport.write(chunk(data) if self._sends_chunks else data)

    def finish(self) -> None:
        """End the request body."""
        if self._sends_chunks:
            self.transport.write(LAST_CHUNK)

    def hold_back(self, is_full: bool) -> None:
        """Pause or resume reading from the backend's socket."""
        self.transport.pause_reading() if is_full else self.transport.resume_reading()

    def release(self, is_reusable: bool) -> None:
        """Return the connection to the pool if it can be reused, and close it otherwise."""
        self.exchange = None
        self.is_used = True
        if is_reusable and self._keeps_alive and not self.transport.is_closing():
            self.transport.resume_reading()  # a slow client may have paused it
            self._pool.put(self)
        else:
            self.transport.close()

    # -- asyncio.Protocol ----------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport
        keep_alive(transport.get_extra_info("socket"))

    def data_received(self, data: bytes) -> None:
        """Parse bytes from the backend, and forward the response to the client."""
        if self.tunnel is not None:
            self.tunnel.write(data)
            return
        exchange = self.exchange
        if exchange is None:
            self.transport.abort()  # there was no request
            return
        if not self._has_head:
            self._head += data
        try:
            self._parser.feed_data(data)
        except HttpParserUpgrade as upgrade:
            response = Response(SWITCHING, self._reason, self._headers)
            self.tunnel = exchange.join(exchange.filter(response), data[upgrade.args[0] :], self.transport)
        except HttpParserError as err:
            self._keeps_alive = False
            exchange.on_invalid_response(f"malformed HTTP: {err}")
        exchange.flush()

    def connection_lost(self, err: Exception | None) -> None:
        """Remove the connection from the pool, and finish, retry or fail its request."""
        if isinstance(err, ConnectionError):
            self._read_early_response()
        self._pool.forget(self)
        self._parser = None  # break the reference cycle, so that no garbage collection is needed
        if self.tunnel is not None:
            self.tunnel.close()
        elif self.exchange is not None:
            self.exchange.on_backend_close(is_complete=self._has_head and self._ends_with_connection and err is None)

    def _read_early_response(self) -> None:
        """Read any response that the backend sent before it reset the connection.

        A backend that rejects an upload and closes its socket causes a reset. Our next write then fails and the event
        loop stops reading, although the response is still in the kernel's buffer.
        """
        sock = self.transport.get_extra_info("socket")
        is_encrypted = self.address[2] in TLS
        if sock is None or is_encrypted or self.tunnel is not None:
            return
        with suppress(OSError):
            while self.exchange is not None and (data := os.read(sock.fileno(), 1 << 16)):
                self.data_received(data)

    def pause_writing(self) -> None:
        """Pause reading from the client, because the backend is not keeping up."""
        if self.exchange is not None:
            self.exchange.throttle_client(True)

    def resume_writing(self) -> None:
        """Resume reading from the client, because the backend has caught up."""
        if self.exchange is not None:
            self.exchange.throttle_client(False)

    # -- called by the parser ------------------------------------------------------------------------------------

    def on_message_begin(self) -> None:
        """Reset the state when a response begins. An unexpected extra response prevents reuse of the connection."""
        self._reason = b""
        self._keeps_alive = False

    def on_status(self, reason: bytes) -> None:
        """Collect a fragment of the status line's reason phrase from the parser."""
        self._reason += reason

    def on_headers_complete(self) -> None:
        """Forward the parsed response headers, and determine how the body ends and whether to keep the connection."""
        exchange = self.exchange
        status = self._parser.get_status_code()
        if exchange.has_response:
            return
        block, end = extract_block(self._head, HttpResponseParser)
        self._head = self._head[end:] if status < 200 else b""  # another head follows an interim one
        headers = self._headers = ResponseHeaders(block)
        if status == SWITCHING:  # see ``data_received``
            return
        lengths = headers.control.get(b"content-length")
        is_chunked = b"transfer-encoding" in headers.control
        if status == NO_CONTENT:  # HTTP/2 clients reject it if it has a length
            framing = (b"content-length", b"transfer-encoding")
            headers = ResponseHeaders.of(entry for entry in headers if entry[2] not in framing)
        response = Response(status, self._reason, headers)
        if status < 200:
            exchange.interim(response)
            return
        self._has_head = True
        has_body = status not in WITHOUT_BODY and exchange.request.method != b"HEAD"
        # A faulty backend may send a declared body even where none is allowed, which would corrupt the next response.
        may_send_more = not has_body and (is_chunked or lengths not in (None, [b"0"]))
        self._keeps_alive = self._parser.should_keep_alive() and not may_send_more
        self._ends_with_connection = has_body and not is_chunked and response.length is None
        exchange.head(exchange.filter(response))

    def on_body(self, data: bytes) -> None:
        """Forward a chunk of the response body from the parser."""
        if self.exchange.has_response:  # a response to HEAD has none
            self._keeps_alive = False
        elif self._has_head:
            self.exchange.data(data)
        else:  # it would be taken for the next head
            raise HttpParserError("an interim response has a body")

    def on_message_complete(self) -> None:
        """End the client's response when the parser reaches the end of the backend's final response."""
        if self._has_head and not self.exchange.has_response:
            self.exchange.finish()


class Pool:
    """A pool of connections to backends. The most recently used idle connection is reused first."""

    def __init__(self, tasks: TaskSet) -> None:
        self._tasks = tasks
        self._idle: dict[Address, list[Upstream]] = defaultdict(list)
        self.engine_socket = ""
        """The socket of the Docker engine that knows the addresses of containers, if there is one."""

    @cached_property
    def _http2(self) -> Http2Pool:
        """The HTTP/2 connections. Most clusters have none, so their code is loaded on first use."""
        return Http2Pool(self._open, self._tasks)

    def take(self, address: Address, may_repeat: bool = True) -> Upstream | Call | None:
        """Return a pooled connection to ``address``, or None if there is none.

        An idle HTTP/1.1 connection may be stale, so it is only used if the request can be retried (``may_repeat``).
        """
        if address[2] in HTTP2:
            return self._http2.take(address)
        idle = self._idle.get(address) if may_repeat else None
        return idle.pop() if idle else None

    def put(self, upstream: Upstream) -> None:
        """Add an idle connection to the pool, or close it if the pool is full."""
        idle = self._idle[upstream.address]
        if len(idle) < IDLE_MAX:
            idle.append(upstream)
        else:
            upstream.transport.close()

    def forget(self, upstream: Upstream) -> None:
        """Remove a connection that has closed."""
        idle = self._idle.get(upstream.address, [])
        if upstream in idle:
            idle.remove(upstream)
        if not idle:
            self._idle.pop(upstream.address, None)

    async def connect(self, address: Address) -> Upstream | Call:
        """Open a new connection. Raises OSError, TimeoutError."""
        if address[2] in HTTP2:
            return await self._http2.connect(address)
        upstream: Upstream = await self._open(address, lambda: Upstream(self, address))
        return upstream

    def close(self) -> None:
        """Close all idle connections."""
        for upstream in [item for idle in self._idle.values() for item in idle]:
            upstream.transport.close()
        if "_http2" in self.__dict__:
            self._http2.close()

    async def _open(self, address: Address, protocol: Any) -> Any:
        return await _open(address, protocol, self.engine_socket)


async def _open(address: Address, protocol: Any, engine_socket: str) -> Any:
    """Connect to a backend. Raises OSError, TimeoutError."""
    host, port, kind = address
    secure = _unverified_context("h2" if kind in HTTP2 else "http/1.1") if kind in TLS else None
    name = host if secure else None
    async with asyncio.timeout(CONNECT_TIMEOUT_S):
        *others, last = await _resolve(host, engine_socket)
        connect = partial(asyncio.get_running_loop().create_connection, protocol, ssl=secure, server_hostname=name)
        for candidate in others:
            with suppress(OSError):
                return (await connect(**await addresses().dial(candidate, port)))[1]
        return (await connect(**await addresses().dial(last, port)))[1]


async def _resolve(host: str, engine_socket: str) -> list[str]:
    """Resolve a backend's host to IP addresses. Only ExternalName Services need a DNS lookup. Raises OSError."""
    if is_ip(host):
        return [host]
    if engine_socket and host.endswith(container_hosts.SUFFIX):
        return [await container_hosts.resolve_container(Path(engine_socket), host)]
    entries = await asyncio.get_running_loop().getaddrinfo(host, None, type=socket.SOCK_STREAM)
    if found := [str(entry[4][0]) for entry in entries if not is_host_local(str(entry[4][0]))]:
        return found
    raise OSError(f"{host} has no address that ingresses are allowed to use")


def _unverified_context(protocol: str) -> ssl.SSLContext:
    """An unverified TLS context for pods, whose certificates have no name that the proxy could check."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols([protocol])
    return context
