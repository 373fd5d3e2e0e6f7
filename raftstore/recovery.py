"""Locks a member's data directory at startup, and restores its Raft node from the log and the database."""

import fcntl
import os
import random
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from knarr.raftstore.config import Config
from knarr.raftstore.errors import MemberRemoved, StorageError
from knarr.raftstore.membership import encode_context
from knarr.raftstore.raft.confchange import bootstrap
from knarr.raftstore.raft.log import RaftLog
from knarr.raftstore.raft.node import Config as NodeConfig
from knarr.raftstore.raft.node import Node, ReadOption
from knarr.raftstore.raft.types import Entry, MemberId, Snapshot
from knarr.raftstore.state_machine import StateMachine
from knarr.raftstore.wal.wal import Wal
from knarr.storage.files import make_directory

REMOVED = "the member %x was removed from its cluster: its data directory cannot be reused"


def lock_directory(data_dir: Path, resources: ExitStack) -> Path:
    """Create ``data_dir/member`` and lock it for this process. Raises StorageError."""
    directory = data_dir / "member"
    if (directory / "snap").exists():
        raise StorageError(
            f"--data-dir {data_dir} belongs to etcd, whose files this store cannot read: start with an empty directory "
            f"and copy from the running etcd with etcdctl make-mirror"
        )
    try:
        for part in ("wal", "db"):
            make_directory(directory / part, 0o700)
        fd = os.open(directory / "LOCK", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError as err:
        raise StorageError(f"cannot use --data-dir {data_dir}: {err.strerror}") from err
    resources.callback(os.close, fd)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError as err:
        raise StorageError(f"--data-dir {data_dir} is in use by another process: stop it or choose another") from err
    for leftover in directory.glob("incoming-*"):  # snapshots whose transfer was interrupted
        leftover.unlink(missing_ok=True)
    return directory


def recover(config: Config, wal: Wal, state_machine: StateMachine, snapshot: Callable[[], Snapshot | None]) -> Node:
    """Restore a member's Raft node from disk, or bootstrap a new one. ``snapshot`` supplies snapshots for followers.

    Raises MemberRemoved, or StorageError if the log and the database do not match or belong to another member.
    """
    own = wal.identity.member_id
    state, entries = wal.recovered
    if _needs_bootstrap(config, wal, state_machine):
        first = config.first_members()
        state, entries = bootstrap((member.ID for member in first), encode_context(0, first))
        wal.append(state, entries)
    _check_continuity(config, wal, state_machine, entries)
    if own in state_machine.membership.removed:
        raise MemberRemoved(REMOVED % own)
    check_name(config, own, state_machine)
    node_config = NodeConfig(
        own,
        election_ticks=config.election_ticks,
        spread_ticks=lambda: random.randrange(config.election_ticks),
        read_option=ReadOption.LEASE if config.lease_reads else ReadOption.SAFE,
        snapshot=snapshot,
        lazy_commit=True,
    )
    log = RaftLog.recover((state_machine.applied_index, state_machine.applied_term), entries, state.commit)
    return Node(node_config, log, state, state_machine.membership.conf_state)


def _needs_bootstrap(config: Config, wal: Wal, state_machine: StateMachine) -> bool:
    """Whether this is an initial member whose log is still empty."""
    is_empty = wal.last_index == 0 and state_machine.applied_index == 0
    new = config.initial_cluster_state == "new" and wal.identity.cluster_id == config.cluster_id()
    return is_empty and not wal.recovered.hard_state.term and new


def _check_continuity(config: Config, wal: Wal, state_machine: StateMachine, entries: list[Entry]) -> None:
    """Raise StorageError if entries are missing between the database and the log.

    A database without a matching log is valid if it is a snapshot installed just before a crash. A single-member
    cluster never receives snapshots, so there the mismatch means that the log has been lost.
    """
    applied = state_machine.applied_index
    conf_state = state_machine.membership.conf_state
    is_only_member = conf_state is not None and conf_state.members == {wal.identity.member_id}
    is_only_member |= not wal.recovered.hard_state.term and config.initial_cluster_state == "new"
    if (entries and entries[0].index > applied + 1) or (is_only_member and wal.last_index < applied):
        first = entries[0].index if entries else applied + 1
        raise StorageError(
            f"{config.data_dir}: the database holds the log up to {applied}, but the log has "
            f"[{first}, {wal.last_index}]: they belong to different members; restore both from the same backup"
        )


def check_name(config: Config, id: MemberId, state_machine: StateMachine) -> None:
    """Raise StorageError if the directory belongs to another member of this cluster."""
    members = state_machine.membership.members
    own = members.get(id)
    others = {member.name for other, member in members.items() if other != id}
    if own is not None and own.name != config.name and config.name in others:
        raise StorageError(
            f"--data-dir {config.data_dir} belongs to the member {own.name}, but --name is "
            f"{config.name}: give each member its own directory"
        )
