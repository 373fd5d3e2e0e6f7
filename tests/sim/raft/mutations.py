"""Bugs to inject into the core, one at a time, to verify that the simulation detects them.

Each is a plausible mistake or omission. ``plant`` reverts the injection on exit.
"""

import inspect
import textwrap
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any
from unittest.mock import patch

from sim.raft.disk import Disk
from sim.raft.leases import Clock

from knarr.raftstore.errors import NoLeader
from knarr.raftstore.raft.candidate import PreCandidate
from knarr.raftstore.raft.confchange import ConfChange
from knarr.raftstore.raft.core import Role
from knarr.raftstore.raft.errors import ProposalDropped
from knarr.raftstore.raft.follower import Follower
from knarr.raftstore.raft.leader import Leader
from knarr.raftstore.raft.log import RaftLog
from knarr.raftstore.raft.message import MsgSnap
from knarr.raftstore.raft.node import Node, Ready
from knarr.raftstore.raft.quorum import JointQuorum
from knarr.raftstore.raft.types import ConfState, Entry, HardState, Index
from knarr.raftstore.wal.wal import Wal


def edit(function: Callable[..., Any], name: str, old: str, new: str) -> Callable[..., Any]:
    """The function with one piece of its source replaced. Unlike a copy, it differs from the original only there."""
    source = textwrap.dedent(inspect.getsource(function))
    assert source.count(old) == 1, f"{name}: {function.__qualname__} no longer has {old!r}"
    defined: dict[str, Any] = {}
    exec(source.replace(old, new), function.__globals__, defined)
    edited = defined[function.__name__]
    edited.__name__ = name
    return edited


# Commits what a majority holds, of whatever term (Raft Figure 8).
commit_old_terms = edit(Leader._maybe_commit, "commit_old_terms", " and log.term(index) == self.core.term", "")
# Does not check whether it has already voted in this term.
vote_twice = edit(Node._handle_vote_request, "vote_twice", "self.vote == 0 and ", "")
# Sends followers a commit index beyond the entries that they are known to have.
heartbeat_commits_all = edit(
    Leader._send_heartbeats, "heartbeat_commits_all", "min(progress.match, core.log.committed)", "core.log.committed"
)
# Counts every member that acknowledges, including learners.
learners_count = edit(
    JointQuorum.committed_index, "learners_count", "(self.incoming, match)", "({*self.incoming, *match}, match)"
)


_begin = Disk.begin


def forget_vote(disk: Disk, hard_state: HardState | None, entries: list[Entry], log_start: int | None = None) -> None:
    """Does not save the vote."""
    _begin(disk, hard_state and hard_state._replace(vote=0), entries, log_start)


def forget_term(disk: Disk, hard_state: HardState | None, entries: list[Entry], log_start: int | None = None) -> None:
    """Saves the hard state only together with entries."""
    _begin(disk, hard_state if entries else None, entries, log_start)


def write_hard_state_early(
    log: Wal, hard_state: HardState | None, entries: list[Entry], log_start: int | None = None
) -> None:
    """Begins a segment with the hard state of the batch that follows."""
    log._state = hard_state or log._state
    _append(log, hard_state, entries, log_start)


_append = Wal.append


_ready = Node.ready


def promise_early(node: Node) -> Ready:
    """Acknowledges entries and votes before they are durable."""
    ready = _ready(node)
    return ready._replace(messages=ready.messages + ready.promises, promises=[])


def always_up_to_date(log: RaftLog, last_index: Index, last_term: int) -> bool:
    """Votes for any candidate, however outdated its log is."""
    return True


def newer_if_longer(log: RaftLog, last_index: Index, last_term: int) -> bool:
    """Compares only lengths of logs."""
    return last_index >= log.last_index


def read_without_quorum(leader: Leader) -> Index | None:
    """Serves reads without confirming that it is still the leader."""
    return leader.core.log.committed


def read_before_first_commit(leader: Leader, member: int, context: int) -> None:
    """Serves reads before anything of its own term is committed."""
    leader.reads.add(member, context, leader.core.log.committed)


def pre_vote_is_election(candidate: PreCandidate) -> None:
    """Becomes the leader as soon as it wins the pre-vote."""
    candidate.core.term += 1
    candidate.core.become_leader()


