"""Fail over to the next API server when the current server does not respond.

Reads are retried on the next server, and watches resume after the last delivered event. A write is retried only if it
was definitely not sent. Otherwise the caller gets Unavailable, and must check whether the write took effect.
"""

import time
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from knarr.concurrency.timeouts import finite_or_none
from knarr.control.client.grpc_errors import DETAILS
from knarr.protos.knarr import cluster_pb2 as pb
from knarr.protos.knarr.stream_pb2 import LogRequest
from knarr.rpc.blocking_client import CallFailed, Service, failure_of
from knarr.rpc.lite_protobuf import Method
from knarr.rpc.targets import target_of
from knarr.rpc.tls import TLS

if TYPE_CHECKING:
    from google.protobuf.message import Message

READS = frozenset(
    {"Get", "List", "Tables", "Documents", "Describe", "Resources", "Definitions", "ReadElsewhere", "Version"}
    | {"Moment", "History", "Changes", "Why", "Tree", "Trace", "WorkloadImages"}
)
STREAMS = frozenset({"Exec", "Attach", "PortForward", "WatchTables"})
"""Streams that cannot be resumed on another server."""
CONNECTION_LOST_CODES = frozenset({"UNAVAILABLE", "CANCELLED", "INTERNAL", "UNKNOWN"})
"""The gRPC status codes that indicate a lost connection when they do not come from the server."""
RETRY_TIMEOUT_S = 3.0
"""How long to retry while no server responds, in seconds."""
PAUSE_S = 0.1
CONNECT_S = 2.0
"""The connect timeout of a blocking client, in seconds, after which the next server is tried."""
BOOKMARK = pb.WatchEvent.BOOKMARK


class Failover:
    """A stub of the cluster API that fails over between several servers.

    Args:
        stubs: one function per server, which returns that server's stub.
        pause: an async sleep function for retries. If None, each server is tried only once.
        on_check: a function that is called after a failure, and may append servers to ``stubs``.
    """

    def __init__(
        self,
        stubs: Sequence[Callable[[], Any]],
        pause: Callable[[float], Any] | None,
        on_check: Callable[[], None] | None = None,
    ) -> None:
        self._stubs = stubs
        self._pause = pause
        self._reload_servers = on_check
        self._current = 0

    def __getattr__(self, name: str) -> Any:
        """Return a function that calls the RPC ``name`` with failover."""
        if name.startswith("_"):
            raise AttributeError(name)
        if name in STREAMS:
            return lambda **options: Duplex(self, name, options)
        if name == "Watch":
            return lambda request, **options: Watch(self, request, options)
        if name == "Log":
            return lambda request, **options: Log(self, request, options)

        async def call(request: Message | None, timeout: float | None = None, **options: Any) -> Any:
            attempt = Attempt(self, timeout)
            while True:
                try:
                    method = getattr(attempt.stub(), name)
                    return await method(request, timeout=attempt.left_s, **options)
                except Exception as err:
                    await attempt.failed(err, is_repeatable=name in READS)

        return call

    def leave(self, server: int) -> None:
        """Switch to the next server if the failed ``server`` is still the current server."""
        if self._reload_servers is not None:
            self._reload_servers()
        if server == self._current:  # calls that fail together must not skip one server each
            self._current = (server + 1) % len(self._stubs)


class BlockingFailover(Failover):
    """Failover with blocking calls. It connects to a server on first use."""

    def __init__(self, servers: Sequence[str], methods: Mapping[str, Method], tls: TLS | None) -> None:
        stubs = [partial(self._service, server) for server in servers]
        super().__init__(stubs, pause=None)
        self._methods = methods
        self._tls = tls
        self._services: dict[str, Service] = {}

    def _service(self, server: str) -> Service:
        if server not in self._services:
            self._services[server] = Service(target_of(server), self._methods, self._tls, CONNECT_S)
        return self._services[server]

    def close(self) -> None:
        """Close all connections."""
        for service in self._services.values():
            service.close()


