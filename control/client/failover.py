"""Use any of several API servers: go on with the next when one does not answer.

Reads are repeated there, and a watch goes on after the last event that it delivered. A write is repeated only if it was
certainly not sent. Otherwise the caller gets Unavailable, as with a single server, and must look before it tries again.
"""

import time
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from functools import partial
from typing import Any

from control.client.wire import DETAILS
from knarr.rpc.calls import CallFailed, Service, failure_of
from knarr.rpc.plain import Method
from knarr.rpc.targets import target_of
from knarr.rpc.tls import TLS
from protos.knarr import cluster_pb2 as pb
from protos.knarr.stream_pb2 import LogRequest

READS = frozenset(
    {"Get", "List", "Tables", "Documents", "Describe", "Resources", "Definitions", "ReadElsewhere", "Version"}
    | {"Moment", "History", "Changes", "Why", "Tree", "Trace", "WorkloadImages"}
)
STREAMS = frozenset({"Exec", "Attach", "PortForward", "WatchTables"})
"""Streams that end with their server."""
LOST = frozenset({"UNAVAILABLE", "CANCELLED", "INTERNAL", "UNKNOWN"})
"""Codes of a lost connection, if no server has sent them."""
PATIENCE_S = 3.0
"""How long to try while no server answers, seconds."""
PAUSE_S = 0.1
CONNECT_S = 2.0
"""How long a server may take to accept a blocking connection before the next is tried, seconds."""
BOOKMARK = pb.WatchEvent.BOOKMARK


class Failover:
    """Has the methods of the cluster API, and calls them on the current one of several servers.

    ``stubs``: each returns the methods of one server. ``pause``: waits for some seconds; None: every server is tried
    once, without waiting. ``look`` is called after a failure, and may append further servers to ``stubs``.
    """

    def __init__(
        self,
        stubs: Sequence[Callable[[], Any]],
        pause: Callable[[float], Any] | None,
        look: Callable[[], None] | None = None,
    ) -> None:
        self._stubs, self._pause, self._look = stubs, pause, look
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

        async def call(request: Any, timeout: float | None = None, **options: Any) -> Any:
            attempt = Attempt(self, timeout)
            while True:
                try:
                    return await getattr(attempt.stub(), name)(request, timeout=attempt.left_s, **options)
                except Exception as err:
                    await attempt.failed(err, name in READS)

        return call

    def leave(self, server: int) -> None:
        """Use the next server from now on, unless that has happened already."""
        if self._look is not None:
            self._look()
        if server == self._current:
            self._current = (server + 1) % len(self._stubs)


class BlockingFailover(Failover):
    """The same with blocking calls. It connects to a server when it first uses it."""

    def __init__(self, servers: Sequence[str], methods: Mapping[str, Method], tls: TLS | None) -> None:
        super().__init__([partial(self._service, server) for server in servers], None)
        self._methods, self._tls = methods, tls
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
    """One call, on one server after the other."""

    def __init__(self, servers: Failover, timeout_s: float | None) -> None:
        self._servers, self._timeout_s = servers, timeout_s
        self._began = time.monotonic()
        self.restart()

    def restart(self) -> None:
        """Forget the failures so far: a server has answered."""
        self._failures, self._failed_at = 0, 0.0

    @property
    def left_s(self) -> float | None:
        """The time that the call has left."""
        if self._timeout_s is None:
            return None
        return max(self._timeout_s - (time.monotonic() - self._began), 0.001)

    def stub(self) -> Any:
        """The methods of the server to ask."""
        self._server = self._servers._current
        return self._servers._stubs[self._server]()

    async def failed(self, err: Exception, is_repeatable: bool) -> None:
        """Choose another server. Raises ``err`` if the call must not be repeated, or no server answers."""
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
        left_s = min(PATIENCE_S - (now - self._failed_at), self.left_s or PATIENCE_S)
        if self._servers._pause is None or left_s < PAUSE_S:
            raise err
        await self._servers._pause(PAUSE_S)


def _is_lost(failure: CallFailed) -> bool:
    """Whether another server may do better: this one is gone, or cannot use its store."""
    if DETAILS in failure.metadata:
        return failure.code in ("UNAVAILABLE", "DEADLINE_EXCEEDED")
    return failure.code in LOST or failure.code == "DEADLINE_EXCEEDED"


