"""An asynchronous HTTP transport, based on aiohttp."""

import asyncio
import time
from collections.abc import AsyncGenerator, Sequence
from contextlib import suppress
from socket import IPPROTO_TCP, SO_KEEPALIVE, SOL_SOCKET
from typing import Any

import aiohttp
from aiohttp_socks import ProxyConnectionError, ProxyConnector, ProxyError, ProxyTimeoutError

from knarr.control.api.errors import ApiError, InternalError
from knarr.control.client.http.login import Credentials, Login
from knarr.control.client.http.messages import CHUNK_BYTES, Call, Reply, connection_error
from knarr.control.client.http.proxy import Proxy, proxy_for, route_error
from knarr.installation import portable
from knarr.network.http_client import create_session

CHECK_S = 60.0
"""How often the client certificate file is checked for changes, in seconds."""
KEEPALIVE = portable.keepalive_options(idle_s=15, interval_s=5, probes=6)
PROXY_ERRORS = (ProxyError, ProxyConnectionError, ProxyTimeoutError)


class AsyncTransport:
    """Sends requests with aiohttp and reuses connections. ``connect_s`` is the connect timeout.

    When the client certificate file changes, new requests use the new certificate. Active streams continue.
    """

    def __init__(self, login: Login, connect_s: float | None = None) -> None:
        self._credentials = Credentials(login)
        self.server = login.server
        self._connect_s = connect_s
        self._session: aiohttp.ClientSession | None = None
        self._proxy: Proxy | None = None
        self._old_sessions: list[aiohttp.ClientSession] = []
        self._written_at = 0
        self._check_at = 0.0
        self._opening = asyncio.Lock()

    async def request(self, call: Call, timeout_s: float | None) -> Reply:
        """Send a request and return the whole response. Raises ApiError."""
        response = await self.send(call, timeout_s)
        try:
            body = await response.read()
        except (aiohttp.ClientError, OSError) as err:
            raise connection_error(self.server, err) from err
        finally:
            response.release()
        headers = response.headers
        warnings = headers.getall("Warning", [])
        retry_after = headers.get("Retry-After", "")
        return Reply(response.status, headers.get("Content-Type", ""), body, warnings, retry_after)

    async def pause(self, time_s: float) -> None:
        """Sleep for ``time_s`` seconds."""
        await asyncio.sleep(time_s)

    def stream(self, call: Call, timeout_s: float | None) -> Body:
        """Send a request and return its response as a stream."""
        return Body(self, call, timeout_s)

    async def aclose(self) -> None:
        """Close all connections."""
        for session in (*self._old_sessions, *([self._session] if self._session is not None else [])):
            await session.close()
        self._old_sessions.clear()

    async def send(self, call: Call, timeout_s: float | None, is_first: bool = True) -> aiohttp.ClientResponse:
        """Send a request and return the response once its headers have arrived. Raises ApiError."""
        limit = aiohttp.ClientTimeout(total=timeout_s, sock_connect=self._connect_s)
        try:
            session = await self._get_session()
            written_at = self._written_at
            headers = await asyncio.to_thread(self._credentials.headers)
            response = await session.request(
                call.method,
                self.server + call.target,
                data=call.body or None,
                headers=[*call.headers, *headers.items()],
                timeout=limit,
                allow_redirects=call.follows_redirects,
            )
        except (aiohttp.ClientError, OSError) as err:
            is_unsent = isinstance(err, aiohttp.ClientConnectorError | aiohttp.ConnectionTimeoutError)
            raise route_error(self.server, self._proxy, err, is_unsent) from err
        except PROXY_ERRORS as err:
            raise route_error(self.server, self._proxy, err, is_unsent=True) from err
        if response.status == 401 and is_first and self._credentials.written_at() not in (0, written_at):
            response.close()  # the certificate may have expired, and its file has a new one
            self._check_at = 0.0
            return await self.send(call, timeout_s, is_first=False)
        if response.status == 401 and is_first and self._credentials.forget():
            response.close()
            await self.aclose()
            self._session = None
            return await self.send(call, timeout_s, is_first=False)
        return response

    def ws_connect(self, target: str, **options: Any) -> _Socket:
        """Open a WebSocket, like aiohttp's ClientSession. The option ``metadata`` holds additional headers."""
        return _Socket(self, target, options)

    async def open_socket(self, target: str, options: dict[str, Any]) -> aiohttp.ClientWebSocketResponse:
        """Open a WebSocket with the user's credentials. Raises ApiError."""
        session = await self._get_session()
        headers = await asyncio.to_thread(self._credentials.headers)
        metadata: Sequence[tuple[str, str]] = options.pop("metadata", ())
        arguments = {**options, "ssl": True, "headers": [*metadata, *headers.items()]}
        try:
            socket: aiohttp.ClientWebSocketResponse = await session.ws_connect(self.server + target, **arguments)
            return socket
        except aiohttp.WSServerHandshakeError as err:
            kinds = {cls.code: cls for cls in reversed(ApiError.subclasses.values())}
            raise kinds.get(err.status, InternalError)(f"the stream was refused: {err.status} {err.message}") from err
        except (aiohttp.ClientError, OSError, *PROXY_ERRORS) as err:
            raise route_error(self.server, self._proxy, err) from err

    async def _get_session(self) -> aiohttp.ClientSession:
        async with self._opening:
            is_outdated = self._credentials.is_context_outdated()
            if self._session is not None and time.monotonic() >= self._check_at:
                self._check_at = time.monotonic() + CHECK_S
                is_outdated |= self._credentials.written_at() not in (0, self._written_at)
            if self._session is not None and is_outdated:
                self._old_sessions.append(self._session)
                self._session = None
            if self._session is None:
                self._written_at = self._credentials.written_at()
                self._check_at = time.monotonic() + CHECK_S
                is_tls = self.server.startswith("https:")
                context = await asyncio.to_thread(self._credentials.context) if is_tls else True
                if proxy := proxy_for(self._credentials.login):
                    connector: aiohttp.TCPConnector = ProxyConnector(**proxy.tunnel(), limit=0, ssl=context)
                else:
                    connector = aiohttp.TCPConnector(limit=0, ssl=context)
                # With trust_env, aiohttp would send the logins in ~/.netrc to the server.
                self._session = create_session(connector=connector)
                self._proxy = proxy
            return self._session


