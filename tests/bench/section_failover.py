"""How long writes stall when the leader is killed: three members, default timings, repeated kills."""

import asyncio
import itertools
import tempfile
import time
from pathlib import Path

import grpc
from bench.processes import need, need_root
from bench.report import Row, Section, Skip, quantile
from chaos.cluster import KINDS, Cluster
from chaos.disk import is_available

from protos.etcd import rpc_pb2

NAME = "failover"
KILLS = 20
PROBE_EVERY_S = 0.02
GIVE_UP_S = 30.0


def run(rounds: int, seconds: float) -> Section:
    """Measure. ``rounds`` and ``seconds`` are ignored, since each outage determines its own length. Raises Skip."""
    del rounds, seconds
    need("etcd", "ip", "nft")
    need_root()
    if missing := is_available():
        raise Skip(f"missing: {missing}")
    gaps = {kind: asyncio.run(_gaps(kind)) for kind in ("knarr", "etcd")}
    facts = (
        f"Three members each, default timings, each in a network namespace with its own disk. {KILLS} times: SIGKILL "
        "of the leader, then a new put every 20 ms at the members that are left, until one is acknowledged."
    )
    rows = [
        Row(
            f"leader killed to next put, {name}", "s", *(quantile(gaps[k], q) for k in ("knarr", "etcd")), "etcd", False
        )
        for name, q in (("p50", 0.5), ("p95", 0.95))
    ]
    return Section(NAME, "Failover", facts=facts, rows=rows)


async def _gaps(kind: str) -> list[float]:
    """Return the length of each outage in seconds. Raises Skip if the cluster does not start or does not recover."""
    try:
        with tempfile.TemporaryDirectory(prefix="knarr-bench-") as path:
            async with Cluster(KINDS[kind], 3, Path(path)) as cluster:
                await cluster.wait_ready()
                return [await _kill_leader(cluster) for _ in range(KILLS)]
    except TimeoutError as error:
        raise Skip(f"three members of {kind}: {error}") from error


async def _kill_leader(cluster: Cluster) -> float:
    async with asyncio.timeout(GIVE_UP_S):
        leader = None
        while leader is None:
            leader = await cluster.leader()
    await asyncio.to_thread(cluster.members[leader].kill)
    killed = time.monotonic()
    gap = await _first_put(cluster, [n for n in range(3) if n != leader]) - killed
    cluster.members[leader].start()
    await cluster.wait_ready()
    return gap


async def _first_put(cluster: Cluster, members: list[int]) -> float:
    """Return the time at which the first put was acknowledged. Raises TimeoutError."""
    acknowledged = asyncio.get_running_loop().create_future()

    async def put(member: int) -> None:
        try:
            await cluster.stubs(member).kv.Put(rpc_pb2.PutRequest(key=b"k", value=b"v"), timeout=GIVE_UP_S)
        except grpc.aio.AioRpcError:
            return
        if not acknowledged.done():
            acknowledged.set_result(time.monotonic())

    probes = []
    try:
        async with asyncio.timeout(GIVE_UP_S):
            for member in itertools.cycle(members):
                probes.append(asyncio.create_task(put(member)))
                done, _ = await asyncio.wait([acknowledged], timeout=PROBE_EVERY_S)
                if done:
                    break
        return acknowledged.result()
    finally:
        for probe in probes:
            probe.cancel()
        await asyncio.gather(*probes, return_exceptions=True)
