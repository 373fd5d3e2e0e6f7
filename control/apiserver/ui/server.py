"""Serves the web UI on a loopback address, together with Kubernetes' HTTP API for signed-in users.

It uses plain HTTP, because browsers do not trust the cluster's own CA. A request is therefore authenticated only by
the token in its header, which no other website can send:

- **Other websites** cannot read or send the token, and browsers never send it automatically (it is not a cookie).
- **A website whose name resolves to this address** (DNS rebinding) is rejected by the host name in its requests.
- **Framing** the UI is forbidden, as are scripts, styles and connections of other origins.
- **The secret in the URL** works once, within a minute. It is in the fragment, which browsers do not send, and the UI
  removes it from the browser's history.
- **Other users of the host**, who can see the command line of the browser, cannot use the secret in it.

Until the user allows changes, the UI has a read-only token (``POST /ui/session?readOnly=true``).
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

lazy from aiohttp import web

from knarr.concurrency import offload
from knarr.concurrency.tasks import background
from knarr.control.api import errors
from knarr.control.apiserver.identity import User
from knarr.control.apiserver.ui.host import Host
from knarr.control.apiserver.ui.sessions import SESSION_S, Credential, Sessions
from knarr.linux.socket_owner import owner_of
from knarr.raftstore.client import Client
from knarr.raftstore.client import errors as etcd_errors
from knarr.streams import bearer
lazy from knarr.control.apiserver.ui import plans, verdicts
lazy from knarr.rpc.malformed_http import reject_malformed

if TYPE_CHECKING:
    from aiohttp.typedefs import Middleware

    Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]

Authenticate = Callable[[str | None], User]
"""A function that returns the user for a token, and raises Unauthorized if the token is missing or invalid."""

log = logging.getLogger(__name__)

FILES = Path(__file__).parent / "static"
PREFIX = "/ui/"
SESSION = PREFIX + "session"
HOST = PREFIX + "host/"
VERDICTS = PREFIX + "verdicts"
PLAN = PREFIX + "plan"
STORED = b"/registry/.page/"
STORE_S = 2.0
"""The timeout, in seconds, for reading or writing the UI sessions in the store."""
NAMES = frozenset(["127.0.0.1", "localhost"])
"""The host names that the web UI accepts in the Host header of a request."""

TYPES = {
    ".html": "text/html",
    ".css": "text/css",
    ".js": "text/javascript",
    ".svg": "image/svg+xml",
}
POLICY = "; ".join(
    [
        "default-src 'none'",
        "script-src 'self'",
        "style-src 'self'",
        "img-src 'self'",
        "connect-src 'self' ws://{host}",
        "base-uri 'none'",
        "form-action 'none'",
        "frame-ancestors 'none'",
        "require-trusted-types-for 'script'",
    ]
)
HEADERS = {
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
    "Referrer-Policy": "no-referrer",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
}


class HttpApi(Protocol):
    """The interface of the HTTP API that the web UI serves. It is implemented by ``rest.gateway.Gateway``."""

    def application(self, before: Middleware | None = None) -> web.Application:
        """Create the aiohttp application. The optional middleware ``before`` runs ahead of the API's handler."""


