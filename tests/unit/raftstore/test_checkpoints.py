"""The log entries that stay in memory after a checkpoint, for members that lag behind."""

import pytest

from knarr.raftstore.checkpoints import _compact_log
from knarr.raftstore.limits import CATCH_UP_BYTES, CATCH_UP_ENTRIES
from knarr.raftstore.raft.log import RaftLog
from knarr.raftstore.raft.node import Config, Node
from knarr.raftstore.raft.types import Entry, HardState


def compacted_log(count: int, entry_bytes: int, checkpoint_index: int) -> RaftLog:
    data = bytes(entry_bytes)
    log = RaftLog((0, 0), [Entry(index, 1, data) for index in range(1, count + 1)], commit=count)
    log.applied_to(count)
    _compact_log(Node(Config(1, frozenset({1, 2, 3})), log, HardState(1, 0, count)), checkpoint_index)
    return log


@pytest.mark.parametrize("count", [100, CATCH_UP_ENTRIES + 100])
def test_small_entries_are_limited_by_number(count: int) -> None:
    log = compacted_log(count, 10, count)
    assert count - log.first_index + 1 == min(count, CATCH_UP_ENTRIES)


@pytest.mark.parametrize("count", [100, CATCH_UP_ENTRIES + 100])
def test_large_entries_are_limited_by_size(count: int) -> None:
    log = compacted_log(count, 1 << 20, count)
    assert 0 < log.size_bytes(log.first_index, count + 1) <= CATCH_UP_BYTES


def test_entries_after_the_checkpoint_stay_because_no_snapshot_contains_them() -> None:
    assert compacted_log(CATCH_UP_ENTRIES + 100, 1 << 20, 200).first_index == 201