class _Socket:
    """An async context manager that opens a WebSocket."""

    def __init__(self, transport: AsyncTransport, target: str, options: dict[str, Any]) -> None:
        self._transport = transport
        self._target = target
        self._options = options

    async def __aenter__(self) -> aiohttp.ClientWebSocketResponse:
        self._socket = await self._transport.open_socket(self._target, self._options)
        return self._socket

    async def __aexit__(self, *reason: object) -> None:
        await self._socket.close()


def _enable_keepalive(response: aiohttp.ClientResponse) -> None:
    """Enable TCP keepalive, so that an idle watch notices when the server's host goes down."""
    transport = response.connection.transport if response.connection else None
    if transport is not None and (connection := transport.get_extra_info("socket")) is not None:
        with suppress(OSError):  # it is closed already
            connection.setsockopt(SOL_SOCKET, SO_KEEPALIVE, 1)
            for option, value in KEEPALIVE.items():
                connection.setsockopt(IPPROTO_TCP, option, value)


class Body:
    """A streamed response body."""

    def __init__(self, transport: AsyncTransport, call: Call, timeout_s: float | None) -> None:
        self._transport = transport
        self._call = call
        self._timeout_s = timeout_s
        self._response: aiohttp.ClientResponse | None = None

    async def chunks(self) -> AsyncGenerator[bytes]:
        """Send the request, and yield the response body in chunks. Raises ApiError."""
        self._response = response = await self._transport.send(self._call, self._timeout_s)
        try:
            if response.status >= 400:
                raise Reply(response.status, response.headers.get("Content-Type", ""), await response.read()).error()
            _enable_keepalive(response)
            async for chunk in response.content.iter_chunked(CHUNK_BYTES):
                yield chunk
        except (aiohttp.ClientError, OSError) as err:
            raise connection_error(self._transport.server, err) from err

    def cancel(self) -> None:
        """Close the response."""
        if self._response is not None:
            self._response.close()
