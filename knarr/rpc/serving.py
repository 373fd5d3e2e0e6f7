"""The basics of every gRPC service: flags, logging, signals, TLS, and a server with health and reflection.

A service is a coroutine ``serve(...)`` that runs until it is canceled, so that several can share one process::

    async def serve(listen: str, tls: TLS | None) -> None:
        server = new_server()
        add_kv(KV(), server)
        async with running(server, [listen], tls, services=["etcdserverpb.KV"]):
            await asyncio.Event().wait()

Its ``main`` is ``run(serve(...))``. SIGTERM or SIGINT cancels the service; running calls may finish, and the process
exits with 0.
"""

import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any

import grpc
lazy from grpc_health.v1 import health, health_pb2, health_pb2_grpc
lazy from grpc_reflection.v1alpha import reflection, reflection_pb2

from knarr.processes.process import DRAIN_S, add_flags, configure_logging, require_root, run
from knarr.rpc.reloading_channel import ReloadingChannel
from knarr.rpc.targets import SocketAlias, target_of
from knarr.rpc.tls import TLS
lazy from knarr.rpc.health import HealthService
lazy from knarr.rpc.http2 import Server
lazy from knarr.rpc.shared_port import SharedServer

if TYPE_CHECKING:
    from knarr.rpc.shared_port import Load

__all__ = [
    "DRAIN_S",
    "ONE_OF_SEVERAL",
    "TLS",
    "AddressInUse",
    "add_flags",
    "configure_logging",
    "new_server",
    "open_channel",
    "require_root",
    "run",
    "running",
    "shared_server",
    "target_of",
    "unimplemented",
]

CHANNEL_OPTIONS: list[tuple[str, Any]] = [
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_send_message_length", -1),
    ("grpc.keepalive_time_ms", 30_000),
    ("grpc.keepalive_timeout_ms", 10_000),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 2_000),
    ("grpc.enable_http_proxy", 0),
]

UNIX_PING_INTERVAL_S = 310
"""The keepalive interval for Unix sockets. Go's gRPC servers require at least five minutes between pings."""
UNIX_SOCKET_OPTIONS: tuple[tuple[str, Any], ...] = (
    ("grpc.default_authority", "localhost"),
    ("grpc.keepalive_time_ms", UNIX_PING_INTERVAL_S * 1000),
)
"""The gRPC channel options for Unix sockets.

Go servers such as containerd disconnect clients that ping more than once in five minutes. Frequent pings are not needed
anyway, because the kernel reports when the server exits.
"""

CONNECT_TIMEOUT_MS, LOCAL_CONNECT_TIMEOUT_MS = 3_000, 20_000
"""The timeouts for one connection attempt to a remote or a local server, including the TLS handshake.

A local server gets more time, because the attempt fails at once if it is down, and retries would only slow it further.
"""

ONE_OF_SEVERAL: tuple[tuple[str, Any], ...] = (
    ("grpc.keepalive_time_ms", 1_000),
    ("grpc.keepalive_timeout_ms", 1_500),
    ("grpc.http2.ping_timeout_ms", 1_500),  # without it, a silent server is noticed only after a minute
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.min_reconnect_backoff_ms", CONNECT_TIMEOUT_MS),  # also for local servers
    ("grpc.max_reconnect_backoff_ms", 500),
)
"""The gRPC channel options for fast failover between servers. An unresponsive server is dropped after 2.5 s."""

REFLECTION = "grpc.reflection.v1alpha.ServerReflection"

RECEIVE_BYTES_MAX = 16 << 20
"""The largest message that a server accepts."""

KEEPALIVE_INTERVAL_S = 60.0
"""How long a client may be silent before the server sends it a PING."""

KEEPALIVE_TIMEOUT_S = 20.0
"""How long the client may take to acknowledge the PING before the server disconnects it and cancels its calls."""


def merge_options(*options: Sequence[tuple[str, Any]]) -> list[tuple[str, Any]]:
    """Merge lists of gRPC options so that the last value of each option wins. gRPC itself would use the first."""
    return [*{name: value for group in options for name, value in group}.items()]


def open_channel(
    address: str,
    tls: TLS | None = None,
    options: Sequence[tuple[str, Any]] = (),
    server_name: str | None = None,
    *,
    backoff: bool = True,
) -> grpc.aio.Channel:
    """Open a grpcio channel to ``address``, which the caller must close.

    If ``tls`` is given, the channel uses mutual TLS and picks up renewed certificates. ``server_name`` overrides the
    name that is expected in the server's certificate.

    If ``backoff`` is set, calls fail immediately for up to two seconds after a failed connection attempt. Otherwise
    each call tries to connect, so it reaches a server that has just restarted.
    """
    target = target_of(address)
    # grpcio parses the target as a URI, and then splits its path at commas, even if they were escaped.
    alias = SocketAlias(target.removeprefix("unix://"), avoided=",?#%") if target.startswith("unix://") else None
    if alias is not None and alias.is_open:
        target = f"unix://{alias.path}"
        # A descriptor's number is reused for other directories, so channels must not share connections by address.
        options = [*options, ("grpc.use_local_subchannel_pool", 1)]
    is_local = target.startswith(("unix:", "127.", "localhost:", "[::1]:"))
    timeout_ms = LOCAL_CONNECT_TIMEOUT_MS if is_local else CONNECT_TIMEOUT_MS
    # Despite its name, this option is the timeout of one attempt to connect.
    defaults = [
        ("grpc.min_reconnect_backoff_ms", timeout_ms),
        *(UNIX_SOCKET_OPTIONS if target.startswith("unix:") else ()),
        *(() if backoff else [("grpc.use_local_subchannel_pool", 1)]),  # or a new channel inherits the backoff
    ]
    merged = merge_options(CHANNEL_OPTIONS, defaults, options)
    if tls is not None and server_name is not None:
        merged.append(("grpc.ssl_target_name_override", server_name))

    def connect(credentials: grpc.ChannelCredentials | None) -> grpc.aio.Channel:
        if credentials is None:
            return grpc.aio.insecure_channel(target, merged)
        return grpc.aio.secure_channel(target, credentials, merged)

    channel: Any = connect(None) if tls is None and backoff else ReloadingChannel(tls, connect, backoff)
    if alias is not None and alias.is_open:
        weakref.finalize(channel, alias.close)
    return channel


