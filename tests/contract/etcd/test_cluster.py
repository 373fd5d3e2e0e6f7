"""Clusters of real processes whose members die, join, leave and move, observed with both etcdctl releases."""

import asyncio
import json
import signal
import subprocess
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import IO, Any

import grpc
import lmdb
import pytest
from etcd_members import DEADLINE_S, Cluster, Process
from support.waiting import until, until_async

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.protos.etcd import rpc_pb2_grpc as rpc
from knarr.raftstore.client import Client, errors
from knarr.raftstore.errors import PeerURLExists, Unavailable
from knarr.raftstore.peerclient import Members
from knarr.rpc.serving import TLS

MEMBERS_RPC = "/knarr.raft.v1.Raft/Members"


def test_every_member_accepts_and_serves_writes(cluster: Cluster, ctl: Callable[..., str]) -> None:
    for member in cluster.members.values():
        ctl(member.address, "put", f"at/{member.name}", "value")
    for member in cluster.members.values():
        assert ctl(member.address, "get", "--prefix", "--keys-only", "at/").split() == ["at/m1", "at/m2", "at/m3"]
    expected = [f"started, {name}, {member.peer_url}" for name, member in cluster.members.items()]
    until(
        lambda: all(expected_line in ctl(cluster.endpoints, "member", "list") for expected_line in expected),
        "all members to publish their names",
    )
    status = json.loads(ctl(cluster.endpoints, "endpoint", "status", "-w", "json"))
    assert len({entry["Status"]["leader"] for entry in status}) == 1
    ctl(cluster.endpoints, "endpoint", "health", "--cluster")
    cluster.await_equal()
    hashes = json.loads(ctl(cluster.endpoints, "endpoint", "hashkv", "--cluster", "-w", "json"))
    assert len({entry["HashKV"]["hash"] for entry in hashes}) == 1


def test_a_killed_leader_is_replaced_and_rejoins(cluster: Cluster, ctl: Callable[..., str]) -> None:
    leader = cluster.await_leader()
    ctl(leader.address, "put", "before", "1")
    leader.kill()
    other = cluster.alive()[0]
    ctl(other.address, "put", "after", "2")
    assert ctl(other.address, "get", "before", "--print-value-only").strip() == "1"
    leader.start(cluster.initial)
    until(leader.status, "the old leader serves again")
    assert ctl(leader.address, "get", "after", "--print-value-only").strip() == "2"
    cluster.await_equal()


def test_a_leader_with_a_lease_serves_reads_without_contacting_peers(new_cluster: Callable[..., Cluster]) -> None:
    cluster = new_cluster("--lease-reads")
    cluster.start()
    leader = cluster.await_leader()
    others = [member.process for member in cluster.alive() if member is not leader and member.process]
    with grpc.insecure_channel(leader.address) as channel:
        kv = rpc.KVStub(channel)
        kv.Put(pb.PutRequest(key=b"k", value=b"v"), timeout=DEADLINE_S)

        def reads_alone() -> bool:
            for other in others:
                other.send_signal(signal.SIGSTOP)
            try:
                return all(kv.Range(pb.RangeRequest(key=b"k"), timeout=0.2).count for _ in range(5))
            except grpc.RpcError:
                return False  # the host was too slow to finish within half an election timeout
            finally:
                for other in others:
                    other.send_signal(signal.SIGCONT)

        until(reads_alone, "the leader reads alone")


def test_a_cluster_of_five_tolerates_the_loss_of_two(
    new_cluster: Callable[..., Cluster], ctl: Callable[..., str]
) -> None:
    cluster = new_cluster()
    cluster.start(5)
    for value in ("1", "2"):
        leader = cluster.await_leader()
        ctl(leader.address, "put", "key", value)
        leader.kill()
    survivor = cluster.alive()[0]
    ctl(survivor.address, "put", "after", "3")
    assert ctl(survivor.address, "get", "key", "--print-value-only").strip() == "2"
    cluster.await_equal()


