"""A stream that requires a leader ends after three election timeouts without one, as in etcd."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest
from support.clocks import run_in_virtual_time

from knarr.raftstore.errors import NoLeader
from knarr.raftstore.server.stream_guards import while_leader_known


def test_a_stream_survives_an_election_but_not_three_timeouts() -> None:
    async def run() -> None:
        loop = asyncio.get_running_loop()
        config = SimpleNamespace(election_timeout_ms=1000)
        member: Any = SimpleNamespace(node=SimpleNamespace(leader=1), leaderless=asyncio.Event(), config=config)

        def elect(leader: int) -> None:
            member.node.leader = leader
            (member.leaderless.clear if leader else member.leaderless.set)()

        for at, leader in ((10, 0), (12.5, 2), (100.5, 0)):
            loop.call_at(at, elect, leader)
        with pytest.raises(NoLeader):
            async with while_leader_known(member):
                await asyncio.sleep(1000)
        assert loop.time() == 103.5

    run_in_virtual_time(run())
