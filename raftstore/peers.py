"""Maintains a gRPC stream for Raft messages to each other member, and reconnects when it breaks.

If a member is disconnected or its send queue is full, messages are dropped and the Raft node is notified. Raft then
resends whatever is still needed.
"""

import asyncio
import hashlib
import logging
import os
import random
import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from tempfile import TemporaryFile
from typing import IO, Any

import grpc

from knarr.concurrency.backoff import Backoff
from knarr.concurrency.cancellation import keep_cancellation
from knarr.concurrency.tasks import TaskGroup
from knarr.protos.etcd.rpc_pb2 import Member as MemberInfo
from knarr.protos.knarr import raft_pb2 as pb
from knarr.protos.knarr import raft_pb2_grpc as rpc
from knarr.raftstore.config import PEER_URLS, Config
from knarr.raftstore.limits import (
    PEER_PING_INTERVAL_S,
    PEER_PING_TIMEOUT_S,
    PEER_QUEUE_BYTES_MAX,
    PEER_RETRY_S_MAX,
    PEER_SNAPSHOT_PIECE_BYTES,
    PEER_SNAPSHOT_TIMEOUT_S,
)
from knarr.raftstore.raft.message import Message, MsgSnap
from knarr.raftstore.raft.types import MemberId
from knarr.raftstore.raft.wire import encode, encode_into
from knarr.rpc.http2 import OutgoingStream, open_stream
from knarr.rpc.serving import open_channel

log = logging.getLogger(__name__)


REMOVED = "the member has been permanently removed from the cluster"
"""The error message for a removed member. Other members match this text, so it must not change."""

_OPTIONS = [
    # Each attempt uses a new channel, so that ``Link.run`` and not gRPC decides the pause between attempts.
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.min_reconnect_backoff_ms", 5_000),
    # Notice a network failure soon, and reconnect soon after it ends.
    ("grpc.keepalive_time_ms", int(PEER_PING_INTERVAL_S * 1000)),
    ("grpc.keepalive_timeout_ms", int(PEER_PING_TIMEOUT_S * 1000)),
    ("grpc.http2.max_pings_without_data", 0),
]

_STEP = "/knarr.raft.v1.Raft/Step"
_RECONNECTS = Backoff(0.05, PEER_RETRY_S_MAX)
_PROBE_TIMEOUT_S = 5.0
_REMOVED_PEER_LINGER_S = 2.0
"""How long the stream to a removed member stays open."""


def open_peer(config: Config, url: str) -> grpc.aio.Channel:
    """Open a channel to the peer URL of another member."""
    return open_channel(url, config.peer_tls if url.startswith("https:") else None, _OPTIONS)


async def await_peer_call[R](call: Awaitable[R]) -> R:
    """Await a unary call to a member. Raises AioRpcError, also if the stream to that member ends during the call.

    When the stream ends, its channel is closed, which cancels the call. The CancelledError would otherwise cancel the
    calling task.
    """
    try:
        return await call
    except asyncio.CancelledError:
        task = asyncio.current_task()
        if task is None or task.cancelling():
            raise
        empty = grpc.aio.Metadata()
        text = "the stream to the member ended"
        raise grpc.aio.AioRpcError(grpc.StatusCode.UNAVAILABLE, empty, empty, text) from None


@dataclass
class Traffic:
    """Bytes exchanged with one member."""

    sent_bytes: int = 0
    received_bytes: int = 0


@dataclass(frozen=True)
class LinkContext:
    """The settings and callbacks that a member provides to its peer connections."""

    config: Config
    identity: pb.Identity
    unreachable: Callable[[MemberId], None]
    """Called when messages to a member were lost."""
    removed: Callable[[], None]
    """Called when a peer reports that the local member was removed from the cluster."""
    reported: Callable[[MemberId, bool], None]
    """Called with a member's ID and a success flag when a snapshot transfer ends."""
    copy: Callable[[IO[bytes]], Awaitable[None]]
    """Writes a copy of the database to an empty file."""


