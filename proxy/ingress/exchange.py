"""A request and its response, between a client and a backend. Bodies are streamed.

This is what does not depend on the versions of HTTP that the two speak: finding a backend, and another one if it fails.
A subclass writes to the client (``client.py``, ``http2/client.py``), an ``Upstream`` to the backend (``upstream.py``,
``http2/upstream.py``).
"""

import asyncio
import posixpath
from collections.abc import Sequence
from typing import Any, Protocol
from urllib.parse import unquote_to_bytes

from proxy.balancer import Balancer, Slot
from proxy.ingress.access import Access
from proxy.ingress.filters import Filter
from proxy.ingress.messages import (
    HOP_BY_HOP,
    SWITCHING,
    Answer,
    Header,
    Refusal,
    Request,
    end_to_end,
    prepare,
    value_of,
)
from proxy.ingress.routes import Route, Router
from proxy.ingress.state import Listener, ServerState
from proxy.ingress.upstream import Address
from proxy.tcp import UNANSWERED

REPEATABLE = frozenset((b"GET", b"HEAD", b"OPTIONS", b"TRACE", b"PUT", b"DELETE"))
"""Methods that may be sent again if a backend has closed its connection (RFC 9110, 9.2.2)."""


class Client(Protocol):
    """The client's connection, as an exchange uses it."""

    state: ServerState
    listener: Listener
    scheme: bytes
    address: str
    server_name: str
    """The name of the TLS handshake; "" if there is none."""


class Upstream(Protocol):
    """The connection to a backend, as an exchange uses it."""

    is_used: bool
    """Whether it has carried a request before: the backend may be about to close it."""

    def ask(self, exchange: Any, body: Sequence[bytes]) -> None:
        """Send the request of ``exchange``, as far as it is known, and pass it the response."""

    def send(self, data: bytes) -> None:
        """Send more of the request's body."""

    def finish(self) -> None:
        """The request is complete."""

    def hold_back(self, is_full: bool) -> None:
        """Stop reading the response while the client takes no more data (``is_full``)."""

    def release(self, is_reusable: bool) -> None:
        """The exchange has ended. ``is_reusable``: it went well, as far as the client is concerned."""


