"""etcdserverpb.Watch: streams with many watchers each.

All responses of a stream go through one queue, which keeps them in order: a watcher's ``created`` response comes before
its events, and a progress notification after all events up to its revision. Responses are assembled from encoded
pieces, so that a thousand watchers of one range share the encoding of an event.
"""

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator

import grpc

from knarr.concurrency.tasks import TaskGroup
from knarr.protos.etcd import rpc_pb2 as pb
from knarr.raftstore.errors import EtcdError, InvariantBroken, LearnerOnly
from knarr.raftstore.identity import ANONYMOUS, Identity
from knarr.raftstore.limits import RECEIVE_OVERHEAD_BYTES, WATCH_OUTBOX_BYTES_MAX
from knarr.raftstore.member import Member
from knarr.raftstore.server.calls import requires_leader
from knarr.raftstore.server.errors import refuse, to_wire
from knarr.raftstore.server.identity import identify
from knarr.raftstore.server.stream_guards import while_leader_known, while_running
from knarr.raftstore.watch import EncodedEvents, Watcher, is_empty_range

log = logging.getLogger(__name__)

_COMPACTED = "etcdserver: mvcc: required revision has been compacted"
_EMPTY_RANGE = "mvcc: watcher range is empty"
_DUPLICATE_ID = "mvcc: duplicate watch ID provided on the WatchStream"
_REFUSED_ID = -1
_PROGRESS_ID = -1
_FRAGMENT = pb.WatchResponse(fragment=True).SerializeToString()


def add_watch(member: Member, server: grpc.aio.Server) -> None:
    """Register etcd's Watch service on ``server``. Its handler sends responses that are already serialized."""

    async def serve(requests: AsyncIterator[pb.WatchRequest], context: grpc.aio.ServicerContext) -> None:
        try:
            if member.is_learner:
                raise LearnerOnly("a learner serves no watches")
            async with while_running(member):
                stream = WatchStream(member, lambda: identify(member, context))
                if not requires_leader(context):
                    await stream.serve(requests, context)
                    return
                async with while_leader_known(member):
                    await stream.serve(requests, context)
        except EtcdError as err:
            await refuse(context, err)
        except BaseExceptionGroup as group:
            if group.subgroup(InvariantBroken):
                member.fail(group)  # gRPC would only return UNKNOWN and continue
            raise

    handler = grpc.stream_stream_rpc_method_handler(serve, request_deserializer=pb.WatchRequest.FromString)
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("etcdserverpb.Watch", {"Watch": handler}),))


