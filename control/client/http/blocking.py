"""Sends HTTP requests that block the thread, for short commands without an event loop."""

import time
from collections.abc import AsyncGenerator
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection
from ssl import SSLContext
from typing import Any
from urllib.parse import urlsplit

from control.client.http.login import Credentials, Login
from control.client.http.messages import CHUNK_BYTES, Call, Reply, lost
from control.client.http.proxy import Proxy, proxy_for, route


class Blocking:
    """Sends requests over a connection of their own. ``connect_s``: how long to wait for it; None: as for answers."""

    def __init__(self, login: Login, connect_s: float | None = None) -> None:
        self._credentials, self.server, self._connect_s = Credentials(login), login.server, connect_s

    async def ask(self, call: Call, timeout_s: float | None) -> Reply:
        """Send a request and return the whole response. Raises ApiError."""
        connection, answer = self.send(call, timeout_s)
        try:
            body = answer.read()
        except (OSError, HTTPException) as err:
            raise lost(self.server, err) from err
        finally:
            connection.close()
        headers = answer.headers
        warnings, again = headers.get_all("Warning", []), headers.get("Retry-After", "")
        return Reply(answer.status, headers.get("Content-Type", ""), body, warnings, again)

    async def pause(self, time_s: float) -> None:
        """Let time pass."""
        time.sleep(time_s)  # noqa: ASYNC251 - there is no event loop

    def stream(self, call: Call, timeout_s: float | None) -> "Body":
        """Send a request and return its response, to be read as it comes."""
        return Body(self, call, timeout_s)

    async def aclose(self) -> None:
        """Nothing stays open."""

    def send(self, call: Call, timeout_s: float | None, is_first: bool = True) -> tuple[HTTPConnection, HTTPResponse]:
        """Send a request and return the connection, and the response once its headers are there. Raises ApiError."""
        proxy = proxy_for(self._credentials.login)
        try:
            given = {"User-Agent": "knarr", **self._credentials.headers()}
            context = self._credentials.context() if self.server.startswith("https:") else None
        except OSError as err:
            raise lost(self.server, err) from err
        try:
            connection = self._connect(context, proxy, timeout_s)
        except (OSError, HTTPException) as err:
            raise lost(route(self.server, proxy), err, is_unsent=True) from err
        try:
            connection.putrequest(call.method, urlsplit(self.server).path + call.target, skip_accept_encoding=True)
            for name, value in (*call.headers, *given.items(), ("Content-Length", str(len(call.body)))):
                connection.putheader(name, value)
            connection.endheaders(call.body)
            answer = connection.getresponse()
        except (OSError, HTTPException) as err:
            raise lost(self.server, err) from err
        if answer.status == 401 and is_first and self._credentials.forget():
            connection.close()
            return self.send(call, timeout_s, is_first=False)
        return connection, answer

    def _connect(self, context: SSLContext | None, proxy: Proxy | None, timeout_s: float | None) -> HTTPConnection:
        address = urlsplit(self.server)
        host, port = address.hostname or "", address.port or (443 if context else 80)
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
    """A socket that leads through the proxy to the server. Raises OSError."""
    from python_socks import ProxyError
    from python_socks.sync import v2

    try:
        return v2.Proxy(**proxy.tunnel()).connect(host, port, context, timeout_s).socket
    except ProxyError as err:
        raise ConnectionError(str(err)) from err


class Body:
    """A response that is read as it comes."""

    def __init__(self, carrier: Blocking, call: Call, timeout_s: float | None) -> None:
        self._carrier, self._call, self._timeout_s = carrier, call, timeout_s
        self._connection: HTTPConnection | None = None

    async def chunks(self) -> AsyncGenerator[bytes, None]:
        """Yield the bytes. Raises ApiError."""
        self._connection, answer = self._carrier.send(self._call, self._timeout_s)
        try:
            if answer.status >= 400:
                raise Reply(answer.status, answer.headers.get("Content-Type", ""), answer.read()).error()
            while chunk := answer.read1(CHUNK_BYTES):
                yield chunk
        except (OSError, HTTPException) as err:
            raise lost(self._carrier.server, err) from err

    def cancel(self) -> None:
        """End the response."""
        if self._connection is not None:
            self._connection.close()
