"""One run: a cluster, its clients, its operator and its faults in virtual time, all derived from one seed.

Faults are injected as planned for ``CHAOS_TICKS``; then everything is healed and the cluster must make progress.
Safety is checked after every step, and histories at the end. Time is in ticks.
"""

import heapq
import random
from collections import Counter
from collections.abc import Callable
from typing import Any

from sim.raft.faults import Plan, draw
from sim.raft.invariants import Observations
from sim.raft.leases import Holders
from sim.raft.linearizability import Operation, is_linearizable
from sim.raft.member import Member, StateMachine
from sim.raft.network import Conditions, Network
from sim.raft.trace import Trace

from knarr.raftstore.errors import BadLeaderTransferee, InvariantBroken, NoLeader, check
from knarr.raftstore.raft.confchange import Change, ChangeType, ConfChange, Transition, bootstrap
from knarr.raftstore.raft.errors import ConfChangeRefused, ProposalDropped
from knarr.raftstore.raft.message import Message, MsgSnap
from knarr.raftstore.raft.node import Role
from knarr.raftstore.raft.types import ConfState

CHAOS_TICKS = 300
HEALING_TICKS = 600
KEYS = ("a", "b")
MEMBERS_MAX = 7


class Failure(AssertionError):
    """A run violated a guarantee. The message includes the seed, the replay command, and the preceding events."""


