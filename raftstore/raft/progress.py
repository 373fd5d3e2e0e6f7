"""A leader's view of one follower, and the flow control of entries sent to it.

::

            reject / unreachable            ack
    REPLICATE ---------------> PROBE ----------------> REPLICATE
                                 |  ^
              entries compacted  v  |  installed, or failed
                               SNAPSHOT
"""

from collections import deque
from enum import Enum

from knarr.raftstore.errors import check
from knarr.raftstore.raft.types import Index


class ProgressState(Enum):
    """How the leader sends entries to the follower."""

    PROBE = "probe"
    """The leader does not know where the logs agree. It sends one message at a time to find out."""
    REPLICATE = "replicate"
    """The logs agree up to ``match``. Messages are pipelined, within the bounds of ``Inflights``."""
    SNAPSHOT = "snapshot"
    """The follower needs entries that the leader has compacted. Nothing is sent until it has installed the snapshot."""


class Inflights:
    """Messages that are sent but not acknowledged, bounded in number and bytes."""

    __slots__ = ("_bytes", "_bytes_max", "_count_max", "_sent")

    def __init__(self, count_max: int, bytes_max: int) -> None:
        """Create an empty window. A ``bytes_max`` of 0 means that the size is unlimited."""
        self._sent: deque[tuple[Index, int]] = deque()
        self._bytes = 0
        self._count_max = count_max
        self._bytes_max = bytes_max

    def __len__(self) -> int:
        return len(self._sent)

    @property
    def full(self) -> bool:
        """Whether the limit on unacknowledged messages or bytes has been reached.

        The last message may exceed the byte limit, because a large entry could otherwise never be sent.
        """
        return len(self._sent) >= self._count_max or 0 < self._bytes_max <= self._bytes

    def add(self, last: Index, size_bytes: int) -> None:
        """Record a sent message whose last entry is ``last``."""
        self._sent.append((last, size_bytes))
        self._bytes += size_bytes

    def free_to(self, index: Index) -> None:
        """Remove the messages that the follower has acknowledged, up to log position ``index``."""
        sent = self._sent
        while sent and sent[0][0] <= index:
            self._bytes -= sent.popleft()[1]

    def clear(self) -> None:
        """Remove all messages."""
        self._sent.clear()
        self._bytes = 0


class Progress:
    """The leader's view of how far one follower has replicated the log.

    ``match`` is always less than ``next``. In the REPLICATE state, the entries between them are in flight. In the PROBE
    state, at most one message is in flight.
    """

    __slots__ = (
        "acked_round",
        "awaited_commit",
        "inflights",
        "match",
        "next",
        "paused",
        "pending_snapshot",
        "recent_active",
        "sent_commit",
        "state",
    )

    def __init__(self, next: Index, inflights: Inflights) -> None:
        self.match: Index = 0
        """The highest index up to which the follower is known to have all entries on disk."""
        self.next: Index = next
        """Index of the next entry to send."""
        self.state = ProgressState.PROBE
        self.paused = False
        """Whether sending entries is paused until the follower responds."""
        self.pending_snapshot: Index = 0
        self.recent_active = True
        """Whether the follower has responded since the last quorum check."""
        self.inflights = inflights
        self.sent_commit: Index = 0
        """The highest commit index that the follower has been sent in a MsgApp."""
        self.awaited_commit: Index = 0
        """The log index that the follower is waiting for.

        The follower is notified as soon as this index is committed.
        """
        self.acked_round = 0
        """The latest heartbeat round that the follower acknowledged."""

    @property
    def is_paused(self) -> bool:
        """Whether all AppendEntries messages to this follower are paused, including empty messages."""
        return self.paused or self.state is ProgressState.SNAPSHOT

    @property
    def full(self) -> bool:
        """Whether the window for entries is full. Empty messages may still be sent."""
        return self.state is ProgressState.REPLICATE and self.inflights.full

    def become_probe(self) -> None:
        """Switch to probing for the point where the logs agree, starting after the last known match."""
        last_match = max(self.match, self.pending_snapshot) if self.state is ProgressState.SNAPSHOT else self.match
        self._reset(ProgressState.PROBE)
        self.next = last_match + 1

    def become_replicate(self) -> None:
        """Switch to pipelined replication, now that the logs are known to agree up to ``match``."""
        self._reset(ProgressState.REPLICATE)
        self.next = self.match + 1

    def become_snapshot(self, index: Index) -> None:
        """Pause replication while a snapshot at ``index`` is sent to the follower."""
        self._reset(ProgressState.SNAPSHOT)
        self.pending_snapshot = index
        self.next = index + 1

    def _reset(self, state: ProgressState) -> None:
        self.state = state
        self.paused = False
        self.pending_snapshot = 0
        self.sent_commit = 0
        self.inflights.clear()

    def sent(self, count: int, size_bytes: int) -> None:
        """Record a sent message with ``count`` entries, starting at ``next``."""
        if self.state is not ProgressState.REPLICATE:
            self.paused = True
        elif count:
            self.next += count
            self.inflights.add(self.next - 1, size_bytes)

    def maybe_update(self, index: Index) -> bool:
        """Record that the follower has all entries up to ``index``. Returns whether this moves ``match``."""
        self.next = max(self.next, index + 1)
        if index <= self.match:
            return False
        self.match = index
        self.paused = False
        check(self.match < self.next, "match is below next", match=self.match, next=self.next)
        return True

    def maybe_back_off(self, rejected: Index, hint: Index) -> bool:
        """Handle a rejection: the follower has no matching entry at ``rejected`` but may have one at ``hint``.

        Returns False if the rejection is stale.
        """
        if self.state is ProgressState.REPLICATE:
            return rejected > self.match  # otherwise stale: a later acknowledgement arrived first
        if self.next - 1 != rejected:
            return False  # stale: it is not a response to the latest probe
        self.next = max(min(rejected, hint + 1), self.match + 1)
        self.paused = False
        return True