def test_without_a_quorum_only_serializable_reads_are_served(cluster: Cluster, ctl: Callable[..., str]) -> None:
    ctl(cluster.endpoints, "put", "key", "value")
    cluster.await_equal()
    survivor = cluster.follower()
    for member in cluster.alive():
        if member is not survivor:
            member.kill()
    assert ctl(survivor.address, "get", "key", "--consistency", "s", "--print-value-only").strip() == "value"
    until(lambda: (status := survivor.status()) and not status.leader, "the survivor knows of no leader")
    assert "etcdserver: no leader" in survivor.status().errors  # type: ignore[union-attr]
    assert "timed out" in ctl(survivor.address, "put", "key", "other", ok=False)


def test_a_call_that_requires_a_leader_fails_when_there_is_none(cluster: Cluster) -> None:
    """With ``hasleader`` in the metadata, a call fails immediately and an open watch is closed."""
    asking = (("hasleader", "true"),)
    survivor = cluster.follower()
    with grpc.insecure_channel(survivor.address) as channel:
        watch = rpc.WatchStub(channel).Watch(iter([pb.WatchRequest(create_request={"key": b"a"})]), metadata=asking)
        assert next(watch).created
        for member in cluster.alive():
            if member is not survivor:
                member.kill()
        with pytest.raises(grpc.RpcError) as ended:
            next(watch)
        with pytest.raises(grpc.RpcError) as refused:
            rpc.KVStub(channel).Range(pb.RangeRequest(key=b"a", serializable=True), metadata=asking)
        for error in (ended.value, refused.value):
            assert (error.code(), error.details()) == (grpc.StatusCode.UNAVAILABLE, "etcdserver: no leader")
        assert rpc.KVStub(channel).Range(pb.RangeRequest(key=b"a", serializable=True)).header.revision


def test_a_follower_keeps_leases_alive(cluster: Cluster, ctl: Callable[..., str]) -> None:
    follower = cluster.follower()
    lease = ctl(follower.address, "lease", "grant", "60").split()[1]
    ctl(follower.address, "put", "--lease", lease, "key", "value")
    assert "keepalived with TTL(60)" in ctl(follower.address, "lease", "keep-alive", "--once", lease)
    output = ctl(follower.address, "lease", "timetolive", "--keys", lease)
    assert "granted with TTL(60s)" in output and "key" in output
    assert lease in ctl(follower.address, "lease", "list")
    ctl(follower.address, "lease", "revoke", lease)
    assert ctl(cluster.await_leader().address, "get", "key") == ""


def test_leadership_is_transferred_on_request(cluster: Cluster, ctl: Callable[..., str]) -> None:
    follower = cluster.follower()
    status = follower.status()
    assert status is not None
    ctl(cluster.endpoints, "move-leader", f"{status.header.member_id:x}")
    assert cluster.await_leader() is follower
    unknown = ctl(cluster.endpoints, "move-leader", "1234", ok=False)
    assert "bad leader transferee" in unknown


# -- membership changes --


def member_id(member: Process) -> str:
    status = until(member.status, f"{member.name} to respond")
    return f"{status.header.member_id:x}"


def fill(address: str, count: int, value_bytes: int = 1000) -> None:
    """Write the keys a few at a time; written one by one, each would wait for the disks."""
    with grpc.insecure_channel(address) as channel, ThreadPoolExecutor(20) as threads:
        put = rpc.KVStub(channel).Put
        requests = (pb.PutRequest(key=b"fill/%06d" % number, value=b"x" * value_bytes) for number in range(count))
        list(threads.map(lambda request: put(request, timeout=DEADLINE_S), requests))


def compact_logs(cluster: Cluster) -> None:
    """Make every member write a checkpoint, after which it discards log entries."""
    for member in cluster.alive():
        with grpc.insecure_channel(member.address) as channel:
            rpc.MaintenanceStub(channel).Defragment(pb.DefragmentRequest(), timeout=20)


