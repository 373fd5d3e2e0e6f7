"""Short chaos runs on real processes. For a long run: ``python -m tests.chaos --seconds 600 --seed 7``.

The seeds produce dense schedules, in which each kind of fault occurs in the first few seconds.
"""

import asyncio
import shutil
from pathlib import Path

import pytest
from chaos.check import violations
from chaos.cluster import KINDS, Cluster
from chaos.disk import is_available
from chaos.faults import STATES, schedule
from chaos.history import Op
from chaos.load import Load
from chaos.run import run

from knarr.protos.etcd import rpc_pb2 as pb

# Sequential: concurrent clusters would compete for subnets, loop devices and the CPU time that elections need.
pytestmark = [pytest.mark.root, pytest.mark.timeout(300), pytest.mark.xdist_group("chaos")]


@pytest.fixture(autouse=True)
def needed() -> None:
    missing = [program for program in ("ip", "nft", "nsenter") if shutil.which(program) is None]
    if missing or is_available():
        pytest.skip(f"missing: {' '.join(missing)} {is_available()}")


def need_etcd() -> None:
    if shutil.which("etcd") is None:
        pytest.skip("etcd (Debian package etcd-server) is not installed")


def test_a_schedule_is_deterministic_has_every_fault_kind_and_overlaps_faults() -> None:
    storms = schedule(7, 3, 100, STATES)
    assert storms == schedule(7, 3, 100, STATES) != schedule(8, 3, 100, STATES)
    assert {fault.kind for storm in storms for fault in storm.faults} == set(STATES)
    assert any(
        one.after < other.after < one.after + one.seconds for s in storms for one in s.faults for other in s.faults
    )


@pytest.mark.long
async def test_a_single_member_keeps_its_guarantees(tmp_path: Path) -> None:
    report = await run("knarr", 1, seed=101, seconds=4, directory=tmp_path)
    assert not report.wrong, report
    assert all(report.counts[fault] for fault in ("kill", "restart", "stop", "full disk")), report


async def test_three_members_keep_their_guarantees(tmp_path: Path) -> None:
    faults = ["kill", "stop", "partition", "one-way", "loss"]
    report = await run("knarr", 3, seed=110, seconds=6, directory=tmp_path, faults=faults, puts=50)
    assert not report.wrong, report
    assert all(report.counts[fault] for fault in faults), report


@pytest.mark.long
async def test_lease_reads_keep_their_guarantees(tmp_path: Path) -> None:
    report = await run("knarr-lease-reads", 3, seed=134, seconds=3, directory=tmp_path, faults=["stop", "partition"])
    assert not report.wrong, report


async def test_a_leader_lease_expires_while_the_leader_is_paused(tmp_path: Path) -> None:
    """A paused and partitioned leader resumes unaware of its successor: only the clock prevents a stale read."""
    async with Cluster(KINDS["knarr-lease-reads"], 3, tmp_path) as cluster:
        await cluster.wait_ready()
        old = await cluster.leader()
        assert old is not None
        others = [number for number in range(3) if number != old]
        load = Load(cluster, seed=0)
        first = Op(0, "put", "c/0", 0, written="old", member=old)
        read = Op(1, "get", "c/0", 0, member=old)
        await load.perform(first)
        await load.perform(read)
        assert (first.revision > 0, read.result) == (True, "old")
        cluster.members[old].stop()
        cluster.network.lose({pair: 100 for other in others for pair in ((old, other), (other, old))})
        second = Op(0, "put", "c/0", 0, written="new")
        async with asyncio.timeout(30):
            while second.revision == 0:
                second.member = others[second.member == others[0]]
                await load.perform(second)
        stale = Op(1, "get", "c/0", 0, member=old)
        reading = asyncio.create_task(load.perform(stale))
        await cluster.stubs(others[0]).maintenance.Status(pb.StatusRequest())  # by now the read has been sent
        cluster.members[old].cont()
        await reading
        assert stale.revision == 0, "a leader read under a lease that was over"


@pytest.mark.long
async def test_members_join_as_learners_while_others_are_killed(tmp_path: Path) -> None:
    report = await run("knarr", 3, seed=9, seconds=3, directory=tmp_path, faults=["learner", "kill"])
    assert not report.wrong, report
    assert report.counts["learner"] and (report.counts["defragment"] or report.counts["compact"])


async def test_clock_jumps_violate_no_guarantee(tmp_path: Path) -> None:
    if not KINDS["knarr"].can_step_clocks:
        pytest.skip("libfaketime (Debian package faketime) is not installed")
    report = await run("knarr", 3, seed=167, seconds=3, directory=tmp_path, faults=["clock"])
    assert not report.wrong, report
    assert report.counts["clock"]


@pytest.mark.long
async def test_three_etcd_members_pass_the_checks(tmp_path: Path) -> None:
    """Two known bugs of etcd 3.4.23 are avoided, since the checks would detect them.

    A compaction may drop delete events (etcd-io/etcd#18089), and a requested progress notification may overtake events
    (etcd-io/etcd#15220).
    """
    need_etcd()
    faults = ["kill", "partition", "one-way"]
    report = await run(
        "etcd",
        3,
        seed=192,
        seconds=3,
        directory=tmp_path,
        faults=faults,
        compacts=False,
        checks_progress=False,
        puts=50,
    )
    assert not report.wrong, report


@pytest.mark.long
async def test_stale_reads_recorded_as_linearizable_are_detected(tmp_path: Path) -> None:
    """A partitioned member serves stale local reads. Recorded as linearizable, they must fail the checks."""
    need_etcd()
    async with Cluster(KINDS["etcd"], 3, tmp_path) as cluster:
        await cluster.wait_ready()
        load = Load(cluster, seed=0, lying_reads=True)
        first = Op(0, "put", "c/0", 0, written="old", member=0)
        await load.perform(first)
        seen = Op(1, "get", "c/0", 0, member=2)
        async with asyncio.timeout(30):
            while seen.result != "old":
                await load.perform(seen)
        cluster.network.lose(dict.fromkeys([(0, 2), (2, 0), (1, 2), (2, 1)], 100))
        second = Op(0, "put", "c/0", 0, written="new")
        async with asyncio.timeout(30):
            while second.revision == 0:  # the partitioned member may have been the leader
                second.member = 1 - second.member if second.member >= 0 else 0
                second.written = f"new {second.invoked}"
                await load.perform(second)
        stale = Op(1, "get", "c/0", 0, member=2)
        await load.perform(stale)
        assert stale.result == "old"
        load.history.ops += [first, second, stale]
        assert any("stale:" in problem for problem in violations(load.history))
        honest = Load(cluster, seed=0)
        refused = Op(1, "get", "c/0", 0, member=2)
        await honest.perform(refused)
        assert refused.revision == 0, "a linearizable read was served without a majority"
