"""A follower appends the leader's entries, and starts an election when it hears from no leader (Raft §5.2, §5.3).

A candidate that receives a message from the elected leader becomes a follower, which then handles the message.
"""

from collections.abc import Sequence
from typing import ClassVar

from knarr.raftstore.errors import check
from knarr.raftstore.raft.core import Proposal, Role, RoleState
from knarr.raftstore.raft.message import (
    MsgApp,
    MsgAppResp,
    MsgHeartbeat,
    MsgHeartbeatResp,
    MsgProp,
    MsgReadIndex,
    MsgReadIndexResp,
    MsgSnap,
    MsgTimeoutNow,
)
from knarr.raftstore.raft.types import Index, MemberId, ReadState


class Follower(RoleState):
    """The Raft follower role, which responds to the leader, forwards requests to it, and runs the election timer."""

    role = Role.FOLLOWER

    def tick(self) -> None:
        core = self.core
        core.elapsed_ticks += 1
        core.silence_ticks += 1
        if core.elapsed_ticks >= core.timeout_ticks or self._is_turn_to_campaign():
            core.elapsed_ticks = 0
            core.campaign()

    def _is_turn_to_campaign(self) -> bool:
        """Whether it is this member's turn to start an election after the connection to the leader broke.

        Members take turns in order of their ids, so that votes do not split. The election begins with a pre-vote, which
        members that still hear from the leader refuse.
        """
        core = self.core
        if not core.lost_leader or not core.config.pre_vote:
            return False
        older = sum(id < core.id for id in core.quorum.voters - {core.lost_leader})
        return core.silence_ticks == core.leader_timeout_ticks + 1 + 2 * older

    def propose(self, proposals: Sequence[Proposal]) -> Index:
        """Forward the proposals to the leader. Returns 0, since it is not known whether the leader accepts them."""
        if not self.core.leader:
            return super().propose(proposals)
        self.core.send(MsgProp(self.core.leader, self.core.id, 0, list(proposals)))
        return 0

    def read_index(self, context: int) -> Index | None:
        """Ask the leader for the read index."""
        if not context or not self.core.leader:
            return super().read_index(context)
        self.core.send(MsgReadIndex(self.core.leader, self.core.id, 0, context))
        return None

    # -- the leader's messages -----------------------------------------------------------------------------------

    def _on_leader_contact(self, leader: MemberId) -> None:
        core = self.core
        check(core.leader in (0, leader), "a term has one leader", term=core.term, leaders=(core.leader, leader))
        core.leader = leader
        core.elapsed_ticks = core.silence_ticks = core.lost_leader = 0

    def on_append(self, m: MsgApp) -> None:
        """Handle AppendEntries (Raft Figure 2)."""
        self._on_leader_contact(m.sender)
        core = self.core
        log = self.core.log
        if m.prev_index < log.committed:
            # A delayed message. Committed entries match every leader's log, so the commit index can be acknowledged.
            self._acknowledge(m, log.committed)
            return
        if log.maybe_append(m.prev_index, m.prev_term, m.entries):
            last = m.prev_index + len(m.entries)
            # Commit only up to the last entry of this message: later entries in this log may differ from the leader's.
            log.commit_to(max(log.committed, min(m.commit, last)))
            self._acknowledge(m, last)
            return
        hint = log.agreement_hint(m.prev_index, m.prev_term)
        core.send(MsgAppResp(m.sender, core.id, core.term, m.prev_index, True, *hint))

    def _acknowledge(self, m: MsgApp, index: Index) -> None:
        if not m.silent:
            self.core.send(MsgAppResp(m.sender, self.core.id, self.core.term, index))

    def on_heartbeat(self, m: MsgHeartbeat) -> None:
        """Reset the election timeout, and commit up to the leader's commit index."""
        self._on_leader_contact(m.sender)
        core = self.core
        check(m.commit <= core.log.last_index, "acknowledged entries exist: the disk lost entries", commit=m.commit)
        core.log.commit_to(m.commit)
        core.send(MsgHeartbeatResp(m.sender, core.id, core.term, m.round))

    def on_snapshot(self, m: MsgSnap) -> None:
        """Handle InstallSnapshot (Raft §7): restart the log after the snapshot, unless it already reaches that far."""
        self._on_leader_contact(m.sender)
        core = self.core
        log = self.core.log
        snapshot = m.snapshot
        if snapshot.index > log.committed:
            if log.term(snapshot.index) == snapshot.term:
                log.commit_to(snapshot.index)  # the log has all these entries; applying them is cheaper than installing
            else:
                log.reset((snapshot.index, snapshot.term))
                core.pending_snapshot = snapshot
                core.use_conf_state(snapshot.conf_state)
        core.send(MsgAppResp(m.sender, core.id, core.term, log.committed))

    def on_timeout_now(self, m: MsgTimeoutNow) -> None:
        """Start an election immediately, because leadership is being transferred to this member (thesis §3.10)."""
        self.core.campaign(transfer=True)

    # -- forwarding ----------------------------------------------------------------------------------------------

    def on_proposals(self, m: MsgProp) -> None:
        """Forward misdirected proposals to the leader, unless the leader is their sender."""
        if self.core.leader not in (0, m.sender):
            self.core.send(MsgProp(self.core.leader, m.sender, 0, m.proposals))

    def on_read_index(self, m: MsgReadIndex) -> None:
        """Forward a misdirected read request to the leader, which responds directly to the original sender."""
        if self.core.leader not in (0, m.sender):
            self.core.send(MsgReadIndex(self.core.leader, m.sender, 0, m.context))

    def on_read_index_response(self, m: MsgReadIndexResp) -> None:
        """Handle the leader's response to this member's read request."""
        self.core.read_states.append(ReadState(m.context, m.index))

    handlers: ClassVar = {
        MsgApp: on_append,
        MsgHeartbeat: on_heartbeat,
        MsgSnap: on_snapshot,
        MsgTimeoutNow: on_timeout_now,
        MsgProp: on_proposals,
        MsgReadIndex: on_read_index,
        MsgReadIndexResp: on_read_index_response,
    }