class WebUI:
    """The web UI's HTTP server. It starts on first use, so an unused UI costs nothing."""

    def __init__(
        self,
        listen: str,
        gateway: Callable[[Authenticate], HttpApi],
        store: Client | None,
        server: str,
        host: Host | None = None,
    ) -> None:
        """Configure the server to listen on ``host:port``, where port 0 picks a free port.

        ``gateway`` creates the HTTP API for signed-in users. If ``store`` is given, the port and sessions are saved in
        it under the name ``server``.
        """
        self._store = store
        self._key = STORED + server.encode()
        address, _, port = listen.rpartition(":")
        self._address, self._port = address, int(port)
        self._host = host or Host()
        self._gateway = gateway
        self._sessions = Sessions()
        self._runner: web.AppRunner | None = None
        self._starting = asyncio.Lock()

    async def invite(self, user: User, owner: int | None = None) -> tuple[str, str]:
        """Return the UI's URL and a secret that lets one browser sign in as ``user``. Raises InternalError."""
        async with self._starting:
            if self._runner is None:
                self._runner = await self._start()
        self._host.publish_key()
        host, port = self._runner.addresses[0][:2]
        return f"http://{host}:{port}{PREFIX}", self._sessions.invite(user, owner)

    async def resume(self) -> None:
        """Start serving on the previous port if sessions from before a restart are still open, so browsers can
        reconnect.
        """
        assert self._store is not None
        try:
            async with asyncio.timeout(STORE_S):
                stored = (await self._store.range(self._key)).kvs
            port, _, sessions = stored[0].value.decode().partition(" ") if stored else ("", "", "{}")
            async with self._starting:
                if self._sessions.load(sessions) and self._runner is None:
                    self._port = self._port or int(port)
                    self._runner = await self._start()
        except (etcd_errors.EtcdError, TimeoutError, ValueError, TypeError, KeyError, errors.InternalError) as err:
            log.warning("cannot restore the web UI's sessions", extra={"cause": str(err)})

    async def _save(self, port: int) -> None:
        if self._store is None:
            return
        try:
            async with self._starting, asyncio.timeout(STORE_S):
                await self._store.put(self._key, f"{port} {self._sessions.dump()}".encode())
        except (etcd_errors.EtcdError, TimeoutError) as err:  # the UI must work even when the store rejects writes
            log.warning("cannot store the web UI's sessions", extra={"cause": str(err)})

    async def aclose(self) -> None:
        """Stop serving."""
        async with self._starting:  # a server that is still starting must be stopped too
            runner = self._runner
        if runner is not None:
            await runner.cleanup()

    async def _start(self) -> web.AppRunner:
        @web.middleware
        async def before(request: web.Request, handler: Handler) -> web.StreamResponse:
            token = token_of(request)
            if request.path == SESSION or self._sessions.session_of(token) is None:
                return await self._before(request, handler)
            async with background(self._disconnect_at_end(request, token)):
                return await self._before(request, handler)

        app = self._gateway(self._user).application(before)
        app.on_response_prepare.append(_add_security_headers)
        runner = web.AppRunner(app, access_log=None, shutdown_timeout=2.0, handler_cancellation=True)
        await runner.setup()
        reject_malformed(runner.server)
        try:
            await web.TCPSite(runner, self._address, self._port).start()
        except OSError as err:
            log.warning("the web UI's port is in use; choosing a free one", extra={"port": self._port})
            try:
                await web.TCPSite(runner, self._address, 0).start()
            except OSError:
                await runner.cleanup()
                raise errors.InternalError(f"the web UI cannot be served on {self._address}: {err}") from err
        return runner

    async def _disconnect_at_end(self, request: web.Request, token: str) -> None:
        """Close a request's connection when the user's session ends, so that no terminal, log or watch outlives it."""
        await self._sessions.wait_for_end(token)
        if request.transport is not None:
            request.transport.abort()

    def _user(self, token: str | None) -> User:
        """The user who is signed in with a token. Raises Unauthorized."""
        return self._session_of(token).user

    def _session_of(self, token: str | None) -> Credential:
        session = self._sessions.session_of(token) if token else None
        if session is None:
            raise errors.Unauthorized("you are not signed in, or your session has expired: run 'ctl ui' again")
        return session

    async def _before(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Handle requests for the UI's files and sessions, and pass API requests on to ``handler``."""
        if request.url.host not in NAMES:
            raise errors.Forbidden(f"the web UI is at http://{self._address}, not at {request.url.host}")
        if request.path == SESSION:
            return await self._session(request)
        if request.path.startswith(HOST) and request.method == "GET":
            session = self._session_of(token_of(request))
            if "Sec-WebSocket-Key" in request.headers:
                return await self._host.stream(request, request.path.removeprefix(HOST), session.has_engine_access)
            return await self._host.handle(
                request.path.removeprefix(HOST), session.has_engine_access, request.query.get("since")
            )
        if request.path in (VERDICTS, PLAN) and request.method == "POST":
            answer = plans.answer if request.path == PLAN else verdicts.answer
            self._session_of(token_of(request))
            return web.json_response(await offload.compute(answer, await request.read(), time.time()))
        if request.path.startswith(PREFIX) and request.method in ("GET", "HEAD"):
            return _file(request.path.removeprefix(PREFIX) or "index.html")
        if request.path == "/" and "Authorization" not in request.headers:
            return web.Response(status=302, headers={"Location": PREFIX})
        if request.method not in ("GET", "HEAD") and not self._sessions.may_write(token_of(request)):
            self._session_of(token_of(request))  # an expired token gets status 401, so that the browser renews it
            raise errors.Forbidden('the web UI is read-only: turn on "Allow changes"')
        if request.path.startswith(HOST) and request.method == "POST":
            has_engine_access = self._session_of(token_of(request)).has_engine_access
            return await self._host.change(request.path.removeprefix(HOST), has_engine_access)
        return await handler(request)

    async def _session(self, request: web.Request) -> web.StreamResponse:
        """Handle a sign-in (a POST with a secret or ticket) or a sign-out (a DELETE).

        Raises Unauthorized, Forbidden or MethodNotAllowed.
        """
        port = self._runner.addresses[0][1] if self._runner is not None else 0
        if request.method == "DELETE":
            # Respond with 401 to a token from before a server restart, so that the browser renews it and retries.
            self._session_of(token_of(request))
            self._sessions.leave(token_of(request))
            await self._save(port)
            return web.Response(status=204)
        if request.method != "POST":
            raise errors.MethodNotAllowed("use POST to sign in and DELETE to sign out")
        if request.headers.get("Origin", "") not in ("", f"http://{request.host}"):
            raise errors.Forbidden("another website sent this request")
        secret = await request.text()
        owner = await asyncio.to_thread(_owner, request)
        invitation = self._sessions.find_invitation(secret)
        if invitation is not None and invitation.owner not in (None, owner):
            raise errors.Forbidden("this URL was issued for the browser of another user on this host")
        has_engine_access = self._host.accepts(secret, request.headers.get("Knarr-Engine-Proof", ""))
        ticket = self._sessions.enter(secret, owner, has_engine_access) or secret
        token = self._sessions.token_for(ticket, owner, is_read_only=request.query.get("readOnly") == "true")
        if token is None:
            raise errors.Unauthorized("this URL was already used, or is older than a minute: run 'ctl ui' again")
        if invitation is not None:
            await self._save(port)
        session = self._session_of(token)
        body = {"token": token, "ticket": ticket, "user": session.user.name, "seconds": SESSION_S}
        return web.json_response({**body, "engine": session.has_engine_access}, headers={"Cache-Control": "no-store"})


def token_of(request: web.Request) -> str:
    """Return the token in a request's Authorization header or, for a WebSocket, in its subprotocols."""
    scheme, _, token = request.headers.get("Authorization", "").strip().partition(" ")
    if scheme.lower() == "bearer" and token:
        return token.strip()
    return bearer.split(request.headers.get("Sec-WebSocket-Protocol", ""))[1] or ""


def _owner(request: web.Request) -> int | None:
    """Return the UID of the local Linux user who sent a request, or None if it is unknown."""
    if request.transport is None:
        return None
    client, server = (request.transport.get_extra_info(name) for name in ("peername", "sockname"))
    return owner_of(client, server)


def _file(name: str) -> web.StreamResponse:
    """Serve one of the web UI's files. Raises NotFound."""
    path = FILES / name
    if "/" in name or path.suffix not in TYPES or not path.is_file():
        raise errors.NotFound(f"the web UI has no file {name}")
    return web.Response(
        body=path.read_bytes(),
        content_type=TYPES[path.suffix],
        charset="utf-8",
        headers={"Cache-Control": "no-cache"},
    )


async def _add_security_headers(request: web.Request, response: web.StreamResponse) -> None:
    """Add security headers that forbid everything the UI does not need. API responses get these headers too."""
    response.headers.update(HEADERS)
    response.headers["Content-Security-Policy"] = POLICY.format(host=request.host)
