"""How long writes stall when the leader is killed or frozen: three members, and equal timeouts."""

import asyncio
import itertools
import time
from dataclasses import replace

import grpc
from bench.processes import folder, need, need_root, version
from bench.report import Row, Section, Skip
from chaos.cluster import KINDS, Cluster, Member
from chaos.disk import is_available
from support.waiting import until_async

from knarr.protos.etcd import rpc_pb2

NAME = "failover"
TIMEOUTS = ("--heartbeat-interval", "100", "--election-timeout", "1000")
FAULTS = {"killed": Member.kill, "frozen": Member.stop}
PROBE_EVERY_S = 0.02
GIVE_UP_S = 30.0


def run(rounds: int, seconds: float) -> Section:
    """Measure. ``seconds`` is ignored, since each outage determines its own length. Raises Skip."""
    need("etcd", "ip", "nft")
    need_root()
    if missing := is_available():
        raise Skip(f"missing: {missing}")
    peer = f"etcd {version('etcd', '--version')}"
    gaps = [asyncio.run(_gaps(kind, rounds)) for kind in ("knarr", "etcd")]
    facts = (
        "Each store has three members, with separate network namespaces and disks. Both stores use their "
        f"default timing, `{' '.join(TIMEOUTS)}`. In each round, the leader is killed with SIGKILL or frozen "
        "with SIGSTOP. A client then sends a put to the other members every 20 ms, until one succeeds. "
        "Killing the leader closes its connections, which lets knarr's followers start an election early. A "
        "frozen leader resembles a host that has lost power, so both stores must wait for the timeout."
    )
    rows = [
        Row(
            f"Time until writes succeed again after the leader is {fault}",
            "s",
            *(side[fault] for side in gaps),
            peer,
            False,
        )
        for fault in FAULTS
    ]
    return Section(NAME, "Failover", facts=facts, rows=rows)


async def _gaps(name: str, count: int) -> dict[str, list[float]]:
    """Return the length of each outage in seconds, by fault. Raises Skip if the cluster does not start or recover."""
    kind = replace(KINDS[name], program=(*KINDS[name].program, *TIMEOUTS))
    try:
        with folder() as path:
            async with Cluster(kind, 3, path) as cluster:
                await cluster.wait_ready()
                return {fault: [await _outage(cluster, fault) for _ in range(count)] for fault in FAULTS}
    except TimeoutError as error:
        raise Skip(f"three members of {name}: {error}") from error


async def _outage(cluster: Cluster, fault: str) -> float:
    async def find_leader() -> Member | None:
        number = await cluster.leader()
        return None if number is None else cluster.members[number]

    leader = await until_async(find_leader, "a leader")
    start = time.monotonic()
    FAULTS[fault](leader)
    gap = await _first_put(cluster, [number for number in range(3) if number != leader.number]) - start
    if leader.is_running:
        leader.cont()
    else:
        leader.start()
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
