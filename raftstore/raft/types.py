"""The types of the Raft paper that the core and its caller share."""

from dataclasses import dataclass
from enum import IntEnum
from typing import NamedTuple

Index = int
"""Position in the log, counted from 1. 0 is before the first entry."""

Term = int
"""Election period. 0 is before the first election."""

MemberId = int
"""Id of a member, never reused. 0 means no member."""


class EntryKind(IntEnum):
    """The kind of an entry's data. The numbers are on disk and on the wire: never reuse one."""

    COMMAND = 0
    """A command for the state machine. An empty one is the entry with which a leader begins its term (Raft §8)."""
    CONF_CHANGE = 1
    """An encoded ``ConfChange``. A member that applies it calls ``Node.apply_conf_change``."""


@dataclass(slots=True)
class Entry:
    """One log entry. Never modified after creation, so that logs and messages can share it."""

    index: Index
    term: Term
    data: bytes
    kind: EntryKind = EntryKind.COMMAND


class HardState(NamedTuple):
    """The state that must be durable before any message or response that relies on it (Raft Figure 2, persistent
    state)."""

    term: Term = 0
    vote: MemberId = 0
    commit: Index = 0
    """Save it together with the entries it arrived with: elections across two membership changes are safe only then."""


class ConfState(NamedTuple):
    """The membership of the cluster at one log index.

    ``outgoing`` is empty except in a joint configuration (Raft §6).
    """

    voters: frozenset[MemberId] = frozenset()
    learners: frozenset[MemberId] = frozenset()
    """They receive the log but have no vote."""
    outgoing: frozenset[MemberId] = frozenset()
    """The voters before the change in progress. Both groups must agree until the joint configuration is left."""
    learners_next: frozenset[MemberId] = frozenset()
    """Outgoing voters that become learners when the joint configuration is left."""
    auto_leave: bool = False
    """Whether the leader leaves the joint configuration by itself."""

    @property
    def members(self) -> frozenset[MemberId]:
        """All members: voters of both groups, and learners."""
        return self.voters | self.outgoing | self.learners

    @property
    def joint(self) -> bool:
        """Whether this is a joint configuration: a change of several voters is in progress."""
        return bool(self.outgoing)


@dataclass(frozen=True, slots=True)
class Snapshot:
    """Metadata of a snapshot of the state machine. The data itself travels outside the core."""

    index: Index
    term: Term
    conf_state: ConfState
    """As of ``index``."""


@dataclass(frozen=True, slots=True)
class ReadState:
    """A linearizable read may be served once ``index`` is applied (Raft §8)."""

    context: int
    """The number that the caller passed to ``read_index``."""
    index: Index
