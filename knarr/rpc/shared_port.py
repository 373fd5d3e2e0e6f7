"""Serves gRPC and HTTP/1 on the same port, by inspecting the first bytes of each connection.

The HTTP/1 modules are loaded when the first such client connects, because most servers rarely have one.
"""

import asyncio
import socket
import ssl
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from knarr.linux.socket_owner import is_other_account
from knarr.rpc import http2
from knarr.rpc.client_trust import guard_http

if TYPE_CHECKING:
    from aiohttp import web

_HTTP2 = b"PRI "
"""The first bytes of an HTTP/2 connection (RFC 9113 §3.4). HTTP/1 has no such method."""

_FIRST_BYTES_TIMEOUT_S = 20.0
_STOP_TIMEOUT_S = 1.0

Load = Callable[[], "Callable[[], web.Server]"]
"""A callback that imports the HTTP/1 modules in a thread, and returns a factory to call on the event loop."""


class SharedServer(http2.Server):
    """A gRPC server that also serves HTTP/1 on the same ports.

    On a TLS port, gRPC clients must present a certificate even if the TLS context makes client certificates optional.
    HTTP/1 clients may omit the certificate in that case.

    A plaintext port does not authenticate its clients. If the server runs without root, a plaintext port on a loopback
    address therefore refuses connections from the host's other users.
    """

    application_protocols = ("http/1.1", "h2")  # gRPC clients offer h2 only; others offer both and get HTTP/1

    def __init__(self, load: Load, *limits: Any) -> None:
        """Create the server. ``limits`` are the arguments of ``http2.Server``."""
        super().__init__(*limits)
        self._load = load
        self._http: web.Server | None = None

    def new_protocol(self) -> asyncio.Protocol:
        """Create a protocol that detects whether a new connection uses gRPC or HTTP/1."""
        return _ProtocolDetector(super().new_protocol, lambda: self.tasks.submit(self._load_http(), name="load-http"))

    async def stop(self, grace: float | None) -> None:
        """Stop the gRPC server, and then the HTTP/1 server if it was started."""
        await super().stop(grace)
        if self._http is not None:
            await self._http.shutdown(_STOP_TIMEOUT_S)

    async def _load_http(self) -> asyncio.Protocol:
        if self._http is None:
            # In a thread, since it takes some 0.3 s and must not block other clients.
            make = await asyncio.get_running_loop().run_in_executor(None, self._load)
            if self._http is None:
                self._http = make()
                guard_http(self._http)
        return self._http()


class _ProtocolDetector(asyncio.Protocol):
    """Waits for a connection's first bytes, then passes it to the gRPC or the HTTP/1 protocol."""

    def __init__(
        self, grpc: Callable[[], asyncio.Protocol], http: Callable[[], asyncio.Task[asyncio.Protocol]]
    ) -> None:
        self._grpc = grpc
        self._http = http
        self._data = b""
        self._loop = asyncio.get_running_loop()
        self._loading: asyncio.Task[asyncio.Protocol] | None = None

    def connection_made(self, transport: Any) -> None:
        self._transport = transport
        self._timer = self._loop.call_later(_FIRST_BYTES_TIMEOUT_S, transport.abort)
        if _is_uninvited(transport):
            transport.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        self._timer.cancel()

    def data_received(self, data: bytes) -> None:
        self._data += data
        if self._loading is not None:
            return
        if self._data.startswith(_HTTP2):
            if _lacks_certificate(self._transport.get_extra_info("ssl_object")):
                self._transport.abort()
            else:
                self._hand_over(self._grpc())
        elif not _HTTP2.startswith(self._data):
            self._transport.pause_reading()
            self._loading = self._http()
            self._loading.add_done_callback(self._to_http)

    def _to_http(self, loading: asyncio.Task[asyncio.Protocol]) -> None:
        if loading.cancelled():
            self._transport.abort()
        elif not self._transport.is_closing():
            self._hand_over(loading.result())
            self._transport.resume_reading()

    def _hand_over(self, protocol: asyncio.Protocol) -> None:
        self._timer.cancel()
        self._transport.set_protocol(protocol)
        protocol.connection_made(self._transport)
        protocol.data_received(self._data)


def _is_uninvited(transport: asyncio.BaseTransport) -> bool:
    """Return whether this is a plaintext connection from another user of the host, which must be refused."""
    if transport.get_extra_info("ssl_object") or transport.get_extra_info("socket").family != socket.AF_INET:
        return False
    client = transport.get_extra_info("peername")
    return not client or is_other_account(client, transport.get_extra_info("sockname"))


def _lacks_certificate(ssl_object: ssl.SSLObject | None) -> bool:
    """Return whether the server asked for an optional client certificate and did not get one."""
    return (
        ssl_object is not None
        and ssl_object.context.verify_mode is ssl.CERT_OPTIONAL
        and not ssl_object.getpeercert(True)
    )