@dataclass
class Link:
    """The connection to one member."""

    id: MemberId
    urls: tuple[str, ...]
    context: LinkContext
    connected_at: float = 0.0
    """The monotonic time at which the current stream was opened, or 0 while disconnected."""
    traffic: Traffic = field(default_factory=Traffic)
    task: asyncio.Future[None] | None = None
    _stream: OutgoingStream | None = None
    _stub: rpc.RaftStub | None = None
    """The stub for unary calls. It must be created while its channel is open, or grpcio would use freed memory."""
    _contacted: asyncio.Event = field(default_factory=asyncio.Event)
    """An event that is set when the peer contacts this member, which cuts the reconnect delay short."""
    _transfer: asyncio.Task[Any] | None = None
    """The task of the latest snapshot transfer."""

    def send(self, message: Message) -> bool:
        """Send a message. Returns False if it is dropped."""
        stream = self._stream
        if stream is None or stream.waiting_bytes > PEER_QUEUE_BYTES_MAX:
            return False
        request = pb.StepRequest()
        encode_into(request.messages.add(), message)
        encoded = request.SerializeToString()
        self.traffic.sent_bytes += len(encoded)
        stream.send(encoded)
        return True

    def stub(self) -> rpc.RaftStub | None:
        """A stub for unary calls, or None while there is no stream."""
        return self._stub

    async def run(self) -> None:
        """Keep the stream open until canceled, reconnecting when it ends."""
        pause_s = _RECONNECTS.first_s
        attempt = 0
        logged_kind = ""
        while True:
            url = self.urls[attempt % len(self.urls)]
            attempt += 1
            started = time.monotonic()
            self._contacted.clear()
            try:
                with keep_cancellation():
                    cause = await self._run_stream(url)
            except grpc.aio.AioRpcError as err:
                cause = err.details() or str(err.code())
            except (OSError, asyncio.InvalidStateError, grpc.aio.UsageError) as err:
                cause = str(err)
            finally:
                self._note_lost()
            if REMOVED in cause:
                self.context.removed()
            uptime_s = time.monotonic() - started
            pause_s = _RECONNECTS.after(0 if uptime_s > PEER_RETRY_S_MAX else pause_s)
            kind = cause.partition(":")[0]  # the rest of gRPC's message differs each time
            if kind != logged_kind or uptime_s > PEER_RETRY_S_MAX:
                logged_kind = kind
                log.info("no connection to a member", extra={"peer": f"{self.id:x}", "url": url, "cause": cause})
            with suppress(TimeoutError):
                async with asyncio.timeout(pause_s * (0.5 + random.random())):
                    await self._contacted.wait()
                    pause_s = _RECONNECTS.first_s

    def reconnect_now(self) -> None:
        """Skip the reconnect delay, because the peer has just contacted this member.

        The peer is evidently reachable, and may be waiting for a response such as a vote.
        """
        self._contacted.set()

    def _note_lost(self) -> None:
        was_connected = self.connected_at
        self.connected_at = 0.0
        self._stub = self._stream = None
        if was_connected:
            self.context.unreachable(self.id)

    async def _run_stream(self, url: str) -> str:
        """Open the message stream, wait until it ends, and return the reason why it ended."""
        identity = self.context.identity
        async with open_peer(self.context.config, url) as channel:
            probe = pb.ProbeRequest(sender=identity, to=self.id)
            metadata = [(PEER_URLS, ",".join(self.context.config.initial_advertise_peer_urls))]
            stub = rpc.RaftStub(channel)
            await stub.Probe(probe, timeout=_PROBE_TIMEOUT_S, metadata=metadata)
            tls = self.context.config.peer_tls if url.startswith("https:") else None
            async with asyncio.timeout(_PROBE_TIMEOUT_S):
                stream = await open_stream(url, _STEP, tls, PEER_PING_INTERVAL_S, PEER_PING_TIMEOUT_S)
            try:
                stream.send(pb.StepRequest(sender=identity, to=self.id).SerializeToString())
                self._stub = stub
                self._stream = stream
                self.connected_at = time.monotonic()
                log.info("connected to a member", extra={"peer": f"{self.id:x}", "url": url})
                return await stream.wait_for_end()
            finally:
                stream.close()

    async def send_snapshot(self, message: MsgSnap) -> None:
        """Send a copy of the database to the peer, and report the result to the local Raft node.

        Any transfer in progress is canceled, because it belongs to an earlier term.
        """
        if self._transfer is not None:
            self._transfer.cancel()
        self._transfer = current = asyncio.current_task()
        arrived = False
        try:
            arrived = await await_peer_call(self._stream_snapshot(message))
        except (grpc.aio.AioRpcError, grpc.aio.UsageError, OSError) as err:
            log.warning("cannot send a snapshot", extra={"peer": f"{self.id:x}", "cause": str(err)})
        finally:
            if self._transfer is current:
                self.context.reported(self.id, arrived)

    async def _stream_snapshot(self, message: MsgSnap) -> bool:
        with TemporaryFile(dir=self.context.config.data_dir / "member") as file:
            await self.context.copy(file)
            stub = self.stub()
            if stub is None:
                return False
            size = os.fstat(file.fileno()).st_size
            head = pb.SnapshotHeader(sender=self.context.identity, message=encode(message), size_bytes=size)
            call = stub.Snapshot()
            with suppress(asyncio.InvalidStateError):  # the call has ended early; ``await call`` raises the reason
                await _write(call, header=head)
                await self._write_data(call, file)
                await call.done_writing()
            async with asyncio.timeout(PEER_SNAPSHOT_TIMEOUT_S):
                await call
        log.info("sent a snapshot", extra={"peer": f"{self.id:x}", "bytes": size})
        return True

    async def _write_data(self, call: grpc.aio.StreamUnaryCall, file: IO[bytes]) -> None:
        digest = hashlib.sha256()

        def read() -> bytes:
            piece = file.read(PEER_SNAPSHOT_PIECE_BYTES)
            digest.update(piece)
            return piece

        file.seek(0)
        while piece := await asyncio.to_thread(read):
            self.traffic.sent_bytes += len(piece)
            await _write(call, data=piece)
        await _write(call, digest=digest.digest())