def test_a_member_joins_and_leaves(cluster: Cluster, ctl: Callable[..., str]) -> None:
    ctl(cluster.endpoints, "put", "key", "value")
    follower = cluster.follower()
    late = cluster.add("m4")
    assert "added to cluster" in ctl(follower.address, "member", "add", "m4", f"--peer-urls={late.peer_url}")
    assert "Peer URLs already exists" in ctl(
        follower.address, "member", "add", "m5", f"--peer-urls={late.peer_url}", ok=False
    )
    assert f"unstarted, , {late.peer_url}" in ctl(follower.address, "member", "list")
    late.start(cluster.initial, "existing")
    until(late.status, "the new member serves")
    assert ctl(late.address, "get", "key", "--print-value-only").strip() == "value"
    ctl(late.address, "put", "from the new", "1")
    cluster.await_equal()
    ctl(follower.address, "member", "remove", member_id(late))
    assert late.process is not None and late.process.wait(DEADLINE_S) == 1
    assert "was removed from its cluster" in late.log
    ctl(follower.address, "put", "after", "2")
    assert "member not found" in ctl(follower.address, "member", "remove", "1234", ok=False)


def test_a_membership_change_that_would_lose_the_quorum_is_rejected(new_cluster: Callable[..., Cluster]) -> None:
    cluster = new_cluster()
    cluster.start(2)
    leader = cluster.await_leader()
    with grpc.insecure_channel(leader.address) as channel:
        members = rpc.ClusterStub(channel)
        listing = pb.MemberListRequest()
        until(lambda: all(member.clientURLs for member in members.MemberList(listing).members), "both have started")
        members.MemberAdd(pb.MemberAddRequest(peerURLs=[cluster.add("m3").peer_url]), timeout=DEADLINE_S)
        with pytest.raises(grpc.RpcError, match="not enough started members"):
            members.MemberAdd(pb.MemberAddRequest(peerURLs=[cluster.add("m4").peer_url]), timeout=DEADLINE_S)
        with pytest.raises(grpc.RpcError, match="not enough started members"):
            members.MemberRemove(pb.MemberRemoveRequest(ID=int(member_id(leader), 16)), timeout=DEADLINE_S)


def test_a_cluster_grows_from_one_member_and_shrinks_again(new_cluster: Callable[..., Cluster]) -> None:
    cluster = new_cluster()
    cluster.start(1)
    first = cluster.members["m1"]
    fill(first.address, 3)
    for name in ("m2", "m3"):
        member = cluster.add(name)
        with grpc.insecure_channel(first.address) as channel:
            request = pb.MemberAddRequest(peerURLs=[member.peer_url])
            rpc.ClusterStub(channel).MemberAdd(request, timeout=20)
        member.start(cluster.initial, "existing")
        until(member.status, f"{name} serves")
        fill(member.address, 3)
    cluster.await_equal()
    for name in ("m3", "m2"):
        member = cluster.members[name]
        id = int(member_id(member), 16)
        with grpc.insecure_channel(first.address) as channel:
            rpc.ClusterStub(channel).MemberRemove(pb.MemberRemoveRequest(ID=id), timeout=20)
        assert member.process is not None and member.process.wait(DEADLINE_S) == 1
        member.start(cluster.initial, "existing")
        assert member.process.wait(DEADLINE_S) == 1
    fill(first.address, 3)


def test_the_leader_can_be_removed(cluster: Cluster, ctl: Callable[..., str]) -> None:
    leader = cluster.await_leader()
    other = next(member for member in cluster.alive() if member is not leader)
    ctl(other.address, "member", "remove", member_id(leader))
    assert leader.process is not None and leader.process.wait(DEADLINE_S) == 1
    ctl(other.address, "put", "after", "1")
    assert cluster.await_leader() is not leader


