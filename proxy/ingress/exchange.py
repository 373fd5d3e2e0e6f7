"""Forwards one HTTP request to a backend, and streams the response back to the client.

This module contains the logic that does not depend on the HTTP version: routing, choosing a backend, and retrying.
Subclasses of ``Exchange`` write to the client (``client.py``, ``http2_client.py``), and an ``Upstream`` writes to the
backend (``upstream.py``, ``http2_upstream.py``).
"""

import asyncio
from collections.abc import Sequence
from typing import Protocol

from knarr.linux.socket_owner import OTHER_USER_ADDRESS
from knarr.proxy.ingress import paths
from knarr.proxy.ingress.access import Access
from knarr.proxy.ingress.filters import Filter
from knarr.proxy.ingress.headers import Header, RequestHeaders, ResponseHeaders, value_of
from knarr.proxy.ingress.messages import HOST, SWITCHING, LocalResponse, Request, Response, prepare
from knarr.proxy.ingress.patterns import MatchTimeout
from knarr.proxy.ingress.routes import Route, Router
from knarr.proxy.ingress.state import Listener, ServerState
from knarr.proxy.ingress.upstream import Address
from knarr.proxy.planning.balancer import Balancer, Slot
from knarr.proxy.userspace.tcp import NO_RESPONSE_ERRORS

IDEMPOTENT_METHODS = frozenset((b"GET", b"HEAD", b"OPTIONS", b"TRACE", b"PUT", b"DELETE"))
"""Methods that may be sent again if a backend has closed its connection (RFC 9110, 9.2.2)."""


class Client(Protocol):
    """The attributes that HTTP/1.1 and HTTP/2 client connections have in common."""

    state: ServerState
    listener: Listener
    scheme: bytes
    address: str
    server_name: str
    """The server name (SNI) from the TLS handshake, or "" if there is none."""


class Upstream(Protocol):
    """The interface for sending a request to a backend, over either HTTP/1.1 or HTTP/2."""

    is_used: bool
    """Whether the connection is being reused, in which case the backend may be about to close it."""

    def send_request(self, exchange: Exchange, body: Sequence[bytes]) -> None:
        """Send the request headers and the ``body`` received so far. The response is delivered to ``exchange``."""

    def send(self, data: bytes) -> None:
        """Send more of the request's body."""

    def finish(self) -> None:
        """Signal the end of the request body to the backend."""

    def hold_back(self, is_full: bool) -> None:
        """Pause reading the response while the write buffer to the client is full (``is_full``)."""

    def release(self, is_reusable: bool) -> None:
        """Release the backend connection. ``is_reusable`` is true if the request and response completed normally."""


