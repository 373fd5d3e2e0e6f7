"""Decides for each request whether the client certificate of its connection is still trusted.

TLS verifies a certificate once, but connections and resumed sessions outlive certificates and their CAs. A verdict
holds while the CA bundle is unchanged and the time is within the validity of the whole chain, so a request usually
costs three comparisons. Otherwise the chain is verified again.

| server | checks | a rejected client gets |
| --- | --- | --- |
| HTTP/1 (``guard_http``) | each request | status 401 |
| gRPC | all received data, since one stream can carry many requests | GOAWAY, after which it may repeat its call |
| the engine's TCP port | all received data | no response |

The server then closes the connection, so that a client with a renewed certificate presents that one.
A running session, such as an exec or a port forward, is authenticated only when it starts, and continues.
"""

import ssl
import time
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from aiohttp import web


class ClientChain:
    """The certificates that a client has presented, and the conditions of their last successful verification. Pure."""

    def __init__(self, presented: Sequence[bytes]) -> None:
        """``presented`` is in DER, and begins with the client's own certificate."""
        self.presented = presented
        self._bundle: bytes | None = None
        self._start_s = 0.0
        self._end_s = 0.0

    def record_verified(self, bundle: bytes, periods: Sequence[tuple[float, float]]) -> None:
        """Record that a chain leads to the PEM bundle. ``periods`` has the validity of each of its certificates."""
        self._bundle = bundle
        self._start_s = max(start for start, _ in periods)
        self._end_s = min(end for _, end in periods)

    def rejection(self, bundle: bytes, now_s: float) -> str:
        """The reason why the client is not trusted with these CAs at this time; empty if it is."""
        if self._start_s <= now_s <= self._end_s and bundle == self._bundle:
            return ""
        from knarr.rpc.x509.certificate import read_bundle  # imported here: most servers never get this far
        from knarr.rpc.x509.chains import CLIENT_AUTH, UntrustedError, verify

        try:
            chain = verify(self.presented, read_bundle(bundle), datetime.fromtimestamp(now_s, UTC), CLIENT_AUTH)
        except UntrustedError as err:
            return f"the client certificate is no longer trusted ({err}): reconnect with a valid one"
        periods = [(member.not_before.timestamp(), member.not_after.timestamp()) for member in chain]
        self.record_verified(bundle, periods)
        return ""


class ServerConnection(ssl.SSLObject):
    """The server's end of a TLS connection. ``ReloadingServerContext`` creates it, and sets the two functions."""

    find_chain: Callable[[ssl.SSLObject], ClientChain | None]
    current_bundle: Callable[[], bytes]
    chain: ClientChain | None = None

    def do_handshake(self) -> None:
        """See ssl."""
        super().do_handshake()
        self.chain = self.find_chain(self)


def rejection_of(connection: ssl.SSLObject | None) -> str:
    """The reason why the client's certificate is not trusted now. Empty if it is, or if the client has sent none."""
    if not isinstance(connection, ServerConnection) or connection.chain is None:
        return ""
    return connection.chain.rejection(connection.current_bundle(), time.time())


def guard_http(server: "web.Server", unauthorized: "Callable[[str], web.Response] | None" = None) -> None:
    """Check each request before its handler runs. ``unauthorized`` formats a reason, by default as plain text."""
    from aiohttp import web

    handler = server.request_handler

    async def handle(request: Any) -> web.StreamResponse:
        transport = request.transport
        reason = rejection_of(transport.get_extra_info("ssl_object")) if transport else "the client has disconnected"
        if not reason:
            return await handler(request)
        response = unauthorized(reason) if unauthorized else web.Response(status=401, text=f"{reason}\n")
        response.force_close()
        return response

    server.request_handler = handle