def no_consistency_check(log: RaftLog, prev_index: Index, prev_term: int, entries: Sequence[Entry]) -> bool:
    """Appends wherever its own log ends at the right length."""
    return prev_index <= log.last_index and _maybe_append(log, prev_index, log.term(prev_index) or 0, entries)


_maybe_append = RaftLog.maybe_append


def change_many_at_once(change: ConfChange, conf: ConfState, changed: ConfState) -> bool:
    """Replaces several voters in one step."""
    return False


def changes_overlap(leader: Leader, change: ConfChange, pending: Index) -> None:
    """Starts a membership change before the previous one is applied."""
    if change.changes:
        change.apply_to(leader.core.conf_state)


def keep_old_members(follower: Follower, m: MsgSnap) -> None:
    """Installs a snapshot without its membership."""
    original = follower.core.conf_state
    _on_snapshot(follower, m)
    follower.core.use_conf_state(original)


_on_snapshot = Follower.on_snapshot


def lease_never_expires(leader: Leader) -> bool:
    """A leader lease that never expires."""
    return leader.core.config.read_option.value == "lease"


def stay_leader_quietly(node: Node, m: Any) -> bool:
    """A leader ignores that there is a higher term."""
    return node.role is not Role.LEADER and _handle_higher_term(node, m)


_handle_higher_term = Node._handle_higher_term


def forward_revocations(clock: Clock) -> None:
    """Revokes locally expired leases with an ordinary proposal, which is forwarded to a new leader."""
    for id in clock._deadlines.expired(clock._member.world.now):
        with suppress(NoLeader, ProposalDropped):
            clock._member.node.propose([f"revoke {clock._names[id]} - ".encode()])


def keep_the_clock(clock: Clock) -> None:
    """Keeps timing leases after losing leadership."""


MUTATIONS: dict[str, tuple[Any, str, Callable[..., Any], str, int]] = {
    mutation.__name__: (owner, name, mutation, kind, first)
    for owner, name, mutation, kind, first in [
        (Leader, "_maybe_commit", commit_old_terms, "storm", 713),
        (Disk, "begin", forget_vote, "storm", 57),
        (Disk, "begin", forget_term, "storm", 29),
        (Wal, "append", write_hard_state_early, "storm", 106),
        (Node, "ready", promise_early, "storm", 5),
        (RaftLog, "is_up_to_date", always_up_to_date, "storm", 0),
        (RaftLog, "is_up_to_date", newer_if_longer, "storm", 55),
        (Leader, "_local_read_index", read_without_quorum, "storm", 6),
        (Leader, "_add_read", read_before_first_commit, "storm", 19),
        (PreCandidate, "_win", pre_vote_is_election, "storm", 0),
        (Node, "_handle_vote_request", vote_twice, "storm", 0),
        (RaftLog, "maybe_append", no_consistency_check, "storm", 10),
        (Leader, "_send_heartbeats", heartbeat_commits_all, "storm", 0),
        (ConfChange, "_needs_joint", change_many_at_once, "members", 14),
        (JointQuorum, "committed_index", learners_count, "members", 0),
        (Leader, "_check_conf_change", changes_overlap, "members", 6),
        (Follower, "on_snapshot", keep_old_members, "members", 0),
        (Leader, "_holds_lease", lease_never_expires, "leases", 71),
        (Node, "_handle_higher_term", stay_leader_quietly, "members", 74),
        (Clock, "stop", keep_the_clock, "stalls", 1),
        (Clock, "tick", forward_revocations, "stalls", 0),
    ]
}
"""By name: what to replace, the replacement, the kind of run that should detect it, and a seed near one that does."""


@contextmanager
def plant(name: str) -> Iterator[None]:
    """Inject one bug into the core for the duration of the block."""
    owner, attribute, mutation, _, _ = MUTATIONS[name]
    replacement: Any = property(mutation) if isinstance(vars(owner)[attribute], property) else mutation
    if isinstance(vars(owner)[attribute], classmethod):
        replacement = staticmethod(mutation)
    handlers = getattr(owner, "handlers", {})
    changed = {cls: mutation for cls, handler in handlers.items() if handler is vars(owner)[attribute]}
    with patch.object(owner, attribute, replacement), patch.dict(handlers, changed):
        yield
