"""One member's part of the Raft algorithm, as a state machine without I/O.

The caller passes in ticks, proposals and the messages of other members, and processes what ``ready`` returns, in this
order::

    ready = node.ready()
    send(ready.messages)                          # need nothing durable
    serve_reads(ready.read_states)                # each once its index is applied
    install(ready.snapshot)                       # durable before the log restarts
    apply(ready.committed)                        # with apply_conf_change for membership changes
    save(ready.log_start, ready.hard_state, ready.entries)   # in one write, durable before the next line
    send(ready.promises)                          # need the save
    node.advance(ready)

Between ``ready`` and ``advance`` the caller may go on calling ``tick``, ``step`` and ``propose``; the results are in
the next ``ready``. ``take_messages`` and ``take_read_states`` return at any time what need not wait for this member's
disk. Thus a leader sends new entries to the followers while its own disk still writes earlier ones.

A membership change takes effect when its entry is applied, as in etcd-io/raft, and not when the entry is appended, as
in Raft §6. This is safe: a leader proposes a change only after it has applied the previous one. Every message with the
later entry therefore also states that the earlier one is committed, and both facts are saved to disk together. So a
member that has the later entry knows that the earlier one is committed, and no member starts an election before it has
applied all changes that it knows to be committed. Hence two candidates are never more than one change apart, and any
two quorums that elect them share a voter.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from knarr.raftstore.errors import BadLeaderTransferee, NotLeader, check
from knarr.raftstore.raft.candidate import Candidate, PreCandidate
from knarr.raftstore.raft.confchange import ConfChange
from knarr.raftstore.raft.core import Config, Core, ReadOption, Role
from knarr.raftstore.raft.follower import Follower
from knarr.raftstore.raft.leader import Leader
from knarr.raftstore.raft.log import RaftLog
from knarr.raftstore.raft.message import (
    Message,
    MsgApp,
    MsgAppResp,
    MsgHeartbeat,
    MsgSnap,
    MsgVote,
    MsgVoteResp,
)
from knarr.raftstore.raft.progress import Progress
from knarr.raftstore.raft.types import (
    ConfState,
    Entry,
    EntryKind,
    HardState,
    Index,
    MemberId,
    ReadState,
    Snapshot,
    Term,
)

__all__ = ["Config", "Node", "ReadOption", "Ready", "Role"]


class Ready(NamedTuple):
    """A batch of I/O work from the Raft node: state to save, messages to send and entries to apply.

    The module's docstring specifies the order in which to do it.
    """

    hard_state: HardState | None
    """The term, vote and commit index to save, or None if they need not be saved."""
    entries: list[Entry]
    """The entries to write to disk. They replace any stored entries at or after the first new entry's index."""
    committed: list[Entry]
    """Entries to apply. They are already on this member's disk."""
    messages: list[Message]
    """Messages to send at once."""
    promises: list[Message]
    """Messages to send after ``hard_state``, ``entries`` and ``snapshot`` are durable."""
    read_states: list[ReadState]
    """Reads that may be served once their index is applied."""
    snapshot: Snapshot | None
    """A snapshot that replaces the state machine's state."""
    log_start: Index | None = None
    """If set, discard the log on disk and restart it after this index. Do this in the same write as ``entries``."""


