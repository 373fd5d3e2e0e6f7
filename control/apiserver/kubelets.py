"""Kubelet clients, which use gRPC for knarr's kubelet and HTTP for Kubernetes' kubelet.

knarr's kubelet also supports HTTP, but loading its HTTP server costs 14 MB and a third of a second.
"""

import asyncio
import json
import ssl
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import aclosing, contextmanager
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any, Protocol
from urllib.parse import quote, urlencode

import grpc
from grpc._cython import cygrpc
lazy import aiohttp

from knarr.concurrency.tasks import TaskSet
from knarr.control import spdystreams
from knarr.control.api import errors
from knarr.control.api.formats import times
from knarr.control.relay import StreamFailed
from knarr.linux.addresses import can_bind
from knarr.protos.knarr import node_pb2 as pb
from knarr.protos.knarr import stream_pb2 as stream
from knarr.protos.knarr.insight_pb2 import Span
from knarr.protos.knarr.node_pb2_grpc import NodeStub
from knarr.rpc.http2.channel import Channel
from knarr.rpc.serving import open_channel
from knarr.rpc.tls import TLS, Reloading
from knarr.streams.spdy.handshake import UpgradeRefused, connect

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from knarr.protos.calls_pb2 import StreamCall


CONNECT_S = 10.0
EXEC_NAMES = {"stdin": "input", "stdout": "output", "stderr": "error", "tty": "tty"}
"""Maps exec options to the query parameters of the kubelet's HTTP API."""

BUFFER_BYTES = 256 << 10
"""The maximum bytes of a stream to buffer while the client is not reading. gRPC's default is 4 MiB or more."""
FIXED_WINDOW = (("grpc.http2.bdp_probe", 0), ("grpc.http2.lookahead_bytes", BUFFER_BYTES))


class Kubelet(Protocol):
    """The interface of a kubelet client. Calls raise ApiError on failure.

    In streaming methods, ``first`` is the opening message and ``rest`` yields the client's later messages.
    """

    def log(self, request: stream.LogRequest) -> AsyncGenerator[stream.LogChunk]:
        """Stream a container's log."""

    def exec(
        self, first: stream.ExecRequest, rest: AsyncIterator[stream.ExecRequest]
    ) -> AsyncIterator[stream.StreamResponse]:
        """Run a command in a container, streaming its input and output."""

    def attach(
        self, first: stream.AttachRequest, rest: AsyncIterator[stream.AttachRequest]
    ) -> AsyncIterator[stream.StreamResponse]:
        """Attach to a container's main process, streaming its input and output."""

    def port_forward(
        self, first: stream.PortForwardRequest, rest: AsyncIterator[stream.PortForwardRequest]
    ) -> AsyncGenerator[stream.PortForwardResponse]:
        """Forward one TCP connection to a pod."""

    async def stats(self, timeout_s: float) -> pb.StatsResponse:
        """Return the resource usage of the node and its pods."""

    async def spans(self, uid: str, timeout_s: float) -> Sequence[Span]:
        """Return the kubelet's recent container runtime calls for a pod."""

    async def aclose(self) -> None:
        """Close all connections."""