class Stream:
    """A call with a stream of responses, over which the caller iterates once."""

    def __init__(self, servers: Failover, request: Any, options: dict[str, Any]) -> None:
        self._servers, self._wanted = servers, request
        self._timeout_s = options.pop("timeout", None)
        self._options = options
        self._call: Any = None

    def cancel(self) -> None:
        """End the call."""
        if self._call is not None:
            self._call.cancel()


class Log(Stream):
    """A container's log, from the first server that answers. If it is followed, it goes on at another server."""

    async def __aiter__(self) -> AsyncGenerator[Any, None]:
        """The chunks. Raises what a call raises."""
        attempt, request = Attempt(self._servers, self._timeout_s), LogRequest()
        request.CopyFrom(self._wanted)
        is_repeatable = True
        while True:
            try:
                self._call = attempt.stub().Log(request, timeout=attempt.left_s, **self._options)
                async for chunk in self._call:
                    attempt.restart()
                    is_repeatable = request.follow and not request.limit_bytes and chunk.last_time_ns > 0
                    if is_repeatable:
                        request.since_time_ns, request.since_seconds = chunk.last_time_ns + 1, 0
                        request.ClearField("tail_lines")
                    yield chunk
                return
            except Exception as err:
                await attempt.failed(err, is_repeatable)


class Duplex:
    """A call with streams both ways: a command in a container, a forwarded connection.

    It begins at a server that answers. It ends with that server, since what has gone to a container cannot be repeated.
    """

    def __init__(self, servers: Failover, name: str, options: dict[str, Any]) -> None:
        self._servers, self._name, self._options = servers, name, options
        self._call: Any = None

    async def write(self, message: Any) -> None:
        """Send a message. The first call of this or ``read`` begins the stream."""
        await (await self._begun()).write(message)

    async def read(self) -> Any:
        """The next message."""
        return await (await self._begun()).read()

    async def __aiter__(self) -> AsyncGenerator[Any, None]:
        """The messages."""
        async for message in await self._begun():
            yield message

    async def _begun(self) -> Any:
        if self._call is None:
            metadata = self._options.get("metadata", ())
            await self._servers.Version(pb.VersionRequest(), timeout=PATIENCE_S, metadata=metadata)
            # Another task may have begun the stream meanwhile.
            self._call = self._call or getattr(self._servers._stubs[self._servers._current](), self._name)(
                **self._options
            )
        return self._call

    def cancel(self) -> None:
        """End the call."""
        if self._call is not None:
            self._call.cancel()

    def __getattr__(self, name: str) -> Any:
        """The other attributes of grpc's call, once it has begun."""
        if name.startswith("_") or self._call is None:
            raise AttributeError(name)
        return getattr(self._call, name)


class Watch(Stream):
    """A watch that outlives the server it began on."""

    async def __aiter__(self) -> AsyncGenerator[pb.WatchEvent, None]:
        """The events, each once. Raises what a call raises."""
        request, wanted = pb.WatchRequest(), self._wanted
        request.CopyFrom(wanted)
        # Objects that exist already come in no order of versions. Only the mark after them is a place to go on from.
        has_place = wanted.resource_version not in ("", "0") and not wanted.send_initial_events
        request.allow_bookmarks = True
        request.send_initial_events = not has_place
        # Events since the place that have its version, too: a watch from there repeats them (see ``Reader._follow``).
        since_place = 0
        attempt = Attempt(self._servers, self._timeout_s)
        while True:
            try:
                self._call = attempt.stub().Watch(request, timeout=attempt.left_s, **self._options)
                known = since_place
                async for event in self._call:
                    attempt.restart()
                    if known:
                        known -= 1
                        continue
                    has_place = has_place or event.initial_events_end
                    if has_place:
                        is_same = event.resource_version == request.resource_version and event.type != BOOKMARK
                        since_place = since_place + 1 if is_same else 0
                        request.resource_version, request.send_initial_events = event.resource_version, False
                    if _is_wanted(event, wanted):
                        yield event
                return
            except Exception as err:
                await attempt.failed(err, is_repeatable=has_place)


def _is_wanted(event: pb.WatchEvent, wanted: pb.WatchRequest) -> bool:
    if event.type != BOOKMARK:
        return True
    return wanted.send_initial_events if event.initial_events_end else wanted.allow_bookmarks
