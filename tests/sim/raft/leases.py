"""Leases in virtual time: a member's lease clock, and clients that verify that no lease expires early.

As in ``raftstore/member.py``: grants and revocations go through the log; only the leader times leases (with the store's
own ``Deadlines``); a renewal is acknowledged after a quorum has confirmed the leader; a new leader restarts every TTL.
"""

from typing import TYPE_CHECKING

from sim.raft.linearizability import Operation

from knarr.raftstore.errors import NoLeader, check
from knarr.raftstore.lease import Deadlines
from knarr.raftstore.raft.errors import ProposalDropped
from knarr.raftstore.raft.node import Role

if TYPE_CHECKING:
    from sim.raft.member import Member
    from sim.raft.world import World


class Clock:
    """A member's lease timers. A lease's ID includes its TTL: ``lease_<number>_<ttl>``."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self._deadlines = Deadlines()
        self._names: dict[int, str] = {}
        self.runs = False
        """Whether this member times the leases, as the leader."""

    def begin(self) -> None:
        """Start timing leases, once the first entry of this leader's term is applied."""
        self.runs = True
        for lease in sorted(self._member.state_machine.leases):
            self.renew(lease)

    def has(self, lease: str) -> bool:
        """Whether the lease exists and has not expired."""
        if not self.runs or lease not in self._member.state_machine.leases:
            return False
        return self._deadlines.remaining_s(hash_of(lease), self._member.world.now) > 0

    def renew(self, lease: str) -> None:
        """Restart the lease's TTL."""
        self._names[hash_of(lease)] = lease
        self._deadlines.renew(hash_of(lease), ttl_of(lease), self._member.world.now)

    def tick(self) -> None:
        """Detect a loss of leadership, and revoke expired leases."""
        if self.runs and self._member.node.role is not Role.LEADER:
            self.stop()
        for id in self._deadlines.expired(self._member.world.now):
            if self.runs and self._names[id] in self._member.state_machine.leases:
                self.revoke(self._names[id])

    def stop(self) -> None:
        """Stop timing leases, because this member is no longer the leader."""
        self.runs = False
        self._deadlines.clear()

    def revoke(self, lease: str) -> None:
        """Propose the revocation only as the leader: a new leader may have renewed the lease in the meantime."""
        node = self._member.node
        if node.role is Role.LEADER:
            self._member.note("revokes", lease)
            try:
                node.propose([f"revoke {lease} - ".encode()])
            except ProposalDropped:
                self._deadlines.postpone(hash_of(lease), 1.0, self._member.world.now)


class Holders:
    """Clients that acquire and renew leases, and the expiry times that they were guaranteed."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._until: dict[str, float] = {}
        self._granted = 0

    def act(self) -> None:
        """Acquire a lease, or renew one."""
        world = self._world
        rng = self._world.dice
        world.later(rng.random() * world.plan.lease_ticks, self.act)
        members = [m for m in world.members.values() if m.alive and m.node.role is Role.LEADER]
        if not members:
            return
        member = rng.choice(members)  # possibly a stalled one, which reads the request when it resumes
        held = sorted(member.state_machine.leases)
        if len(held) < 3:
            self._granted += 1
            lease = f"lease_{self._granted}_{rng.choice([15, 30])}"
            member.later(0, self._grant, member, lease)
        else:
            member.later(0, self._ask, member, Operation(rng.choice(held), "renew", invoked=world.now))

    def _grant(self, member: Member, lease: str) -> None:
        try:
            member.node.propose([f"grant {lease} - ".encode()])
        except NoLeader, ProposalDropped:
            return
        member.pump()

    def _ask(self, member: Member, operation: Operation) -> None:
        operation.invoked = self._world.now if not self._world.plan.stall else operation.invoked
        member.read(operation)

    def renewed(self, operation: Operation) -> None:
        """Record an acknowledged renewal. The TTL counts from the time of the request."""
        self._world.counts["lease renewed"] += 1
        lease = operation.key
        self._until[lease] = max(self._until.get(lease, 0), operation.invoked + ttl_of(lease))

    def revoked(self, lease: str) -> None:
        """Check a revocation that a member has applied."""
        self._world.counts["lease revoked"] += 1
        now = self._world.now
        until = self._until.pop(lease, 0)
        check(now >= until, "a lease lives as long as it was promised", lease=lease, now=now, until=until)


def ttl_of(lease: str) -> float:
    """Return the lease's TTL in ticks."""
    return float(lease.rsplit("_", 1)[1])


def hash_of(lease: str) -> int:
    """Return the lease's number."""
    return int(lease.split("_")[1])