class Node(Core):
    """One member's Raft state machine, which does no I/O itself.

    Callers may read ``term``, ``role``, ``leader``, ``conf_state`` and ``log``, but must not modify them. They may,
    however, call ``log.compact`` up to an index that ``Config.snapshot`` covers.
    """

    def __init__(
        self, config: Config, log: RaftLog, hard_state: HardState, conf_state: ConfState | None = None
    ) -> None:
        """Create a new member or restart an existing one.

        Args:
            log: the log recovered from the disk and the state machine (``RaftLog.recover``).
            hard_state: the last saved one.
            conf_state: the membership at ``log.applied``, None if nothing is applied yet.
        """
        super().__init__(config, log, hard_state, conf_state or ConfState(config.voters))
        if log.last_term > self.term:  # crashed between installing a snapshot and saving its term
            self.term = log.last_term
            self.vote = 0
        self.role_state: Follower | Candidate | Leader
        self._saved = hard_state
        self._ready_in_flight = False
        self._held: list[Message] = []
        self._conf_index: Index = log.applied
        self.become_follower(self.term, 0)

    @property
    def role(self) -> Role:
        """The current role."""
        return self.role_state.role

    @property
    def progress(self) -> Mapping[MemberId, Progress]:
        """The replication progress of each other member. It is empty unless this member is the leader."""
        return self.role_state.progress if isinstance(self.role_state, Leader) else {}

    @property
    def transferee(self) -> MemberId:
        """The target of a leadership transfer in progress, or 0."""
        return self.role_state.transferee if isinstance(self.role_state, Leader) else 0

    # -- input ---------------------------------------------------------------------------------------------------

    def tick(self) -> None:
        """Advance the clock by one tick."""
        self.role_state.tick()

    def campaign(self, transfer: bool = False) -> None:
        """Start an election now, unless this member is the leader or is not eligible.

        ``transfer`` means that the leader requested the election. The pre-vote is then skipped, and voters ignore the
        leader's lease.
        """
        if self.role is Role.LEADER or not self.is_promotable():
            return
        if self.config.pre_vote and not transfer:
            self.forget_leader()
            self.role_state = candidate = PreCandidate(self)
            candidate.request_votes()
            candidate.vote_for_self()  # a pre-vote promises nothing
        else:
            self.become_candidate(transfer)

    def is_promotable(self) -> bool:
        return self.is_voter and self.pending_snapshot is None and not self.log.has_unapplied_conf_change()

    def step(self, message: Message) -> None:
        """Handle a message from another member."""
        if self._ready_in_flight and type(message) is MsgSnap:
            # The entries being applied now precede the snapshot: handle it after ``advance``.
            self._held.append(message)
        elif self._accept_term(message):
            if type(message) is MsgVote:
                self._handle_vote_request(message)
            else:
                self.role_state.step(message)

    def propose(self, commands: Iterable[bytes]) -> Index:
        """Append commands to the log, or forward them to the leader.

        Return the last command's index, or 0 if the commands were forwarded, in which case they may get lost. If
        NoLeader or ProposalDropped is raised, no command was accepted.
        """
        return self.role_state.propose([(command, EntryKind.COMMAND) for command in commands])

    def propose_conf_change(self, change: ConfChange) -> Index:
        """Propose a membership change, like ``propose``. Raises ConfChangeRefused if another change is in progress."""
        return self.role_state.propose([(change.encode(), EntryKind.CONF_CHANGE)])

    def read_index(self, context: int = 0) -> Index | None:
        """Request the log index that must be applied before a linearizable read (Raft §8).

        A sole voter, or a leader with a lease, returns the index immediately. Other members return None, and later
        produce a ReadState with the given ``context``, unless ``context`` is 0.

        If a message is lost or the leader changes, no ReadState arrives, and the caller must retry with a new context.
        A context must never be reused, even after a restart. Raises NoLeader if ``context`` is nonzero and no leader is
        known.
        """
        return self.role_state.read_index(context)

    def transfer_leadership(self, to: MemberId) -> None:
        """Begin transferring leadership to ``to``. The attempt is abandoned after one election timeout.

        Raises NotLeader or BadLeaderTransferee.
        """
        if not isinstance(self.role_state, Leader):
            raise NotLeader("only the leader can transfer leadership")
        if to == self.id:
            return
        if to not in self.quorum.voters:
            raise BadLeaderTransferee(f"{to:x} is not a voting member")
        self.role_state.transfer_leadership(to)

    @property
    def owes_commit(self) -> bool:
        """Whether this member is the leader and has a new commit index that it has not sent to its followers."""
        return isinstance(self.role_state, Leader) and self.role_state.owes_commit

    def announce_commit(self, index: Index) -> None:
        """Tell the followers that entries up to ``index`` are committed. This is needed only with ``lazy_commit``."""
        if isinstance(self.role_state, Leader):
            self.role_state.announce_commit(index)

    def report_unreachable(self, id: MemberId) -> None:
        """Tell the node that messages to member ``id`` were lost."""
        if isinstance(self.role_state, Leader):
            self.role_state.report_unreachable(id)
        elif id == self.leader and self.config.read_option is ReadOption.SAFE:  # a lease must not be cut short
            self.lost_leader = id

    def report_snapshot(self, id: MemberId, arrived: bool) -> None:
        """Tell the node whether the snapshot data was delivered to member ``id``."""
        if isinstance(self.role_state, Leader):
            self.role_state.report_snapshot(id, arrived)

    def apply_conf_change(self, entry: Entry) -> ConfState:
        """Apply a membership change. Returns the new membership, to be stored together with the applied index.

        Call this for each CONF_CHANGE entry in ``Ready.committed``, in order, before ``advance``.
        """
        check(entry.index > self._conf_index, "membership changes are applied once", index=entry.index)
        self._conf_index = entry.index
        self.use_conf_state(ConfChange.decode(entry.data).apply_to(self.conf_state))
        if isinstance(self.role_state, Leader):
            self.role_state.conf_state_changed()
        return self.conf_state

    # -- output --------------------------------------------------------------------------------------------------

    @property
    def hard_state(self) -> HardState:
        """The current term, vote and commit index, which Raft must persist."""
        return HardState(self.term, self.vote, self.log.committed)

    def has_ready(self) -> bool:
        """Return whether there is work to do. A changed commit index alone does not trigger a disk write."""
        log = self.log
        return bool(
            log.last_index > log.stable
            or min(log.committed, log.stable) > log.applied
            or self._saved[:2] != (self.term, self.vote)
            or self.outbox
            or self.promises
            or self.read_states
            or self.log.was_reset
            or self.role_state.wants_ready()
        )

    def ready(self) -> Ready:
        """Return the work to do now. Each call must be followed by ``advance``."""
        check(not self._ready_in_flight, "every ready is followed by advance")
        self._ready_in_flight = True
        entries = self.log.unstable()
        state = self.hard_state
        worth_saving = state != self._saved and (entries or self.log.was_reset or state[:2] != self._saved[:2])
        messages = self.take_messages()
        promises = self.outbox + self.promises
        self.outbox = []
        self.promises = []
        return Ready(
            state if worth_saving else None,
            entries,
            self.log.applicable(self.config.apply_bytes_max),
            messages,
            promises,
            self.take_read_states(),
            self.pending_snapshot,
            self.log.stable if self.log.was_reset else None,
        )

    def take_messages(self) -> list[Message]:
        """Remove and return the messages to send at once, which need not wait for this member's disk."""
        self.role_state.before_ready()
        messages, self.outbox = self.outbox, []
        return messages

    def take_read_states(self) -> list[ReadState]:
        """Remove and return the reads that may be served once their index is applied."""
        states, self.read_states = self.read_states, []
        return states

    def advance(self, ready: Ready) -> None:
        """Tell the node that all work in ``ready`` has been completed."""
        self._ready_in_flight = False
        if ready.snapshot is not None:
            self.pending_snapshot = None
            self._conf_index = max(self._conf_index, ready.snapshot.index)
        if ready.log_start is not None:
            self.log.was_reset = False
        if ready.hard_state is not None:
            self._saved = ready.hard_state
        if ready.committed:
            self._note_applied(ready.committed)
        if ready.entries:
            last = ready.entries[-1]
            self.log.stable_to(last.index, last.term)
        if isinstance(self.role_state, Leader):
            self.role_state.note_stable()
            self.role_state.after_applying()
        elif isinstance(self.role_state, Candidate) and self._saved[:2] == (self.term, self.id):
            self.role_state.vote_for_self()
        held, self._held = self._held, []
        for message in held:
            self.step(message)

    def _note_applied(self, entries: list[Entry]) -> None:
        changes = [entry.index for entry in entries if entry.kind is EntryKind.CONF_CHANGE]
        check(not changes or changes[-1] == self._conf_index, "membership changes are applied", indexes=changes)
        self.log.applied_to(entries[-1].index)

    # -- terms ---------------------------------------------------------------------------------------------------

    def _accept_term(self, m: Message) -> bool:
        """Compare the message's term with this member's (Raft §5.1). Returns whether the message is to be handled."""
        if m.term > self.term:
            return self._handle_higher_term(m)
        if 0 < m.term < self.term:
            self._on_lower_term(m)
            return False
        return True

    def _handle_higher_term(self, m: Message) -> bool:
        if type(m) is MsgVote:
            if not m.transfer and self._is_under_lease():
                return False  # a partitioned member must not depose a working leader (thesis §4.2.3)
            if m.pre:
                return True  # a pre-vote does not begin the term
        elif type(m) is MsgVoteResp and m.pre and m.granted:
            return True  # nor does its response
        leads = type(m) in (MsgApp, MsgHeartbeat, MsgSnap)
        self.become_follower(m.term, m.sender if leads else 0)
        return True

    def _is_under_lease(self) -> bool:
        """Return whether no election is needed, because this member is the leader or recently heard from the leader."""
        recent = self.role is Role.LEADER or self.silence_ticks < self.leader_timeout_ticks
        return self.config.check_quorum and recent

    def _on_lower_term(self, m: Message) -> None:
        """Handle a message from an older term, responding only if its sender would otherwise be stuck.

        A candidate still adopts the commit index from a delayed vote response, because commits hold in every term.
        """
        if type(m) is MsgVote and m.pre:
            self.respond_to_vote(m, False, self.term)
        elif type(m) is MsgVoteResp and isinstance(self.role_state, Candidate):
            self.role_state.note_commit(m)
        elif type(m) in (MsgApp, MsgHeartbeat) and (self.config.check_quorum or self.config.pre_vote):
            # Tell an old leader the newer term: with leases and pre-votes it rarely learns it from a vote request.
            self.send(MsgAppResp(m.sender, self.id, self.term, 0))

    # -- elections -----------------------------------------------------------------------------------------------

    def _handle_vote_request(self, m: MsgVote) -> None:
        """Grant one vote per term, and only if the candidate's log is at least as up to date (Raft §5.2, §5.4.1).

        A member that considers itself a learner also votes: the candidate may know a newer membership.
        """
        free = self.vote == m.sender or (self.vote == 0 and self.leader == 0)
        granted = (free or (m.pre and m.term > self.term)) and self.log.is_up_to_date(m.last_index, m.last_term)
        term = m.term if granted else self.term
        self.respond_to_vote(m, granted, term)
        if granted and not m.pre:
            self.vote = m.sender
            self.elapsed_ticks = 0

    def become_follower(self, term: Term, leader: MemberId) -> None:
        if term != self.term:
            check(term > self.term, "terms only grow", term=term, present=self.term)
            self.term = term
            self.vote = 0
        self.forget_leader()
        self.leader = leader
        self.role_state = Follower(self)

    def become_candidate(self, transfer: bool) -> None:
        self.forget_leader()
        self.term += 1
        self.vote = self.id
        self.role_state = candidate = Candidate(self)
        candidate.request_votes(transfer)

    def become_leader(self) -> None:
        self.forget_leader()
        self.leader = self.id
        self.silence_ticks = self.config.election_ticks  # when it stops leading, it has not heard from another leader
        self.role_state = leader = Leader(self)
        leader.begin_term()
