"""A member that is shutting down immediately terminates long-running calls, as etcd does."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any

import grpc
import pytest
from support.grpcio_server import use_grpcio

from knarr.protos.etcd import election_pb2, election_pb2_grpc, lock_pb2, lock_pb2_grpc, rpc_pb2, rpc_pb2_grpc
from knarr.raftstore.config import Config
from knarr.raftstore.server.serve import serve
from knarr.rpc import serving

pytestmark = pytest.mark.timeout(120)


async def open_calls(channel: grpc.aio.Channel) -> list[Any]:
    """Open a watch, a keepalive stream, a lock waiter, an election candidate and an election observer."""
    watch = rpc_pb2_grpc.WatchStub(channel).Watch(wait_for_ready=True)
    await watch.write(rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"k")))
    assert (await watch.read()).created
    lease = await rpc_pb2_grpc.LeaseStub(channel).LeaseGrant(rpc_pb2.LeaseGrantRequest(TTL=600))
    renewing = rpc_pb2_grpc.LeaseStub(channel).LeaseKeepAlive()
    await renewing.write(rpc_pb2.LeaseKeepAliveRequest(ID=lease.ID))
    assert (await renewing.read()).TTL == 600
    locks = lock_pb2_grpc.LockStub(channel)
    elections = election_pb2_grpc.ElectionStub(channel)
    await locks.Lock(lock_pb2.LockRequest(name=b"lock", lease=lease.ID))
    await elections.Campaign(election_pb2.CampaignRequest(name=b"election", lease=lease.ID))
    observing = elections.Observe(election_pb2.LeaderRequest(name=b"election"))
    await observing.read()
    locking = locks.Lock(lock_pb2.LockRequest(name=b"lock"))
    campaigning = elections.Campaign(election_pb2.CampaignRequest(name=b"election"))
    await wait_until_queued(channel, b"lock/")
    await wait_until_queued(channel, b"election/")
    return [watch, renewing, observing, locking, campaigning]


async def wait_until_queued(channel: grpc.aio.Channel, prefix: bytes) -> None:
    """Wait until a second key is queued behind the first."""
    request = rpc_pb2.RangeRequest(key=prefix, range_end=prefix + b"\xff", count_only=True)
    while (await rpc_pb2_grpc.KVStub(channel).Range(request)).count < 2:
        pass


@pytest.mark.parametrize("front_end", ["native", "grpcio"])
async def test_open_calls_do_not_delay_shutdown(
    front_end: str, tmp_path: Path, start_port: Callable[[], int], monkeypatch: pytest.MonkeyPatch
) -> None:
    if front_end == "grpcio":
        use_grpcio(monkeypatch)
    monkeypatch.setattr(serving, "DRAIN_S", 3600.0)
    url = f"http://127.0.0.1:{start_port()}"
    peer = f"http://127.0.0.1:{start_port()}"
    config = Config(
        tmp_path,
        listen_client_urls=(url,),
        listen_peer_urls=(peer,),
        initial_advertise_peer_urls=(peer,),
    )
    serving_it = asyncio.create_task(serve(config))
    async with grpc.aio.insecure_channel(url.removeprefix("http://")) as channel:
        calls = await open_calls(channel)
        serving_it.cancel()
        await asyncio.wait([serving_it], timeout=60)
        assert serving_it.done(), "some call holds up the stop"
        codes = {await call.code() for call in calls}
        assert codes == {grpc.StatusCode.UNAVAILABLE}
