"""One simulated member: core, disk, and a state machine of registers. ``raftstore/member.py`` in virtual time."""

from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any

from sim.raft.disk import Disk
from sim.raft.leases import Clock
from sim.raft.linearizability import Operation

from knarr.raftstore.errors import NoLeader
from knarr.raftstore.raft.confchange import ConfChange
from knarr.raftstore.raft.errors import ProposalDropped
from knarr.raftstore.raft.log import RaftLog
from knarr.raftstore.raft.message import Message, MsgSnap, MsgVoteResp
from knarr.raftstore.raft.node import Config, Node, Ready, Role
from knarr.raftstore.raft.types import ConfState, Entry, EntryKind, ReadState, Snapshot

if TYPE_CHECKING:
    from sim.raft.world import World


@dataclass(slots=True)
class StateMachine:
    """The replicated state: registers, and the membership that goes with them."""

    index: int = 0
    term: int = 0
    conf_state: ConfState | None = None
    values: dict[str, str] = field(default_factory=dict)
    leases: set[str] = field(default_factory=set)
    digest: int = 0
    """The digest of all entries applied so far."""

    def copy(self) -> StateMachine:
        return replace(self, values=dict(self.values), leases=set(self.leases))

    def apply(self, entry: Entry) -> str | None:
        """Execute a command, and return the previous value."""
        self.index, self.term = entry.index, entry.term
        self.digest = hash((self.digest, entry.index, entry.term, len(entry.data)))
        if entry.kind is not EntryKind.COMMAND or not entry.data:
            return None
        kind, key, written, expected = entry.data.decode().split(" ")
        if kind in ("grant", "revoke"):
            (self.leases.add if kind == "grant" else self.leases.discard)(key)
            return None
        before = self.values.get(key)
        if kind == "put" or (before or "") == expected:
            self.values[key] = written
        return before


@dataclass(slots=True)
class Read:
    """A read that waits for its index to be applied."""

    index: int
    operation: Operation


