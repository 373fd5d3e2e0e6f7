"""Encodes Raft membership changes, and computes the configurations that they lead to.

Adding or removing one voter takes a single step, because any old majority overlaps any new majority. Changing several
voters goes through a *joint configuration*, which needs a majority of both the old and the new voters (Raft §6). The
format follows ConfChangeV2 in etcd-io/raft.

A change takes effect when its entry is applied, not when it is appended. ``node.py`` explains why that is safe.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import IntEnum
from struct import Struct, error
from typing import NamedTuple

from knarr.raftstore.raft.errors import ConfChangeRefused
from knarr.raftstore.raft.types import ConfState, Entry, EntryKind, HardState, MemberId

_HEAD = Struct("<BH")
_STEP = Struct("<BQ")


class ChangeType(IntEnum):
    """The kinds of change to a single member. These numbers are stored on disk, so they must not change."""

    ADD_VOTER = 1
    """Add a voting member, or promote a learner."""
    ADD_LEARNER = 2
    """Add a non-voting member, or demote a voter."""
    REMOVE = 3


class Transition(IntEnum):
    """How a membership change uses Raft's joint consensus. These numbers are stored on disk."""

    AUTO = 0
    """Use joint consensus only if several voters change, and end it automatically."""
    JOINT_IMPLICIT = 1
    """Always use joint consensus, and end it automatically."""
    JOINT_EXPLICIT = 2
    """Always use joint consensus, and stay in it until ``ConfChange.leave()`` is proposed."""


class Change(NamedTuple):
    """The addition, removal, promotion or demotion of one member."""

    type: ChangeType
    id: MemberId


@dataclass(frozen=True, slots=True)
class ConfChange:
    """A Raft membership change. If ``changes`` is empty, it ends the current joint configuration."""

    changes: tuple[Change, ...] = ()
    transition: Transition = Transition.AUTO
    context: bytes = b""
    """Application data that Raft does not interpret, such as the names and addresses of members."""

    @classmethod
    def leave(cls) -> ConfChange:
        """Return the empty change that ends a joint configuration."""
        return cls()

    def encode(self) -> bytes:
        """Serialize as ``transition u8 | count u16 | (type u8 | id u64) * count | context``, in little-endian."""
        steps = [_STEP.pack(change.type, change.id) for change in self.changes]
        return b"".join([_HEAD.pack(self.transition, len(steps)), *steps, self.context])

    @classmethod
    def decode(cls, data: bytes) -> ConfChange:
        """The inverse of ``encode``. Raises ConfChangeRefused if ``data`` is not an encoded change."""
        try:
            transition, count = _HEAD.unpack_from(data)
            end = _HEAD.size + count * _STEP.size
            steps = [Change(ChangeType(kind), id) for kind, id in _STEP.iter_unpack(data[_HEAD.size : end])]
            if len(steps) != count:
                raise ValueError("too short")
            return cls(tuple(steps), Transition(transition), data[end:])
        except (ValueError, error) as err:
            raise ConfChangeRefused(f"not a membership change: {err}") from err

    def apply_to(self, conf: ConfState) -> ConfState:
        """The configuration after this change. Raises ConfChangeRefused if ``conf`` does not allow the change."""
        if not self.changes:
            return _leave(conf)
        if conf.joint:
            raise ConfChangeRefused("a joint membership change is in progress")
        changed = _apply_changes(conf, self.changes)
        if not conf.voters or not self._needs_joint(conf, changed):
            return changed
        return _enter(conf, changed, self.transition is not Transition.JOINT_EXPLICIT)

    def _needs_joint(self, conf: ConfState, changed: ConfState) -> bool:
        return self.transition is not Transition.AUTO or len(conf.voters ^ changed.voters) > 1


def _apply_changes(conf: ConfState, changes: Sequence[Change]) -> ConfState:
    voters = set(conf.voters)
    learners = set(conf.learners)
    for type, id in changes:
        if not id:
            raise ConfChangeRefused("0 is not a valid member id")
        voters.discard(id)
        learners.discard(id)
        if type is ChangeType.ADD_VOTER:
            voters.add(id)
        elif type is ChangeType.ADD_LEARNER:
            learners.add(id)
    if not voters:
        raise ConfChangeRefused("a cluster needs a voter")
    return ConfState(frozenset(voters), frozenset(learners))


def _enter(conf: ConfState, changed: ConfState, auto_leave: bool) -> ConfState:
    """The joint configuration between ``conf`` and ``changed``.

    A demoted voter keeps its vote in the old group until the joint configuration is left.
    """
    demoted = changed.learners & conf.voters
    return ConfState(changed.voters, changed.learners - demoted, conf.voters, demoted, auto_leave)


def _leave(conf: ConfState) -> ConfState:
    if not conf.joint:
        raise ConfChangeRefused("no joint membership change is in progress")
    return ConfState(conf.voters, conf.learners | conf.learners_next)


def bootstrap(voters: Iterable[MemberId], context: bytes = b"") -> tuple[HardState, list[Entry]]:
    """The initial state of a new cluster. Every initial member writes it to its log before it first runs.

    The membership is the first log entry, so that members that join later receive it by replication. All initial
    members must pass the same arguments.
    """
    change = ConfChange(tuple(Change(ChangeType.ADD_VOTER, id) for id in sorted(voters)), context=context)
    return HardState(1, 0, 1), [Entry(1, 1, change.encode(), EntryKind.CONF_CHANGE)]
