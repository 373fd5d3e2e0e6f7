"""State that a member has in every role: term, vote, log, membership, and outgoing messages.

Each role is an object (``follower.py``, ``candidate.py``, ``leader.py``) that acts on this state. It is discarded when
the role ends, so that no leader state can outlive its term. ``node.py`` switches between roles.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Any, ClassVar

from knarr.raftstore.errors import NoLeader
from knarr.raftstore.raft.log import RaftLog
from knarr.raftstore.raft.message import Message, MsgAppResp, MsgVote, MsgVoteResp
from knarr.raftstore.raft.quorum import JointQuorum
from knarr.raftstore.raft.types import ConfState, EntryKind, HardState, Index, MemberId, ReadState, Snapshot, Term

Proposal = tuple[bytes, EntryKind]


class Role(Enum):
    """The roles of Raft §5.1, and the pre-candidate of thesis §9.6."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class ReadOption(Enum):
    """How a leader confirms that it still leads before it serves a read."""

    SAFE = "safe"
    """The leader confirms its leadership with a quorum of heartbeat responses before it serves a read."""
    LEASE = "lease"
    """The leader relies on a lease (thesis §6.4.1). This assumes that clock speeds differ by less than the ratio of
    ``lease_ticks`` to ``election_ticks``, and that no member votes within ``election_ticks`` of hearing from the
    leader. Requires ``check_quorum`` on all members."""


@dataclass(frozen=True)
class Config:
    """Fixed settings of a node. Times are in ticks and sizes in bytes; a limit of 0 bytes means no limit."""

    id: MemberId
    voters: frozenset[MemberId] = frozenset()
    """The voters before the first log entry. Leave it empty if the log's first entry defines the membership."""
    election_ticks: int = 10
    """Ticks without a leader after which an election starts."""
    spread_ticks: Callable[[], int] = lambda: 0
    """Returns a random number of ticks to add to each election timeout, so that members do not all start elections at
    once (Raft §5.2). The caller supplies the randomness."""
    heartbeat_ticks: int = 1
    pre_vote: bool = True
    check_quorum: bool = True
    """Whether a leader steps down if it hears from no quorum for ``election_ticks``.

    This also makes members withhold votes while they hear from a leader, so that a partitioned member cannot disrupt
    the cluster (thesis §4.2.3, §6.2).
    """
    read_option: ReadOption = ReadOption.SAFE
    lease_ticks: int = 0
    """How long the leader's read lease lasts with ReadOption.LEASE. Zero means half of ``election_ticks``."""
    lazy_commit: bool = False
    """Whether the leader piggybacks a new commit index on the next entries instead of sending it immediately.

    The index is still sent immediately if a follower is waiting for it, or if ``announce_commit`` is called.
    """
    message_bytes_max: int = 1 << 20
    """The maximum total size of the entries in one message. A single larger entry is still sent."""
    inflight_messages_max: int = 256
    inflight_bytes_max: int = 16 << 20
    """The maximum number of unacknowledged messages, and total size of their entries, for each follower."""
    uncommitted_bytes_max: int = 64 << 20
    apply_bytes_max: int = 16 << 20
    """The maximum total size of the committed entries that are handed out for applying at once."""
    snapshot: Callable[[], Snapshot | None] = lambda: None
    """A callback that returns a snapshot to send to a lagging follower. If it returns None, it is retried later."""


class RoleState(ABC):
    """The base class for a Raft role's behavior. The node handles term changes before it calls ``step``."""

    role: ClassVar[Role]
    handlers: ClassVar[dict[type, Callable[[Any, Any], None]]]
    """The handler for each message type. Messages of other types are ignored in this role."""

    def __init__(self, core: Core) -> None:
        self.core = core

    @abstractmethod
    def tick(self) -> None:
        """Advance the role's clock by one tick."""

    def step(self, message: Message) -> None:
        """Handle a message that belongs to the current term or to no term."""
        handler = self.handlers.get(type(message))
        if handler is not None:
            handler(self, message)

    def propose(self, proposals: Sequence[Proposal]) -> Index:
        """Append or forward proposals. This default implementation raises NoLeader."""
        raise NoLeader("this member knows no leader to propose to")

    def read_index(self, context: int) -> Index | None:
        """Request the index for a linearizable read. By default this raises NoLeader, unless ``context`` is 0."""
        if context:
            raise NoLeader("this member knows no leader to ask")
        return None

    def wants_ready(self) -> bool:
        """Return whether this role has deferred messages to send."""
        return False

    def before_ready(self) -> None:  # noqa: B027 (most roles hold nothing back)
        """Queue any messages that were deferred for batching. This runs just before the outbox is emptied."""