class World:
    """The state and the event queue of one run."""

    def __init__(self, seed: int, trace_length: int = 60, kind: str = "") -> None:
        """``kind`` is one of ``faults.KINDS``, or empty for a random plan."""
        self.seed = seed
        self.dice = random.Random(seed)
        self.plan: Plan = draw(self.dice, kind)
        self.now = 0.0
        self.counts: Counter[str] = Counter()
        self.trace = Trace(trace_length)
        self.observations = Observations()
        self.history: list[Operation] = []
        self.reads = 0
        self.members: dict[int, Member] = {}
        self.holders = Holders(self)
        self._chaos = True
        self._order = 0
        self._agenda: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []
        self._written = 0
        self._waits_for: dict[int, Operation] = {}
        self._instant = 0
        self._network = Network(self.dice, self.later, self.counts)

    # -- time ----------------------------------------------------------------------------------------------------

    def later(self, delay: float, action: Callable[..., None], *args: Any) -> None:
        """Schedule an action after ``delay`` ticks."""
        self._order += 1
        heapq.heappush(self._agenda, (self.now + delay, self._order, action, args))

    def run(self) -> World:
        """Run the simulation to completion. Raises Failure."""
        try:
            self.begin()
            self.run_until(CHAOS_TICKS)
            self._heal()
            self.run_until(CHAOS_TICKS + HEALING_TICKS, self._has_settled)
            check(self._has_settled(), "a healed cluster makes progress", waits_for=self._what_is_missing())
            self._check_history()
        except (InvariantBroken, Exception) as err:  # a crash of the core is a finding as well
            raise Failure(
                f"seed {self.seed}: {type(err).__name__}: {err}\n"
                f"replay: python -m tests.sim --from {self.seed} --seeds 1 --trace 100000\n"
                f"{self.plan}\n{self.trace}"
            ) from err
        return self

    def run_until(self, end: float, enough: Callable[[], bool] = lambda: False) -> None:
        """Advance the time to ``end``, or until ``enough`` returns true."""
        agenda = self._agenda
        next_check = self.now
        while agenda and agenda[0][0] <= end:
            self.now, _, action, args = heapq.heappop(agenda)
            action(*args)
            if self.now >= next_check:
                next_check = self.now + 5
                if enough():
                    return
        self.now = max(self.now, end)

    # -- the cluster ---------------------------------------------------------------------------------------------

    def begin(self) -> None:
        """Start the initial members, the clients and fault injection."""
        initial = range(1, self.plan.members + 1)
        for id in initial:
            member = self._new_member(id)
            member.disk.begin(*bootstrap(initial))
            member.disk.confirm()
            member.start()
        self._network.conditions = self.plan.conditions
        for client in range(self.plan.clients):
            self.later(self.dice.random() * 10, self._act, client)
        if self.plan.lease_ticks:
            self.later(self.dice.random() * self.plan.lease_ticks, self.holders.act)
        self.later(1, self._misfortune)

    def _new_member(self, id: int) -> Member:
        member = self.members[id] = Member(self, id, self.plan.settings)
        member.speed = 1 + self.dice.uniform(-0.5, 1.0) * self.plan.skew
        return member

    def send(self, sender: int, message: Message, data: StateMachine | None = None) -> bool:
        """Put a message on the network; whether it will arrive."""
        receiver = self.members.get(message.to)
        if receiver is None:
            return False
        if data is None:
            return self._network.send(sender, message, receiver.receive)
        assert isinstance(message, MsgSnap)
        return self._network.send(sender, message, lambda m: receiver.receive_snapshot(m, data))

    def disk_delay(self, member: Member) -> float:
        return self.dice.random() * self.plan.disk_delay

    def disk_fails(self, member: Member, chance: float = 0.0) -> bool:
        return self._chaos and self.dice.random() < (chance or self.plan.disk_failure)

    def crash(self, member: Member) -> None:
        """Kill a member, and restart it some time later."""
        member.kill()
        life = member.life
        self.later(self.dice.random() * self.plan.down_ticks, self._restart, member, life)

    def _restart(self, member: Member, life: int) -> None:
        if not member.alive and member.life == life:
            member.start()

    @property
    def membership(self) -> ConfState:
        """The latest membership that any member has applied."""
        latest = max(self.members.values(), key=lambda member: member.state_machine.index)
        assert latest.state_machine.conf_state is not None or latest.state_machine.index == 0
        return latest.state_machine.conf_state or ConfState(frozenset(range(1, self.plan.members + 1)))

    # -- faults --------------------------------------------------------------------------------------------------

    def _misfortune(self) -> None:
        if not self._chaos:
            return
        self.later(1, self._misfortune)
        rng = self.dice
        plan = self.plan
        members = [self.members[id] for id in sorted(self.members)]
        for chance, inject in (
            (plan.crash, self._crash_one),
            (plan.partition, self._partition),
            (plan.stall, self._stall),
            (plan.transfer, self._transfer),
            (plan.membership, self._change_members),
            (plan.checkpoint, self._checkpoint),
            (plan.skew / 50, self._skew),
        ):
            if rng.random() < chance:
                leader = self._leader() if rng.random() < plan.at_leader else None
                inject(leader or rng.choice(members))

    def _crash_one(self, member: Member) -> None:
        if member.alive:
            self.crash(member)

    def _partition(self, member: Member) -> None:
        ids = sorted(self.members)
        rng = self.dice
        kind = rng.choice(["isolated", "deaf", "mute", "split", "one way", "bridged"])
        rng.shuffle(ids)
        half = len(ids) // 2
        if kind in ("isolated", "deaf"):
            self._network.cut(ids, [member.id])
        if kind in ("isolated", "mute"):
            self._network.cut([member.id], ids)
        if kind in ("split", "one way"):
            self._network.cut(ids[:half], ids[half:])
        if kind == "split":
            self._network.cut(ids[half:], ids[:half])
        if kind == "bridged":  # two groups that only ids[half] can talk to
            self._network.cut(ids[:half], ids[half + 1 :])
            self._network.cut(ids[half + 1 :], ids[:half])
        self.counts["partition: " + kind] += 1
        self.trace.note(self.now, member.id, "partition:", f"{kind} {ids}")
        self.later(rng.random() * self.plan.partition_ticks, self._network.heal)

    def _stall(self, member: Member) -> None:
        if member.alive and not member.stalled:
            member.stalled = True
            self.counts["stalled"] += 1
            member.note("stalls")
            self.later(self.dice.random() * 60, self._go_on, member)

    def _go_on(self, member: Member) -> None:
        if member.stalled:
            member.stalled = False
            member.note("goes on")

    def _skew(self, member: Member) -> None:
        member.speed = 1 + self.dice.uniform(-0.5, 1.0) * self.plan.skew
        self.counts["clock changed speed"] += 1

    def _checkpoint(self, member: Member) -> None:
        if member.alive and not member.stalled:
            member.checkpoint(self.plan.keep)
            self.counts["checkpoint"] += 1

    # -- the operator --------------------------------------------------------------------------------------------

    def _leader(self) -> Member | None:
        leaders = [m for m in self.members.values() if m.alive and not m.stalled and m.node.role is Role.LEADER]
        return self.dice.choice(leaders) if leaders else None

    def _transfer(self, member: Member) -> None:
        leader = self._leader()
        if leader is None:
            return
        member = self.members[self.dice.choice(sorted(self.members))]
        leader.note("hands over to", member.id)
        try:
            leader.node.transfer_leadership(member.id)
            self.counts["leadership handed over"] += 1
        except BadLeaderTransferee:
            pass
        leader.pump()

    def _change_members(self, member: Member) -> None:
        proposer = self._leader() or member
        if not proposer.alive or proposer.stalled:
            return
        change = self._draw_change()
        proposer.note("is asked for", change)
        try:
            proposer.node.propose_conf_change(change)
            self.counts["membership change proposed"] += 1
        except (ConfChangeRefused, ProposalDropped, NoLeader) as err:
            self.counts[f"membership change {type(err).__name__}"] += 1
        proposer.pump()

    def _draw_change(self) -> ConfChange:
        current = self.membership
        rng = self.dice
        if current.joint and not current.auto_leave:
            return ConfChange.leave()
        voters = sorted(current.voters)
        learners = sorted(current.learners)
        changes = []
        for _ in range(rng.choice([1, 1, 2, 3])):
            kind = rng.choice(["add", "add learner", "promote", "demote", "remove"])
            if kind in ("add", "add learner") and len(self.members) < MEMBERS_MAX:
                id = max(self.members) + 1
                self._new_member(id).start()
                changes.append(Change(ChangeType.ADD_VOTER if kind == "add" else ChangeType.ADD_LEARNER, id))
            elif kind == "promote" and learners:
                changes.append(Change(ChangeType.ADD_VOTER, rng.choice(learners)))
            elif kind == "demote" and len(voters) > 2:
                changes.append(Change(ChangeType.ADD_LEARNER, rng.choice(voters)))
            elif len(voters) > 1:
                changes.append(Change(ChangeType.REMOVE, voters.pop(rng.randrange(len(voters)))))
        if not changes:
            changes = [Change(ChangeType.ADD_VOTER, rng.choice(sorted(current.voters)))]
        return ConfChange(tuple(changes), rng.choice(list(Transition)))

    # -- clients -------------------------------------------------------------------------------------------------

    def _act(self, client: int) -> None:
        """Perform one operation of a client. The next one follows after the response or a timeout."""
        if not self._chaos:
            return
        rng = self.dice
        member = self.members[rng.choice(sorted(self.members))]
        if rng.random() < self.plan.at_leader:
            member = self._leader() or member
        if not member.alive or member.stalled:
            self.later(rng.random() * 10, self._act, client)
            return
        operation = self._draw_operation()
        accepted = member.read(operation) if operation.kind == "get" else member.write(operation)
        if accepted:
            self.history.append(operation)
        if accepted and operation.returned == float("inf") and rng.random() >= self.plan.impatience:
            self._waits_for[client] = operation
            self.later(rng.random() * 40, self._give_up, client, operation)
        else:
            self.later(rng.random() * self.plan.think_ticks, self._act, client)

    def _give_up(self, client: int, operation: Operation) -> None:
        if self._waits_for.get(client) is operation:
            del self._waits_for[client]
            self._act(client)

    def _draw_operation(self) -> Operation:
        rng = self.dice
        key = rng.choice(KEYS)
        kind = rng.choice(["put", "put", "cas", "get", "get"])
        self._instant += 1
        operation = Operation(key, kind, invoked=self._instant)
        if kind != "get":
            self._written += 1
            operation.written = str(self._written)
        if kind == "cas":
            seen = [op.written for op in self.history[-8:] if op.key == key and op.written]
            operation.expected = rng.choice(seen) if seen else str(self._written)
        return operation

    def respond(self, operation: Operation, result: Any) -> None:
        """Deliver a member's response to the client."""
        if operation.returned == float("inf"):
            self._instant += 1
            operation.returned = self._instant
            operation.result = result
            self.counts["answered " + operation.kind] += 1
            for client, awaited in self._waits_for.items():
                if awaited is operation:
                    del self._waits_for[client]
                    self.later(self.dice.random() * self.plan.think_ticks, self._act, client)
                    return

    def _check_history(self) -> None:
        for key in KEYS:
            verdict = is_linearizable([op for op in self.history if op.key == key])
            if verdict is None:
                self.counts["history too hard to check"] += 1
            if verdict is False:
                self.trace.note(self.now, 0, "history of", key)
                for op in self.history:
                    if op.key == key:
                        self.trace.note(self.now, 0, "", op)
            check(verdict is not False, "the history is linearizable", key=key)

    # -- healing -------------------------------------------------------------------------------------------------

    def _heal(self) -> None:
        """End all faults: all members are up, all messages arrive, and clocks run at the same speed."""
        self._chaos = False
        self.trace.note(self.now, 0, "everything is healed")
        self._network.heal()
        self._network.conditions = Conditions(delay=0.1)
        self.plan.disk_delay = 0.05
        for id in sorted(self.members):
            member = self.members[id]
            member.stalled = False
            member.speed = 1.0
            if not member.alive:
                member.start()
        self._final = f"put final {self.seed} "
        self.later(40, self._propose_last)

    def _propose_last(self) -> None:
        """Propose a final write after everything in flight, and repeat until every member has applied it."""
        leader = self._leader()
        if leader is not None and not self._has_settled():
            if (
                leader.state_machine.conf_state
                and leader.state_machine.conf_state.joint
                and not leader.state_machine.conf_state.auto_leave
            ):
                try:
                    leader.node.propose_conf_change(ConfChange.leave())
                except ConfChangeRefused, ProposalDropped:
                    pass
            try:
                leader.node.propose([self._final.encode()])
            except ProposalDropped:
                pass
            leader.pump()
        self.later(20, self._propose_last)

    def _has_settled(self) -> bool:
        return not self._chaos and not self._what_is_missing()

    def _what_is_missing(self) -> str:
        conf = self.membership
        if conf.joint:
            return "the joint configuration is not left"
        for id in sorted(conf.members):
            member = self.members[id]
            if member.state_machine.values.get("final") != str(self.seed):
                return f"member {id} lacks the last write"
            if member.state_machine.index != self.observations.chosen_last:
                return f"member {id} is at {member.state_machine.index} of {self.observations.chosen_last}"
        return ""
