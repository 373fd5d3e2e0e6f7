"""Accept connections to the HTTP API, and enforce size and time limits on request headers and bodies."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from ssl import SSLContext
from typing import Any

from aiohttp import web

from knarr.control.api import errors
from knarr.control.apiserver.rest.responses import error_response
from knarr.network.cluster_addresses import addresses
from knarr.rpc.client_trust import guard_http

HEAD_S, BODY_S = 30.0, 60.0
"""The timeouts for receiving a request's headers and its body. The header timeout also applies to the TLS handshake."""
HEAD_BYTES_MAX = 1 << 20
BODY_BYTES_MAX = 3 << 20
HEADERS_MAX, PARAMETERS_MAX, SEGMENTS_MAX = 32_768, 10_000, 256
"""The maximum numbers of headers, query parameters and path segments. aiohttp routes paths with many segments slowly.
"""


class _Connection(web.RequestHandler):
    """An HTTP connection that closes if a request's headers are too large or arrive too slowly.

    aiohttp's own timeout is not used for this, because it would also close idle keep-alive connections.
    """

    def __init__(self, server: web.Server) -> None:
        sizes = {"max_line_size": HEAD_BYTES_MAX, "max_field_size": HEAD_BYTES_MAX, "max_headers": HEADERS_MAX}
        super().__init__(server, loop=asyncio.get_running_loop(), access_log=None, **sizes)  # type: ignore[arg-type]
        self._closing: asyncio.TimerHandle | None = None
        self._head_bytes = 0
        self._is_handling = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._await_head()

    def data_received(self, data: bytes) -> None:
        if data and not self._is_handling:
            self._await_head()
            self._head_bytes += len(data)
        if self._head_bytes > HEAD_BYTES_MAX + 2 * BODY_BYTES_MAX:  # bodies may come before the handler begins
            self.force_close()
        else:
            super().data_received(data)

    def connection_lost(self, exc: BaseException | None) -> None:
        self.set_handling(False)
        super().connection_lost(exc)

    def set_handling(self, is_handling: bool) -> None:
        """Record whether a handler is running, and reset the header timeout and byte count."""
        if self._closing is not None:
            self._closing.cancel()
        self._is_handling = is_handling
        self._closing = None
        self._head_bytes = 0

    def _await_head(self) -> None:
        if self._closing is None:
            self._closing = asyncio.get_running_loop().call_later(HEAD_S, self.force_close)


async def _handle(handler: Callable[[Any], Awaitable[web.StreamResponse]], request: Any) -> web.StreamResponse:
    """Check the URL's size limits, and then call the request handler."""
    path, _, query = request.raw_path.partition("?")
    request.protocol.set_handling(True)
    try:
        if path.count("/") > SEGMENTS_MAX or query.count("&") >= PARAMETERS_MAX:
            message = f"a URL may have {SEGMENTS_MAX} segments in its path, and {PARAMETERS_MAX} parameters"
            return error_response(errors.BadRequest(message))
        return await handler(request)
    finally:
        request.protocol.set_handling(False)


async def body_of(request: web.Request) -> bytes:
    """Read a request's body. Raises TooLarge or Timeout if it exceeds the size or time limit."""
    try:
        async with asyncio.timeout(BODY_S):
            return await request.read()
    except web.HTTPRequestEntityTooLarge as err:
        raise errors.TooLarge(f"Request entity too large: limit is {BODY_BYTES_MAX}") from err
    except TimeoutError as err:
        raise errors.Timeout(f"the body of the request did not arrive within {BODY_S:g} s") from err


@asynccontextmanager
async def serving(app: web.Application, listen: str, tls: SSLContext | None) -> AsyncIterator[None]:
    """Serve ``app`` on ``listen`` (``host:port,...``) within the block. Raises OSError."""
    runner = web.AppRunner(app, shutdown_timeout=2.0, handler_cancellation=True)
    await runner.setup()
    server = runner.server
    loop = asyncio.get_running_loop()
    assert server is not None
    guard_http(server, lambda reason: error_response(errors.Unauthorized(reason)))
    server.request_handler = partial(_handle, server.request_handler)
    async with AsyncExitStack() as stack:
        stack.push_async_callback(runner.cleanup)
        for address in listen.split(","):
            host, _, port = address.rpartition(":")
            listener = await loop.create_server(
                lambda: _Connection(server),
                addresses().to_bind(host.strip("[]")),
                int(port),
                backlog=128,
                ssl=tls,
                ssl_handshake_timeout=HEAD_S if tls else None,
            )
            stack.callback(listener.close)
        yield