class Core(ABC):
    """State and behavior common to all roles."""

    role_state: RoleState
    """The current role."""

    def __init__(self, config: Config, log: RaftLog, hard_state: HardState, conf_state: ConfState) -> None:
        self.config = config
        self.id = config.id
        self.log = log
        self.term: Term = hard_state.term
        self.vote: MemberId = hard_state.vote
        self.leader: MemberId = 0
        self.elapsed_ticks = 0
        """Ticks since this member last heard from the leader, granted a vote, or started an election."""
        self.timeout_ticks = 0
        # With lease reads, a restarted member must assume that it heard from a leader just before the restart.
        self.silence_ticks = 0 if config.read_option is ReadOption.LEASE else config.election_ticks
        """Ticks since this member last heard from any leader. Votes and elections do not reset it."""
        self.lost_leader: MemberId = 0
        """The leader's ID if the connection to the leader has broken, or else 0. If set, an election starts sooner."""
        self.outbox: list[Message] = []
        """Messages that may be sent at once."""
        self.promises: list[Message] = []
        """Messages that must wait until the entries and the hard state are durable."""
        self.read_states: list[ReadState] = []
        self.pending_snapshot: Snapshot | None = None
        self.use_conf_state(conf_state)

    # -- transitions, by Node ------------------------------------------------------------------------------------

    @abstractmethod
    def become_follower(self, term: Term, leader: MemberId) -> None:
        """Become a follower of ``leader`` in ``term``. ``leader`` is 0 if it is not known yet."""

    @abstractmethod
    def become_leader(self) -> None:
        """Become leader after winning the election of the current term."""

    @abstractmethod
    def campaign(self, transfer: bool = False) -> None:
        """Start an election if this member may be a candidate."""

    @abstractmethod
    def become_candidate(self, transfer: bool) -> None:
        """Begin a real election, after a successful pre-vote if there was one."""

    @abstractmethod
    def is_promotable(self) -> bool:
        """Return whether this member may stand for election, as a voter with no unapplied membership change."""

    # -- common behavior -----------------------------------------------------------------------------------------

    def use_conf_state(self, conf_state: ConfState) -> None:
        """Set the current membership."""
        self.conf_state = conf_state
        self.quorum = JointQuorum(conf_state.voters, conf_state.outgoing)

    @property
    def is_voter(self) -> bool:
        """Whether this member is a voter, according to its own view of the membership."""
        return self.id in self.conf_state.voters or self.id in self.conf_state.outgoing

    @property
    def leader_timeout_ticks(self) -> int:
        """Ticks of silence after which the leader is presumed dead."""
        return 2 * self.config.heartbeat_ticks if self.lost_leader else self.config.election_ticks

    def send(self, message: Message) -> None:
        """Queue a message for sending. Votes, vote requests and acknowledgements wait until the log is on disk.

        Votes and acknowledgements are promises that must survive a crash. So is a vote request, because it describes
        the log on which the voters base their decision.
        """
        (self.promises if type(message) in _PROMISES else self.outbox).append(message)

    def respond_to_vote(self, message: MsgVote, granted: bool, term: Term) -> None:
        """Grant or refuse a vote. The response includes this member's commit index.

        The commit index prevents a deadlock after a removal. A candidate that does not know that the removal is
        committed may still need the removed member's vote, which that member refuses if its own log is longer.
        """
        log = self.log
        commit_term = log.term(log.committed) or 0
        self.send(MsgVoteResp(message.sender, self.id, term, granted, message.pre, log.committed, commit_term))

    def forget_leader(self) -> None:
        """Clear the leader, and restart the election timer with a new random timeout."""
        self.leader = 0
        self.elapsed_ticks = 0
        self.timeout_ticks = self.config.election_ticks + self.config.spread_ticks()


_PROMISES: frozenset[type] = frozenset({MsgAppResp, MsgVote, MsgVoteResp})