class Attempt:
    """The state of one call that is tried on successive servers."""

    def __init__(self, servers: Failover, timeout_s: float | None) -> None:
        self._servers = servers
        self._timeout_s = finite_or_none(timeout_s)
        self._started_at = time.monotonic()
        self.restart()

    def restart(self) -> None:
        """Reset the failure count, because a server has responded."""
        self._failures = 0
        self._failed_at = 0.0

    @property
    def left_s(self) -> float | None:
        """The seconds until the call times out, or None if it has no timeout."""
        if self._timeout_s is None:
            return None
        elapsed_s = time.monotonic() - self._started_at
        return max(self._timeout_s - elapsed_s, 0.001)  # never 0, so that the call itself reports the timeout

    def stub(self) -> Any:
        """Return the current server's stub."""
        self._server = self._servers._current
        return self._servers._stubs[self._server]()

    async def failed(self, err: Exception, is_repeatable: bool) -> None:
        """Choose another server. Raises ``err`` if the call must not be retried, or no server responds."""
        failure = getattr(err, "failure", None) or failure_of(err)  # the first is that of an HTTP request
        if failure is None or not _is_lost(failure):
            raise err
        self._servers.leave(self._server)  # even if this call is not retried, the next one should avoid that server

        now = time.monotonic()
        if self._failures == 0:
            self._failed_at = now
        self._failures += 1
        if not is_repeatable and not failure.is_unsent:  # the server may have carried it out
            raise err
        if failure.code == "DEADLINE_EXCEEDED":
            raise err

        # The servers are tried in rounds, with a pause only after each of them has failed.
        is_round_complete = self._failures % len(self._servers._stubs) == 0
        if not is_round_complete:
            return
        pause = self._servers._pause
        if pause is None or self._retry_left_s(now) < PAUSE_S:
            raise err
        await pause(PAUSE_S)

    def _retry_left_s(self, now: float) -> float:
        """Return the seconds left for retries, limited by the call's own timeout."""
        retry_left_s = RETRY_TIMEOUT_S - (now - self._failed_at)
        call_left_s = self.left_s
        if call_left_s is None:
            return retry_left_s
        return min(retry_left_s, call_left_s)


def _is_lost(failure: CallFailed) -> bool:
    """Return whether a failure means that the server is unreachable, too slow or unable to use its store."""
    if failure.code == "DEADLINE_EXCEEDED":
        return True
    is_from_server = DETAILS in failure.metadata  # only an API server adds these details to an error
    if is_from_server:
        return failure.code == "UNAVAILABLE"
    return failure.code in CONNECTION_LOST_CODES


class Stream:
    """A server-streaming call whose responses can be iterated over once."""

    def __init__(self, servers: Failover, request: Any, options: dict[str, Any]) -> None:
        self._servers = servers
        self._request = request
        self._timeout_s = options.pop("timeout", None)
        self._options = options
        self._call: Any = None

    def cancel(self) -> None:
        """Cancel the call."""
        if self._call is not None:
            self._call.cancel()


class Log(Stream):
    """A container's log, from the first server that responds. A followed log resumes on another server."""

    async def __aiter__(self) -> AsyncGenerator[Any]:
        """Yield the log chunks, failing over to another server where possible."""
        attempt = Attempt(self._servers, self._timeout_s)
        request = LogRequest()
        request.CopyFrom(self._request)
        is_repeatable = True  # nothing has been delivered yet
        while True:
            try:
                self._call = attempt.stub().Log(request, timeout=attempt.left_s, **self._options)
                async for chunk in self._call:
                    attempt.restart()
                    # Another server continues by time, and would count a limit of bytes from the start again.
                    is_repeatable = request.follow and not request.limit_bytes and chunk.last_time_ns > 0
                    if is_repeatable:
                        _continue_after(request, chunk.last_time_ns)
                    yield chunk
                return
            except Exception as err:
                await attempt.failed(err, is_repeatable)


def _continue_after(request: LogRequest, time_ns: int) -> None:
    """Change a log request to resume with the lines after ``time_ns``."""
    request.since_time_ns = time_ns + 1
    request.since_seconds = 0
    request.ClearField("tail_lines")