class WatchStream:
    """The server side of one Watch call. It manages the call's watchers and sends their events."""

    def __init__(self, member: Member, identity: Callable[[], Identity] = lambda: ANONYMOUS) -> None:
        """Create the stream. ``identity`` must return the client's identity, or raise Unauthenticated."""
        self._member = member
        self._identity = identity
        self._hub = member.watches
        self._watchers: dict[int, Watcher] = {}
        self._lagging: list[Watcher] = []
        self._quiet: set[int] = set()
        self._outbox: deque[bytes] = deque()
        self._outbox_bytes = 0
        self._progress_requested = False
        self._wake = asyncio.Event()
        self._has_space = asyncio.Event()
        """An event that is set when a response has been sent. Request handling waits for it while the queue is full."""
        self._send_nowait: Callable[[bytes], bool] = lambda data: False
        """A function that tries to send a response immediately, and returns whether it did.

        This avoids waking one writer task per stream for each event. With grpcio's server, it always returns False.
        """
        self._next_id = 0

    async def serve(self, requests: AsyncIterator[pb.WatchRequest], context: grpc.aio.ServicerContext) -> None:
        """Serve the stream until the client disconnects. Watches continue if the client merely stops sending."""
        self._send_nowait = getattr(context, "write_nowait", self._send_nowait)
        try:
            async with TaskGroup() as tasks:
                tasks.create_task(self._read(requests), name="watch-reader")
                tasks.create_task(self._notify_progress(), name="watch-progress")
                await self._write(context)
        finally:
            for watcher in self._watchers.values():
                self._hub.remove(watcher)

    # -- requests ------------------------------------------------------------------------------------------------

    async def _read(self, requests: AsyncIterator[pb.WatchRequest]) -> None:
        async for request in requests:
            if request.HasField("create_request"):
                self._create(request.create_request)
            elif request.HasField("cancel_request"):
                self._cancel(request.cancel_request.watch_id)
            elif request.HasField("progress_request"):
                self._progress_requested = True
                self._wake.set()
            while self.full():  # accept no more requests from a client that does not read responses
                self._has_space.clear()
                await self._has_space.wait()

    def _create(self, request: pb.WatchCreateRequest) -> None:
        refusal = self._refusal(request)
        if refusal:
            self._respond(pb.WatchResponse(watch_id=_REFUSED_ID, created=True, canceled=True, cancel_reason=refusal))
            return
        id = request.watch_id or self._free_id()
        start = request.start_revision or self._member.store.revision + 1
        watcher = self._watchers[id] = Watcher(id, request, start, self)
        self._respond(pb.WatchResponse(watch_id=id, created=True))
        self._hub.add(watcher)

    def _refusal(self, request: pb.WatchCreateRequest) -> str:
        if is_empty_range(request):
            return _EMPTY_RANGE
        if request.start_revision < 0:
            return _COMPACTED
        if self._member.state_machine.auth.enabled and (denial := self._denial(request)):
            return denial
        return _DUPLICATE_ID if request.watch_id in self._watchers and request.watch_id != 0 else ""

    def _denial(self, request: pb.WatchCreateRequest) -> str:
        try:
            self._member.state_machine.auth.check_read(self._identity(), request.key or b"\0", request.range_end)
        except EtcdError as err:
            code, text = to_wire(err)
            name = "".join(word.capitalize() for word in code.name.split("_"))
            return f"rpc error: code = {name} desc = {text}"
        return ""

    def _free_id(self) -> int:
        while self._next_id in self._watchers:
            self._next_id += 1
        self._next_id += 1
        return self._next_id - 1

    def _cancel(self, id: int) -> None:
        watcher = self._watchers.pop(id, None)
        if watcher is not None:
            self._hub.remove(watcher)
            self._respond(pb.WatchResponse(watch_id=id, canceled=True))

    # -- Sink ----------------------------------------------------------------------------------------------------

    def full(self) -> bool:
        """Return whether the queue of unsent responses has reached its size limit."""
        return self._outbox_bytes >= WATCH_OUTBOX_BYTES_MAX

    def deliver(self, watcher: Watcher, events: EncodedEvents) -> None:
        """Queue a response with events for a watcher, split into fragments if the watcher requested that."""
        self._quiet.discard(watcher.id)
        if not watcher.fragment:
            response = events.responses.get(watcher.id)
            if response is None:
                response = events.responses[watcher.id] = self._head(watcher) + events.joined
            self._queue(response)
            return
        head = self._head(watcher)
        pieces = list(_fragments(events.pieces, self._member.config.max_request_bytes + RECEIVE_OVERHEAD_BYTES))
        for piece in pieces[:-1]:
            self._queue(head + _FRAGMENT + piece)
        self._queue(head + pieces[-1])

    def _head(self, watcher: Watcher) -> bytes:
        return pb.WatchResponse(header=self._member.header(), watch_id=watcher.id).SerializeToString()

    def lag(self, watcher: Watcher) -> None:
        """Schedule a watcher that has fallen behind to catch up from history."""
        self._lagging.append(watcher)
        self._wake.set()

    def compacted(self, watcher: Watcher, compact_revision: int) -> None:
        """Tell the client that a watch was canceled by a compaction. As in etcd, the header's revision is 0."""
        self._watchers.pop(watcher.id, None)
        response = pb.WatchResponse(
            header=self._member.header(0), watch_id=watcher.id, canceled=True, compact_revision=compact_revision
        )
        self._queue(response.SerializeToString())

    # -- responses -----------------------------------------------------------------------------------------------

    def _respond(self, response: pb.WatchResponse) -> None:
        response.header.CopyFrom(self._member.header())
        self._queue(response.SerializeToString())

    def _queue(self, data: bytes) -> None:
        if not self._outbox and self._send_nowait(data):
            return
        self._outbox.append(data)
        self._outbox_bytes += len(data)
        self._wake.set()

    async def _write(self, context: grpc.aio.ServicerContext) -> None:
        while True:
            await self._wake.wait()
            self._wake.clear()
            await self._drain(context)
            while self._lagging:
                async with self._member.replay:
                    watcher = self._lagging.pop(0)
                    if self._watchers.get(watcher.id) is watcher:
                        self._hub.catch_up(watcher)
                    await asyncio.sleep(0)  # let other tasks run
                await self._drain(context)
            if self._progress_requested:
                self._respond_to_progress_request()
                await self._drain(context)

    async def _drain(self, context: grpc.aio.ServicerContext) -> None:
        while self._outbox:
            data = self._outbox.popleft()
            await context.write(data)
            self._outbox_bytes -= len(data)
            self._has_space.set()

    # -- progress ------------------------------------------------------------------------------------------------

    def _respond_to_progress_request(self) -> None:
        """Respond to a progress request with the current revision.

        This is called only when no watcher is behind, so all events up to that revision precede the response.
        """
        self._progress_requested = False
        started = all(watcher.next_revision <= self._revision + 1 for watcher in self._watchers.values())
        if self._watchers and started:
            self._respond(pb.WatchResponse(watch_id=_PROGRESS_ID))

    async def _notify_progress(self) -> None:
        """Send progress notifications to watchers that requested them and had no event for an interval."""
        while True:
            self._quiet = {watcher.id for watcher in self._watchers.values() if watcher.progress_notify}
            await asyncio.sleep(self._member.config.watch_progress_notify_interval_s)
            for id in sorted(self._quiet):
                watcher = self._watchers.get(id)
                if watcher and watcher not in self._lagging and watcher.next_revision <= self._revision + 1:
                    self._respond(pb.WatchResponse(watch_id=id))

    @property
    def _revision(self) -> int:
        return self._member.store.revision


def _fragments(pieces: list[bytes], bytes_max: int) -> Iterator[bytes]:
    """Join encoded events into parts of at most ``bytes_max``. A larger event gets a part of its own."""
    part: list[bytes] = []
    size = 0
    for piece in pieces:
        if part and size + len(piece) > bytes_max:
            yield b"".join(part)
            part = []
            size = 0
        part.append(piece)
        size += len(piece)
    yield b"".join(part)