async def _write(call: grpc.aio.StreamUnaryCall, **part: Any) -> None:
    """Send one part of a snapshot. Raises TimeoutError if the member does not accept it in time."""
    async with asyncio.timeout(PEER_SNAPSHOT_TIMEOUT_S):
        await call.write(pb.SnapshotRequest(**part))


class Peers:
    """The connections to all other members."""

    def __init__(self, context: LinkContext) -> None:
        self._context = context
        self.links: dict[MemberId, Link] = {}
        self._traffic: dict[MemberId, Traffic] = {}
        self._tasks: TaskGroup | None = None

    async def run(self) -> None:
        """Keep the connections open until canceled."""
        async with TaskGroup() as self._tasks:
            for link in self.links.values():
                link.task = self._tasks.create_task(link.run(), name=f"peer-{link.id:x}")
            await asyncio.Event().wait()

    def traffic(self, id: MemberId) -> Traffic:
        """The traffic with one member."""
        return self._traffic.setdefault(id, Traffic())

    def all_traffic(self) -> list[tuple[MemberId, Traffic]]:
        """The traffic with every member, sorted by id."""
        return sorted(self._traffic.items())

    def use(self, members: Iterable[MemberInfo]) -> None:
        """Connect to exactly these members, and disconnect from all others."""
        desired = {member.ID: tuple(member.peerURLs) for member in members}
        desired.pop(self._context.identity.member_id, None)
        for id in [id for id, link in self.links.items() if desired.get(id) != link.urls]:
            task = self.links.pop(id).task
            if task is not None:
                # The stream may still have to carry the response to the removal request, and the removal itself.
                asyncio.get_running_loop().call_later(_REMOVED_PEER_LINGER_S, task.cancel)
        for id in sorted(desired.keys() - self.links.keys()):
            if desired[id]:
                self._add(Link(id, desired[id], self._context, traffic=self.traffic(id)))

    def _add(self, link: Link) -> None:
        self.links[link.id] = link
        if self._tasks is not None:
            link.task = self._tasks.create_task(link.run(), name=f"peer-{link.id:x}")

    def send(self, message: Message) -> bool:
        """Send a message. Returns False if it is dropped."""
        link = self.links.get(message.to)
        if link is None:
            return False
        if type(message) is not MsgSnap:
            return link.send(message)
        if self._tasks is None or not link.connected_at:
            return False
        self._tasks.create_task(link.send_snapshot(message), name=f"snapshot-to-{link.id:x}")
        return True

    def called_by(self, id: MemberId) -> None:
        """Reconnect to a member without delay, because it has just opened a stream to this member."""
        if link := self.links.get(id):
            link.reconnect_now()

    def connected(self, id: MemberId) -> bool:
        """Whether a stream to the member is open."""
        link = self.links.get(id)
        return link is not None and link.connected_at > 0

    def stub(self, id: MemberId) -> rpc.RaftStub | None:
        """A stub for unary calls to a member, or None if it is not connected."""
        link = self.links.get(id)
        return None if link is None else link.stub()