class Duplex:
    """A bidirectional stream, such as an exec session or a forwarded connection.

    The stream starts on any available server. It cannot fail over later, because its input cannot be replayed.
    """

    def __init__(self, servers: Failover, name: str, options: dict[str, Any]) -> None:
        self._servers = servers
        self._name = name
        self._options = options
        self._call: Any = None

    async def write(self, message: Message) -> None:
        """Send a message. The first call of this method or of ``read`` starts the stream."""
        call = await self._ensure_started()
        await call.write(message)

    async def read(self) -> Any:
        """Read the next response."""
        call = await self._ensure_started()
        return await call.read()

    async def __aiter__(self) -> AsyncGenerator[Any]:
        """Yield the responses."""
        call = await self._ensure_started()
        async for message in call:
            yield message

    async def _ensure_started(self) -> Any:
        if self._call is not None:
            return self._call
        # The stream itself cannot fail over. Make a unary call first, which switches to a server that responds.
        metadata = self._options.get("metadata", ())
        await self._servers.Version(pb.VersionRequest(), timeout=RETRY_TIMEOUT_S, metadata=metadata)
        if self._call is None:  # another task may have started the stream in the meantime
            stub = self._servers._stubs[self._servers._current]()
            method = getattr(stub, self._name)
            self._call = method(**self._options)
        return self._call

    def cancel(self) -> None:
        """Cancel the call."""
        if self._call is not None:
            self._call.cancel()

    def __getattr__(self, name: str) -> Any:
        """Delegate other attributes to the underlying gRPC call, once it has started."""
        if name.startswith("_") or self._call is None:
            raise AttributeError(name)
        return getattr(self._call, name)


class Watch(Stream):
    """A watch that resumes on another server if its server fails."""

    async def __aiter__(self) -> AsyncGenerator[pb.WatchEvent]:
        """Yield the watch events without duplicates, failing over to another server where possible."""
        position = _WatchPosition(self._request)
        attempt = Attempt(self._servers, self._timeout_s)
        while True:
            try:
                self._call = attempt.stub().Watch(position.request, timeout=attempt.left_s, **self._options)
                to_skip = position.repeated
                async for event in self._call:
                    attempt.restart()
                    if to_skip:
                        to_skip -= 1
                        continue
                    position.advance(event)
                    if _was_requested(event, self._request):
                        yield event
                return
            except Exception as err:
                await attempt.failed(err, is_repeatable=position.can_resume)


class _WatchPosition:
    """Tracks a watch's progress. If ``can_resume`` is true, sending ``request`` to any server resumes the watch."""

    def __init__(self, original: pb.WatchRequest) -> None:
        # Initial events are not ordered by version, so the watch can resume only from the bookmark that follows them.
        has_initial_events = original.resource_version in ("", "0") or original.send_initial_events
        self.can_resume = not has_initial_events
        self.request = pb.WatchRequest()
        self.request.CopyFrom(original)
        # These two ask for that bookmark, and for later ones, even if the caller does not want any.
        self.request.allow_bookmarks = True
        self.request.send_initial_events = has_initial_events
        self.repeated = 0
        """The number of already delivered events that the server will send again if the watch is resumed."""

    def advance(self, event: pb.WatchEvent) -> None:
        """Advance the watch's resume position past ``event``."""
        if event.initial_events_end:
            self.can_resume = True
        if not self.can_resume:
            return
        if event.type != BOOKMARK and event.resource_version == self.request.resource_version:
            self.repeated += 1
        else:
            self.repeated = 0
        self.request.resource_version = event.resource_version
        self.request.send_initial_events = False


def _was_requested(event: pb.WatchEvent, request: pb.WatchRequest) -> bool:
    """Return whether to pass ``event`` to the caller. Bookmarks that were requested only for failover are hidden."""
    if event.type != BOOKMARK:
        return True
    if event.initial_events_end:
        return request.send_initial_events
    return request.allow_bookmarks
