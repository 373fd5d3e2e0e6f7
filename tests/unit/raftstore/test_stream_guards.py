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


@pytest.mark.parametrize(("elected_at", "outcome"), [(0.25, "served"), (1.5, "refused")])
def test_a_new_stream_waits_for_the_end_of_a_handover(elected_at: float, outcome: str) -> None:
    async def run() -> str:
        config = SimpleNamespace(election_timeout_ms=1000, heartbeat_interval_ms=100, election_ticks=10)
        member: Any = SimpleNamespace(node=SimpleNamespace(leader=0), leaderless=asyncio.Event(), config=config)
        asyncio.get_running_loop().call_at(elected_at, setattr, member.node, "leader", 2)
        try:
            async with while_leader_known(member):
                return "served" if member.node.leader else "served without a leader"
        except NoLeader:
            return "refused"

    assert run_in_virtual_time(run()) == outcome