def test_a_learner_is_promoted_once_it_has_the_log(cluster: Cluster, ctl: Callable[..., str]) -> None:
    fill(cluster.await_leader().address, 50)
    follower = cluster.follower()
    learner = cluster.add("m4")
    added = ctl(follower.address, "member", "add", "m4", "--learner", f"--peer-urls={learner.peer_url}")
    id = added.split()[1]
    assert "in sync with leader" in ctl(follower.address, "member", "promote", id, ok=False)
    assert "too many learner" in ctl(
        follower.address, "member", "add", "x", "--learner", "--peer-urls=http://[::1]:1", ok=False
    )
    learner.start(cluster.initial, "existing")
    status = until(learner.status, "the learner serves")
    assert status.isLearner
    assert "rpc not supported for learner" in ctl(learner.address, "put", "a", "b", ok=False)
    assert "rpc not supported for learner" in ctl(learner.address, "get", "a", ok=False)
    ctl(learner.address, "get", "a", "--consistency", "s")
    until(lambda: "promoted" in try_promote(follower, int(id, 16)), "the learner catches up")
    until(lambda: (status := learner.status()) and not status.isLearner, "it has heard of that")
    ctl(learner.address, "put", "a", "b")
    assert "can only promote a learner" in ctl(follower.address, "member", "promote", id, ok=False)


async def test_programs_manage_members_over_their_peer_urls(
    new_cluster: Callable[..., Cluster], ctl: Callable[..., str]
) -> None:
    cluster = new_cluster()
    await asyncio.to_thread(cluster.start, 1)
    first, second = cluster.members["m1"], cluster.add("m2")
    async with Members([first.peer_url, "http://127.0.0.1:1"], None) as members:
        id = (await members.add_learner(second.peer_url)).member.ID
        with pytest.raises(PeerURLExists):
            await members.add_learner(second.peer_url)
        second.start(cluster.initial, "existing")
        await members.promote(id, DEADLINE_S)
        # A member publishes its name after it has joined, so it may be promoted before.
        await asyncio.to_thread(
            until, lambda: "started, m2," in ctl(first.address, "member", "list"), "the member to publish its name"
        )
        reports = await members.reports()
        assert [(report.member.name, report.url, report.leads) for report in reports] == [
            ("m1", first.peer_url, True),
            ("m2", second.peer_url, False),
        ]
        await members.remove(id)
        await members.remove(id)  # it is gone already
        assert [member.name for member in await members.list()] == ["m1"]
    async with Members(["http://127.0.0.1:1"], None) as nobody:
        with pytest.raises(Unavailable, match="no member of the store is responding"):
            await nobody.list()


async def test_a_member_responds_at_once_after_a_refused_connection(
    new_cluster: Callable[..., Cluster], tmp_path: Path
) -> None:
    cluster = new_cluster()
    await asyncio.to_thread(cluster.start, 1)
    peer_port = int(cluster.members["m1"].peer_url.rpartition(":")[2])
    is_disconnected = asyncio.Event()

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError), closing(writer):
            while data := await reader.read(1 << 16):
                writer.write(data)

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        peer_reader, peer_writer = await asyncio.open_connection("127.0.0.1", peer_port)
        await asyncio.gather(copy(reader, peer_writer), copy(peer_reader, writer))
        is_disconnected.set()

    # A relay stands for the member, because a process would not start before gRPC's backoff has ended.
    async with Members([f"unix://{tmp_path}/peer"], None) as members:
        with pytest.raises(Unavailable):
            await members.list()
        with closing(await asyncio.start_unix_server(relay, tmp_path / "peer")):
            assert len(await members.list()) == 1
    await is_disconnected.wait()


async def test_a_leader_that_has_just_lost_its_quorum_does_not_count(new_cluster: Callable[..., Cluster]) -> None:
    cluster = new_cluster()
    await asyncio.to_thread(cluster.start, 2)
    leader = await asyncio.to_thread(cluster.await_leader)
    async with Members([leader.peer_url], None) as members:
        await until_async(members.keeps_leader, "a leader with a quorum")
        next(member for member in cluster.alive() if member is not leader).kill()
        assert not await members.keeps_leader()


def try_promote(member: Process, id: int) -> str:
    with grpc.insecure_channel(member.address) as channel:
        try:
            rpc.ClusterStub(channel).MemberPromote(pb.MemberPromoteRequest(ID=id), timeout=20)
        except grpc.RpcError as err:
            return str(err)
    return "promoted"


