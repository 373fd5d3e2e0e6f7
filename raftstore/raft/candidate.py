"""The candidate, and the pre-candidate, which first asks whether it would win an election (Raft §5.2, thesis §9.6)."""

from typing import ClassVar

from knarr.raftstore.raft.core import Core, Role, RoleState
from knarr.raftstore.raft.message import Message, MsgApp, MsgHeartbeat, MsgSnap, MsgVote, MsgVoteResp
from knarr.raftstore.raft.quorum import Vote
from knarr.raftstore.raft.types import MemberId


class Candidate(RoleState):
    """Requests and counts votes in a term of its own."""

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
        """Count this member's vote for itself.

        In a real election this waits until the vote is durable, even for a single voter.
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
        """Commit up to the voter's commit index if this log has the same entry there: see ``Core.respond_to_vote``."""
        if self.core.log.term(m.commit) == m.commit_term:
            self.core.log.commit_to(m.commit)

    def on_leader(self, m: Message) -> None:
        """Another member won this term: follow it."""
        self.core.become_follower(m.term, m.sender)
        self.core.role_state.step(m)

    handlers: ClassVar = {
        MsgVoteResp: on_vote,
        MsgApp: on_leader,
        MsgHeartbeat: on_leader,
        MsgSnap: on_leader,
    }


class PreCandidate(Candidate):
    """Asks for votes without changing its term.

    It begins a new term only if it would win, so that a partitioned member does not disrupt the others.
    """

    role = Role.PRE_CANDIDATE

    def _win(self) -> None:
        if self.core.is_promotable():
            self.core.become_candidate(transfer=False)
        else:  # a response made it commit a membership change
            self.core.become_follower(self.core.term, 0)
