"""End client streams when the member stops and, if the client requests it, after a long time without a leader."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from knarr.concurrency.tasks import background
from knarr.raftstore.errors import NoLeader, Stopped
from knarr.raftstore.member import Member

_TIMEOUTS = 3
"""The number of election timeouts without a leader after which a stream is ended, as in etcd."""


@asynccontextmanager
async def while_running(member: Member) -> AsyncIterator[None]:
    """Interrupt the block with Stopped when the member stops serving, so that the client can try another member."""
    if member.draining:
        raise Stopped("the member is stopping")
    body = asyncio.current_task()
    assert body is not None
    member.streams.add(body)
    try:
        yield
    except asyncio.CancelledError:
        if not member.draining:
            raise
        body.uncancel()
        raise Stopped("the member is stopping") from None
    finally:
        member.streams.discard(body)


@asynccontextmanager
async def while_leader_known(member: Member) -> AsyncIterator[None]:
    """Interrupt the block with NoLeader if the member has no leader for several election timeouts.

    Raises NoLeader instead of running the block if the member has no leader, and gets none within one election timeout.
    """

    async def guard() -> None:
        missed = 0
        while missed < _TIMEOUTS:
            if not missed:
                await member.leaderless.wait()
            await asyncio.sleep(member.config.election_timeout_ms / 1000)
            missed = 0 if member.node.leader else missed + 1
        raise NoLeader("this member lost its leader")

    # The clients of a stopping leader may arrive before its successor's first message, and etcdctl would not try again.
    for _ in range(0 if member.node.leader else member.config.election_ticks):
        await asyncio.sleep(member.config.heartbeat_interval_ms / 1000)
        if member.node.leader:
            break
    if not member.node.leader:
        raise NoLeader("this member knows no leader")
    async with background(guard()):
        yield