class Exchange:
    """The client's connection starts it and passes on the request's body. The backend's passes on the response."""

    is_begun = False
    is_whole = False
    """The request has been read completely."""
    has_head = False
    """The client has got the head of the response, or will."""
    is_answered = False
    _balancer: Balancer | None = None
    _slot: Slot | None = None
    _tried: tuple[Slot, ...] = ()
    _upstream: Upstream | None = None
    _connecting: asyncio.Task[None] | None = None
    _timeout: asyncio.TimerHandle | None = None
    _filters: Sequence[Filter] = ()
    _name = ""
    _is_kept = False
    """``_unsent`` has the whole body, so the request can be sent again."""

    def __init__(self, client: Client, request: Request, why: Refusal | None = None) -> None:
        """``why``: the reason to refuse the request, if there is one."""
        self.client, self.request, self._why = client, request, why
        self.outgoing = request
        """The request for the backend. ``request`` stays as the client sent it."""
        self._unsent: list[bytes] = []  # the body that a backend has yet to get; kept while it may be sent again

    @property
    def has_chunks(self) -> bool:
        """Whether the request has a body whose length nobody has said."""
        raise NotImplementedError

    # -- the request ---------------------------------------------------------------------------------------------

    def begin(self) -> None:
        """Find a backend."""
        self.is_begun = True
        if self._why is not None:
            return self._refuse(self._why)
        request, client = self.request, self.client
        host, path = value_of(request.headers, b"host") or b"", request.target.partition(b"?")[0]
        location = host.decode(errors="replace"), unquote_to_bytes(path).decode(errors="replace")
        router = client.state.routers.get(client.listener.router)
        if router is not None and client.server_name and router.is_misdirected(client.server_name, location[0]):
            return self._refuse(Refusal(421, f"this connection is for {client.server_name}, not for {location[0]}"))
        route = router.route(*location, request) if router is not None else None
        if router is None or route is None:
            return self._refuse(Refusal(404, f"no route matches {''.join(location)}"))
        destination = route.pick()
        self._name, self._filters = destination.target, destination.filters
        if self._filters and (response := self._filter_request()) is not None:
            return self._refuse(response)
        if not self._name:
            return self._refuse(Refusal(500, "the route is invalid or has no valid backend; see its status"))
        self._balancer = client.state.balancers[self._name]
        if route.timeout_s:
            late = Refusal(504, f"{self._name} did not respond within {route.timeout_s:g} s")
            self._timeout = asyncio.get_running_loop().call_later(route.timeout_s, self._fail, late)
        return self._authorize(router, route, *location) if router.has_restrictions else self._choose()

    def _filter_request(self) -> Refusal | None:
        """Apply the filters to ``outgoing``. Returns the response if one of them responds itself."""
        self.outgoing = prepare(self.request, self.client.address, self.client.scheme)
        for filter_ in self._filters:
            result = filter_.request(self.outgoing, self.client.listener)
            if isinstance(result, Refusal):
                return result
            self.outgoing = result
        return None

    def _authorize(self, router: Router, route: Route, host: str, path: str) -> None:
        """Enforce the restrictions of the request's Ingress, then find a backend."""
        if "/." in path or "//" in path or "#" in path:  # a backend may resolve this to a restricted path
            resolved = posixpath.normpath("/" + path.partition("#")[0].lstrip("/"))
            other = router.route(host, resolved.rstrip("/") + "/" if path.endswith("/") else resolved, self.request)
            if other is not None and other.access not in (None, route.access):
                return self._refuse(Refusal(400, "the path of a restricted resource must be normalized"))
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
        headers = [header for header in self.outgoing.headers if header[2] != b"authorization"]
        self.outgoing = self.outgoing._replace(headers=headers, lines=None)  # backends do not get the password
        if access.is_verified(authorization):
            return self._choose()
        self.hold_back_client(not self.is_whole)
        self._connecting = asyncio.get_running_loop().create_task(self._authenticate(access, authorization))
        return None

    async def _authenticate(self, access: Access, authorization: bytes) -> None:
        is_valid = await access.verify(authorization)
        self._connecting = None
        self.hold_back_client(False)
        if is_valid:
            self._choose()
        else:
            self._refuse(access.unauthorized)

    def body(self, data: bytes) -> None:
        """A part of the request's body."""
        if self._upstream is not None:
            self._upstream.send(data)
        elif not self.is_answered:
            self._unsent.append(data)

    def end(self) -> None:
        """The request is complete."""
        self.is_whole = True
        if self._upstream is not None:
            self._upstream.finish()
        if self.is_answered:
            self._done()

    def _choose(self) -> None:
        slot = self._balancer.pick(self.client.address, self._tried) if self._balancer else None
        if slot is None:
            what = f"no backend of {self._name} answers" if self._tried else f"{self._name} has no ready endpoints"
            return self._refuse(Refusal(502 if self._tried else 503, what))
        self._slot = slot
        state = self.client.state
        # The backend may be about to close an idle connection. So use one only for requests that can be sent again.
        may_repeat = self.is_whole and self.request.method in REPEATABLE
        address = (slot.backend.address, slot.backend.port, state.protocols.get(self._name, ""))
        idle = state.pool.take(address, may_repeat)
        if idle is not None:
            return self._send_by(idle)
        self.hold_back_client(not self.is_whole)
        self._connecting = asyncio.get_running_loop().create_task(self._connect(address, slot))
        return None

    async def _connect(self, address: Address, slot: Slot) -> None:
        try:
            upstream = await self.client.state.pool.connect(address)
        except OSError as err:  # TimeoutError is one
            self._give_back(err)
            self._tried = (*self._tried, slot)
            self._choose()
        else:
            if slot.is_new:
                slot.is_new = False
                self.client.state.on_first(slot.backend.address)
            self._send_by(upstream)

    def _send_by(self, upstream: Upstream) -> None:
        self._upstream = upstream
        upstream.ask(self, self._unsent)
        if self._is_full():
            upstream.hold_back(True)
        if not self.is_whole:
            self.hold_back_client(False)
        self._is_kept = self.is_whole and upstream.is_used
        if not self._is_kept:
            self._unsent.clear()

    # -- the response --------------------------------------------------------------------------------------------

    def filter(self, answer: Answer) -> Answer:
        """Apply the route's filters to the head of the backend's final response."""
        if not self._filters:
            return answer
        upgrades = answer.status == SWITCHING
        hop_by_hop = [header for header in answer.headers if header[2] == b"transfer-encoding"]
        if upgrades:
            hop_by_hop.append((b"connection", b"upgrade", b"connection"))
        headers = self._filter_headers(end_to_end(answer.headers, HOP_BY_HOP, upgrades))
        return Answer(answer.status, answer.reason, [*headers, *hop_by_hop])

    def _filter_headers(self, headers: Sequence[Header]) -> Sequence[Header]:
        for filter_ in self._filters:
            headers = filter_.response(headers, self.request)
        return headers

    def interim(self, answer: Answer) -> None:
        """A response with a status below 200, before the final one."""
        raise NotImplementedError

    def head(self, answer: Answer) -> None:
        """The final response begins."""
        raise NotImplementedError

    def data(self, data: bytes) -> None:
        """A part of the response's body."""
        raise NotImplementedError

    def finish(self, fields: Sequence[tuple[bytes, bytes]] = ()) -> None:
        """The response is complete. ``fields``: its trailers."""
        raise NotImplementedError

    def whole(self, answer: Answer, body: bytes) -> None:
        """A final response that came whole, with its length, to a request that is not HEAD."""
        self.head(answer)
        if body:
            self.data(body)
        self.finish()
        self.flush()

    def flush(self) -> None:
        """Forward what has been received; end the exchange if the response is complete."""
        self._write()
        if self.is_answered and self._upstream is not None:
            upstream, self._upstream = self._upstream, None
            upstream.release(self.is_whole)
            self._over()

    def join(self, answer: Answer, rest: bytes, tunnel: Any) -> Any:
        """The backend switches protocols. Forward bytes unchanged from now on: to ``tunnel``, and to the transport that
        this returns. It returns None if the client did not ask for it."""
        return self.broken("it switches protocols unasked")

    def ended(self, is_complete: bool = False, is_unseen: bool = False) -> None:
        """The connection to the backend has ended. ``is_complete``: so has the response. ``is_unseen``: the backend has
        not looked at the request."""
        self._upstream = None
        may_repeat = self._is_kept and (is_unseen or self.request.method in REPEATABLE)
        if is_complete:
            self.finish()
            self.flush()
            self._over()
        elif may_repeat and not self.has_head:
            self._give_back()
            self._choose()
        else:
            self._fail(Refusal(502, f"the backend of {self._name} closed the connection without an answer"))

    def broken(self, why: str) -> None:
        """The backend's response is invalid."""
        if not self.is_answered:
            self._fail(Refusal(502, f"the backend of {self._name} is not understood: {why}"))

    def abandon(self) -> None:
        """Stop: nobody waits for the response any more."""
        self.is_answered = True
        self._cancel_timeout()
        if self._connecting is not None:
            self._connecting.cancel()
        upstream, self._upstream = self._upstream, None
        if upstream is not None:
            upstream.release(is_reusable=False)
        self._give_back()

    def hold_back_backend(self, is_full: bool) -> None:
        """Stop reading from the backend while the client takes no more data (``is_full``)."""
        if self._upstream is not None:
            self._upstream.hold_back(is_full)

    # -- the end -------------------------------------------------------------------------------------------------

    def _fail(self, why: Refusal) -> None:
        """Abort. A client that has part of the response must see that it is incomplete."""
        self.abandon()
        if self.has_head:
            self._break_off()
        else:
            self._refuse(why)

    def _refuse(self, why: Refusal) -> None:
        self.is_answered = True
        self._unsent.clear()
        self._write_refusal(why._replace(headers=self._filter_headers(why.headers)))
        self._over()

    def _over(self) -> None:
        """Finish after the response. If the client is still sending its request, first read and discard the rest."""
        self._cancel_timeout()
        self._give_back()
        self.hold_back_client(False)
        if self.is_whole:
            self._done()

    def _cancel_timeout(self) -> None:
        if self._timeout is not None:
            self._timeout.cancel()

    def _give_back(self, failure: OSError | None = None) -> None:
        slot, self._slot = self._slot, None
        if slot is None or self._balancer is None:
            return
        if failure is None:
            self._balancer.closed(slot)
        else:
            self._balancer.failed(slot, isinstance(failure, TimeoutError) or failure.errno in UNANSWERED)

    # -- to the client -------------------------------------------------------------------------------------------

    def _is_full(self) -> bool:
        """Whether the client takes no more data for now."""
        raise NotImplementedError

    def hold_back_client(self, is_full: bool) -> None:
        """Stop reading the request while the backend takes no more data (``is_full``)."""
        raise NotImplementedError

    def _write(self) -> None:
        """Send what has been collected."""
        raise NotImplementedError

    def _write_refusal(self, why: Refusal) -> None:
        """Send a complete response of the proxy itself."""
        raise NotImplementedError

    def _break_off(self) -> None:
        """End a response that is incomplete so that the client sees it."""
        raise NotImplementedError

    def _done(self) -> None:
        """Request and response are complete."""
        raise NotImplementedError