def test_a_wiped_member_is_replaced_through_a_snapshot(cluster: Cluster, ctl: Callable[..., str]) -> None:
    leader = cluster.await_leader()
    victim = cluster.follower()
    gone = member_id(victim)
    victim.kill()
    subprocess.run(["rm", "-rf", str(victim.directory)], check=True)
    fill(leader.address, 6000, 2000)  # more than the leader retains for slow followers
    compact_logs(cluster)
    victim.start(cluster.initial)
    assert victim.process is not None and victim.process.wait(DEADLINE_S) == 1
    assert "has already been bootstrapped" in victim.log
    ctl(leader.address, "member", "remove", gone)
    ctl(leader.address, "member", "add", victim.name, f"--peer-urls={victim.peer_url}")
    victim.start(cluster.initial, "existing")
    until(victim.status, "it serves")
    assert len(ctl(victim.address, "get", "--prefix", "--keys-only", "fill/").split()) == 6000
    assert "installed a snapshot" in victim.log
    cluster.await_equal()
    victim.kill()
    victim.start(cluster.initial)
    until(victim.status, "it serves again")
    cluster.await_equal()


def test_a_member_that_was_down_follows_a_leader_it_does_not_know(new_cluster: Callable[..., Cluster]) -> None:
    """The member could not respond to that leader without being sent its address."""
    cluster = new_cluster("--strict-reconfig-check=false")
    cluster.start()
    late = cluster.follower()
    late.kill()
    added = cluster.add("m4")
    with grpc.insecure_channel(cluster.await_leader().address) as channel:
        rpc.ClusterStub(channel).MemberAdd(pb.MemberAddRequest(peerURLs=[added.peer_url]), timeout=20)
    added.start(cluster.initial, "existing")
    id = int(member_id(added), 16)
    fill(added.address, 3)
    # Two of four are not a quorum: the leader has stepped down if the new member was slow to start.
    with grpc.insecure_channel(cluster.await_leader().address) as channel:
        rpc.MaintenanceStub(channel).MoveLeader(pb.MoveLeaderRequest(targetID=id), timeout=20)
    late.start(cluster.initial)
    until(late.status, "it serves")
    assert cluster.await_leader() is added
    cluster.await_equal()


def test_a_member_changes_its_peer_url(
    cluster: Cluster, ctl: Callable[..., str], start_port: Callable[[], int]
) -> None:
    """Its --initial-cluster does not need to change."""
    moving = cluster.follower()
    initial = cluster.initial
    id = member_id(moving)
    moving.peer_url = f"http://127.0.0.1:{start_port()}"
    ctl(cluster.await_leader().address, "member", "update", id, f"--peer-urls={moving.peer_url}")
    moving.kill()
    moving.start(initial)
    until(moving.status, "it serves")
    ctl(moving.address, "put", "key", "value")
    cluster.await_equal()


# -- mismatched members and clusters --


@pytest.mark.parametrize("checkpoint", [False, True], ids=["log", "database"])
def test_a_directory_of_another_member_is_refused(cluster: Cluster, checkpoint: bool) -> None:
    one = cluster.members["m1"]
    two = cluster.members["m2"]
    cluster.await_equal()
    if checkpoint:
        compact_logs(cluster)
    assert two.terminate() == 0
    assert one.terminate() == 0
    one.directory, two.directory = two.directory, one.directory
    one.start(cluster.initial)
    assert one.process is not None and one.process.wait(DEADLINE_S) == 1
    assert "belongs to the member m2" in one.log


def test_clusters_never_mix(cluster: Cluster, new_cluster: Callable[..., Cluster]) -> None:
    victim = cluster.follower()
    victim.kill()
    stranger = new_cluster("--initial-cluster-token", "other").add("m1")
    stranger.peer_url = victim.peer_url
    stranger.start(f"m1={stranger.peer_url}")
    until(stranger.status, "the stranger serves")
    leader = cluster.await_leader()
    until(lambda: "cluster ID mismatch" in leader.log, "the leader says why it does not talk to the stranger")
    status = stranger.status()
    assert status is not None and status.leader == status.header.member_id


