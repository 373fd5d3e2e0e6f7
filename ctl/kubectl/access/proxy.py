"""``ctl proxy``: serves the cluster's HTTP API on a local port, and adds the user's credentials to each request."""

import asyncio
import posixpath
import re
from contextlib import aclosing, suppress
from dataclasses import dataclass

import aiohttp
from aiohttp import web

from knarr.control.api import errors
from knarr.control.client.config import ActAs
from knarr.control.client.http.async_transport import AsyncTransport
from knarr.control.client.http.login import Credentials, Login
from knarr.control.client.http.messages import JSON, Call
from knarr.control.tunnel import tunnel, wants_upgrade
from knarr.ctl.client.context import Context
from knarr.ctl.kubectl.common.raw import http_login
from knarr.ctl.lib.parsing import cli

LOCAL_HOSTS = r"^localhost$,^127\.0\.0\.1$,^\[::1\]$"
SHELL_PATHS = "^/api/.*/pods/.*/exec,^/api/.*/pods/.*/attach"
NOT_COPIED = {"connection", "keep-alive", "transfer-encoding", "content-length", "content-encoding", "host"}
"""The headers that describe only one of the two connections."""
REPLACED = {"accept", "accept-encoding", "authorization", "content-type", "expect"}
"""The request headers that the transport sets."""


def _patterns(text: str) -> re.Pattern[str]:
    """Compile a comma-separated list of regular expressions. Raises ValueError."""
    try:
        return re.compile("|".join(f"(?:{part})" for part in text.split(",") if part) or "(?!)")
    except re.PatternError as err:
        raise ValueError(err.msg) from None


def _filter(name: str, default: str, text: str) -> cli.Parameter:
    help_text = f"Regular expressions for {text}; default {default}."
    return cli.option(name, type=_patterns, default=_patterns(default), metavar="REGEX,...", help=help_text)


@dataclass(frozen=True)
class Filter:
    """Decides which requests are passed on. Checking the host keeps web pages from reaching the API by DNS tricks."""

    accept_hosts: re.Pattern[str]
    accept_paths: re.Pattern[str]
    reject_paths: re.Pattern[str]
    reject_methods: re.Pattern[str]

    def accepts(self, method: str, host: str, path: str) -> bool:
        """Return whether a request is allowed. ``host`` is its Host header, and ``path`` is percent-decoded."""
        if self.reject_paths.search(path) or self.reject_methods.search(method):
            return False
        return bool(self.accept_paths.search(path) and self.accept_hosts.search(re.sub(r":\d+$", "", host)))


@cli.command()
@_filter("--accept-hosts", LOCAL_HOSTS, "the Host headers to accept")
@_filter("--accept-paths", "^.*", "the paths to accept")
@_filter("--reject-paths", SHELL_PATHS, "the paths to reject")
@_filter("--reject-methods", "^$", "the HTTP methods to reject")
def proxy(
    context: Context,
    port: int = cli.option("-p", "--port", default=8001, metavar="N", help="The port; default 8001, and 0 picks one."),
    address: str = cli.option("--address", default="127.0.0.1", help="The address to listen on; default 127.0.0.1."),
    disable_filter: bool = cli.option("--disable-filter", help="Accept all requests, which is dangerous."),
    **patterns: re.Pattern[str],
) -> None:
    """Serve the cluster's HTTP API on a local port until Ctrl-C. Any client of that port has your permissions."""
    if disable_filter:
        cli.echo("Warning: requests are not filtered, so any web page can use your credentials", err=True)
    rules = None if disable_filter else Filter(**patterns)
    asyncio.run(_serve(http_login(context), context.target().act_as, rules, address, port))


async def _serve(login: Login, act_as: ActAs, rules: Filter | None, address: str, port: int) -> None:
    async def handle(request: web.BaseRequest) -> web.StreamResponse:
        path = posixpath.normpath(request.path)  # as the HTTP client sends it
        is_path = request.raw_path.startswith("/")  # anything else would become a part of the server's address
        if not is_path or (rules and not rules.accepts(request.method, request.host, path)):
            return web.Response(status=403, text="Forbidden\n")
        try:
            if wants_upgrade(request):
                credentials = Credentials(login)
                headers = [*credentials.headers().items(), *act_as.headers()]
                return await tunnel(
                    request, login.server + request.raw_path, credentials.context(), None, None, headers
                )
            return await _forward(request, transport, act_as)
        except (errors.ApiError, OSError) as err:
            return web.Response(status=502, text=f"{err}\n")

    async with aclosing(AsyncTransport(login)) as transport:
        runner = web.ServerRunner(web.Server(handle, handler_cancellation=True), shutdown_timeout=0.1)
        await runner.setup()
        try:
            await web.TCPSite(runner, address, port).start()
            cli.echo("Starting to serve on {}:{}".format(*runner.addresses[0]))
            await asyncio.Event().wait()
        finally:
            await runner.cleanup()


async def _forward(request: web.BaseRequest, transport: AsyncTransport, act_as: ActAs) -> web.StreamResponse:
    others = [item for item in request.headers.items() if item[0].lower() not in NOT_COPIED | REPLACED]
    types = request.headers.get("Content-Type", JSON), request.headers.get("Accept", "*/*")
    body = await request.content.read()
    call = Call(request.method, request.raw_path, (), body, *types, [*others, *act_as.headers()], False)
    async with await transport.send(call, None) as upstream:
        headers = [item for item in upstream.headers.items() if item[0].lower() not in NOT_COPIED]
        response = web.StreamResponse(status=upstream.status, headers=headers)
        with suppress(aiohttp.ClientError, ConnectionError):  # either side has closed a watch
            await response.prepare(request)
            async for chunk in upstream.content.iter_any():
                await response.write(chunk)
    return response
