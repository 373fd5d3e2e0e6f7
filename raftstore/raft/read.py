"""Linearizable reads without a log entry: the leader proves that it still leads after the read arrived (thesis §6.4).

Every broadcast of heartbeats is a numbered round. A read joins the next round. Once a quorum has acknowledged that
round or a later one, the leader is known to have led after the read arrived, and it is safe to read at the commit index
of that moment. Any number of reads share a round. The latest round that a quorum has acknowledged is computed like the
commit index.
"""

from collections import deque
from dataclasses import dataclass

from knarr.raftstore.raft.types import Index, MemberId


@dataclass(frozen=True, slots=True)
class PendingRead:
    """A read that is waiting for a round of heartbeats to confirm the leadership."""

    round: int
    index: Index
    member: MemberId
    """The member that requested the read."""
    context: int


class ReadQueue:
    """Pending reads and heartbeat rounds of one leader in one term."""

    __slots__ = ("_early", "_pending", "_sent", "confirmed_tick", "round")

    def __init__(self) -> None:
        self.round = 0
        """The number of the most recently sent heartbeat round."""
        self.confirmed_tick = -1
        """The tick at which the leader sent the latest heartbeat that a quorum has acknowledged, or -1 if none."""
        self._sent: deque[tuple[int, int]] = deque()
        self._early: list[tuple[MemberId, int]] = []
        self._pending: deque[PendingRead] = deque()

    @property
    def waits_for_round(self) -> bool:
        """Whether a pending read needs a new round of heartbeats."""
        return bool(self._pending) and self._pending[-1].round > self.round

    def add_early(self, member: MemberId, context: int) -> None:
        """Hold a read until the leader has committed an entry in its term.

        Before that, its commit index may be stale.
        """
        self._early.append((member, context))

    def take_early(self) -> list[tuple[MemberId, int]]:
        """Remove and return the reads that were held until the leader's first commit."""
        early, self._early = self._early, []
        return early

    def add(self, member: MemberId, context: int, index: Index) -> None:
        """Add a read that arrived when the commit index was ``index``."""
        self._pending.append(PendingRead(self.round + 1, index, member, context))

    def begin_round(self, tick: int) -> int:
        """Start a new heartbeat round, and return its number."""
        self.round += 1
        self._sent.append((self.round, tick))
        return self.round

    def confirm(self, round: int) -> list[PendingRead]:
        """Remove and return the reads that can be served now that a quorum has acknowledged heartbeat ``round``."""
        while self._sent and self._sent[0][0] <= round:
            self.confirmed_tick = self._sent.popleft()[1]
        served = []
        while self._pending and self._pending[0].round <= round:
            served.append(self._pending.popleft())
        return served