def test_members_authenticate_with_certificates(
    new_cluster: Callable[..., Cluster], tmp_path: Path, authority: Any
) -> None:
    files = authority(tmp_path).issue("member")
    flags = ["--peer-cert-file", files.cert, "--peer-key-file", files.key, "--peer-trusted-ca-file", files.ca]
    cluster = new_cluster(*map(str, flags), "--peer-client-cert-auth", peer_scheme="https")
    cluster.start()
    fill(cluster.follower().address, 3)
    cluster.await_equal()

    def members(client: TLS | None) -> grpc.StatusCode:
        pair = (client.key.read_bytes(), client.cert.read_bytes()) if client else ()
        credentials = grpc.ssl_channel_credentials(files.ca.read_bytes(), *pair)
        with grpc.secure_channel(cluster.follower().peer_url.removeprefix("https://"), credentials) as channel:
            return channel.unary_unary(MEMBERS_RPC).future(b"", timeout=DEADLINE_S).code()

    (tmp_path / "other").mkdir()
    assert members(files) == grpc.StatusCode.OK
    assert members(None) == members(authority(tmp_path / "other").issue("member")) == grpc.StatusCode.UNAVAILABLE


async def test_a_rolling_restart_costs_clients_at_most_a_retry(cluster: Cluster) -> None:
    client = Client([f"http://{member.address}" for member in cluster.members.values()])
    stop = asyncio.Event()
    written = 0

    async def put(number: int) -> None:
        try:
            await client.put(b"key", b"%d" % number)
        except errors.Unavailable:
            await client.put(b"key", b"%d" % number)

    async def load() -> None:
        nonlocal written
        while not stop.is_set():
            await put(written)
            written += 1

    loading = asyncio.create_task(load())
    for member in cluster.members.values():
        assert await asyncio.to_thread(member.terminate) == 0
        member.start(cluster.initial)
        await asyncio.to_thread(cluster.await_leader)
    stop.set()
    await loading
    assert written > 0
    await client.aclose()
    await asyncio.to_thread(cluster.await_equal)


def test_the_leases_and_streams_of_etcdctl_survive_a_rolling_restart(
    cluster: Cluster, ctl: Callable[..., str], any_etcdctl: str
) -> None:
    """A watch, a lease that it renews, and a lock."""
    lease = ctl(cluster.endpoints, "lease", "grant", "6").split()[1]
    ctl(cluster.endpoints, "put", "leased", "1", f"--lease={lease}")
    with ExitStack() as stack:

        def hold(*words: str) -> IO[str]:
            command = [any_etcdctl, "--endpoints", cluster.endpoints, *words]
            process = subprocess.Popen(command, env={"ETCDCTL_API": "3"}, stdout=subprocess.PIPE, text=True)
            stack.enter_context(process)
            stack.callback(process.kill)
            assert process.stdout is not None
            return process.stdout

        hold("lease", "keep-alive", lease)
        watched = hold("watch", "key", "--rev=1", "-w", "fields")
        locked = hold("lock", "lock").readline().strip()
        values = []
        for member in cluster.members.values():
            assert member.terminate() == 0
            values.append(member.name)
            ctl(cluster.endpoints, "put", "key", member.name)
            member.start(cluster.initial)
            cluster.await_leader()
        received = (line.split()[-1].strip('"') for line in watched if line.startswith('"Value"'))
        assert [next(received) for _ in values] == values
        assert ctl(cluster.endpoints, "get", "leased", "--print-value-only").strip() == "1"
        assert ctl(cluster.endpoints, "get", "--prefix", "lock/", "--keys-only").split() == [locked]


