"""Computes Raft quorums for elections and commits, including during joint consensus."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from enum import Enum


class Vote(Enum):
    """Result of counting votes."""

    PENDING = "pending"
    WON = "won"
    LOST = "lost"


def majority(voters: Collection[int]) -> int:
    """Return the number of voters that form a majority."""
    return len(voters) // 2 + 1


def committed_index(voters: Collection[int], match: Mapping[int, int]) -> int:
    """Return the highest log index that a majority of ``voters`` has stored.

    ``match`` maps each voter to its last stored index. A missing voter counts as 0.
    """
    ascending = sorted([match.get(voter, 0) for voter in voters])
    return ascending[len(voters) - majority(voters)]


def count_votes(voters: Collection[int], votes: Mapping[int, bool]) -> Vote:
    """Return whether the election is won, lost or still undecided."""
    needed = majority(voters)
    granted = sum(1 for voter in voters if votes.get(voter) is True)
    refused = sum(1 for voter in voters if votes.get(voter) is False)
    if granted >= needed:
        return Vote.WON
    return Vote.LOST if len(voters) - refused < needed else Vote.PENDING


@dataclass(frozen=True, slots=True)
class JointQuorum:
    """The set of voters. During joint consensus, a decision needs a majority of both the new and old set (Raft §6)."""

    incoming: frozenset[int]
    outgoing: frozenset[int] = frozenset()

    @property
    def voters(self) -> frozenset[int]:
        """All members that have a vote."""
        return self.incoming | self.outgoing

    def committed_index(self, match: Mapping[int, int]) -> int:
        """Return the highest log index that a majority of each voter set has stored, or 0 if there are no voters."""
        if not self.incoming:
            return 0
        index = committed_index(self.incoming, match)
        return min(index, committed_index(self.outgoing, match)) if self.outgoing else index

    def count_votes(self, votes: Mapping[int, bool]) -> Vote:
        """Return the election result. Winning requires a majority in both the new and any old voter set."""
        if not self.incoming:
            return Vote.LOST
        counts = {count_votes(group, votes) for group in (self.incoming, self.outgoing) if group}
        if Vote.LOST in counts:
            return Vote.LOST
        return Vote.PENDING if Vote.PENDING in counts else Vote.WON

    def is_active(self, active: Collection[int]) -> bool:
        """Whether the members in ``active`` form a quorum."""
        return self.count_votes(dict.fromkeys(active, True)) is Vote.WON
