"""Checks on each request that the connection's client certificate is still trusted.

TLS verifies a certificate only once, but connections and resumed sessions can outlive the certificate or its CA. A
successful verification is cached until the CA bundle changes or a certificate in the chain expires.

- HTTP/1 servers check each request (``guard_http``), and reject it with status 401.
- gRPC servers check whenever data arrives, since one stream can carry many requests. They reject with GOAWAY, after
  which the client may retry its call.
- The Docker engine's TCP port also checks whenever data arrives, and sends no response.

The server then closes the connection, so that the client can reconnect with a renewed certificate.
"""

import ssl
import time
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from typing import Any

lazy from aiohttp import web

lazy from knarr.rpc.malformed_http import reject_malformed
lazy from knarr.rpc.x509.certificate import read_bundle
lazy from knarr.rpc.x509.chains import CLIENT_AUTH, UntrustedError, verify


class ClientChain:
    """A client's certificate chain, with the cached result of its last successful verification."""

    def __init__(self, presented: Sequence[bytes]) -> None:
        """Store the DER certificates that the client presented, starting with its own."""
        self.presented = presented
        self._bundle: bytes | None = None
        self._start_s = 0.0
        self._end_s = 0.0

    def record_verified(self, bundle: bytes, periods: Sequence[tuple[float, float]]) -> None:
        """Record a successful verification against ``bundle``. ``periods`` lists each certificate's validity period."""
        self._bundle = bundle
        self._start_s = max(start for start, _ in periods)
        self._end_s = min(end for _, end in periods)

    def rejection(self, bundle: bytes, now_s: float) -> str:
        """Return the reason why the chain is untrusted at ``now_s``, or an empty string if it is trusted."""
        if self._start_s <= now_s <= self._end_s and bundle == self._bundle:
            return ""
        try:
            chain = verify(self.presented, read_bundle(bundle), datetime.fromtimestamp(now_s, UTC), CLIENT_AUTH)
        except UntrustedError as err:
            return f"the client certificate is no longer trusted ({err}): reconnect with a valid one"
        periods = [(member.not_before.timestamp(), member.not_after.timestamp()) for member in chain]
        self.record_verified(bundle, periods)
        return ""


class ServerConnection(ssl.SSLObject):
    """A server-side TLS connection that remembers the client's certificate chain for later checks.

    ``ReloadingServerContext`` creates it and sets its two callbacks.
    """

    find_chain: Callable[[ssl.SSLObject], ClientChain | None]
    current_bundle: Callable[[], bytes]
    chain: ClientChain | None = None

    def do_handshake(self) -> None:
        """Perform the TLS handshake, and then record the client's certificate chain."""
        super().do_handshake()
        self.chain = self.find_chain(self)


def rejection_of(connection: ssl.SSLObject | None) -> str:
    """Return why the client's certificate is no longer trusted, or an empty string if it is trusted or absent."""
    if not isinstance(connection, ServerConnection) or connection.chain is None:
        return ""
    return connection.chain.rejection(connection.current_bundle(), time.time())


def guard_http(server: web.Server, unauthorized: Callable[[str], web.Response] | None = None) -> None:
    """Make an aiohttp server reject malformed requests, and those whose client certificate is no longer trusted.

    ``unauthorized`` builds the response from the reason. The default is a plain-text 401.
    """
    reject_malformed(server)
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