def test_a_member_with_inconsistent_data_is_detected(
    new_cluster: Callable[..., Cluster], ctl: Callable[..., str]
) -> None:
    cluster = new_cluster("--experimental-corrupt-check-time", "500ms")
    cluster.start()
    ctl(cluster.endpoints, "put", "key", "value")
    cluster.await_equal()
    victim = cluster.follower()
    id = member_id(victim)
    ctl(victim.address, "defrag")  # flushes the applied state to the database
    victim.kill()
    flip_a_record(victim.directory)
    victim.start(cluster.initial)
    leader = cluster.await_leader()
    alarms = until(lambda: ctl(leader.address, "alarm", "list"), "an alarm is raised")
    assert f"memberID:{int(id, 16)} alarm:CORRUPT" in alarms
    assert "corrupt cluster" in ctl(leader.address, "put", "key", "other", ok=False)
    assert ctl(leader.address, "get", "key", "--print-value-only").strip() == "value"


def test_a_member_with_inconsistent_data_does_not_start_if_the_initial_check_is_on(
    cluster: Cluster, ctl: Callable[..., str]
) -> None:
    ctl(cluster.endpoints, "put", "key", "value")
    cluster.await_equal()
    victim = cluster.follower()
    ctl(victim.address, "defrag")  # flushes the applied state to the database
    victim.kill()
    check = "--experimental-initial-corrupt-check"
    victim.start(cluster.initial, "new", check)
    until(victim.status, "with the right data it serves")
    cluster.await_equal()
    victim.kill()
    flip_a_record(victim.directory)
    victim.start(cluster.initial, "new", f"{check}=true")
    assert victim.process is not None and victim.process.wait(DEADLINE_S) == 1
    assert "the data differ from those of the other members" in victim.log
    victim.start(cluster.initial, "new", f"{check}=false")
    until(victim.status, "untold it serves")


def flip_a_record(directory: Path) -> None:
    path = str(directory / "member" / "db")
    with lmdb.open(path, max_dbs=2) as env, env.begin(write=True) as txn:
        records = env.open_db(b"key", txn)
        key, record = max(txn.cursor(records))
        txn.put(key, record.replace(b"value", b"eulav"), db=records)


async def test_a_watch_fails_over_when_its_member_stops(cluster: Cluster) -> None:
    """The member also does not wait for the watch to finish."""
    first, *others = cluster.members.values()
    client = Client([f"http://{member.address}" for member in (first, *others)])
    seen: list[bytes] = []
    created = asyncio.Event()
    arrived = asyncio.Event()

    async def watch() -> None:
        async for response in client.watch(b"key"):
            created.set()
            seen.extend(event.kv.value for event in response.events)
            if seen:
                arrived.set()
            if b"last" in seen:
                return

    watching = asyncio.create_task(watch())
    async with Client([f"http://{others[0].address}"]) as other:
        await created.wait()
        await other.put(b"key", b"1")
        await arrived.wait()
        assert await asyncio.to_thread(first.terminate) == 0
        await asyncio.to_thread(cluster.await_leader)
        await other.put(b"key", b"2")
        await other.put(b"key", b"last")
        await asyncio.wait_for(watching, DEADLINE_S)
    assert seen == [b"1", b"2", b"last"]
    await client.aclose()


def test_a_leader_that_stops_transfers_leadership(cluster: Cluster) -> None:
    leader = cluster.await_leader()
    assert leader.terminate() == 0
    assert "lost leadership" in leader.log and "transfer timed out" not in leader.log
    assert cluster.await_leader() is not leader


async def test_members_that_have_all_moved_recover_once_given_the_new_addresses(
    new_cluster: Callable[..., Cluster], ctl: Callable[..., str]
) -> None:
    cluster = new_cluster()
    await asyncio.to_thread(cluster.start, 2)
    cluster.stop()
    for member in cluster.members.values():
        member.peer_url = f"http://127.0.0.1:{cluster._free_port()}"
    for member in cluster.members.values():
        member.start(cluster.initial)
        await asyncio.to_thread(until, member.status, "it answers")
    urls = [member.peer_url for member in cluster.members.values()]
    async with Members(urls, None) as members:
        await members.introduce(await members.reports())
        await asyncio.to_thread(cluster.await_leader)
        for report in await members.reports():
            await members.move(report.member.ID, report.url)
        assert sorted(url for member in await members.list() for url in member.peerURLs) == sorted(urls)
    ctl(cluster.endpoints, "put", "after", "1")
