"""Messages between members: one class per message of the Raft paper and thesis. Never modified after creation.

All begin with ``to``, ``sender`` and ``term``; a term of 0 means that the message belongs to no term. The transport may
lose, delay and reorder messages. It may duplicate all but ``MsgProp``, whose commands would be applied twice.
"""

from dataclasses import dataclass

from knarr.raftstore.raft.types import Entry, EntryKind, Index, MemberId, Snapshot, Term


@dataclass(slots=True)
class Message:
    """The base class of all Raft messages."""

    to: MemberId
    sender: MemberId
    term: Term


@dataclass(slots=True)
class MsgVote(Message):
    """A candidate's request for a vote (RequestVote in Raft §5.2)."""

    last_index: Index
    last_term: Term
    pre: bool = False
    """Whether this is a pre-vote, which asks for a hypothetical vote without starting the term (thesis §9.6)."""
    transfer: bool = False
    """Whether this election is a leadership transfer, so that voters ignore the leader's lease (thesis §3.10)."""


@dataclass(slots=True)
class MsgVoteResp(Message):
    """The response to MsgVote. A granted pre-vote carries the term of the request."""

    granted: bool
    pre: bool = False
    commit: Index = 0
    """The sender's commit index. A receiver may adopt it if its own entry at that index has ``commit_term``."""
    commit_term: Term = 0


@dataclass(slots=True)
class MsgApp(Message):
    """The leader's request to append entries to a follower's log (AppendEntries in Raft §5.3)."""

    prev_index: Index
    prev_term: Term
    entries: list[Entry]
    """The consecutive entries to append, starting at ``prev_index + 1``."""
    commit: Index
    silent: bool = False
    """Whether this message only announces the commit index. If so, the follower responds only to reject it."""


@dataclass(slots=True)
class MsgAppResp(Message):
    """A follower's response to AppendEntries.

    It confirms that the entries up to ``index`` are on disk. If ``rejected`` is set, it instead reports that the
    follower has no matching entry at ``index``.
    """

    index: Index
    rejected: bool = False
    hint_index: Index = 0
    """In a rejection, the highest index at which the follower's log might match the leader's."""
    hint_term: Term = 0
    """The term of the follower's entry at ``hint_index``."""


@dataclass(slots=True)
class MsgHeartbeat(Message):
    """The leader's heartbeat."""

    commit: Index
    """The leader's commit index, capped at the last entry that the follower is known to have."""
    round: int
    """The heartbeat's sequence number in this term. Followers echo it, which confirms leadership for pending reads."""


@dataclass(slots=True)
class MsgHeartbeatResp(Message):
    """The response to MsgHeartbeat."""

    round: int


@dataclass(slots=True)
class MsgSnap(Message):
    """Announces a snapshot to a follower (InstallSnapshot in Raft §7). It carries only the metadata.

    The transport streams the data separately, and that data may be newer than ``snapshot.index``. Once it has all
    arrived, the receiver passes this message to its node, with the metadata of the data that it actually received.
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
