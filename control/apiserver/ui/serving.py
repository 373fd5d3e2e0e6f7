"""Serves the page on a loopback address, with Kubernetes' HTTP API beside it for those who are signed in.

It is plain HTTP, because browsers trust no certificate of the cluster's own CA. So nothing in a request counts but the
token in its header, which no other page can send:

- **Other websites** cannot read or send the token, and browsers send it nowhere by themselves (no cookie).
- **A website whose name leads to this address** (DNS rebinding) is refused by the name in its requests.
- **Frames** around the page are forbidden, as are scripts, styles and connections of other origins.
- **The secret in the address** works once, within a minute. It stands behind ``#``, which browsers do not send, and the
  page removes it from the browser's history.
- **Other users of the machine**, who see the command line of a browser that starts, cannot use the secret in it.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

from control.api import errors
from control.apiserver.store.identity import User
from control.apiserver.ui.sessions import SESSION_S, Sessions
from knarr.linux.peers import owner_of
from raftstore.client import Client
from raftstore.client import errors as etcd_errors

if TYPE_CHECKING:
    from aiohttp import web

    Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]

Authenticate = Callable[[str | None], User]
"""Finds the user of a token, which may be missing. Raises Unauthorized."""

log = logging.getLogger(__name__)

FILES = Path(__file__).parent / "page"
PREFIX = "/ui/"
SESSION = PREFIX + "session"
STORED = b"/registry/.page/"
STORE_S = 2.0
"""How long the store may take to read or write the sessions, seconds."""
NAMES = frozenset(["127.0.0.1", "localhost"])
"""The host names in requests that were meant for this address."""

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
    """See ``control.apiserver.rest.gateway: Gateway``."""

    def application(self, before: Any = None) -> "web.Application":
        """The application, which asks the middleware ``before`` first."""


class Page:
    """The listener. It starts with the first invitation, so a cluster whose page nobody opens does not pay for it."""

    def __init__(self, listen: str, gateway: Callable[[Authenticate], HttpApi], store: Client, server: str) -> None:
        """``listen`` is ``host:port``; port 0 is any. ``gateway`` makes the HTTP API for users that we know. ``store``
        keeps the port and the sessions, under the name of this API ``server``."""
        self._store, self._key = store, STORED + server.encode()
        host, _, port = listen.rpartition(":")
        self._host, self._port = host, int(port)
        self._gateway = gateway
        self._sessions = Sessions()
        self._runner: web.AppRunner | None = None
        self._starting = asyncio.Lock()

    async def invite(self, user: User, owner: int | None = None) -> tuple[str, str]:
        """The page's address, and the secret with which one browser can sign in as ``user``. Raises InternalError."""
        async with self._starting:
            if self._runner is None:
                self._runner = await self._start()
        host, port = self._runner.addresses[0][:2]
        return f"http://{host}:{port}{PREFIX}", self._sessions.invite(user, owner)

    async def resume(self) -> None:
        """Serve on the former port if sessions of an earlier process are open, so that their pages come back."""
        try:
            async with asyncio.timeout(STORE_S):
                stored = (await self._store.range(self._key)).kvs
            port, _, sessions = stored[0].value.decode().partition(" ") if stored else ("", "", "{}")
            async with self._starting:
                if self._sessions.load(sessions) and self._runner is None:
                    self._port = self._port or int(port)
                    self._runner = await self._start()
        except (etcd_errors.EtcdError, TimeoutError, ValueError, TypeError, KeyError, errors.InternalError) as err:
            log.warning("the page's former sessions are lost", extra={"cause": str(err)})

    async def _save(self, port: int) -> None:
        try:
            async with self._starting, asyncio.timeout(STORE_S):
                await self._store.put(self._key, f"{port} {self._sessions.dump()}".encode())
        except (etcd_errors.EtcdError, TimeoutError) as err:  # the page has to work when the store takes no writes
            log.warning("the page's sessions are not stored", extra={"cause": str(err)})

    async def aclose(self) -> None:
        """Stop serving."""
        if self._runner is not None:
            await self._runner.cleanup()

    async def _start(self) -> "web.AppRunner":
        from aiohttp import web

        @web.middleware
        async def before(request: web.Request, handler: "Handler") -> web.StreamResponse:
            return await self._before(request, handler)

        app = self._gateway(self._user).application(before)
        app.on_response_prepare.append(_protect)
        runner = web.AppRunner(app, access_log=None, shutdown_timeout=2.0, handler_cancellation=True)
        await runner.setup()
        try:
            await web.TCPSite(runner, self._host, self._port).start()
        except OSError as err:
            log.warning("another program has the page's port, so it gets a free one", extra={"port": self._port})
            try:
                await web.TCPSite(runner, self._host, 0).start()
            except OSError:
                await runner.cleanup()
                raise errors.InternalError(f"the page cannot be served on {self._host}: {err}") from err
        return runner

    def _user(self, token: str | None) -> User:
        """The user who is signed in with a token. Raises Unauthorized."""
        user = self._sessions.user_of(token) if token else None
        if user is None:
            raise errors.Unauthorized("you are not signed in, or your session has ended: run 'ctl ui' again")
        return user

    async def _before(self, request: "web.Request", handler: "Handler") -> "web.StreamResponse":
        """Answer requests for the page itself, and pass on those for the API."""
        from aiohttp import web

        if request.url.host not in NAMES:
            raise errors.Forbidden(f"this page is at http://{self._host}, not at {request.url.host}")
        if request.path == SESSION:
            return await self._session(request)
        if request.path.startswith(PREFIX) and request.method in ("GET", "HEAD"):
            return _file(request.path.removeprefix(PREFIX) or "index.html")
        if request.path == "/" and "Authorization" not in request.headers:
            return web.Response(status=302, headers={"Location": PREFIX})
        return await handler(request)

    async def _session(self, request: "web.Request") -> "web.StreamResponse":
        """POST a secret or ticket to sign in, DELETE to sign out. Raises Unauthorized, Forbidden, MethodNotAllowed."""
        from aiohttp import web

        port = self._runner.addresses[0][1] if self._runner is not None else 0
        if request.method == "DELETE":
            if self._sessions.leave(request.headers.get("Authorization", "").removeprefix("Bearer ")):
                await self._save(port)
            return web.Response(status=204)
        if request.method != "POST":
            raise errors.MethodNotAllowed("use POST to sign in and DELETE to sign out")
        if request.headers.get("Origin", "") not in ("", f"http://{request.host}"):
            raise errors.Forbidden("another website sent this request")
        secret, owner = await request.text(), await asyncio.to_thread(_owner, request)
        invitation = self._sessions.invited(secret)
        if invitation is not None and invitation.owner not in (None, owner):
            raise errors.Forbidden("this address was made for the browser of another user of this machine")
        ticket = self._sessions.enter(secret, owner) or secret
        token = self._sessions.token_for(ticket, owner)
        if token is None:
            raise errors.Unauthorized("this address was used before, or is older than a minute: run 'ctl ui' again")
        if invitation is not None:
            await self._save(port)
        session = {"token": token, "ticket": ticket, "user": self._user(token).name, "seconds": SESSION_S}
        return web.json_response(session, headers={"Cache-Control": "no-store"})


def _owner(request: "web.Request") -> int | None:
    """The user of this machine who sends a request."""
    if request.transport is None:
        return None
    client, server = (request.transport.get_extra_info(name) for name in ("peername", "sockname"))
    return owner_of(client, server)


def _file(name: str) -> "web.StreamResponse":
    """A file of the page. Raises NotFound."""
    from aiohttp import web

    path = FILES / name
    if "/" in name or path.suffix not in TYPES or not path.is_file():
        raise errors.NotFound(f"the page has no file {name}")
    return web.Response(
        body=path.read_bytes(),
        content_type=TYPES[path.suffix],
        charset="utf-8",
        headers={"Cache-Control": "no-cache"},
    )


async def _protect(request: "web.Request", response: "web.StreamResponse") -> None:
    """Add the headers that forbid everything which the page does not need. They are on the API's answers, too."""
    response.headers.update(HEADERS)
    response.headers["Content-Security-Policy"] = POLICY.format(host=request.host)
