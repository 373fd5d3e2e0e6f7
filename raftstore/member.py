"""Assembles a store member from its components, and implements its client operations. Start reading here.

::

    clients ─► proposals ─► Raft node (raft/) ─► driver ─► log, peers
                  ▲                                │
                  └─ results ◄─── state machine ◄──┘ committed entries

A member has three threads. The event loop owns all state. The log thread writes each batch of proposals with one
synchronous write, while the next batch accumulates. The storage thread writes the database. A proposal is applied and
acknowledged only after its log entry is on disk.
"""

import asyncio
import logging
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from knarr.concurrency.tasks import TaskGroup, in_thread
from knarr.processes.metrics import Histogram
from knarr.protos.etcd import rpc_pb2 as pb
from knarr.protos.knarr import raft_pb2
from knarr.raftstore import command, limits
from knarr.raftstore.applier import Applier
from knarr.raftstore.checkpoints import Checkpoints, DiskFullRetrier
from knarr.raftstore.command import Kind
from knarr.raftstore.config import Config
from knarr.raftstore.driver import Driver
from knarr.raftstore.errors import EtcdError, NotLeader, RequestTimeout, Stopped
from knarr.raftstore.identity import ANONYMOUS, CLUSTER, Identity
from knarr.raftstore.join import find_identity, find_members
from knarr.raftstore.leaseclock import LeaseClock
from knarr.raftstore.logwriter import LogWriter
from knarr.raftstore.membership import encode_context
from knarr.raftstore.mvcc.backend import Backend
from knarr.raftstore.peer_tracker import PeerTracker
from knarr.raftstore.proposals import Proposals, ResultCallback, complete
from knarr.raftstore.raft.confchange import ConfChange
from knarr.raftstore.raft.message import Message, MsgProp, MsgSnap
from knarr.raftstore.raft.node import Ready, Role
from knarr.raftstore.raft.types import Entry, MemberId, ReadState, Snapshot
from knarr.raftstore.reads import Reads
from knarr.raftstore.recovery import lock_directory, recover
from knarr.raftstore.state_machine import StateMachine
from knarr.raftstore.ticker import Ticker
from knarr.raftstore.wal.fs import OSFS, UnsyncedFS
from knarr.raftstore.wal.wal import Identity as LogOwner
from knarr.raftstore.wal.wal import Wal
from knarr.raftstore.watch import WatchHub
from knarr.storage.files import sync_directory

if TYPE_CHECKING:
    from google.protobuf.message import Message as ProtoMessage

log = logging.getLogger(__name__)

_MAP_HEADROOM_BYTES = 1 << 30


@asynccontextmanager
async def open_member(config: Config) -> AsyncIterator[Member]:
    """Run a member for the duration of the ``async with`` block. Raises StorageError if its files cannot be used.

    If the member fails, the block is canceled and the error is raised in an exception group.
    """
    with ExitStack() as resources:
        directory = await in_thread(lock_directory, config.data_dir, resources)
        owner = await find_identity(config, directory / "wal")
        member = await in_thread(Member, config, resources, directory, owner)
        if not member.is_bootstrapped:
            for other in (await find_members(config)).members:
                member.peer_tracker.learn_urls(other.ID, other.peerURLs)
        async with TaskGroup() as tasks:
            running = tasks.create_task(member.run(), name="member")
            try:
                yield member
            finally:
                running.cancel()


