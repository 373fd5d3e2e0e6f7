"""Messages between members: one class per message of the Raft paper and thesis. Never modified after creation.

All begin with ``to``, ``sender`` and ``term``; a term of 0 means that the message belongs to no term. The transport may
lose, delay and reorder messages. It may duplicate all but ``MsgProp``, whose commands would be applied twice.
"""

from dataclasses import dataclass

from knarr.raftstore.raft.types import Entry, EntryKind, Index, MemberId, Snapshot, Term


@dataclass(slots=True)
class Message:
    """The fields of all messages."""

    to: MemberId
    sender: MemberId
    term: Term


@dataclass(slots=True)
class MsgVote(Message):
    """RequestVote (Raft §5.2)."""

    last_index: Index
    last_term: Term
    pre: bool = False
    """A pre-vote: asks whether the vote would be granted in ``term``, which has not begun (thesis §9.6)."""
    transfer: bool = False
    """The leader itself requested this election by a leadership transfer, so its lease does not prevent it (thesis
    §3.10)."""


@dataclass(slots=True)
class MsgVoteResp(Message):
    """The response to MsgVote. A granted pre-vote carries the term of the request."""

    granted: bool
    pre: bool = False
    commit: Index = 0
    """The sender's commit index, and the term of that entry. A receiver that has the same entry may commit up to it."""
    commit_term: Term = 0


@dataclass(slots=True)
class MsgApp(Message):
    """AppendEntries (Raft §5.3)."""

    prev_index: Index
    prev_term: Term
    entries: list[Entry]
    """From ``prev_index + 1`` on, without a gap."""
    commit: Index
    silent: bool = False
    """The message only announces the commit index. The receiver responds only if it lacks the entry at
    ``prev_index``."""


@dataclass(slots=True)
class MsgAppResp(Message):
    """The response to MsgApp.

    The sender has all entries up to ``index`` on disk or, if ``rejected``, no matching entry at ``index``.
    """

    index: Index
    rejected: bool = False
    hint_index: Index = 0
    """If rejected: the highest index at which, as far as the follower can tell, the logs may agree."""
    hint_term: Term = 0
    """The term of the follower's entry at ``hint_index``."""


@dataclass(slots=True)
class MsgHeartbeat(Message):
    """The leader's heartbeat."""

    commit: Index
    """The leader's commit index, capped at the last entry that the follower is known to have."""
    round: int
    """Number of the heartbeat round in this term. The response repeats it, which proves that the sender still led after
    sending it."""


@dataclass(slots=True)
class MsgHeartbeatResp(Message):
    """The response to MsgHeartbeat."""

    round: int


@dataclass(slots=True)
class MsgSnap(Message):
    """InstallSnapshot (Raft §7), without the data.

    The sending shell streams its state machine's data, at or after ``snapshot.index``, separately. The receiving shell
    steps this message once all data has arrived, with the metadata of the data it received.
    """

    snapshot: Snapshot


@dataclass(slots=True)
class MsgTimeoutNow(Message):
    """Tells the receiver to start an election at once (thesis §3.10)."""


@dataclass(slots=True)
class MsgProp(Message):
    """Proposals forwarded to the leader."""

    proposals: list[tuple[bytes, EntryKind]]


@dataclass(slots=True)
class MsgReadIndex(Message):
    """Asks the leader for a read index (thesis §6.4)."""

    context: int


@dataclass(slots=True)
class MsgReadIndexResp(Message):
    """The response to MsgReadIndex."""

    context: int
    index: Index
