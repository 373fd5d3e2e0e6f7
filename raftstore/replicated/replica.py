"""Runs one node of a replicated-values cluster, by connecting Raft to the disk, a timer and the network.

The event loop owns all state, and a separate thread owns the files. A write is acknowledged once it is on disk on a
majority of nodes and has been applied on this one.
"""

import asyncio
import hashlib
import logging
import random
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from knarr.concurrency.tasks import TaskGroup, TaskSet
from knarr.concurrency.unraised import log_unraised
from knarr.raftstore.driver import Driver
from knarr.raftstore.errors import InvariantBroken, NoLeader
from knarr.raftstore.raft.errors import ProposalDropped
from knarr.raftstore.raft.log import RaftLog
from knarr.raftstore.raft.message import Message, MsgSnap
from knarr.raftstore.raft.node import Config as CoreConfig
from knarr.raftstore.raft.node import Node as Core
from knarr.raftstore.raft.node import Ready, Role
from knarr.raftstore.raft.types import ConfState, Entry, Index, MemberId, ReadState, Snapshot
from knarr.raftstore.replicated import state_machine
from knarr.raftstore.replicated.callbacks import Callbacks
from knarr.raftstore.replicated.config import Configuration
from knarr.raftstore.replicated.errors import Misconfigured, NotALeaderException, NotRegistered, OutcomeUnknown
from knarr.raftstore.replicated.files import Checkpoint, Files
from knarr.raftstore.replicated.peers import Address, Peers
from knarr.raftstore.replicated.state_machine import Command, StateMachine
from knarr.raftstore.replicated.writes import Writes
from knarr.raftstore.wal.wal import Identity

log = logging.getLogger(__name__)

TICKS_PER_HEARTBEAT = 5
"""The number of Raft ticks per heartbeat. Several ticks let election timeouts differ by less than a heartbeat."""

CHECKPOINT_BYTES = 8 << 20
"""The total size of newly applied log entries that triggers the next checkpoint."""

RETAINED_ENTRIES = 1000
"""The number of applied entries to keep in memory, so that a node that lags slightly needs no snapshot."""


@dataclass(frozen=True, slots=True)
class _SnapshotWithData(Snapshot):
    """Snapshot metadata together with the serialized values, which Raft passes along without reading them."""

    values: bytes