def new_server() -> Server:
    """Create a gRPC server with knarr's standard message size limit and keepalive settings."""
    return Server(RECEIVE_BYTES_MAX, KEEPALIVE_INTERVAL_S, KEEPALIVE_TIMEOUT_S)


def shared_server(load: Load) -> SharedServer:
    """Create a gRPC server that also serves HTTP/1 on the same port.

    ``load`` sets up the HTTP/1 server on first use.
    """
    return SharedServer(load, RECEIVE_BYTES_MAX, KEEPALIVE_INTERVAL_S, KEEPALIVE_TIMEOUT_S)


class Reflection(grpc.GenericRpcHandler):  # type: ignore[misc]  # grpc has no type information
    """A gRPC server reflection handler. It is rarely used, so it loads on the first request to save memory."""

    def __init__(self, services: Sequence[str]) -> None:
        self._services = services
        self._handlers: dict[str, grpc.RpcMethodHandler] = {}

    def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler | None:
        """Return the handler for a reflection method, or None for any other method."""
        if not details.method.startswith(f"/{REFLECTION}/"):
            return None
        if not self._handlers:
            self._handlers = self._load()
        return self._handlers.get(details.method)

    def _load(self) -> dict[str, grpc.RpcMethodHandler]:
        handler = grpc.stream_stream_rpc_method_handler(
            reflection.aio.ReflectionServicer(self._services).ServerReflectionInfo,
            request_deserializer=reflection_pb2.ServerReflectionRequest.FromString,
            response_serializer=reflection_pb2.ServerReflectionResponse.SerializeToString,
        )
        return {f"/{REFLECTION}/ServerReflectionInfo": handler}


class AddressInUse(OSError):
    """The server cannot bind its listen address."""


@asynccontextmanager
async def running(
    server: grpc.aio.Server,
    listen: Iterable[str],
    tls: TLS | None = None,
    services: Sequence[str] = (),
    insecure: Iterable[str] = (),
    drain_s: float = DRAIN_S,
) -> AsyncIterator[health.aio.HealthServicer]:
    """Run a gRPC server for the duration of the block, and then shut it down gracefully. Raises AddressInUse.

    This adds health checking and reflection for ``services``. ``tls`` applies to the ``listen`` addresses, except for
    Unix sockets. The ``insecure`` addresses always use plaintext. Running calls get ``drain_s`` seconds to finish.
    """
    health_servicer = HealthService()
    health_pb2_grpc.add_HealthServicer_to_server(health_servicer, server)
    server.add_generic_rpc_handlers([Reflection([*services, health.SERVICE_NAME, REFLECTION])])
    for address in listen:
        _bind(server, address, None if address.startswith("unix:") else tls)
    for address in insecure:
        _bind(server, address, None)
    await server.start()
    for name in ("", *services):
        await health_servicer.set(name, health_pb2.HealthCheckResponse.SERVING)
    try:
        yield health_servicer
    finally:
        await health_servicer.enter_graceful_shutdown()
        await server.stop(drain_s)


def _bind(server: grpc.aio.Server, address: str, tls: TLS | None) -> None:
    target = target_of(address)
    try:
        if tls is None:
            server.add_insecure_port(target)
        else:
            server.add_secure_port(target, tls.server_credentials())
    except RuntimeError as err:
        raise AddressInUse(
            f"cannot listen on {address}: the address is in use or does not belong to this host; "
            f"stop the process that uses it or choose another address"
        ) from err


def unimplemented[S](servicer: type[S]) -> type[S]:
    """Decorate a gRPC servicer class so that the RPCs it omits return UNIMPLEMENTED with a helpful message."""
    base = servicer.__mro__[1]
    for name in vars(base):
        if not name.startswith("_") and name not in vars(servicer):
            setattr(servicer, name, _unimplemented_handler(f"{base.__name__.removesuffix('Servicer')}.{name}"))
    return servicer


def _unimplemented_handler(rpc: str) -> Callable[..., Awaitable[None]]:
    async def refuse(self: object, request: object, context: grpc.aio.ServicerContext) -> None:
        await context.abort(grpc.StatusCode.UNIMPLEMENTED, f"{rpc} is not implemented by this knarr version")

    return refuse