class GrpcKubelet:
    """A gRPC client for knarr's kubelet."""

    def __init__(self, address: str, tls: TLS | None) -> None:
        self._channels: tuple[Any, Any]
        if _is_local(address):
            # A local kubelet is called without grpcio, whose threads keep an idle host awake. It needs no backoff.
            self._channels = Channel(address, tls, buffer_bytes=BUFFER_BYTES), Channel(address, tls)
        else:
            # Streams have no reconnection backoff, because a user's command must reach a kubelet that has just
            # restarted. Unary calls have one, because they query many nodes and must not wait for nodes that are down.
            self._channels = open_channel(address, tls, FIXED_WINDOW, backoff=False), open_channel(address, tls)
        self._streams, self._unary = map(NodeStub, self._channels)

    async def aclose(self) -> None:
        """Close the connection to the kubelet."""
        for channel in self._channels:
            await channel.close()

    def log(self, request: stream.LogRequest) -> AsyncGenerator[stream.LogChunk]:
        """Stream a container's log."""
        return _responses(self._streams.Log(request))

    def exec(
        self, first: stream.ExecRequest, rest: AsyncIterator[stream.ExecRequest]
    ) -> AsyncIterator[stream.StreamResponse]:
        """Run a command in a container, streaming its input and output."""
        return _bidirectional(self._streams.Exec(), first, rest)

    def attach(
        self, first: stream.AttachRequest, rest: AsyncIterator[stream.AttachRequest]
    ) -> AsyncIterator[stream.StreamResponse]:
        """Attach to a container's main process, streaming its input and output."""
        return _bidirectional(self._streams.Attach(), first, rest)

    def port_forward(
        self, first: stream.PortForwardRequest, rest: AsyncIterator[stream.PortForwardRequest]
    ) -> AsyncGenerator[stream.PortForwardResponse]:
        """Forward one TCP connection to a pod."""
        return _bidirectional(self._streams.PortForward(), first, rest)

    async def stats(self, timeout_s: float) -> pb.StatsResponse:
        """Return the resource usage of the node and its pods."""
        return await self.call(lambda node: node.Stats(pb.StatsRequest(), timeout=timeout_s))

    async def spans(self, uid: str, timeout_s: float) -> Sequence[Span]:
        """Return the kubelet's recent container runtime calls for a pod."""
        response = await self.call(lambda node: node.Spans(pb.SpansRequest(uid=uid), timeout=timeout_s))
        return response.spans

    async def call[T](self, rpc: Callable[[NodeStub], Awaitable[T]]) -> T:
        """Call ``rpc`` with the kubelet's stub, and convert gRPC errors to ApiError."""
        try:
            return await rpc(self._unary)
        except grpc.aio.AioRpcError as err:
            raise _to_api_error(err) from err


def _is_local(address: str) -> bool:
    """Return whether ``host:port`` uses a local IP address. Host names are not resolved, because that would block."""
    try:
        return can_bind(str(ip_address(address.rpartition(":")[0].strip("[]"))))
    except ValueError:
        return False


async def _bidirectional[T](call: StreamCall[T], first: Message, rest: AsyncIterator[Message]) -> AsyncGenerator[T]:
    """Send ``first`` and ``rest``, and yield the responses until the kubelet closes the stream."""
    async with TaskSet() as tasks, aclosing(_responses(call)) as responses:
        tasks.start(_send(call, first, rest), name="relay-input")
        async for message in responses:
            yield message


async def _send[T](call: StreamCall[T], first: Message, rest: AsyncIterator[Message]) -> None:
    try:
        await call.write(first)
        async for request in rest:
            await _write(call, request)
        await call.done_writing()
    except grpc.aio.AioRpcError, asyncio.InvalidStateError, cygrpc.InternalError:
        return  # the reading side reports the cause


async def _write[T](call: StreamCall[T], request: Message) -> None:
    """Like ``call.write``, but keeps the call's status. Raises InternalError or InvalidStateError if it has ended.

    If the kubelet ends the call during a ``call.write``, grpc replaces its status with "Internal error from Core".
    """
    if call.done():
        raise asyncio.InvalidStateError
    if send := getattr(getattr(call, "_cython_call", None), "send_serialized_message", None):
        await send(request.SerializeToString())
    else:  # knarr's client keeps the status. Also, that method is private, so a later grpcio may lack it
        await call.write(request)
        await asyncio.sleep(0)  # a write that fits the window does not wait, and would keep the responses unread


async def _responses[T](call: StreamCall[T]) -> AsyncGenerator[T]:
    """Yield a streaming call's responses, converting gRPC errors to ApiError."""
    try:
        async for message in call:
            yield message
    except grpc.aio.AioRpcError as err:
        raise _to_api_error(err) from err
    finally:
        call.cancel()