class Member:
    """A process that can be killed, and its persistent disk."""

    def __init__(self, world: World, id: int, settings: dict[str, Any]) -> None:
        self.world = world
        self.id = id
        self.settings = settings
        self.disk = Disk()
        self.life = 0
        """The incarnation number. Actions scheduled in an earlier incarnation are dropped."""
        self.alive = False
        self.stalled = False
        self.speed = 1.0
        """Ticks of this member per tick of the world."""
        self.node: Node
        self.state_machine = StateMachine()
        self.clock = Clock(self)
        self._writing = False
        self._inbox: list[Message] = []
        self._writes: dict[str, Operation] = {}
        self._asked: dict[int, Operation] = {}
        self._reads: list[Read] = []
        self._snapshots: dict[int, StateMachine] = {}

    # -- lifecycle -----------------------------------------------------------------------------------------------

    def start(self) -> None:
        """Start from the state on the disk."""
        self.life += 1
        self.alive = True
        self.stalled = False
        self._writing = False
        state, entries = self.disk.recover()
        self.state_machine = self.disk.checkpoint.copy() if self.disk.checkpoint else StateMachine()
        log = RaftLog.recover((self.state_machine.index, self.state_machine.term), entries, state.commit)
        rng = self.world.dice
        ticks = self.settings["election_ticks"]
        config = Config(
            self.id, spread_ticks=lambda: rng.randrange(ticks), snapshot=self._make_snapshot, **self.settings
        )
        self.node = Node(config, log, state, self.state_machine.conf_state)
        self.clock = Clock(self)
        self.world.observations.restarted(self.node)
        self.note("starts", f"term {state.term} log {log.first_index}..{log.last_index} applied {log.applied}")
        self.later(self.world.dice.random() / self.speed, self._tick)
        self.pump()

    def kill(self) -> None:
        """Lose all state except the disk's, and possibly the batch in flight."""
        outcome = self.disk.crash(self.world.dice)
        self.world.counts["crash, batch " + outcome] += 1
        self.note("is killed, batch under way is", outcome)
        self.alive = False
        self.life += 1
        for collection in (self._inbox, self._writes, self._asked, self._reads, self._snapshots):
            collection.clear()

    def note(self, what: str, about: Any = "") -> None:
        self.world.trace.note(self.world.now, self.id, what, about)

    def later(self, delay: float, action: Any, *args: Any) -> None:
        """Schedule an action, which is dropped if the member is killed first."""
        self.world.later(delay, self._in_life, self.life, action, args)

    def _in_life(self, life: int, action: Any, args: tuple[Any, ...]) -> None:
        if life != self.life:
            return
        if self.stalled:
            self.later(1.0, action, *args)  # the process is paused: everything is deferred until it resumes
        else:
            action(*args)

    def _tick(self) -> None:
        self.later(1.0 / self.speed, self._tick)
        role = self.node.role
        self.node.tick()
        self.clock.tick()
        self.node.announce_commit(self.node.log.committed)
        if self.node.role is not role:
            self.note("becomes", f"{self.node.role.value} in term {self.node.term}")
        self.pump()

    def receive(self, message: Message) -> None:
        """Deliver a message, unless the member is down."""
        if self.alive:
            self.later(0, self._step, message)

    def _step(self, message: Message) -> None:
        self.note("gets", message)
        role = self.node.role
        self.node.step(message)
        if self.node.role is not role:
            self.note("becomes", f"{self.node.role.value} in term {self.node.term}")
            if self.node.role is Role.LEADER:
                self.world.counts["elected"] += 1
        self.pump()

    # -- the Ready loop ------------------------------------------------------------------------------------------

    def pump(self) -> None:
        """Process Ready batches until one has to wait for the disk."""
        node = self.node
        self.world.observations.observe(node)
        while not self._writing and node.has_ready():
            ready = node.ready()
            self._send(ready.messages)
            self._take_reads(ready.read_states)
            self.world.observations.appended(node, ready.entries)
            if ready.snapshot is not None:
                self._install(ready.snapshot)
            for entry in ready.committed:
                self._apply(entry)
            if ready.entries or ready.hard_state is not None or ready.log_start is not None:
                self.disk.begin(ready.hard_state, ready.entries, ready.log_start)
                self._writing = True
                self.later(self.world.disk_delay(self), self._written, ready)
            else:
                self._finish(ready)
        if self._writing:
            self._send(node.take_messages())
            self._take_reads(node.take_read_states())
        self._serve_reads()

    def _written(self, ready: Ready) -> None:
        if self.world.disk_fails(self):
            self.note("cannot synchronise its disk and stops")
            self.world.counts["fsync failed"] += 1
            self.world.crash(self)
            return
        self.disk.confirm()
        self._writing = False
        self._finish(ready)
        self.pump()

    def _finish(self, ready: Ready) -> None:
        self._send(ready.promises)
        self.node.advance(ready)
        self.world.observations.observe(self.node)

    def _send(self, messages: list[Message]) -> None:
        for message in messages:
            if type(message) is MsgVoteResp:
                self.world.observations.voted(message)
            if type(message) is MsgSnap:
                self._send_snapshot(message)
            elif not self.world.send(self.id, message) and self.world.dice.random() < 0.3:
                self.world.counts["reported unreachable"] += 1
                self.node.report_unreachable(message.to)

    # -- the state machine ---------------------------------------------------------------------------------------

    def _apply(self, entry: Entry) -> None:
        before = self.state_machine.apply(entry)
        if entry.kind is EntryKind.CONF_CHANGE:
            self.state_machine.conf_state = self.node.apply_conf_change(entry)
            self.note("applies", ConfChange.decode(entry.data))
            self.world.counts[
                "membership is joint" if self.state_machine.conf_state.joint else "membership is simple"
            ] += 1
        self.world.observations.applied(self.id, entry, self.state_machine.digest)
        self._time_leases(entry)
        operation = self._writes.pop(entry.data.decode("latin-1"), None) if entry.data else None
        if operation is not None:
            self.world.respond(operation, before)

    def _time_leases(self, entry: Entry) -> None:
        if not entry.data and entry.term == self.node.term and self.node.role is Role.LEADER:
            self.clock.begin()
        elif entry.data.startswith(b"grant ") and self.clock.runs:
            self.clock.renew(entry.data.decode().split(" ")[1])
        elif entry.data.startswith(b"revoke "):
            self.world.holders.revoked(entry.data.decode().split(" ")[1])

    def checkpoint(self, keep: int) -> None:
        """Store the state machine, and compact the log before it except for ``keep`` entries."""
        self.disk.checkpoint = self.state_machine.copy()
        self.disk.trim(self.state_machine.index)
        self.node.log.compact(min(self.state_machine.index, self.node.log.applied) - keep)
        self.note("stores a checkpoint", self.state_machine.index)

    def _make_snapshot(self) -> Snapshot | None:
        state_machine = self.state_machine
        if state_machine.conf_state is None or self.world.dice.random() < 0.2:
            return None
        self._snapshots[state_machine.index] = state_machine.copy()
        return Snapshot(state_machine.index, state_machine.term, state_machine.conf_state)

    def _send_snapshot(self, message: MsgSnap) -> None:
        data = self._snapshots.pop(message.snapshot.index, None)
        if data is None:
            data = self.state_machine.copy()
            assert data.index == message.snapshot.index, "a snapshot is sent in the step in which it is made"
        arrives = self.world.send(self.id, message, data)
        self.world.counts["snapshot sent"] += 1
        if arrives or self.world.dice.random() < 0.7:
            self.later(2.0, self._report_snapshot, message.to, arrives)
        else:
            self.later(50.0, self._report_snapshot, message.to, False)

    def _report_snapshot(self, to: int, arrived: bool) -> None:
        self.node.report_snapshot(to, arrived)
        self.pump()

    def receive_snapshot(self, message: MsgSnap, data: StateMachine) -> None:
        """Deliver a complete snapshot."""
        if self.alive:
            self._snapshots[data.index] = data
            self.later(0, self._step, message)

    def _install(self, snapshot: Snapshot) -> None:
        self.state_machine = self._snapshots.pop(snapshot.index).copy()
        self.disk.checkpoint = self.state_machine.copy()
        self.world.counts["snapshot installed"] += 1
        self.note("installs a snapshot at", snapshot.index)
        if self.world.disk_fails(self, 0.1):
            self.world.counts["crash between snapshot and log"] += 1
            self.later(0, self.world.crash, self)

    # -- clients -------------------------------------------------------------------------------------------------

    def write(self, operation: Operation) -> bool:
        """Propose a put or cas. Returns False if it definitely will not take effect."""
        command = f"{operation.kind} {operation.key} {operation.written} {operation.expected or ''}"
        try:
            if not self.node.propose([command.encode()]):
                self.world.counts["proposal forwarded"] += 1
        except (NoLeader, ProposalDropped) as err:
            self.world.counts[type(err).__name__] += 1
            return False
        self._writes[command] = operation
        self.pump()
        return True

    def read(self, operation: Operation) -> bool:
        """Request a linearizable read. Returns False if there is no leader."""
        self.world.reads += 1
        context = self.world.reads
        try:
            index = self.node.read_index(context)
        except NoLeader:
            return False
        if index is not None:
            self.world.counts["read under lease or alone"] += 1
            self._reads.append(Read(index, operation))
        else:
            self._asked[context] = operation
        self.pump()
        return True

    def _take_reads(self, states: list[ReadState]) -> None:
        for state in states:
            operation = self._asked.pop(state.context, None)
            if operation is not None:
                self._reads.append(Read(state.index, operation))

    def _serve_reads(self) -> None:
        waiting = []
        for read in self._reads:
            if read.index <= self.state_machine.index:
                if read.operation.kind == "renew":
                    self._renew(read.operation)
                    continue
                self.world.counts["read served"] += 1
                self.world.respond(read.operation, self.state_machine.values.get(read.operation.key))
            else:
                waiting.append(read)
        self._reads = waiting

    def _renew(self, operation: Operation) -> None:
        """Renew a lease after a quorum has confirmed that this member was the leader at the time of the request."""
        if self.clock.has(operation.key):
            self.clock.renew(operation.key)
            self.note("renews", operation.key)
            self.world.holders.renewed(operation)
