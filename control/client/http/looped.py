"""Sends HTTP requests on an event loop, with aiohttp."""

import asyncio
import time
from collections.abc import AsyncGenerator, Sequence
from typing import Any

import aiohttp
from aiohttp_socks import ProxyConnectionError, ProxyConnector, ProxyError, ProxyTimeoutError

from control.api.errors import ApiError, InternalError
from control.client.http.login import Credentials, Login
from control.client.http.messages import CHUNK_BYTES, Call, Reply, lost
from control.client.http.proxy import Proxy, proxy_for, route

CHECK_S = 60.0
"""How often the client's certificate is looked at, seconds."""
PROXY_ERRORS = (ProxyError, ProxyConnectionError, ProxyTimeoutError)


class Looped:
    """Sends requests with aiohttp. Connections stay open for the next ones. ``connect_s``: how long to wait for one.

    When the file of the client's certificate changes, new requests use the new one. Running streams go on.
    """

    def __init__(self, login: Login, connect_s: float | None = None) -> None:
        self._credentials, self.server, self._connect_s = Credentials(login), login.server, connect_s
        self._session: aiohttp.ClientSession | None = None
        self._proxy: Proxy | None = None
        self._former: list[aiohttp.ClientSession] = []
        self._written_at, self._check_at = 0, 0.0
        self._opening = asyncio.Lock()

    async def ask(self, call: Call, timeout_s: float | None) -> Reply:
        """Send a request and return the whole response. Raises ApiError."""
        answer = await self.send(call, timeout_s)
        try:
            body = await answer.read()
        except (aiohttp.ClientError, OSError) as err:
            raise lost(self.server, err) from err
        finally:
            answer.release()
        headers = answer.headers
        warnings, again = headers.getall("Warning", []), headers.get("Retry-After", "")
        return Reply(answer.status, headers.get("Content-Type", ""), body, warnings, again)

    async def pause(self, time_s: float) -> None:
        """Let time pass."""
        await asyncio.sleep(time_s)

    def stream(self, call: Call, timeout_s: float | None) -> "Body":
        """Send a request and return its response, to be read as it comes."""
        return Body(self, call, timeout_s)

    async def aclose(self) -> None:
        """Close all connections."""
        for session in (*self._former, *([self._session] if self._session is not None else [])):
            await session.close()
        self._former.clear()

    async def send(self, call: Call, timeout_s: float | None, is_first: bool = True) -> aiohttp.ClientResponse:
        """Send a request and return the response once its headers are there. Raises ApiError."""
        limit = aiohttp.ClientTimeout(total=timeout_s, sock_connect=self._connect_s)
        try:
            session, headers = await self._opened(), await asyncio.to_thread(self._credentials.headers)
            answer = await session.request(
                call.method,
                self.server + call.target,
                data=call.body or None,
                headers=[*call.headers, *headers.items()],
                timeout=limit,
            )
        except (aiohttp.ClientError, OSError) as err:
            is_unsent = isinstance(err, aiohttp.ClientConnectorError | aiohttp.ConnectionTimeoutError)
            raise lost(route(self.server, self._proxy), err, is_unsent) from err
        except PROXY_ERRORS as err:
            raise lost(route(self.server, self._proxy), err, is_unsent=True) from err
        if answer.status == 401 and is_first and self._credentials.forget():
            answer.close()
            await self.aclose()
            self._session = None
            return await self.send(call, timeout_s, is_first=False)
        return answer

    def ws_connect(self, target: str, **options: Any) -> "_Socket":
        """Open a WebSocket, like aiohttp's ClientSession. ``metadata``: further headers."""
        return _Socket(self, target, options)

    async def open_socket(self, target: str, options: dict[str, Any]) -> aiohttp.ClientWebSocketResponse:
        """Open a WebSocket with the user's credentials. Raises ApiError."""
        session = await self._opened()
        headers = await asyncio.to_thread(self._credentials.headers)
        metadata: Sequence[tuple[str, str]] = options.pop("metadata", ())
        given = {**options, "ssl": True, "headers": [*metadata, *headers.items()]}
        try:
            return await session.ws_connect(self.server + target, **given)
        except aiohttp.WSServerHandshakeError as err:
            kinds = {each.code: each for each in reversed(ApiError.subclasses.values())}
            raise kinds.get(err.status, InternalError)(f"the stream was refused: {err.status} {err.message}") from err
        except (aiohttp.ClientError, OSError, *PROXY_ERRORS) as err:
            raise lost(route(self.server, self._proxy), err) from err

    async def _opened(self) -> aiohttp.ClientSession:
        async with self._opening:
            if self._session is not None and time.monotonic() >= self._check_at:
                self._check_at = time.monotonic() + CHECK_S
                if self._credentials.written_at() not in (0, self._written_at):
                    self._former.append(self._session)
                    self._session = None
            if self._session is None:
                self._written_at, self._check_at = self._credentials.written_at(), time.monotonic() + CHECK_S
                is_tls = self.server.startswith("https:")
                context = await asyncio.to_thread(self._credentials.context) if is_tls else True
                if proxy := proxy_for(self._credentials.login):
                    connector: aiohttp.TCPConnector = ProxyConnector(**proxy.tunnel(), limit=0, ssl=context)
                else:
                    connector = aiohttp.TCPConnector(limit=0, ssl=context)
                # With trust_env, aiohttp would send the logins in ~/.netrc to the server.
                self._session, self._proxy = aiohttp.ClientSession(connector=connector), proxy
            return self._session


class _Socket:
    """An async context manager of a WebSocket."""

    def __init__(self, carrier: Looped, target: str, options: dict[str, Any]) -> None:
        self._carrier, self._target, self._options = carrier, target, options

    async def __aenter__(self) -> aiohttp.ClientWebSocketResponse:
        self._socket = await self._carrier.open_socket(self._target, self._options)
        return self._socket

    async def __aexit__(self, *reason: object) -> None:
        await self._socket.close()


class Body:
    """A response that is read as it comes."""

    def __init__(self, carrier: Looped, call: Call, timeout_s: float | None) -> None:
        self._carrier, self._call, self._timeout_s = carrier, call, timeout_s
        self._answer: aiohttp.ClientResponse | None = None

    async def chunks(self) -> AsyncGenerator[bytes, None]:
        """Yield the bytes. Raises ApiError."""
        self._answer = answer = await self._carrier.send(self._call, self._timeout_s)
        try:
            if answer.status >= 400:
                raise Reply(answer.status, answer.headers.get("Content-Type", ""), await answer.read()).error()
            async for chunk in answer.content.iter_chunked(CHUNK_BYTES):
                yield chunk
        except (aiohttp.ClientError, OSError) as err:
            raise lost(self._carrier.server, err) from err

    def cancel(self) -> None:
        """End the response."""
        if self._answer is not None:
            self._answer.close()
