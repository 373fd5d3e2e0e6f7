"""A blocking HTTP transport, for short commands without an event loop."""

import time
from collections.abc import AsyncGenerator
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection
from ssl import SSLContext
from typing import Any
from urllib.parse import urlsplit

lazy from python_socks import ProxyError
lazy from python_socks.sync import v2

from knarr.concurrency.timeouts import finite_or_none
from knarr.control.client.http.login import Credentials, Login
from knarr.control.client.http.messages import CHUNK_BYTES, Call, Reply, connection_error
from knarr.control.client.http.proxy import Proxy, proxy_for, route_error


class BlockingTransport:
    """Opens a connection per request. ``connect_s`` is the connect timeout; if None, the request timeout applies."""

    def __init__(self, login: Login, connect_s: float | None = None) -> None:
        self._credentials = Credentials(login)
        self.server = login.server
        self._connect_s = connect_s

    async def request(self, call: Call, timeout_s: float | None) -> Reply:
        """Send a request and return the whole response. Raises ApiError."""
        connection, response = self.send(call, timeout_s)
        try:
            body = response.read()
        except (OSError, HTTPException) as err:
            raise connection_error(self.server, err) from err
        finally:
            connection.close()
        headers = response.headers
        warnings = headers.get_all("Warning", [])
        retry_after = headers.get("Retry-After", "")
        return Reply(response.status, headers.get("Content-Type", ""), body, warnings, retry_after)

    async def pause(self, time_s: float) -> None:
        """Sleep for ``time_s`` seconds."""
        time.sleep(time_s)  # noqa: ASYNC251 - there is no event loop

    def stream(self, call: Call, timeout_s: float | None) -> Body:
        """Send a request and return its response as a stream."""
        return Body(self, call, timeout_s)

    async def aclose(self) -> None:
        """Do nothing: no connections are kept open."""

    def send(self, call: Call, timeout_s: float | None, is_first: bool = True) -> tuple[HTTPConnection, HTTPResponse]:
        """Send a request. Returns the connection and the response once the headers have arrived. Raises ApiError."""
        proxy = proxy_for(self._credentials.login)
        try:
            headers = {"User-Agent": "knarr", **self._credentials.headers()}
            context = self._credentials.context() if self.server.startswith("https:") else None
        except OSError as err:
            raise connection_error(self.server, err) from err
        try:
            connection = self._connect(context, proxy, timeout_s)
        except (OSError, HTTPException) as err:
            raise route_error(self.server, proxy, err, is_unsent=True) from err
        try:
            connection.putrequest(call.method, urlsplit(self.server).path + call.target, skip_accept_encoding=True)
            for name, value in (*call.headers, *headers.items(), ("Content-Length", str(len(call.body)))):
                connection.putheader(name, value)
            connection.endheaders(call.body)
            response = connection.getresponse()
        except (OSError, HTTPException) as err:
            connection.close()
            raise connection_error(self.server, err) from err
        if response.status == 401 and is_first and self._credentials.forget():
            connection.close()
            return self.send(call, timeout_s, is_first=False)
        return connection, response

    def _connect(self, context: SSLContext | None, proxy: Proxy | None, timeout_s: float | None) -> HTTPConnection:
        address = urlsplit(self.server)
        host, port = address.hostname or "", address.port or (443 if context else 80)
        timeout_s = finite_or_none(timeout_s)
        connect_s = self._connect_s if timeout_s is None else min(timeout_s, self._connect_s or timeout_s)
        if context:
            connection: HTTPConnection = HTTPSConnection(host, port, timeout=connect_s, context=context)
        else:
            connection = HTTPConnection(host, port, timeout=connect_s)
        if proxy:
            connection.sock = _tunnel(proxy, host, port, context, connect_s)
        else:
            connection.connect()
        connection.sock.settimeout(timeout_s)
        return connection


def _tunnel(proxy: Proxy, host: str, port: int, context: SSLContext | None, timeout_s: float | None) -> Any:
    """Connect to the server through the proxy, and return a socket or socket-like object. Raises OSError."""
    try:
        return v2.Proxy(**proxy.tunnel()).connect(host, port, context, timeout_s).socket
    except ProxyError as err:
        raise ConnectionError(str(err)) from err


class Body:
    """A streamed response body."""

    def __init__(self, transport: BlockingTransport, call: Call, timeout_s: float | None) -> None:
        self._transport = transport
        self._call = call
        self._timeout_s = timeout_s
        self._connection: HTTPConnection | None = None

    async def chunks(self) -> AsyncGenerator[bytes]:
        """Send the request, and yield the response body in chunks. Raises ApiError."""
        self._connection, response = self._transport.send(self._call, self._timeout_s)
        try:
            if response.status >= 400:
                raise Reply(response.status, response.headers.get("Content-Type", ""), response.read()).error()
            while chunk := response.read1(CHUNK_BYTES):
                yield chunk
        except (OSError, HTTPException) as err:
            raise connection_error(self._transport.server, err) from err
        finally:
            response.close()
            self.cancel()

    def cancel(self) -> None:
        """Close the response."""
        if self._connection is not None:
            self._connection.close()
