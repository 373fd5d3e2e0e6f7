"""The periodic corruption check continues when members fail."""

import asyncio
from types import SimpleNamespace
from typing import Any

import grpc
import pytest

from knarr.protos.knarr import raft_pb2 as pb
from knarr.protos.knarr import raft_pb2_grpc as rpc
from knarr.raftstore.server import corruption_check


class Silent(rpc.RaftServicer):
    """A member that no longer responds."""

    def __init__(self) -> None:
        self.asked = asyncio.Event()

    async def HashKV(self, request: pb.HashRequest, context: Any) -> pb.HashResponse:
        self.asked.set()
        await asyncio.Event().wait()
        raise AssertionError


async def test_a_member_that_disconnects_during_a_request_does_not_stop_the_check(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    silent = Silent()
    server = grpc.aio.server()
    compared = asyncio.Event()
    rpc.add_RaftServicer_to_server(silent, server)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    channel = grpc.aio.insecure_channel(f"127.0.0.1:{port}")
    member: Any = SimpleNamespace(
        id=1,
        leads=True,
        identity=pb.Identity(),
        store=SimpleNamespace(revision=1),
        config=SimpleNamespace(heartbeat_interval_ms=1),
        node=SimpleNamespace(conf_state=SimpleNamespace(members={1, 2})),
        peers=SimpleNamespace(stub=lambda id: rpc.RaftStub(channel)),
    )

    async def hash_of(member: Any, revision: int) -> corruption_check.Report:
        compared.set()
        return corruption_check.Report(1, 1, 0, 7)

    monkeypatch.setattr(corruption_check, "hash_of", hash_of)
    comparing = asyncio.create_task(corruption_check.compare_repeatedly(member, 0.01))
    async with asyncio.timeout(60):
        await silent.asked.wait()
        await channel.close()  # as when the stream to a member ends
        await asyncio.wait([comparing, asyncio.create_task(compared.wait())], return_when=asyncio.FIRST_COMPLETED)
    assert not comparing.done()
    comparing.cancel()
    await server.stop(0)