_GRPC_ERRORS: dict[grpc.StatusCode, type[errors.ApiError]] = {
    grpc.StatusCode.NOT_FOUND: errors.NotFound,
    grpc.StatusCode.INVALID_ARGUMENT: errors.BadRequest,
    grpc.StatusCode.FAILED_PRECONDITION: errors.BadRequest,
    grpc.StatusCode.UNIMPLEMENTED: errors.NotImplementedYet,
}


def _to_api_error(err: grpc.aio.AioRpcError) -> errors.ApiError:
    if err.code() is grpc.StatusCode.UNAVAILABLE:
        return _unavailable(err.details())
    return _GRPC_ERRORS.get(err.code(), errors.InternalError)(str(err.details()))


def _unavailable(cause: object) -> errors.ApiError:
    if isinstance(cause, ssl.SSLCertVerificationError):
        remedy = "set serverTLSBootstrap: true in its configuration and restart it"
        return errors.Unavailable(f"the kubelet's certificate is not signed by the cluster's CA: {remedy} ({cause})")
    return errors.Unavailable(f"the kubelet is not responding: {cause}")


class HttpKubelet:
    """An HTTP client for the upstream Kubernetes kubelet."""

    def __init__(self, address: str, tls: TLS | None) -> None:
        self._url = f"{'https' if tls else 'http'}://{address}"
        self._context = Reloading(tls, lambda: tls.client_context(["http/1.1"])) if tls else None
        self._session: aiohttp.ClientSession | None = None

    @property
    def _tls(self) -> ssl.SSLContext | None:
        return self._context.current() if self._context else None

    async def aclose(self) -> None:
        """Close all connections to the kubelet."""
        if self._session is not None:
            await self._session.close()

    async def log(self, request: stream.LogRequest) -> AsyncGenerator[stream.LogChunk]:
        """Stream a container's log."""
        target = request.target
        url = f"{self._url}/{_path('containerLogs', target.namespace, target.pod, target.container)}"
        async with aclosing(self._get(url, log_query(request))) as chunks:
            async for data in chunks:
                yield stream.LogChunk(data=data)

    async def stats(self, timeout_s: float) -> pb.StatsResponse:
        """Return the resource usage of the node and its pods."""
        try:
            async with asyncio.timeout(timeout_s), aclosing(self._get(f"{self._url}/stats/summary", {})) as chunks:
                return stats_of(json.loads(b"".join([data async for data in chunks])))
        except (TimeoutError, ValueError) as err:
            raise _unavailable(str(err) or "timeout") from err

    async def spans(self, uid: str, timeout_s: float) -> Sequence[Span]:
        """Raise NotImplementedYet, because only knarr's kubelet records its runtime calls."""
        raise errors.NotImplementedYet("the kubelet of this node does not record its calls: only knarr's kubelet does")

    async def exec(
        self, first: stream.ExecRequest, rest: AsyncIterator[stream.ExecRequest]
    ) -> AsyncGenerator[stream.StreamResponse]:
        """Run a command in a container, streaming its input and output."""
        async for message in self._command("exec", first.start, rest):
            yield message

    async def attach(
        self, first: stream.AttachRequest, rest: AsyncIterator[stream.AttachRequest]
    ) -> AsyncGenerator[stream.StreamResponse]:
        """Attach to a container's main process, streaming its input and output."""
        async for message in self._command("attach", first.start, rest):
            yield message

    async def _command(
        self, verb: str, start: stream.ExecStart | stream.AttachStart, rest: AsyncIterator[Any]
    ) -> AsyncIterator[stream.StreamResponse]:
        target = start.target
        if not (start.stdin or start.stdout or start.stderr):
            start.stdout = True
        start.stderr = start.stderr and not start.tty
        query = [("command", word) for word in getattr(start, "command", ())]
        query += [(name, "1") for field, name in EXEC_NAMES.items() if getattr(start, field)]
        path = f"{_path(verb, target.namespace, target.pod, target.container)}?{urlencode(query)}"
        with _translate_errors():
            async with connect(f"{self._url}/{path}", [spdystreams.COMMAND], self._tls) as link:
                async for message in spdystreams.command(link, start, rest):
                    yield message

    async def port_forward(
        self, first: stream.PortForwardRequest, rest: AsyncIterator[stream.PortForwardRequest]
    ) -> AsyncGenerator[stream.PortForwardResponse]:
        """Forward one TCP connection to a pod."""
        start = first.start
        url = f"{self._url}/{_path('portForward', start.namespace, start.pod)}"
        with _translate_errors():
            async with connect(url, [spdystreams.FORWARD], self._tls) as link:
                async for message in spdystreams.connection(link, start.port, rest):
                    yield message

    async def _get(self, url: str, query: dict[str, str]) -> AsyncGenerator[bytes]:
        """Yield the body of a response in chunks."""
        if self._session is None:
            timeout = aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_S)
            self._session = aiohttp.ClientSession(timeout=timeout)
        try:
            async with self._session.get(url, params=query, ssl=self._tls or True) as response:
                if response.status != 200:
                    raise error_for_status(response.status, (await response.text()).strip())
                async for data in response.content.iter_any():
                    yield data
        except aiohttp.ClientError as err:
            raise _unavailable(err) from err


