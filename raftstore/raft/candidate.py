"""Raft's candidate and pre-candidate roles (Raft §5.2, thesis §9.6).

A pre-candidate checks whether it could win before it starts a real election.
"""

from typing import ClassVar

from knarr.raftstore.raft.core import Core, Role, RoleState
from knarr.raftstore.raft.message import Message, MsgApp, MsgHeartbeat, MsgSnap, MsgVote, MsgVoteResp
from knarr.raftstore.raft.quorum import Vote
from knarr.raftstore.raft.types import MemberId


class Candidate(RoleState):
    """The Raft role of a member that has started an election. It requests and counts votes."""

    role = Role.CANDIDATE

    def __init__(self, core: Core) -> None:
        super().__init__(core)
        self.votes: dict[MemberId, bool] = {}

    def request_votes(self, transfer: bool = False) -> None:
        """Request a vote from every other voter."""
        core = self.core
        log = self.core.log
        pre = self.role is Role.PRE_CANDIDATE
        term = core.term + 1 if pre else core.term
        for voter in sorted(core.quorum.voters - {core.id}):
            core.send(MsgVote(voter, core.id, term, log.last_index, log.last_term, pre, transfer))

    def vote_for_self(self) -> None:
        """Count this member's own vote.

        In a real election, this must be called only after the vote is on disk, even if there is only one voter.
        """
        self.votes[self.core.id] = True
        self._count()

    def tick(self) -> None:
        """Start a new election when the timeout passes without a winner (Raft §5.2)."""
        core = self.core
        core.elapsed_ticks += 1
        core.silence_ticks += 1
        if core.elapsed_ticks >= core.timeout_ticks:
            core.campaign()

    def _count(self) -> None:
        outcome = self.core.quorum.count_votes(self.votes)
        if outcome is Vote.WON:
            self._win()
        elif outcome is Vote.LOST:
            self.core.become_follower(self.core.term, 0)

    def _win(self) -> None:
        self.core.become_leader()

    def on_vote(self, m: MsgVoteResp) -> None:
        """Count a voter's first response. Responses to an earlier pre-vote are ignored."""
        self.note_commit(m)
        pre = self.role is Role.PRE_CANDIDATE
        if m.pre is pre and not (pre and m.granted and m.term != self.core.term + 1):
            self.votes.setdefault(m.sender, m.granted)
            self._count()

    def note_commit(self, m: MsgVoteResp) -> None:
        """Adopt the commit index from a vote response, if this member's log has the same entry at that index."""
        if self.core.log.term(m.commit) == m.commit_term:
            self.core.log.commit_to(m.commit)

    def on_leader(self, m: Message) -> None:
        """Become a follower of the member that won this term, and then handle its message."""
        self.core.become_follower(m.term, m.sender)
        self.core.role_state.step(m)

    handlers: ClassVar = {
        MsgVoteResp: on_vote,
        MsgApp: on_leader,
        MsgHeartbeat: on_leader,
        MsgSnap: on_leader,
    }


class PreCandidate(Candidate):
    """The Raft role of a member that checks whether it could win an election, without increasing its term.

    This keeps a partitioned member from disrupting the cluster with elections that it cannot win.
    """

    role = Role.PRE_CANDIDATE

    def _win(self) -> None:
        if self.core.is_promotable():
            self.core.become_candidate(transfer=False)
        else:  # a response made it commit a membership change
            self.core.become_follower(self.core.term, 0)
