"""Failover between several API servers: switches to the next server when one does not respond.

Reads are retried there, and a watch resumes after the last event that it delivered. A write is retried only if it was
definitely not sent. Otherwise the caller gets Unavailable, as with a single server, and must check before it retries.
"""

import time
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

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
"""Status codes that indicate a lost connection, unless a server sent them."""
RETRY_TIMEOUT_S = 3.0
"""How long to retry while no server responds, in seconds."""
PAUSE_S = 0.1
CONNECT_S = 2.0
"""How long a server may take to accept a blocking connection before the next is tried, seconds."""
BOOKMARK = pb.WatchEvent.BOOKMARK


class Failover:
    """Has the methods of the cluster API, and calls them on the current one of several servers.

    Each of ``stubs`` returns the methods of one server. ``pause`` sleeps for a number of seconds; if it is None, every
    server is tried once, without waiting. ``on_check`` is called after a failure, and may append servers to ``stubs``.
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
        """The method ``name``."""
        if name.startswith("_"):
            raise AttributeError(name)
        if name in STREAMS:
            return lambda **options: Duplex(self, name, options)
        if name in ("Watch", "Log"):
            stream = Watch if name == "Watch" else Log
            return lambda request, **options: stream(self, request, options)

        async def call(request: "Message | None", timeout: float | None = None, **options: Any) -> Any:
            attempt = Attempt(self, timeout)
            while True:
                try:
                    return await getattr(attempt.stub(), name)(request, timeout=attempt.left_s, **options)
                except Exception as err:
                    await attempt.failed(err, name in READS)

        return call

    def leave(self, server: int) -> None:
        """Use the next server from now on, unless that has happened already."""
        if self._reload_servers is not None:
            self._reload_servers()
        if server == self._current:
            self._current = (server + 1) % len(self._stubs)


class BlockingFailover(Failover):
    """Failover with blocking calls. It connects to a server on first use."""

    def __init__(self, servers: Sequence[str], methods: Mapping[str, Method], tls: TLS | None) -> None:
        super().__init__([partial(self._service, server) for server in servers], None)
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
        self._timeout_s = timeout_s
        self._started_at = time.monotonic()
        self.restart()

    def restart(self) -> None:
        """Reset the failure count, because a server has responded."""
        self._failures = 0
        self._failed_at = 0.0

    @property
    def left_s(self) -> float | None:
        """The time that the call has left."""
        if self._timeout_s is None:
            return None
        return max(self._timeout_s - (time.monotonic() - self._started_at), 0.001)

    def stub(self) -> Any:
        """The methods of the server to call."""
        self._server = self._servers._current
        return self._servers._stubs[self._server]()

    async def failed(self, err: Exception, is_repeatable: bool) -> None:
        """Choose another server. Raises ``err`` if the call must not be retried, or no server responds."""
        failure = getattr(err, "failure", None) or failure_of(err)  # the first is that of an HTTP request
        if failure is None or not _is_lost(failure):
            raise err
        self._servers.leave(self._server)
        now = time.monotonic()
        self._failures, self._failed_at = self._failures + 1, self._failed_at or now
        if not (is_repeatable or failure.is_unsent) or failure.code == "DEADLINE_EXCEEDED":
            raise err
        if self._failures % len(self._servers._stubs):
            return
        left_s = min(RETRY_TIMEOUT_S - (now - self._failed_at), self.left_s or RETRY_TIMEOUT_S)
        if self._servers._pause is None or left_s < PAUSE_S:
            raise err
        await self._servers._pause(PAUSE_S)


def _is_lost(failure: CallFailed) -> bool:
    """Whether another server may succeed, because this one is unreachable or cannot use its store."""
    if DETAILS in failure.metadata:
        return failure.code in ("UNAVAILABLE", "DEADLINE_EXCEEDED")
    return failure.code in CONNECTION_LOST_CODES or failure.code == "DEADLINE_EXCEEDED"


class Stream:
    """A call with a stream of responses, over which the caller iterates once."""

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

    async def __aiter__(self) -> AsyncGenerator[Any, None]:
        """The chunks. Raises what a call raises."""
        attempt = Attempt(self._servers, self._timeout_s)
        request = LogRequest()
        request.CopyFrom(self._request)
        is_repeatable = True
        while True:
            try:
                self._call = attempt.stub().Log(request, timeout=attempt.left_s, **self._options)
                async for chunk in self._call:
                    attempt.restart()
                    is_repeatable = request.follow and not request.limit_bytes and chunk.last_time_ns > 0
                    if is_repeatable:
                        request.since_time_ns = chunk.last_time_ns + 1
                        request.since_seconds = 0
                        request.ClearField("tail_lines")
                    yield chunk
                return
            except Exception as err:
                await attempt.failed(err, is_repeatable)


class Duplex:
    """A bidirectional stream, such as a command in a container or a forwarded connection.

    It starts on a server that responds and fails with that server, because input to a container cannot be replayed.
    """

    def __init__(self, servers: Failover, name: str, options: dict[str, Any]) -> None:
        self._servers = servers
        self._name = name
        self._options = options
        self._call: Any = None

    async def write(self, message: "Message") -> None:
        """Send a message. The first call of this method or of ``read`` starts the stream."""
        await (await self._ensure_started()).write(message)

    async def read(self) -> Any:
        """The next message."""
        return await (await self._ensure_started()).read()

    async def __aiter__(self) -> AsyncGenerator[Any, None]:
        """The messages."""
        async for message in await self._ensure_started():
            yield message

    async def _ensure_started(self) -> Any:
        if self._call is None:
            metadata = self._options.get("metadata", ())
            await self._servers.Version(pb.VersionRequest(), timeout=RETRY_TIMEOUT_S, metadata=metadata)
            # Another task may have started the stream in the meantime.
            self._call = self._call or getattr(self._servers._stubs[self._servers._current](), self._name)(
                **self._options
            )
        return self._call

    def cancel(self) -> None:
        """Cancel the call."""
        if self._call is not None:
            self._call.cancel()

    def __getattr__(self, name: str) -> Any:
        """The other attributes of the gRPC call, once it has started."""
        if name.startswith("_") or self._call is None:
            raise AttributeError(name)
        return getattr(self._call, name)


class Watch(Stream):
    """A watch that resumes on another server if its server fails."""

    async def __aiter__(self) -> AsyncGenerator[pb.WatchEvent, None]:
        """The events, each once. Raises what a call raises."""
        request = pb.WatchRequest()
        original = self._request
        request.CopyFrom(original)
        # Initial events are not ordered by version, so the watch can resume only from the bookmark that follows them.
        can_resume = original.resource_version not in ("", "0") and not original.send_initial_events
        request.allow_bookmarks = True
        request.send_initial_events = not can_resume
        # Delivered events that share the resume version. A resumed watch repeats them (see ``Reader._follow``).
        delivered = 0
        attempt = Attempt(self._servers, self._timeout_s)
        while True:
            try:
                self._call = attempt.stub().Watch(request, timeout=attempt.left_s, **self._options)
                to_skip = delivered
                async for event in self._call:
                    attempt.restart()
                    if to_skip:
                        to_skip -= 1
                        continue
                    can_resume = can_resume or event.initial_events_end
                    if can_resume:
                        is_same = event.resource_version == request.resource_version and event.type != BOOKMARK
                        delivered = delivered + 1 if is_same else 0
                        request.resource_version = event.resource_version
                        request.send_initial_events = False
                    if _was_requested(event, original):
                        yield event
                return
            except Exception as err:
                await attempt.failed(err, is_repeatable=can_resume)


def _was_requested(event: pb.WatchEvent, request: pb.WatchRequest) -> bool:
    if event.type != BOOKMARK:
        return True
    return request.send_initial_events if event.initial_events_end else request.allow_bookmarks