def _path(*names: str) -> str:
    return "/".join(quote(name, safe="") for name in names)


def log_query(request: stream.LogRequest) -> dict[str, str]:
    """Build the query parameters for the kubelet's ``/containerLogs`` endpoint."""
    flags = {"follow": request.follow, "previous": request.previous, "timestamps": request.timestamps}
    numbers = {"sinceSeconds": request.since_seconds, "limitBytes": request.limit_bytes}
    query = {**{name: "true" for name, on in flags.items() if on}, **{n: str(v) for n, v in numbers.items() if v}}
    if request.HasField("tail_lines"):
        query["tailLines"] = str(request.tail_lines)
    if request.since_time_ns:
        seconds, nanos = divmod(request.since_time_ns, 10**9)
        query["sinceTime"] = times.format_seconds(seconds).removesuffix("Z") + f".{nanos:09d}Z"
    if request.stream:
        query["stream"] = request.stream
    return query


def stats_of(summary: dict[str, Any]) -> pb.StatsResponse:
    """Convert a kubelet's ``/stats/summary`` response to a StatsResponse. Raises ValueError."""
    response = pb.StatsResponse(node=_usage(summary["node"]))
    for pod in summary.get("pods") or ():
        ref = pod["podRef"]
        stats = response.pods.add(namespace=ref["namespace"], name=ref["name"], uid=ref["uid"], usage=_usage(pod))
        for container in pod.get("containers") or ():
            stats.containers.add(name=container["name"], usage=_usage(container))
    return response


def _usage(stats: dict[str, Any]) -> pb.Usage:
    """Extract CPU and memory usage. Values that the kubelet has not measured yet default to 0."""
    cpu = stats.get("cpu") or {}
    memory = stats.get("memory") or {}
    seconds, nanos = times.parse_rfc3339(cpu.get("time") or memory.get("time") or "1970-01-01T00:00:00Z")
    return pb.Usage(
        cpu_nano_cores=cpu.get("usageNanoCores", 0),
        memory_working_set_bytes=memory.get("workingSetBytes", 0),
        timestamp_ns=seconds * 10**9 + nanos,
    )


def error_for_status(code: int, text: str) -> errors.ApiError:
    """The error for a kubelet's HTTP status."""
    if code in (401, 403):
        return errors.InternalError(f"the kubelet rejected the apiserver's client certificate: {text}")
    return {400: errors.BadRequest, 404: errors.NotFound}.get(code, errors.InternalError)(text or f"HTTP status {code}")


@contextmanager
def _translate_errors() -> Iterator[None]:
    """Convert streaming errors in the block to ApiError."""
    try:
        yield
    except UpgradeRefused as err:
        raise error_for_status(err.code, str(err)) from err
    except StreamFailed as err:
        raise errors.InternalError(str(err)) from err
    except OSError as err:
        raise _unavailable(err) from err
