"""The leader replicates its log, commits entries, confirms its leadership for reads, and changes the membership.

Proposals are not sent at once but when the caller takes the messages, so that all proposals since then share one
message per follower.
"""

from collections.abc import Sequence
from typing import ClassVar

from knarr.raftstore.errors import check
from knarr.raftstore.raft.confchange import ConfChange
from knarr.raftstore.raft.core import Core, Proposal, ReadOption, Role, RoleState
from knarr.raftstore.raft.errors import ConfChangeRefused, ProposalDropped
from knarr.raftstore.raft.log import ENTRY_OVERHEAD_BYTES
from knarr.raftstore.raft.message import (
    Message,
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
from knarr.raftstore.raft.progress import Inflights, Progress, ProgressState
from knarr.raftstore.raft.read import PendingRead, ReadQueue
from knarr.raftstore.raft.types import Entry, EntryKind, Index, MemberId, ReadState


class Leader(RoleState):
    """The Raft leader role, with the state that is discarded when the member stops leading."""

    role = Role.LEADER

    def __init__(self, core: Core) -> None:
        super().__init__(core)
        self.progress: dict[MemberId, Progress] = {}
        """The replication progress of each other member."""
        self.reads = ReadQueue()
        self.transferee: MemberId = 0
        """The target of a leadership transfer, or 0. Proposals are refused during a transfer."""
        # A membership change may be proposed only when all earlier ones are applied. The entries inherited from former
        # leaders are not searched for such changes; waiting for all of them is safe.
        self.pending_conf_index: Index = core.log.last_index
        self._match: dict[MemberId, Index] = {}
        self._broadcast_due = False
        self._notice_due = False
        self._sent_commit: Index = core.log.committed
        """The commit index that was last broadcast to the followers."""
        self._ticks = 0
        self._quorum_ticks = 0
        self._lease_lost = False
        self._note_stable(core.log.stable)
        self._track_members()

    def begin_term(self) -> None:
        """Append an empty entry in the new term. Committing it commits all earlier entries (Raft §5.4.2, §8)."""
        self._notify_on_commit(self._append([(b"", EntryKind.COMMAND)]))
        self.before_ready()

    # -- time ----------------------------------------------------------------------------------------------------

    def tick(self) -> None:
        self._ticks += 1
        self._quorum_ticks += 1
        if self._quorum_ticks >= self.core.config.election_ticks:
            self._quorum_ticks = 0
            self.transferee = 0  # the transfer timed out: accept proposals again (thesis §3.10)
            if self.core.config.check_quorum and not self._quorum_is_active():
                self.core.become_follower(self.core.term, 0)
                return
        if self._ticks % self.core.config.heartbeat_ticks == 0:
            self._send_heartbeats()

    def _quorum_is_active(self) -> bool:
        """Whether a quorum has responded since the last check (thesis §6.2)."""
        active = [id for id, progress in self.progress.items() if progress.recent_active]
        for progress in self.progress.values():
            progress.recent_active = False
        return self.core.quorum.is_active([self.core.id, *active])

    def _send_heartbeats(self) -> None:
        core = self.core
        round = self.reads.begin_round(self._ticks)
        for id, progress in self.progress.items():
            # Cap the commit index at what the follower has: beyond that it would commit entries that may differ.
            commit = min(progress.match, core.log.committed)
            core.send(MsgHeartbeat(id, core.id, core.term, commit, round))
        self._confirm_reads()

    # -- proposals -----------------------------------------------------------------------------------------------

    def propose(self, proposals: Sequence[Proposal]) -> Index:
        """Append the proposals. Either all are accepted or none is."""
        core = self.core
        if self.transferee:
            raise ProposalDropped("leadership is being transferred")
        self._check_uncommitted_limit(proposals)
        pending = self.pending_conf_index
        for entry_index, (data, kind) in enumerate(proposals, core.log.last_index + 1):
            if kind is EntryKind.CONF_CHANGE:
                self._check_conf_change(ConfChange.decode(data), pending)
                pending = entry_index
        index = self._append(proposals)
        if pending != self.pending_conf_index or not core.config.lazy_commit:
            self._notify_on_commit(index)
        self.pending_conf_index = pending
        return index

    def _check_uncommitted_limit(self, proposals: Sequence[Proposal]) -> None:
        """Enforce the limit of uncommitted bytes. A batch of any size is accepted when nothing else is uncommitted."""
        bytes_max = self.core.config.uncommitted_bytes_max
        uncommitted = self.core.log.uncommitted_bytes
        if bytes_max and uncommitted:
            size = sum([len(data) for data, _ in proposals]) + ENTRY_OVERHEAD_BYTES * len(proposals)
            if uncommitted + size > bytes_max:
                raise ProposalDropped(f"{uncommitted} bytes are proposed and not confirmed by a majority yet")

    def _check_conf_change(self, change: ConfChange, pending: Index) -> None:
        core = self.core
        if pending > core.log.applied:
            raise ConfChangeRefused("another membership change is in progress")
        if core.log.term(core.log.committed) != core.term:
            raise ConfChangeRefused("this leader has not committed an entry yet")
        change.apply_to(core.conf_state)

    def _append(self, proposals: Sequence[Proposal]) -> Index:
        log = self.core.log
        term = self.core.term
        start = log.last_index + 1
        log.append([Entry(index, term, data, kind) for index, (data, kind) in enumerate(proposals, start)])
        self._broadcast_due = bool(self.progress)
        return log.last_index

    def on_proposals(self, m: MsgProp) -> None:
        """Append proposals that a follower forwarded. If they are rejected, the follower's clients simply time out."""
        try:
            index = self.propose(m.proposals)
        except ProposalDropped, ConfChangeRefused:
            return
        if m.sender in self.progress:
            self.progress[m.sender].awaited_commit = index

    # -- replication ---------------------------------------------------------------------------------------------

    def wants_ready(self) -> bool:
        return self._broadcast_due or self._notice_due or self.reads.waits_for_round

    def before_ready(self) -> None:
        if self._broadcast_due:
            self._broadcast_due = False
            self._sent_commit = self.core.log.committed
            for id, progress in self.progress.items():
                self._send_appends(id, progress, even_empty=progress.state is ProgressState.PROBE)
        if self._notice_due:
            self._notice_due = False
            for id, progress in self.progress.items():
                if progress.sent_commit < progress.awaited_commit:
                    self._send_notice(id, progress)
        if self.reads.waits_for_round:
            self._send_heartbeats()

    def _send_appends(self, id: MemberId, progress: Progress, even_empty: bool) -> None:
        """Send as many entries as the follower's window allows."""
        last = self.core.log.last_index
        while (even_empty or progress.next <= last) and self._maybe_send_append(id, progress, even_empty):
            even_empty = False

    def _maybe_send_append(self, id: MemberId, progress: Progress, even_empty: bool) -> bool:
        """Send one AppendEntries message if possible. Return True if it contained entries."""
        if progress.is_paused:
            return False
        core = self.core
        log = self.core.log
        prev = progress.next - 1
        prev_term = log.term(prev)
        if prev_term is None:
            self._maybe_send_snapshot(id, progress)
            return False
        if progress.full:
            entries: list[Entry] = []
        else:
            entries = log.slice(progress.next, log.last_index + 1, core.config.message_bytes_max)
        if not entries and not even_empty:
            return False
        core.send(MsgApp(id, core.id, core.term, prev, prev_term, entries, log.committed))
        progress.sent_commit = min(log.committed, prev + len(entries))
        progress.sent(len(entries), log.size_bytes(prev + 1, prev + 1 + len(entries)))
        return bool(entries)

    def _send_notice(self, id: MemberId, progress: Progress) -> None:
        """Send the commit index, unless the follower knows it or will learn it from entries still to be sent."""
        core = self.core
        commit = self.core.log.committed
        if progress.state is ProgressState.REPLICATE and progress.sent_commit < commit < progress.next:
            progress.sent_commit = commit
            core.send(MsgApp(id, core.id, core.term, commit, core.log.term(commit) or 0, [], commit, silent=True))

    def _maybe_send_snapshot(self, id: MemberId, progress: Progress) -> None:
        """Send a snapshot, since the follower needs entries that are compacted."""
        if not progress.recent_active:
            return
        snapshot = self.core.config.snapshot()
        if snapshot is None or snapshot.index < self.core.log.first_index - 1:
            return
        check(snapshot.index <= self.core.log.committed, "a snapshot holds what is committed", index=snapshot.index)
        progress.become_snapshot(snapshot.index)
        self.core.send(MsgSnap(id, self.core.id, self.core.term, snapshot))

    def on_append_response(self, m: MsgAppResp) -> None:
        """Handle a follower's acknowledgement or rejection of entries."""
        progress = self.progress.get(m.sender)
        if progress is None:
            return  # the member has been removed
        progress.recent_active = True
        if m.rejected:
            self._on_rejection(m, progress)
        else:
            self._on_acknowledgement(m, progress)

    def _on_rejection(self, m: MsgAppResp, progress: Progress) -> None:
        # Both sides skip entries that cannot match. The follower's hint is its last entry that this log may have. The
        # next candidate is this log's last entry at or before it whose term is not higher (Raft §5.3, last paragraphs).
        hint = m.hint_index
        if m.hint_term:
            hint, _ = self.core.log.agreement_hint(m.hint_index, m.hint_term)
        if progress.maybe_back_off(m.index, hint):
            if progress.state is ProgressState.REPLICATE:
                progress.become_probe()
            self._send_appends(m.sender, progress, even_empty=True)

    def _on_acknowledgement(self, m: MsgAppResp, progress: Progress) -> None:
        log = self.core.log
        check(m.index <= log.last_index, "only what was sent is acknowledged", index=m.index, member=m.sender)
        # An acknowledged probe right after the match index proves that the logs agree, though ``match`` does not move.
        agrees = progress.state is ProgressState.PROBE and m.index == progress.match == progress.next - 1
        if not progress.maybe_update(m.index) and not agrees:
            return
        self._match[m.sender] = progress.match
        if progress.state is ProgressState.PROBE:
            progress.become_replicate()
        elif progress.state is ProgressState.SNAPSHOT:
            if progress.match + 1 >= log.first_index:  # this log has the entry it needs next
                progress.become_replicate()
        else:
            progress.inflights.free_to(m.index)
        self._maybe_commit()
        self._send_appends(m.sender, progress, even_empty=False)
        self._maybe_hand_over()

    def note_stable(self) -> None:
        """Count the entries that have reached the leader's own disk toward the quorum, and commit if possible."""
        self._note_stable(self.core.log.stable)
        self._maybe_commit()

    def _note_stable(self, index: Index) -> None:
        self._match[self.core.id] = index

    def _maybe_commit(self) -> None:
        """Commit the entries that a majority has stored, if the last one is from this term (Raft §5.4.2, Figure 8)."""
        log = self.core.log
        index = self.core.quorum.committed_index(self._match)
        if index > log.committed and log.term(index) == self.core.term:
            log.commit_to(index)
            for progress in self.progress.values():
                self._notice_due |= progress.sent_commit < progress.awaited_commit
            for member, context in self.reads.take_early():
                self._add_read(member, context)

    @property
    def owes_commit(self) -> bool:
        """Whether the commit index has advanced since it was last sent to the followers."""
        return bool(self.progress) and self._sent_commit < self.core.log.committed

    def announce_commit(self, index: Index) -> None:
        """Tell the followers that entries up to ``index`` are committed, unless that was already sent."""
        if self._sent_commit < index:
            self._sent_commit = index
            self._notify_on_commit(index)
            self._notice_due = bool(self.progress)

    def _notify_on_commit(self, index: Index) -> None:
        """Notify all followers immediately when the entries up to ``index`` are committed."""
        for progress in self.progress.values():
            progress.awaited_commit = max(progress.awaited_commit, index)

    def report_unreachable(self, id: MemberId) -> None:
        """Go back to probing a follower's log, because messages with entries may have been lost."""
        progress = self.progress.get(id)
        if progress is not None and progress.state is ProgressState.REPLICATE:
            progress.become_probe()

    def report_snapshot(self, id: MemberId, arrived: bool) -> None:
        """Resume probing a follower's log after a snapshot transfer has succeeded or failed."""
        progress = self.progress.get(id)
        if progress is not None and progress.state is ProgressState.SNAPSHOT:
            if not arrived:
                progress.pending_snapshot = 0
            progress.become_probe()
            progress.paused = True  # until it acknowledges entries or responds to a heartbeat

    # -- reads ---------------------------------------------------------------------------------------------------

    def read_index(self, context: int) -> Index | None:
        index = self._local_read_index()
        if index is None and context:
            self._add_read(self.core.id, context)
        return index

    def _local_read_index(self) -> Index | None:
        """Return the read index if leadership is certain without contacting other members, and otherwise None."""
        log = self.core.log
        if log.term(log.committed) != self.core.term:
            return None
        return log.committed if self._is_only_voter or self._holds_lease else None

    @property
    def _is_only_voter(self) -> bool:
        return self.core.quorum.voters == {self.core.id}

    @property
    def _holds_lease(self) -> bool:
        """Whether a quorum acknowledged a heartbeat so recently that no other leader can have been elected.

        Once a leadership transfer was offered, this is False for the rest of the term. The offer lets members vote
        despite the lease, and it may arrive late.
        """
        config = self.core.config
        if config.read_option is not ReadOption.LEASE or self._lease_lost or self.reads.confirmed_tick < 0:
            return False
        return self._ticks - self.reads.confirmed_tick < (config.lease_ticks or config.election_ticks // 2)

    def _add_read(self, member: MemberId, context: int) -> None:
        log = self.core.log
        if log.term(log.committed) != self.core.term:
            self.reads.add_early(member, context)
        else:
            self.reads.add(member, context, log.committed)

    def on_read_index(self, m: MsgReadIndex) -> None:
        """Handle a follower's request for a read index."""
        index = self._local_read_index()
        if index is None:
            self._add_read(m.sender, m.context)
        else:
            self._notify_reader(m.sender, index)
            self._serve_read(PendingRead(0, index, m.sender, m.context))

    def on_heartbeat_response(self, m: MsgHeartbeatResp) -> None:
        """Handle a heartbeat response by confirming pending reads and resending any entries that the follower lacks."""
        progress = self.progress.get(m.sender)
        if progress is None:
            return
        progress.recent_active = True
        progress.paused = False
        if m.round > progress.acked_round:
            progress.acked_round = m.round
            self._confirm_reads()
        if progress.match < self.core.log.last_index or progress.state is ProgressState.PROBE:
            self._send_appends(m.sender, progress, even_empty=True)

    def _confirm_reads(self) -> None:
        acked = {id: progress.acked_round for id, progress in self.progress.items()}
        acked[self.core.id] = self.reads.round
        for read in self.reads.confirm(self.core.quorum.committed_index(acked)):
            self._serve_read(read)

    def _serve_read(self, read: PendingRead) -> None:
        core = self.core
        if read.member == core.id:
            core.read_states.append(ReadState(read.context, read.index))
        else:
            core.send(MsgReadIndexResp(read.member, core.id, core.term, read.context, read.index))

    def _notify_reader(self, id: MemberId, index: Index) -> None:
        """Send the commit index to a follower that must apply entries up to ``index`` before its read.

        Reads that wait for a round of heartbeats do not need this: the heartbeats carry the commit index.
        """
        progress = self.progress.get(id)
        if progress is not None and progress.sent_commit < index:
            self._send_notice(id, progress)

    # -- leadership transfer -------------------------------------------------------------------------------------

    def transfer_leadership(self, to: MemberId) -> None:
        """Begin transferring leadership to ``to``, first sending any entries that it lacks."""
        self.transferee = to
        self._quorum_ticks = 0  # the transfer may take one election timeout
        progress = self.progress[to]
        if not self._maybe_hand_over():
            progress.paused = False
            self._send_appends(to, progress, even_empty=True)

    def _maybe_hand_over(self) -> bool:
        """Tell the target of a leadership transfer to start an election, once the target has the whole log."""
        core = self.core
        progress = self.progress.get(self.transferee)
        if progress is None or progress.match != core.log.last_index:
            return False
        self._lease_lost = True
        core.send(MsgTimeoutNow(self.transferee, core.id, core.term))
        return True

    # -- membership ----------------------------------------------------------------------------------------------

    def conf_state_changed(self) -> None:
        """Update the follower list, the commit index and pending reads after the membership has changed."""
        core = self.core
        self._track_members()
        if self.transferee not in core.quorum.voters:
            self.transferee = 0
        self._maybe_commit()  # the new quorum may be smaller
        self._confirm_reads()
        self._broadcast_due = bool(self.progress)

    def after_applying(self) -> None:
        """Step down if this member is no longer a voter. Otherwise end a joint configuration if that is due."""
        if self.core.id not in self.core.quorum.voters:
            self._resign()
        else:
            self._maybe_leave_joint()

    def _resign(self) -> None:
        """Send the last messages, and let the voter with the longest log take over."""
        core = self.core
        self.before_ready()
        successor = max(sorted(core.quorum.voters), key=lambda id: self.progress[id].match)
        core.send(MsgTimeoutNow(successor, core.id, core.term))
        core.become_follower(core.term, 0)

    def _track_members(self) -> None:
        others = self.core.conf_state.members - {self.core.id}
        for id in [id for id in self.progress if id not in others]:
            del self.progress[id]
            self._match.pop(id, None)
        for id in sorted(others - self.progress.keys()):
            self.progress[id] = self._new_progress()

    def _new_progress(self) -> Progress:
        config = self.core.config
        inflights = Inflights(config.inflight_messages_max, config.inflight_bytes_max)
        return Progress(self.core.log.last_index + 1, inflights)

    def _maybe_leave_joint(self) -> None:
        """Propose the end of an automatic joint configuration, once the entry that began it has been applied."""
        core = self.core
        if core.conf_state.auto_leave and core.conf_state.joint and core.log.applied >= self.pending_conf_index:
            self.pending_conf_index = self._append([(ConfChange.leave().encode(), EntryKind.CONF_CHANGE)])
            self._notify_on_commit(self.pending_conf_index)

    def on_other_leader(self, m: Message) -> None:
        """Raise InvariantBroken, because Raft never allows two leaders in the same term."""
        check(False, "a term has one leader", term=m.term, leaders=(self.core.id, m.sender))

    handlers: ClassVar = {
        MsgProp: on_proposals,
        MsgAppResp: on_append_response,
        MsgHeartbeatResp: on_heartbeat_response,
        MsgReadIndex: on_read_index,
        MsgApp: on_other_leader,
        MsgHeartbeat: on_other_leader,
        MsgSnap: on_other_leader,
    }
