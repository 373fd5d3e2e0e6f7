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
    """The leader asks a quorum."""
    LEASE = "lease"
    """The leader relies on a lease (thesis §6.4.1). This assumes that clock speeds differ by less than the ratio of
    ``lease_ticks`` to ``election_ticks``, and that no member votes within ``election_ticks`` of hearing from the
    leader. Requires ``check_quorum`` on all members."""


@dataclass(frozen=True)
class Config:
    """Fixed settings of a node. Times are in ticks and sizes in bytes; a limit of 0 bytes means no limit."""

    id: MemberId
    voters: frozenset[MemberId] = frozenset()
    """The voters before the first log entry. Empty if the log begins with the membership (``bootstrap``)."""
    election_ticks: int = 10
    """Ticks without a leader after which an election starts."""
    spread_ticks: Callable[[], int] = lambda: 0
    """Returns a random number of ticks to add to each election timeout, so that members do not all start elections at
    once (Raft §5.2). The caller supplies the randomness."""
    heartbeat_ticks: int = 1
    pre_vote: bool = True
    check_quorum: bool = True
    """A leader that hears from no quorum for ``election_ticks`` steps down. Members that have heard from a leader
    within that time do not vote, so that a partitioned member cannot disrupt the others (thesis §4.2.3, §6.2)."""
    read_option: ReadOption = ReadOption.SAFE
    lease_ticks: int = 0
    """How long a quorum's response counts as a lease with ReadOption.LEASE; 0 means half of ``election_ticks``."""
    lazy_commit: bool = False
    """Whether a leader sends a new commit index only with the next entries, unless a follower waits for it or the
    caller calls ``announce_commit``. Otherwise the leader sends every new commit index to all followers at once."""
    message_bytes_max: int = 1 << 20
    """Limit for the entries of one message. A single bigger entry is still sent."""
    inflight_messages_max: int = 256
    inflight_bytes_max: int = 16 << 20
    """Both limits are per follower."""
    uncommitted_bytes_max: int = 64 << 20
    apply_bytes_max: int = 16 << 20
    """Limit for the committed entries in one ``Ready``."""
    snapshot: Callable[[], Snapshot | None] = lambda: None
    """Returns a snapshot that the caller can send now, or None if there is none yet. The core then asks again later."""


class RoleState(ABC):
    """A member's behavior in one role. Before ``step`` is called, the member has adopted the message's term."""

    role: ClassVar[Role]
    handlers: ClassVar[dict[type, Callable[[Any, Any], None]]]
    """The handler for each class of message. The role ignores all others."""

    def __init__(self, core: "Core") -> None:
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
        """See ``Node.propose``."""
        raise NoLeader("this member knows no leader to propose to")

    def read_index(self, context: int) -> Index | None:
        """See ``Node.read_index``."""
        if context:
            raise NoLeader("this member knows no leader to ask")
        return None

    def wants_ready(self) -> bool:
        """Whether ``before_ready`` would add messages."""
        return False

    def before_ready(self) -> None:  # noqa: B027 (most roles hold nothing back)
        """Called before the caller takes the messages: add those that were held back to be sent together."""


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
        """The leader if the connection to it broke, which shortens the wait for an election; otherwise 0."""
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
        """Follow ``leader`` (0: not known yet) in ``term``."""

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
        """Whether this member may be a candidate: it has a vote and has applied all membership changes it knows of."""

    # -- common behavior -----------------------------------------------------------------------------------------

    def use_conf_state(self, conf_state: ConfState) -> None:
        """Set the current membership."""
        self.conf_state = conf_state
        self.quorum = JointQuorum(conf_state.voters, conf_state.outgoing)

    @property
    def is_voter(self) -> bool:
        """Whether this member has a vote in the membership it knows."""
        return self.id in self.conf_state.voters or self.id in self.conf_state.outgoing

    @property
    def leader_timeout_ticks(self) -> int:
        """Ticks of silence after which the leader is presumed dead."""
        return 2 * self.config.heartbeat_ticks if self.lost_leader else self.config.election_ticks

    def send(self, message: Message) -> None:
        """Queue a message, in ``promises`` if it must wait for the disk.

        An acknowledgement or a vote is a promise that must survive a crash. So is a vote request: it states the end of
        this member's log, and the votes count for the log that the member has when they arrive.
        """
        (self.promises if type(message) in _PROMISES else self.outbox).append(message)

    def respond_to_vote(self, message: MsgVote, granted: bool, term: Term) -> None:
        """Grant or refuse a vote, and send the commit index.

        Without the commit index two members could block each other forever: a removed member that knows of its removal
        and has the longer log, and a member that needs the removed one's vote because it does not know that the removal
        is committed.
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
