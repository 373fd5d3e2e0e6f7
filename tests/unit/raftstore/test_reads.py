"""Linearizable reads that wait."""

from asyncio import Future

import pytest

from knarr.raftstore.errors import NoLeader, RequestTimeout
from knarr.raftstore.raft.types import ReadState
from knarr.raftstore.reads import Reads


def no_leader(context: int) -> int | None:
    raise NoLeader("nobody")


async def test_reads_of_one_iteration_share_a_read_index_request_and_wait_for_its_index() -> None:
    reads = Reads(10, 5)
    futures = [Future(), Future()]
    contexts = []
    for future in futures:
        reads.add(future, 100)
    reads.request_read_index(contexts.append, 0)
    assert len(contexts) == 1
    reads.on_read_index(ReadState(contexts[0], 7))
    reads.applied(6)
    assert not any(future.done() for future in futures)
    reads.applied(7)
    assert all(future.done() for future in futures)


async def test_reads_wait_for_a_leader_until_they_time_out() -> None:
    reads = Reads(10, 5)
    future = Future()
    reads.add(future, 3)
    reads.request_read_index(no_leader, 0)
    reads.tick(2)
    assert not future.done()
    reads.tick(3)
    with pytest.raises(RequestTimeout):
        future.result()


async def test_a_read_index_request_without_a_response_is_retried_with_a_new_context() -> None:
    reads = Reads(10, 5)
    future = Future()
    contexts = []
    reads.add(future, 100)
    reads.request_read_index(contexts.append, 0)
    reads.tick(4)
    reads.request_read_index(contexts.append, 4)
    reads.tick(5)
    reads.request_read_index(contexts.append, 5)
    assert len(contexts) == len(set(contexts)) == 2
    reads.on_read_index(ReadState(contexts[0], 1))
    reads.applied(9)
    assert not future.done()
    reads.on_read_index(ReadState(contexts[1], 9))
    reads.applied(9)
    assert future.done()