class Exchange:
    """One HTTP request and its response, as they pass through the proxy.

    The client connection calls ``begin``, ``body`` and ``end`` to deliver the request. The backend connection calls
    ``head``, ``data`` and ``finish`` to deliver the response.
    """

    def __init__(self, client: Client, request: Request, error: LocalResponse | None = None) -> None:
        """``error`` is the response that rejects the request, if it is invalid."""
        self.client = client
        self.request = request
        self._error = error
        self.outgoing = request
        """The request to send to the backend, after any rewrites and header changes."""
        self._unsent: list[bytes] = []  # the body not yet sent to a backend; retained while a retry is possible
        self.is_started = False
        self.is_request_complete = False
        """Whether the whole request has been read from the client."""
        self.has_head = False
        """Whether the response headers have been sent to the client, or queued for sending."""
        self.has_response = False
        self._balancer: Balancer | None = None
        self._slot: Slot | None = None
        self._tried: tuple[Slot, ...] = ()
        self._upstream: Upstream | None = None
        self._connecting: asyncio.Task[None] | None = None
        self._timeout: asyncio.TimerHandle | None = None
        self._filters: Sequence[Filter] = ()
        self._name = ""
        self._is_replayable = False
        """Whether the whole request body is still buffered, so that the request can be retried."""

    @property
    def has_chunks(self) -> bool:
        """Whether the request has a body of unknown length."""
        raise NotImplementedError

    # -- the request ---------------------------------------------------------------------------------------------

    def begin(self) -> None:
        """Route the request and start forwarding it, or respond with an error."""
        self.is_started = True
        if self._error is not None:
            return self._refuse(self._error)
        try:
            return self._route(self._normalize_path())
        except paths.InvalidPath as err:
            return self._refuse(LocalResponse(400, str(err)))
        except MatchTimeout:
            return self._refuse(LocalResponse(500, "a regular expression of the routes takes too long on this request"))

    def _route(self, path: bytes) -> None:
        request = self.request
        client = self.client
        authority = request.headers.host
        if not HOST.fullmatch(authority):
            return self._refuse(LocalResponse(400, "the Host header must have the form HOST or HOST:PORT"))
        host = authority.decode(errors="replace")
        router = client.state.routers.get(client.listener.router)
        if router is not None and client.server_name and router.is_misdirected(client.server_name, host):
            return self._refuse(LocalResponse(421, f"this connection is for {client.server_name}, not for {host}"))
        route = router.route(host, paths.decode(path), request) if router is not None else None
        if router is None or route is None:
            return self._refuse(LocalResponse(404, f"no route matches {host}{path.decode(errors='replace')}"))
        if route.private is not None and (refusal := self._check_private(route, host)) is not None:
            return self._refuse(refusal)
        destination = route.pick()
        self._name = destination.target
        self._filters = destination.filters
        if self._filters and (response := self._filter_request()) is not None:
            return self._refuse(response)
        if not self._name:
            return self._refuse(LocalResponse(500, "the route is invalid or has no valid backend; see its status"))
        self._balancer = client.state.balancers[self._name]
        if route.timeout_s:
            timeout_response = LocalResponse(504, f"{self._name} did not respond within {route.timeout_s:g} s")
            self._timeout = asyncio.get_running_loop().call_later(route.timeout_s, self._fail, timeout_response)
        return self._authorize(router, route, host, path) if router.has_restrictions else self._choose()

    def _check_private(self, route: Route, host: str) -> LocalResponse | None:
        """Return a 403 response if the client may not use this local-only route, or None if it may."""
        if not self.client.listener.is_private or not self.client.address:
            return LocalResponse(403, f"{host} is served only to its own host and its pods")
        if self.client.address == OTHER_USER_ADDRESS:
            return LocalResponse(403, f"{host} is served only to the account that started the cluster")
        if route.is_closed_to(self.client.address):
            return LocalResponse(403, f"a network policy denies {self.client.address} access to {host}")
        return None

    def _normalize_path(self) -> bytes:
        """Normalize the request's path, and return the new path. Raises InvalidPath."""
        sent, mark, query = self.request.target.partition(b"?")
        path = sent if sent == b"*" and self.request.method == b"OPTIONS" else paths.normalize(sent)
        if path != sent:
            self.request = self.outgoing = self.request._replace(target=path + mark + query)
        return path

    def _filter_request(self) -> LocalResponse | None:
        """Apply the route's filters to the request. If a filter produces a response, such as a redirect, return it."""
        self.outgoing = prepare(self.request, self.client.address, self.client.scheme)
        for filter_ in self._filters:
            result = filter_.request(self.outgoing, self.client.listener)
            if isinstance(result, LocalResponse):
                return result
            self.outgoing = result
        return None

    def _authorize(self, router: Router, route: Route, host: str, path: bytes) -> None:
        """Enforce the restrictions of the request's Ingress, then find a backend."""
        # A backend may interpret the path differently, which must not bypass another route's restrictions.
        for reading in paths.other_readings(path):
            other = router.route(host, reading, self.request)
            if other is not None and other.access not in (None, route.access):
                return self._refuse(LocalResponse(400, "the path is ambiguous: it could name a restricted resource"))
        access = route.access
        if access is None:
            return self._choose()
        if (refusal := access.check_source(self.client.address)) is not None:
            return self._refuse(refusal)
        if not access.needs_password:
            return self._choose()
        authorization = value_of(self.request.headers, b"authorization")
        if authorization is None:
            return self._refuse(access.unauthorized)
        headers = RequestHeaders.of(header for header in self.outgoing.headers if header[2] != b"authorization")
        self.outgoing = self.outgoing._replace(headers=headers)  # backends do not get the password
        if access.is_verified(authorization):
            return self._choose()
        self.throttle_client(not self.is_request_complete)
        self._connecting = self.client.state.tasks.start(self._authenticate(access, authorization))
        return None

    async def _authenticate(self, access: Access, authorization: bytes) -> None:
        is_valid = await access.verify(authorization)
        self._connecting = None
        self.throttle_client(False)
        if is_valid:
            self._choose()
        else:
            self._refuse(access.unauthorized)

    def body(self, data: bytes) -> None:
        """Forward a chunk of the request body, or buffer it until a backend is connected."""
        if self._upstream is not None:
            self._upstream.send(data)
        elif not self.has_response:
            self._unsent.append(data)

    def end(self) -> None:
        """Record that the client has sent the whole request, and notify the backend."""
        self.is_request_complete = True
        if self._upstream is not None:
            self._upstream.finish()
        if self.has_response:
            self._done()

    def _choose(self) -> None:
        slot = self._balancer.pick(self.client.address, self._tried) if self._balancer else None
        if slot is None:
            message = f"no backend of {self._name} responds" if self._tried else f"{self._name} has no ready endpoints"
            return self._refuse(LocalResponse(502 if self._tried else 503, message))
        self._slot = slot
        state = self.client.state
        # The backend may be about to close an idle connection. So use one only for requests that can be sent again.
        can_retry = self.is_request_complete and self.request.method in IDEMPOTENT_METHODS
        address = (slot.backend.address, slot.backend.port, state.protocols.get(self._name, ""))
        idle = state.pool.take(address, can_retry)
        if idle is not None:
            return self._send_by(idle)
        self.throttle_client(not self.is_request_complete)
        self._connecting = state.tasks.start(self._connect(address, slot))
        return None

    async def _connect(self, address: Address, slot: Slot) -> None:
        try:
            upstream = await self.client.state.pool.connect(address)
        except OSError as err:  # includes TimeoutError
            self._release_slot(err)
            self._tried = (*self._tried, slot)
            self._choose()
        else:
            if slot.is_new:
                slot.is_new = False
                self.client.state.on_first(slot.backend.address)
            self._send_by(upstream)

    def _send_by(self, upstream: Upstream) -> None:
        self._upstream = upstream
        upstream.send_request(self, self._unsent)
        if self._is_full():
            upstream.hold_back(True)
        if not self.is_request_complete:
            self.throttle_client(False)
        self._is_replayable = self.is_request_complete and upstream.is_used
        if not self._is_replayable:
            self._unsent.clear()

    # -- the response --------------------------------------------------------------------------------------------

    def filter(self, response: Response) -> Response:
        """Apply the route's filters to the backend's response headers."""
        if not self._filters:
            return response
        upgrades = response.status == SWITCHING
        original = response.headers.end_to_end(upgrades)
        headers = self._filter_headers(original)
        if headers is original:
            return response
        hop_by_hop = [header for header in response.headers if header[2] == b"transfer-encoding"]
        if upgrades:
            hop_by_hop.append((b"connection", b"upgrade", b"connection"))
        return Response(response.status, response.reason, ResponseHeaders.of([*headers, *hop_by_hop]))

    def _filter_headers(self, headers: Sequence[Header]) -> Sequence[Header]:
        for filter_ in self._filters:
            headers = filter_.response(headers, self.request)
        return headers

    def interim(self, response: Response) -> None:
        """Forward an informational (1xx) response to the client."""
        raise NotImplementedError

    def head(self, response: Response) -> None:
        """Forward the status and headers of the final response to the client."""
        raise NotImplementedError

    def data(self, data: bytes) -> None:
        """Forward a chunk of the response body to the client."""
        raise NotImplementedError

    def finish(self, fields: Sequence[tuple[bytes, bytes]] = ()) -> None:
        """End the response. ``fields`` holds any trailers."""
        raise NotImplementedError

    def flush(self) -> None:
        """Send buffered response data to the client, and release the backend if the response is complete."""
        self._write()
        if self.has_response and self._upstream is not None:
            upstream, self._upstream = self._upstream, None
            upstream.release(self.is_request_complete)
            self._complete()

    def join(self, response: Response, rest: bytes, tunnel: asyncio.Transport) -> asyncio.Transport | None:
        """Handle a 101 Switching Protocols response by joining the client to the backend's transport, ``tunnel``.

        Return the client's transport, or None if the client did not request an upgrade.
        """
        self.on_invalid_response("it switched protocols without a request to upgrade")
        return None

    def on_backend_close(self, is_complete: bool = False, is_unseen: bool = False) -> None:
        """Finish, retry or fail the request after the backend has closed its connection.

        ``is_complete`` means that the close marks the normal end of the response. ``is_unseen`` means that the backend
        did not process the request.
        """
        self._upstream = None
        can_retry = self._is_replayable and (is_unseen or self.request.method in IDEMPOTENT_METHODS)
        if is_complete:
            self.finish()
            self.flush()
            self._complete()
        elif can_retry and not self.has_head:
            self._release_slot()
            self._choose()
        else:
            self._fail(LocalResponse(502, f"the backend of {self._name} closed the connection without a response"))

    def on_invalid_response(self, reason: str) -> None:
        """Handle an invalid backend response by sending a 502 error, or by aborting a response that has started."""
        if not self.has_response:
            self._fail(LocalResponse(502, f"the backend of {self._name} sent an invalid response: {reason}"))

    def abandon(self) -> None:
        """Cancel the exchange, because the response is no longer needed."""
        self.has_response = True
        self._cancel_timeout()
        if self._connecting is not None:
            self._connecting.cancel()
        upstream, self._upstream = self._upstream, None
        if upstream is not None:
            upstream.release(is_reusable=False)
        self._release_slot()

    def throttle_backend(self, is_full: bool) -> None:
        """Pause reading from the backend while the write buffer to the client is full (``is_full``)."""
        if self._upstream is not None:
            self._upstream.hold_back(is_full)

    # -- completion ----------------------------------------------------------------------------------------------

    def _fail(self, error: LocalResponse) -> None:
        """Respond with ``error``, or abort the response if it has already started."""
        self.abandon()
        if self.has_head:
            self._break_off()
        else:
            self._refuse(error)

    def _refuse(self, refusal: LocalResponse) -> None:
        self.has_response = True
        self._unsent.clear()
        self._write_refusal(refusal._replace(headers=self._filter_headers(refusal.headers)))
        self._complete()

    def _complete(self) -> None:
        """Clean up after the response has been sent. Any remaining request body is read and discarded."""
        self._cancel_timeout()
        self._release_slot()
        self.throttle_client(False)
        if self.is_request_complete:
            self._done()

    def _cancel_timeout(self) -> None:
        if self._timeout is not None:
            self._timeout.cancel()

    def _release_slot(self, failure: OSError | None = None) -> None:
        slot, self._slot = self._slot, None
        if slot is None or self._balancer is None:
            return
        if failure is None:
            self._balancer.closed(slot)
        else:
            self._balancer.failed(slot, isinstance(failure, TimeoutError) or failure.errno in NO_RESPONSE_ERRORS)

    # -- to the client -------------------------------------------------------------------------------------------

    def _is_full(self) -> bool:
        """Whether the write buffer to the client is full."""
        raise NotImplementedError

    def throttle_client(self, is_full: bool) -> None:
        """Pause reading the request while the write buffer to the backend is full (``is_full``)."""
        raise NotImplementedError

    def _write(self) -> None:
        """Send the buffered output."""
        raise NotImplementedError

    def _write_refusal(self, refusal: LocalResponse) -> None:
        """Send a response that the proxy generated, such as an error or a redirect."""
        raise NotImplementedError

    def _break_off(self) -> None:
        """Abort an incomplete response in a way that the client can detect."""
        raise NotImplementedError

    def _done(self) -> None:
        """Called when both the request and the response are complete."""
        raise NotImplementedError
