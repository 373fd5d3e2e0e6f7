"""Serves the web UI from the ``ctl ui`` process, for clusters that run the upstream kube-apiserver.

The browser's API requests are proxied with the user's credentials. The ``why`` and ``tree`` views are computed locally.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import aclosing, asynccontextmanager, suppress

import aiohttp
from aiohttp import web
from aiohttp.typedefs import Handler, Middleware
from google.protobuf.json_format import MessageToDict
from google.protobuf.message import Message

from knarr.concurrency.tasks import race
from knarr.control.api import errors
from knarr.control.api.kinds import KNOWN, UnknownKind
from knarr.control.api.serialization.encode import to_json
from knarr.control.api.status import to_status
from knarr.control.apiserver.identity import User
from knarr.control.apiserver.ui.host import Host
from knarr.control.apiserver.ui.server import Authenticate, WebUI, token_of
from knarr.control.client import Client
from knarr.control.client.config import ActAs
from knarr.control.client.http.async_transport import AsyncTransport
from knarr.control.client.http.messages import JSON, Call
from knarr.control.client.insight import unsupported
from knarr.control.tunnel import wants_upgrade
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects import client_insight
from knarr.ctl.local.state.components import PORT_REPORT
from knarr.ctl.local.state.layout import Layout
from knarr.protos.k8s.authentication_v1_pb2 import SelfSubjectReview
from knarr.protos.knarr import insight_pb2 as pb
from knarr.rpc.blocking_client import run_blocking
from knarr.streams import bearer
from knarr.streams.channels import RESIZE

BODY_BYTES_MAX = 3 << 20
"""The maximum size of a request body, which is the same as in kube-apiserver."""

Socket = web.WebSocketResponse | aiohttp.ClientWebSocketResponse
Invite = Callable[[int | None], Awaitable[tuple[str, str]]]


@asynccontextmanager
async def serving(context: Context, layout: Layout | None) -> AsyncIterator[Invite]:
    """Serve the web UI during the block, and yield a function that creates a sign-in link for the user."""
    target = context.target()
    host = Host()
    assert target.login is not None
    if layout is not None:
        host = Host(layout.engine_socket, layout.logs / PORT_REPORT if layout.rootless.exists() else None)
    async with context.client(blocking=True) as client, aclosing(AsyncTransport(target.login)) as transport:
        user = User((await client.create(SelfSubjectReview())).status.userInfo.username, ())
        ui = WebUI("127.0.0.1:0", lambda check: Relay(check, transport, client, target.act_as), None, "", host)
        async with aclosing(ui):
            yield lambda owner: ui.invite(user, owner)


def upstream_call(method: str, target: str, headers: Mapping[str, str], body: bytes, act_as: ActAs) -> Call:
    """Convert a browser's request into a request to the API server, impersonating ``act_as`` if that is set.

    Only the browser's Content-Type and Accept headers are passed on.
    """
    content_type, accept = (headers.get(name, JSON) for name in ("Content-Type", "Accept"))
    return Call(method, target, (), body, content_type, accept, act_as.headers())


class Relay:
    """Proxies the web UI's requests to the API server. ``client`` must be a blocking client."""

    def __init__(self, check: Authenticate, transport: AsyncTransport, client: Client, act_as: ActAs) -> None:
        self._authenticate = check
        self._transport = transport
        self._client = client
        self._act_as = act_as

    def application(self, before: Middleware | None = None) -> web.Application:
        """Return the aiohttp application, with the optional middleware ``before``."""
        app = web.Application(middlewares=[_report_errors, *filter(None, [before])], client_max_size=BODY_BYTES_MAX)
        app.router.add_route("*", "/{path:.*}", self._handle)
        return app

    async def _handle(self, request: web.Request) -> web.StreamResponse:
        protocols, _ = bearer.split(request.headers.get("Sec-WebSocket-Protocol", ""))
        self._authenticate(token_of(request))
        if request.path.startswith("/knarr/v1/"):
            response = await asyncio.to_thread(lambda: run_blocking(self._explain(request)))
            return web.json_response(MessageToDict(response, always_print_fields_with_no_presence=True))
        is_socket = wants_upgrade(request)
        body = b"" if is_socket else await request.read()
        call = upstream_call(request.method, request.rel_url.raw_path_qs, request.headers, body, self._act_as)
        return await (self._relay_socket(request, call, protocols) if is_socket else self._relay(request, call))

    async def _explain(self, request: web.Request) -> Message:
        endpoint = request.path.rpartition("/")[2]
        query = request.query
        if endpoint not in ("why", "tree"):
            raise unsupported(endpoint.capitalize())
        ref = pb.ObjectRef(namespace=query.get("namespace"), name=query.get("name"))
        if name := query.get("kind"):
            try:
                kind = KNOWN.by_kind(query["apiVersion"], name) if query.get("apiVersion") else KNOWN.by_name(name)
            except UnknownKind as err:
                raise errors.NotFound(str(err)) from err
            ref.api_version = kind.api_version
            ref.kind = kind.kind
        if endpoint == "tree":
            return await client_insight.tree(self._client, ref)
        return await client_insight.why(self._client, pb.WhyRequest(object=ref, passive="passive" in query))

    async def _relay(self, request: web.Request, call: Call) -> web.StreamResponse:
        async with await self._transport.send(call, None) as upstream:
            headers = [item for item in upstream.headers.items() if item[0].lower() in ("content-type", "warning")]
            response = web.StreamResponse(status=upstream.status, headers=headers)
            with suppress(aiohttp.ClientError, ConnectionError):  # either side has closed a stream
                await response.prepare(request)
                async for chunk in upstream.content.iter_any():
                    await response.write(chunk)
        return response

    async def _relay_socket(self, request: web.Request, call: Call, protocols: list[str]) -> web.StreamResponse:
        # Kubernetes refuses a watch without an origin.
        options = {"protocols": protocols, "origin": self._transport.server, "metadata": call.metadata}
        async with self._transport.ws_connect(call.target, **options) as upstream:
            if request.query.get("hangup") == "true":  # the tab may close before it can send this message itself
                await upstream.send_bytes(bytes([RESIZE]) + b'{"Width":80,"Height":24,"Hangup":true}')
            browser = web.WebSocketResponse(protocols=[upstream.protocol] if upstream.protocol else protocols)
            await browser.prepare(request)
            await race(_copy(browser, upstream), _copy(upstream, browser))
        await browser.close()
        return browser


async def _copy(source: Socket, destination: Socket) -> None:
    with suppress(ConnectionError):
        async for message in source:
            if message.type is aiohttp.WSMsgType.TEXT:
                await destination.send_str(message.data)
            elif message.type is aiohttp.WSMsgType.BINARY:
                await destination.send_bytes(message.data)


@web.middleware
async def _report_errors(request: web.Request, handler: Handler) -> web.StreamResponse:
    try:
        return await handler(request)
    except errors.ApiError as err:
        return web.json_response(to_json(to_status(err)), status=err.code)