class Member:
    """One member of the cluster."""

    def __init__(self, config: Config, resources: ExitStack, directory: Path, owner: LogOwner) -> None:
        """Recover the member from the files in ``directory``. This blocks on disk I/O.

        The member's files and threads are registered with ``resources``, which must be closed after ``run`` ends.
        ``owner`` supplies the cluster and member IDs if the directory is empty.
        """
        self.config = config
        self.directory = directory
        self._wal = Wal(UnsyncedFS() if config.unsafe_no_fsync else OSFS(), directory / "wal", owner)
        resources.callback(self._wal.close)
        self.cluster_id, self.id = self._wal.identity
        map_bytes = 2 * config.quota_backend_bytes + _MAP_HEADROOM_BYTES
        self.backend = Backend(directory / "db", map_bytes, sync=not config.unsafe_no_fsync)
        resources.callback(self.backend.close)
        if not config.unsafe_no_fsync:
            for created in (directory / "db", directory, config.data_dir):
                sync_directory(created)
        # The threads come last in ``resources``, so that they stop before the files that they use are closed.
        self._log = LogWriter(
            self._wal, resources.enter_context(ThreadPoolExecutor(1, "raft-log")), not config.unsafe_no_fsync
        )
        storage_thread = resources.enter_context(ThreadPoolExecutor(1, "storage"))

        self.tokens = config.tokens()
        self.state_machine = StateMachine(self.backend, self.tokens)
        self.store = self.state_machine.store
        self.lessor = self.state_machine.lessor
        self.watches = WatchHub(self.store)
        self.replay = asyncio.Lock()
        """A lock that lets only one watch stream replay history per event loop iteration, since thousands may be
        waiting.
        """
        self.disk_full_retrier = DiskFullRetrier(config.data_dir)
        self.checkpoints = Checkpoints(self.state_machine, self._log, storage_thread, self.disk_full_retrier)
        self.node = recover(config, self._wal, self.state_machine, lambda: self.checkpoints.latest)
        self._driver = Driver(self.node, self)
        self._proposals = Proposals(self.node, config)
        self._reads = Reads(random.getrandbits(63), max(500 // config.heartbeat_interval_ms, 2))
        self.leases = LeaseClock(self.lessor, self.propose_locally)

        self.identity = raft_pb2.Identity(cluster_id=self.cluster_id, member_id=self.id)
        copy = self.checkpoints.copy
        notify = self._driver.notify
        self.peer_tracker = PeerTracker(
            config, self.identity, self.node, self.state_machine, self._log, copy, notify, self.fail
        )
        self.peers = self.peer_tracker.peers
        self._applier = Applier(
            self.identity,
            self.node,
            self.state_machine,
            self._proposals,
            self.watches,
            self.leases,
            self.peer_tracker,
            config.election_timeout_ms / 1000,
        )

        self._ticks = 0
        late_max = config.election_ticks if config.lease_reads else 1
        self._ticker = Ticker(config.heartbeat_interval_ms / 1000, self._tick, late_max, self._is_idle)
        self._known_leader: MemberId = 0
        self._leader_changed = asyncio.Event()
        self.leaderless = asyncio.Event()
        """An event that is set while this member does not know of a leader."""
        self.leaderless.set()
        self.leader_changes = 0
        self._ready = asyncio.Event()
        self._stopping = False
        self._failure: asyncio.Future[None] | None = None
        self.streams: set[asyncio.Task[Any]] = set()
        """The tasks that serve long-lived client streams. They must be canceled when the member stops serving."""
        self.draining = False
        self._suspended = False
        """Whether this member has stopped serving because its disk is full."""

    @property
    def is_bootstrapped(self) -> bool:
        """Whether this member knows its cluster, from its own files or because it is an initial member."""
        return self.state_machine.membership.conf_state is not None or self.node.log.last_index > 0

    # -- running -------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Run the member until canceled. Raises StorageError if the disk fails."""
        try:
            async with TaskGroup() as tasks:
                tasks.create_task(self._watch_failure(), name="failure")
                tasks.create_task(self.peers.run(), name="peers")
                tasks.create_task(self._driver.run(), name="raft-core")
                tasks.create_task(self._ticker.run(), name="ticker")
                tasks.create_task(self._publish(), name="publish")
                tasks.create_task(self.checkpoints.run(self.node, self._watch_quota), name="checkpoints")
                tasks.create_task(self.leases.expire_repeatedly(), name="lease-expiry")
                tasks.create_task(self.leases.checkpoint_repeatedly(), name="lease-checkpoints")
        finally:
            self._stopping = True
            self._reads.fail(Stopped("the member stopped"))
            self._proposals.stop()

    def fail(self, err: BaseException) -> None:
        """Stop the whole member with ``err``. Request handlers use this, since raising would fail only one request."""
        if self._failure is not None and not self._failure.done():
            self._failure.set_exception(err)

    def drain(self) -> None:
        """Cancel all client streams, so that the clients reconnect to other members."""
        self.draining = True
        for stream in list(self.streams):
            stream.cancel()

    async def _watch_failure(self) -> None:
        self._failure = asyncio.get_running_loop().create_future()
        await self._failure

    def _tick(self) -> None:
        self._ticks += 1
        self.node.tick()
        self._reads.tick(self._ticks)
        self._proposals.tick()
        self._driver.notify()
        self.peer_tracker.delete_old_snapshots()

    def _is_idle(self) -> bool:
        """Whether Raft ticks can pause, because this member leads a one-member cluster and has no pending writes."""
        return self.leads and self.node.conf_state.members == {self.id} and not self._proposals

    def _sync_lease_clock(self) -> None:
        """Deliver overdue ticks to the Raft node, so that it does not serve reads under an expired leader lease."""
        if self.config.lease_reads:
            self._ticker.catch_up()

    async def ready(self) -> None:
        """Wait until this member's URLs are published, but give up after a timeout because peers may be down."""
        try:
            async with asyncio.timeout(limits.READY_TIMEOUT_S):
                await self._ready.wait()
        except TimeoutError:
            log.warning("the cluster is not ready: serving only requests that need no leader")

    async def _publish(self) -> None:
        """Publish this member's name and client URLs to the cluster, unless they are known already."""
        urls = self.config.advertise_client_urls or self.config.listen_client_urls
        attributes = pb.Member(ID=self.id, name=self.config.name, clientURLs=urls)
        while True:
            try:
                await self.linearize()
                known = self.state_machine.membership.members.get(self.id)
                if known is None or known.name != attributes.name or list(known.clientURLs) != list(urls):
                    await self.propose(Kind.MEMBER_ATTRIBUTES, attributes, CLUSTER)
                self._ready.set()
                return
            except EtcdError as err:
                log.info("cannot publish this member's URLs: trying again", extra={"cause": str(err)})
                await asyncio.sleep(self.config.heartbeat_interval_ms / 1000)

    async def _watch_quota(self, used_bytes: int) -> None:
        """Raise the NOSPACE alarm, which makes every member refuse writes, if the data exceeds the quota."""
        if used_bytes <= self.config.quota_backend_bytes or (self.id, pb.NOSPACE) in self.state_machine.alarms:
            return
        log.error(
            "the data exceeds --quota-backend-bytes: writes are refused until keys are deleted, history is "
            "compacted and the alarm disarmed",
            extra={"bytes": used_bytes},
        )
        alarm = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=self.id, alarm=pb.NOSPACE)
        try:
            await self.propose(Kind.ALARM, alarm, CLUSTER)
        except EtcdError as err:
            log.warning("cannot raise the NOSPACE alarm", extra={"cause": str(err)})

    # -- requests ------------------------------------------------------------------------------------------------

    async def propose(self, kind: Kind, request: ProtoMessage, caller: Identity = ANONYMOUS) -> Any:
        """Replicate and apply a request on behalf of ``caller``, and return its response.

        Raises TooLarge, TooManyRequests or the state machine's error. After Unavailable, the request may or may not
        have been applied.
        """
        future = asyncio.get_running_loop().create_future()
        self.submit(kind, request, request.SerializeToString(), caller, partial(complete, future))
        return await future

    def submit(
        self, kind: Kind, request: ProtoMessage, encoded: bytes, caller: Identity, callback: ResultCallback
    ) -> None:
        """Propose a request without waiting for the result. ``callback`` later receives the response or the error.

        ``encoded`` is the serialized ``request``.
        """
        self._proposals.enter(kind, request, encoded, caller, callback)
        self._driver.notify()

    async def propose_locally(self, kind: Kind, request: ProtoMessage) -> Any:
        """Propose an internal request without forwarding it. Raises NotLeader if this member is not the leader."""
        self._check_leading()
        id = self._proposals.new_id()
        self.node.propose([command.encode(kind, id, request.SerializeToString(), CLUSTER)])
        self._driver.notify()
        return await self._proposals.expect(id, kind, request)

    async def propose_change(self, change: ConfChange, members: Sequence[pb.Member] = ()) -> list[pb.Member]:
        """Propose a membership change, and return the resulting members. Raises NotLeader or ConfChangeRefused."""
        self._check_leading()
        id = self._proposals.new_id()
        self.node.propose_conf_change(ConfChange(change.changes, change.transition, encode_context(id, members)))
        self._driver.notify()
        members_after: list[pb.Member] = await self._proposals.expect(id, None, None)
        return members_after

    def _check_leading(self) -> None:
        if self.node.role is not Role.LEADER:
            raise NotLeader("this member is no longer the leader")

    def is_current(self) -> bool:
        """Return whether this member is certain to have applied every write that has been acknowledged so far.

        Only a sole voter, or a leader that holds a read lease, can know this without contacting other members.
        """
        self._sync_lease_clock()
        index = self.node.read_index()
        return index is not None and index <= self.state_machine.applied_index

    async def linearize(self) -> None:
        """Wait until this member has applied every write that was acknowledged before the call.

        Raises RequestTimeout or Stopped.
        """
        if self.is_current():
            return
        if self._stopping or self._suspended:
            raise Stopped("the member is stopping, or its disk is full")
        future = asyncio.get_running_loop().create_future()
        self._reads.add(future, self._ticks + self.config.request_timeout_ticks)
        self._driver.notify()
        await future

    @property
    def leads(self) -> bool:
        """Whether this member believes that it is the leader."""
        return self.node.leader == self.id

    @property
    def is_learner(self) -> bool:
        """Whether this member is a learner (a non-voting member), according to its own configuration."""
        return self.id in self.node.conf_state.learners

    async def await_leader(self, id: MemberId) -> None:
        """Wait until this member sees ``id`` as the leader. Raises RequestTimeout."""
        self._driver.notify()
        try:
            async with asyncio.timeout(self.config.request_timeout_s):
                while self.node.leader != id:
                    self._leader_changed.clear()
                    await self._leader_changed.wait()
        except TimeoutError:
            raise RequestTimeout("leadership transfer timed out") from None

    async def hand_over(self) -> None:
        """Transfer leadership to the connected voter with the longest log, if there is one.

        Called before this member stops, or when its disk is full. Waits at most one election timeout.
        """
        progress = self.node.progress
        voters = [id for id in sorted(self.node.conf_state.voters) if id in progress and self.peers.connected(id)]
        if not voters or self.node.transferee:
            return
        transferee = max(voters, key=lambda id: progress[id].match)
        self.node.transfer_leadership(transferee)
        try:
            async with asyncio.timeout(self.config.election_timeout_ms / 1000):
                await self.await_leader(transferee)
        except TimeoutError, EtcdError:
            log.info("leadership transfer timed out", extra={"to": f"{transferee:x}"})

    def header(self, revision: int | None = None) -> pb.ResponseHeader:
        """Build a response header for ``revision``, which defaults to the current revision."""
        return pb.ResponseHeader(
            cluster_id=self.cluster_id,
            member_id=self.id,
            raft_term=self.node.term,
            revision=self.store.revision if revision is None else revision,
        )

    @property
    def pending_proposals(self) -> int:
        """The number of writes that are pending on this member."""
        return len(self._proposals)

    @property
    def failed_proposals(self) -> int:
        """Number of this member's writes that failed with an unknown outcome."""
        return self._proposals.failed

    @property
    def log_durations(self) -> Histogram:
        """Durations of synchronous writes to the log."""
        return self._wal.sync_durations

    # -- for the driver ------------------------------------------------------------------------------------------

    def feed(self) -> None:
        """Pass queued proposals and reads to the Raft node."""
        self._ticker.resume()
        self._proposals.offer()
        self._sync_lease_clock()
        self._reads.request_read_index(self.node.read_index, self._ticks)

    def send(self, messages: Sequence[Message]) -> None:
        """Send Raft messages to other members, and handle the messages that cannot be sent."""
        for message in messages:
            if self.peers.send(message):
                continue
            if type(message) is MsgProp:
                self._proposals.requeue(message)
            elif type(message) is MsgSnap:
                asyncio.get_running_loop().call_soon(self.peer_tracker.report_snapshot, message.to, False)
            else:
                self.node.report_unreachable(message.to)

    def serve_reads(self, states: Sequence[ReadState]) -> None:
        """Record confirmed read indexes, and complete the reads whose index has been applied."""
        for state in states:
            self._reads.on_read_index(state)
        self._reads.applied(self.state_machine.applied_index)

    def save(self, ready: Ready) -> Awaitable[None] | None:
        """Start writing the log. Return None if the write has finished, and otherwise an awaitable."""
        write = partial(self._log.append, ready.hard_state, ready.entries, ready.log_start)
        attempt = write()
        return None if attempt is None else self._finish_save(attempt, write)

    async def _finish_save(self, attempt: Awaitable[None], retry: Callable[[], Awaitable[None] | None]) -> None:
        await self.disk_full_retrier.retry_until_written(attempt, retry, self._suspend)
        if self._suspended and not self._stopping:
            self._suspended = self.draining = False
            self._proposals.resume()
            log.info("the disk has free space again")

    async def _suspend(self) -> None:
        """Hand over leadership and disconnect clients, because this member's disk is full.

        If no other voter is connected, the member keeps its clients, which can still read.
        """
        if self._suspended or not any(self.peers.connected(id) for id in self.node.conf_state.voters):
            return
        self._suspended = True
        if self.leads:
            await self.hand_over()  # first, so that the clients find a leader elsewhere
        self._proposals.stop()
        self._reads.fail(Stopped("the disk is full"))
        self.drain()

    def note_leader(self) -> None:
        """Check whether the leader has changed, and update the lease timers and pending requests accordingly."""
        node = self.node
        if self.leases.runs and node.role is not Role.LEADER:
            self.leases.stop()
            log.info("lost leadership", extra={"member": f"{self.id:x}", "term": node.term})
        if node.leader == self._known_leader:
            return
        self._known_leader = node.leader
        self._leader_changed.set()
        log.info("the leader changed", extra={"leader": f"{node.leader:x}", "term": node.term})
        if node.leader:
            self.leader_changes += 1
            self._reads.retry_requests()
            self._proposals.note_leader()
            self._driver.notify()
            self.leaderless.clear()
        else:
            self.leaderless.set()

    def apply(self, entries: Sequence[Entry]) -> None:
        """Apply committed entries, complete the reads that waited for them, and schedule a checkpoint."""
        if not entries:
            return
        self._applier.apply(entries)
        self._reads.applied(self.state_machine.applied_index)
        self.checkpoints.note_applied()

    async def install(self, received: Snapshot) -> None:
        """Replace the database with a received snapshot.

        A crash leaves either the old database or the new one, and ``RaftLog.recover`` handles both cases.
        """
        async with self.checkpoints.lock:
            before = self.store.revision
            self.backend.replace(self.peer_tracker.take_snapshot(received.index))
            self.state_machine.reload()
            self.checkpoints.note_stored()
        self.watches.resync(before)
        self.peer_tracker.use_members()
        self._proposals.on_snapshot_installed()
        self._reads.applied(self.state_machine.applied_index)
        log.info("installed a snapshot", extra={"index": received.index, "revision": self.store.revision})

    def receive(self, messages: Sequence[raft_pb2.Message]) -> None:
        """Handle Raft messages from another member."""
        self._sync_lease_clock()  # a message may request a read index
        self.peer_tracker.receive(messages)
