"""The basic data types of the Raft algorithm, such as log entries and the persistent state."""

from dataclasses import dataclass
from enum import IntEnum
from typing import NamedTuple

Index = int
"""A position in the Raft log. The first entry has index 1, and 0 means "before the first entry"."""

Term = int
"""A Raft term number. It is 0 before the first election."""

MemberId = int
"""A member's ID. IDs are never reused, and 0 means "no member"."""


class EntryKind(IntEnum):
    """The type of a log entry. These numbers are stored on disk and sent to peers, so never reuse one."""

    COMMAND = 0
    """A command for the state machine. A new leader begins its term with an empty command (Raft §8)."""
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
    """Raft's persistent state, which must be on disk before any message that depends on it is sent (Figure 2)."""

    term: Term = 0
    vote: MemberId = 0
    commit: Index = 0
    """The commit index. It must be saved together with the entries that it arrived with, or else elections during
    consecutive membership changes are unsafe.
    """


class ConfState(NamedTuple):
    """The membership of the cluster at one log index.

    ``outgoing`` is empty except in a joint configuration (Raft §6).
    """

    voters: frozenset[MemberId] = frozenset()
    learners: frozenset[MemberId] = frozenset()
    """The members that receive the log but do not vote."""
    outgoing: frozenset[MemberId] = frozenset()
    """The old voters during joint consensus. Decisions then need a majority of both the old and the new voters."""
    learners_next: frozenset[MemberId] = frozenset()
    """The old voters that become learners when joint consensus ends."""
    auto_leave: bool = False
    """Whether the leader ends joint consensus automatically."""

    @property
    def members(self) -> frozenset[MemberId]:
        """All members, including learners and any outgoing voters."""
        return self.voters | self.outgoing | self.learners

    @property
    def joint(self) -> bool:
        """Whether this is a joint configuration: a change of several voters is in progress."""
        return bool(self.outgoing)


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The metadata of a state machine snapshot. The data itself is transferred separately."""

    index: Index
    term: Term
    conf_state: ConfState
    """The cluster membership as of the snapshot's index."""


@dataclass(frozen=True, slots=True)
class ReadState:
    """The result of a read index request. The read may be served once the log is applied up to ``index`` (Raft §8)."""

    context: int
    """The number that the caller passed to ``read_index``."""
    index: Index
