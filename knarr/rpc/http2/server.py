"""A gRPC server that implements the subset of ``grpc.aio.Server`` that knarr's services use."""

import asyncio
import ssl
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import grpc

from knarr.concurrency.tasks import TaskSet, race
from knarr.rpc.http2.connection import CONNECTION_WINDOW_BYTES, Connection
from knarr.rpc.http2.headers import Head
from knarr.rpc.http2.listeners import BACKLOG, Listener, listeners

_WINDOW_SLACK_BYTES = 64 * 1024


class _Details(NamedTuple):
    """An equivalent of ``grpc.HandlerCallDetails``, which is passed to handlers to look up a method."""

    method: str
    invocation_metadata: Any


class Server:
    """Serves gRPC calls with generic handlers. Create and use it on the event loop that runs it."""

    application_protocols: Sequence[str] = ("h2",)
    """The protocols offered to TLS clients (ALPN), best first."""

    def __init__(self, receive_bytes_max: int, keepalive_interval_s: float, keepalive_timeout_s: float) -> None:
        """Create a server with a limit on the size of request messages, and with keepalive pings for idle clients."""
        self.receive_bytes_max = receive_bytes_max
        self.stream_window_bytes = min(receive_bytes_max + _WINDOW_SLACK_BYTES, CONNECTION_WINDOW_BYTES)
        self.keepalive_interval_s = keepalive_interval_s
        self.keepalive_timeout_s = keepalive_timeout_s
        self.connections: set[Connection] = set()
        self.tasks = TaskSet()
        """The handlers that are running. A handler may still be cleaning up after its connection has closed."""
        self.handled: defaultdict[str, list[int]] = defaultdict(lambda: [0] * len(grpc.StatusCode))
        """The number of completed calls, by method and status code."""
        self.received_bytes = self.sent_bytes = 0
        """The total message bytes of all connections that have closed."""
        self._generic: list[Any] = []
        self.handlers_by_path: dict[str, Any] = {}
        """A cache of method handlers, keyed by request path."""
        self._bound: list[tuple[Listener, ssl.SSLContext | None]] = []
        self._listening: list[asyncio.Server] = []
        self._all_closed = asyncio.Event()

    # -- grpc.aio.Server -----------------------------------------------------------------------------------------

    def add_generic_rpc_handlers(self, handlers: Iterable[Mapping[str, grpc.RpcMethodHandler]]) -> None:
        """Register the handlers of gRPC services."""
        self._generic += handlers

    def add_registered_method_handlers(self, service: str, handlers: Mapping[str, grpc.RpcMethodHandler]) -> None:
        """Do nothing. Generated code calls this, but also registers the same methods as generic handlers."""

    def add_insecure_port(self, address: str) -> int:
        """Bind an address for plaintext connections, and return the port. Raises RuntimeError if that fails."""
        return self._bind(address, None)

    def add_secure_port(self, address: str, credentials: ssl.SSLContext) -> int:
        """Bind an address for TLS connections, and return the port. Raises RuntimeError if that fails."""
        return self._bind(address, credentials)

    async def start(self) -> None:
        """Accept connections."""
        loop = asyncio.get_running_loop()
        for bound, context in self._bound:
            create = loop.create_unix_server if bound.path else loop.create_server
            self._listening.append(await create(self.new_protocol, sock=bound.socket, ssl=context, backlog=BACKLOG))

    async def stop(self, grace: float | None) -> None:
        """Shut down the server. Running calls get ``grace`` seconds to finish before they are canceled."""
        for listening in self._listening:
            listening.close()
        for bound, _ in self._bound:
            bound.unlink()
        for connection in list(self.connections):
            connection.drain()
        await self._until_closed(grace or 0)
        for connection in list(self.connections):
            connection.cancel_calls()
        await self._until_closed(1.0)
        for connection in list(self.connections):
            connection.close()
        await self._until_closed(1.0)
        await self.tasks.close()

    # -- for connections -----------------------------------------------------------------------------------------

    def new_protocol(self) -> asyncio.Protocol:
        """Create the protocol of a new connection."""
        return Connection(self)

    def find(self, head: Head) -> grpc.RpcMethodHandler | None:
        """Return the handler of a method, or None."""
        details = _Details(head.path, head.metadata)
        handler = next((match for generic in self._generic if (match := generic.service(details))), None)
        if handler is not None:
            self.handlers_by_path[head.path] = handler
        return handler

    def note_closed(self, connection: Connection) -> None:
        """Add a closed connection's traffic to the totals, and wake ``stop`` if it was the last connection."""
        received, sent = connection.traffic()
        self.received_bytes += received
        self.sent_bytes += sent
        if not self.connections:
            self._all_closed.set()

    # -- for metrics ---------------------------------------------------------------------------------------------

    def in_flight(self) -> Counter[str]:
        """Return the number of running calls, by method."""
        return Counter(method for connection in self.connections for method in connection.in_flight())

    def traffic(self) -> tuple[int, int]:
        """Return the bytes of messages received and sent."""
        totals = [(self.received_bytes, self.sent_bytes), *(connection.traffic() for connection in self.connections)]
        return sum(received for received, _ in totals), sum(sent for _, sent in totals)

    # -- internal ------------------------------------------------------------------------------------------------

    async def _until_closed(self, timeout_s: float) -> None:
        if self.connections:
            self._all_closed.clear()
            await race(self._all_closed.wait(), asyncio.sleep(timeout_s))

    def _bind(self, address: str, context: ssl.SSLContext | None) -> int:
        try:
            sockets = listeners(address)
        except (OSError, ValueError) as err:
            raise RuntimeError(f"cannot bind {address}: {err}") from err
        if context is not None:
            context.set_alpn_protocols(list(self.application_protocols))
        self._bound += [(listener, context) for listener in sockets]
        return sockets[0].port