class Replica:
    """One node of a replicated-values cluster. It runs from ``start`` until ``stop``."""

    def __init__(self, address: str, cluster: Sequence[str], settings: Configuration) -> None:
        """Create a node. ``cluster`` lists the other nodes' addresses, and may include its own.

        Raises Misconfigured.
        """
        self.address = address
        addresses = sorted({address, *cluster})
        self._names: dict[MemberId, str] = {_member_id(name): name for name in addresses}
        self.id = _member_id(address)
        self._identity = Identity(_digest("\n".join(addresses)), self.id)
        self._addresses = {id: parse_address(name) for id, name in self._names.items()}
        self._settings = settings
        self._ticks = max(1, settings.step_down_missed_heartbeats) * TICKS_PER_HEARTBEAT
        self._tick_s = settings.heartbeat_interval / TICKS_PER_HEARTBEAT
        self._step_down_s = settings.step_down_interval
        self._spread_ticks = max(1, int(self._ticks * (settings.election_interval_spread - 1)))
        self._timeout_s = settings.request_timeout
        self._forwards = settings.forward_writes
        self._serializer = settings.serializer
        self.state_machine = StateMachine(self._serializer)
        self.on_change: Callable[[], None] = lambda: None
        """Called when this node learns of another leader, and when it has stopped."""
        self._tasks = TaskSet()
        self._task: asyncio.Task[None] | None = None
        self._callbacks = Callbacks(settings, address)
        self._applied: tuple[Index, int] = (0, 0)
        self._bytes_since_checkpoint = 0
        self._checkpoint_due = asyncio.Event()
        self._checkpoint_lock = asyncio.Lock()
        """A lock that is held while the checkpoint is written or replaced."""
        self._next_id = random.getrandbits(62)
        self._writes = Writes()
        self._pending_reads: dict[int, asyncio.Future[Index]] = {}
        self._applied_waiters: list[tuple[Index, asyncio.Future[None]]] = []
        self._leader_waiters: list[asyncio.Future[None]] = []
        self._seen_leader: MemberId = 0
        self._leader_term = 0

    # -- lifecycle -----------------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Open the files and listen. Raises StorageError, OSError, Misconfigured."""
        resources = ExitStack()
        try:
            self._thread = resources.enter_context(ThreadPoolExecutor(1, f"replica {self.address}"))
            directory = Path(self._settings.log_path) / self.address.replace(":", "_").replace("/", "_")
            # The files are closed by the thread that owns them, before it exits.
            files = ExitStack()
            resources.callback(lambda: self._thread.submit(files.close).result())
            self._files = await self._in_thread(Files, directory, self._identity, files)
            cryptor = await self._in_thread(self._settings.make_cryptor)
            self._core = self._recover()
            self._driver = Driver(self._core, self)
            self._broken: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            others = {id: address for id, address in self._addresses.items() if id != self.id}
            self._peers = Peers(self._identity, others, cryptor, self._receive)
            self._peers.on_lost = self._on_lost
            self._peers.on_sent = self._on_snapshot_sent
            listening = asyncio.get_running_loop().create_future()
            self._task = self._tasks.submit(self._run(listening), name=f"node {self.address}")
            self._task.add_done_callback(lambda task: self._on_stop(task, resources))
        except BaseException:
            resources.close()
            raise
        await asyncio.wait([self._task, listening], return_when=asyncio.FIRST_COMPLETED)
        if self._task.done():
            listening.cancel()
            raise self._failure()

    def stop(self) -> None:
        """Ask the node to stop, without waiting. Await ``stopped`` to wait for it."""
        if self._task is not None:
            self._task.cancel()

    async def stopped(self) -> None:
        """Wait until the node has stopped, for whatever reason."""
        if self._task is not None:
            await asyncio.wait([self._task])

    @property
    def running(self) -> bool:
        """Whether the node runs and accepts requests."""
        return self._task is not None and not self._task.done()

    async def _run(self, listening: asyncio.Future[None]) -> None:
        async with TaskGroup() as tasks:
            tasks.create_task(self._peers.run(self._addresses[self.id], listening), name="peers")
            tasks.create_task(self._watch(), name="failure")
            tasks.create_task(self._tick(), name="clock")
            tasks.create_task(self._driver.run(), name="core")
            tasks.create_task(self._checkpoint_repeatedly(), name="checkpoints")

    def _on_stop(self, task: asyncio.Task[None], resources: ExitStack) -> None:
        resources.close()
        failure = self._failure()
        if not isinstance(failure, NotRegistered):
            log.critical("the node stopped", extra={"node": self.address, "cause": str(failure)})
        if not task.cancelled() and (error := task.exception()):
            log_unraised([error], raised=failure)
        self._writes.fail(failure)
        waiting: list[asyncio.Future[Any]] = [*self._pending_reads.values(), *self._leader_waiters]
        waiting += [future for _, future in self._applied_waiters]
        for future in waiting:
            if not future.done():
                future.set_exception(failure)
        self.on_change()

    def _failure(self) -> BaseException:
        """Return the exception that stopped the node, or NotRegistered if it stopped normally."""
        err: BaseException | None = None
        if self._task is not None and self._task.done() and not self._task.cancelled():
            err = self._task.exception()
        while isinstance(err, BaseExceptionGroup):
            err = err.exceptions[0]
        return err or NotRegistered(f"{self.address} has stopped")

    async def _tick(self) -> None:
        while True:
            await asyncio.sleep(self._tick_s)
            self._core.tick()
            self._driver.notify()

    def _in_thread(self, work: Callable[..., Any], *args: object) -> asyncio.Future[Any]:
        return asyncio.get_running_loop().run_in_executor(self._thread, work, *args)

    def _recover(self) -> Core:
        checkpoint = self._files.checkpoint
        if checkpoint.index:
            self.state_machine.load(checkpoint.values)
        self._applied = (checkpoint.index, checkpoint.term)
        state, entries = self._files.recovered
        config = CoreConfig(
            self.id,
            frozenset(self._names),
            election_ticks=self._ticks,
            spread_ticks=lambda: random.randrange(self._spread_ticks),
            heartbeat_ticks=TICKS_PER_HEARTBEAT,
            snapshot=self._make_snapshot,
        )
        return Core(config, RaftLog.recover(self._applied, entries, state.commit), state)

    # -- for the driver ------------------------------------------------------------------------------------------

    def feed(self) -> None:
        """Do nothing, because this class passes requests to Raft immediately instead of queuing them."""

    def send(self, messages: Sequence[Message]) -> None:
        """Send Raft messages to other nodes, attaching the data to snapshot messages."""
        for message in messages:
            if isinstance(message, MsgSnap) and isinstance(message.snapshot, _SnapshotWithData):
                self._peers.send(message, message.snapshot.values)
            else:
                self._peers.send(message)

    def serve_reads(self, states: Sequence[ReadState]) -> None:
        """Pass each confirmed read index to the read that is waiting for it."""
        for state in states:
            future = self._pending_reads.get(state.context)
            if future is not None and not future.done():
                future.set_result(state.index)

    def save(self, ready: Ready) -> Awaitable[None]:
        """Write new entries and Raft state to the log, on the file thread."""
        return self._in_thread(self._files.append, ready.hard_state, ready.entries, ready.log_start)

    async def install(self, snapshot: Snapshot) -> None:
        """Save a received snapshot as the checkpoint, and load its values."""
        assert isinstance(snapshot, _SnapshotWithData)
        async with self._checkpoint_lock:
            await self._in_thread(self._files.save, Checkpoint(snapshot.index, snapshot.term, snapshot.values))
            self.state_machine.load(snapshot.values)
            self._applied = (snapshot.index, snapshot.term)
        self._note_applied()

    def apply(self, entries: Sequence[Entry]) -> None:
        """Apply committed entries, and complete the reads and writes that were waiting for them."""
        for entry in entries:
            self._applied = (entry.index, entry.term)
            self._bytes_since_checkpoint += len(entry.data)
            if not entry.data and entry.term == self._core.term:
                self._leader_term = entry.term
            self._writes.note_applied(entry, self.state_machine.apply(entry.data) if entry.data else None)
        self._note_applied()
        if self._bytes_since_checkpoint >= CHECKPOINT_BYTES:
            self._checkpoint_due.set()

    def note_leader(self) -> None:
        """If the leader has changed, wake the requests that are waiting for a leader, and run the callbacks."""
        leader = self.leading if self._core.leader == self.id else self._core.leader
        if leader == self._seen_leader:
            return
        self._seen_leader = leader
        waiters, self._leader_waiters = self._leader_waiters, []
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)
        self._callbacks.announce(leader == self.id, bool(leader))
        self.on_change()

    # -- from peers ----------------------------------------------------------------------------------------------

    def _receive(self, message: Message, data: bytes) -> None:
        if isinstance(message, MsgSnap):
            received = message.snapshot
            message.snapshot = _SnapshotWithData(received.index, received.term, received.conf_state, data)
        try:
            self._core.step(message)
        except InvariantBroken as err:  # this runs in a connection's task, so report the error to the node
            self._broken.set_exception(err)
            raise
        self._driver.notify()

    async def _watch(self) -> None:
        await self._broken

    def _on_lost(self, message: Message) -> None:
        if isinstance(message, MsgSnap):
            self._core.report_snapshot(message.to, False)
        else:
            self._core.report_unreachable(message.to)
        self._driver.notify()

    def _on_snapshot_sent(self, message: Message) -> None:
        self._core.report_snapshot(message.to, True)
        self._driver.notify()

    @property
    def leading(self) -> MemberId:
        """This node's ID if the node is the leader and has applied all earlier writes, and otherwise 0."""
        leads = self._core.role is Role.LEADER and self._leader_term == self._core.term
        return self.id if leads else 0

    @property
    def leader(self) -> str | None:
        """The leader's address, as far as this node knows."""
        return self._names.get(self._seen_leader) if self.running else None

    # -- values and checkpoints ----------------------------------------------------------------------------------

    def _note_applied(self) -> None:
        waiting = []
        for index, future in self._applied_waiters:
            if index > self._applied[0]:
                waiting.append((index, future))
            elif not future.done():
                future.set_result(None)
        self._applied_waiters = waiting

    def _conf_state(self) -> ConfState:
        return ConfState(frozenset(self._names))

    def _make_snapshot(self) -> Snapshot | None:
        index, term = self._applied
        if index == 0:
            return None
        return _SnapshotWithData(index, term, self._conf_state(), self.state_machine.save())

    async def _checkpoint_repeatedly(self) -> None:
        while True:
            await self._checkpoint_due.wait()
            self._checkpoint_due.clear()
            async with self._checkpoint_lock:
                self._bytes_since_checkpoint = 0
                index, term = self._applied
                await self._in_thread(self._files.save, Checkpoint(index, term, self.state_machine.save()))
                self._core.log.compact(min(index - RETAINED_ENTRIES, self._core.log.applied))
                await self._in_thread(self._files.trim, index)

    # -- requests ------------------------------------------------------------------------------------------------

    async def write(self, command: Command) -> object:
        """Have the cluster apply a command. Returns its result.

        Raises the command's KeyError or TypeError, NotALeaderException, OutcomeUnknown, NotRegistered, StorageError.
        """
        id = self._new_id()
        data = state_machine.encode(id, command, self._serializer)
        try:
            async with asyncio.timeout(self._timeout_s):
                await self._known_leader()
                if self._seen_leader != self.id and not self._forwards:
                    raise NotALeaderException(f"Leader is {self.leader}! Only it writes; or set forward_writes")
                return await self._propose(id, data)
        except TimeoutError as err:
            raise OutcomeUnknown(f"no majority confirmed the write within {self._timeout_s:g} s") from err

    async def _propose(self, id: int, data: bytes) -> object:
        try:
            index = self._core.propose([data])
        except (NoLeader, ProposalDropped) as err:
            raise NotALeaderException(f"{self.address} cannot write now: {err}") from err
        future = self._writes.add(id, index)
        self._driver.notify()
        try:
            return await future
        finally:
            self._writes.forget(id)

    async def read(self, name: str) -> object:
        """Read a value, including all writes that finished before the call.

        Raises KeyError, OutcomeUnknown, NotRegistered, StorageError.
        """
        try:
            async with asyncio.timeout(self._timeout_s):
                await self._linearize()
        except TimeoutError as err:
            raise OutcomeUnknown(f"no majority confirmed the read within {self._timeout_s:g} s") from err
        return self.state_machine.get(name)

    async def _linearize(self) -> None:
        while True:
            await self._known_leader()
            index = await self._read_index()
            if index is not None:
                await self._until_applied(index)
                return

    async def _read_index(self) -> Index | None:
        """Return the index that must be applied before a read, or None if the request has to be retried."""
        context = self._new_id()
        future: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self._pending_reads[context] = future
        try:
            index = self._core.read_index(context)
            self._driver.notify()
            if index is not None:
                return index
            async with asyncio.timeout(self._step_down_s):
                return await future
        except NoLeader:
            self.note_leader()
            await asyncio.sleep(0)
            return None
        except TimeoutError:
            return None
        finally:
            self._pending_reads.pop(context, None)

    async def _until_applied(self, index: Index) -> None:
        if index > self._applied[0]:
            future = asyncio.get_running_loop().create_future()
            self._applied_waiters.append((index, future))
            await future

    async def _known_leader(self) -> None:
        while not self._seen_leader:
            self._check_running()
            future = asyncio.get_running_loop().create_future()
            self._leader_waiters.append(future)
            await future
        self._check_running()

    def _check_running(self) -> None:
        if not self.running:
            raise self._failure()

    def _new_id(self) -> int:
        self._next_id += 1
        return self._next_id


def parse_address(address: str) -> Address:
    """Parse ``host:port``. Raises Misconfigured."""
    host, colon, port = address.rpartition(":")
    if not colon or not host or not port.isdecimal() or not 0 < int(port) < 65536:
        raise Misconfigured(f"{address!r} is not host:port")
    return host.strip("[]"), int(port)


def _digest(text: str) -> int:
    return int.from_bytes(hashlib.blake2b(text.encode(), digest_size=8).digest(), "big") or 1


def _member_id(address: str) -> MemberId:
    return _digest(f"node {address}")
