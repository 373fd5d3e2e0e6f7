"""Regression tests for former etcd bugs, on real processes.

They cover watches across restarts, compactions and restores, progress notifications ahead of events, leases that are
lost or expire early, and crashes during apply and defragmentation.

Each guarantee is a function that a correct store passes. The second test plants a bug and checks that the same function
fails, which shows that the function can fail.
"""

import asyncio
import signal
from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress
from pathlib import Path
from typing import Any

import etcd_planted
import grpc
import pytest
from etcd_members import Cluster, Process
from support.waiting import until, until_async

from knarr.protos.etcd import rpc_pb2, rpc_pb2_grpc
from knarr.raftstore import snapshot
from knarr.raftstore.client import Client, errors
from knarr.raftstore.config import Config
from knarr.raftstore.limits import WATCH_BATCH_REVISIONS, WATCH_OUTBOX_BYTES_MAX

pytestmark = pytest.mark.timeout(120)

Start = Callable[..., Any]
Promise = Callable[[Start], Awaitable[None]]


async def a_watch_from_a_compaction_gets_all_events_or_an_error(start: Start) -> None:
    server = start()
    async with Client([server.url]) as client:
        await client.put(b"a", b"1")
        await client.put(b"b", b"1")
        deleted = (await client.delete_range(b"a")).header.revision
        await client.put(b"b", b"2")
        await client.compact(deleted, physical=True)
        async with asyncio.timeout(30), aclosing(client.watch(b"a", b"z", start_revision=deleted)) as responses:
            received = [
                (event.type == event.DELETE, event.kv.key, event.kv.mod_revision)
                for response in (await anext(responses), await anext(responses))
                for event in response.events
            ]
        assert received == [(True, b"a", deleted), (False, b"b", deleted + 1)]
        with pytest.raises(errors.Compacted):
            async with asyncio.timeout(30), aclosing(client.watch(b"a", b"z", start_revision=2)) as responses:
                while not (await anext(responses)).events:
                    pass


async def a_watcher_misses_and_repeats_nothing_across_kill_9(start: Start) -> None:
    server = start("--watch-progress-notify-interval", "20ms")
    received: list[tuple[bytes, int]] = []

    async def watch(client: Client) -> None:
        seen = 0
        async for response in client.watch(b"\0", b"\0", start_revision=1, progress_notify=True):
            for event in response.events:
                assert event.kv.mod_revision > seen, "an event at or before a revision that was already delivered"
                received.append((event.kv.key, event.kv.mod_revision))
            if not response.created:
                seen = received[-1][1] if response.events else max(seen, response.header.revision)
            if received and received[-1][0].startswith(b"end/"):
                return

    stop = asyncio.Event()
    async with Client([server.url], timeout_s=1) as watching, Client([server.url], timeout_s=1) as client:
        async with asyncio.timeout(60), asyncio.TaskGroup() as tasks:
            following = tasks.create_task(watch(watching))
            writing = tasks.create_task(write_until(stop, client, b"k/"))
            for number in range(1, 4):
                while len(received) < 12 * number:  # noqa: ASYNC110
                    await asyncio.sleep(0.01)
                server.kill()
                server.start()
            stop.set()
            await writing
            ended = asyncio.Event()
            following.add_done_callback(lambda _: ended.set())
            await write_until(ended, client, b"end/")
        async with Client([server.url]) as last:
            stored = (await last.range(b"\0", b"\0", max_mod_revision=received[-1][1])).kvs
        assert received == sorted(((kv.key, kv.mod_revision) for kv in stored), key=lambda pair: pair[1])


async def write_until(stop: asyncio.Event, client: Client, prefix: bytes) -> None:
    number = 0
    while not stop.is_set():
        number += 1
        with suppress(errors.EtcdError):
            await client.put(prefix + b"%d" % number, b"v")


async def progress_is_never_ahead_of_events(start: Start) -> None:
    """A slow client blocks the server's sends while progress intervals elapse."""
    server = start("--watch-progress-notify-interval", "100ms")
    async with Client([server.url]) as client:
        value = bytes(3 * WATCH_OUTBOX_BYTES_MAX // WATCH_BATCH_REVISIONS)
        for start in range(0, 4 * WATCH_BATCH_REVISIONS, 100):  # history is replayed in steps
            puts = await asyncio.gather(*(client.put(b"%d" % (start + number), value) for number in range(100)))
        last = max(put.header.revision for put in puts)
    async with grpc.aio.insecure_channel(server.address, [("grpc.max_receive_message_length", -1)]) as channel:
        call = rpc_pb2_grpc.WatchStub(channel).Watch()
        create = rpc_pb2.WatchCreateRequest(key=b"\0", range_end=b"\0", start_revision=2, progress_notify=True)
        await call.write(rpc_pb2.WatchRequest(create_request=create))
        promised = received = 0
        async with asyncio.timeout(60):
            while received < last or promised < last:
                response = await call.read()
                for event in response.events:
                    assert event.kv.mod_revision > promised, "an event before the last progress notification"
                    received = event.kv.mod_revision
                if not response.events and not response.created:
                    promised = response.header.revision
                if promised < last:
                    await asyncio.sleep(0.3)
                    await call.write(rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest()))


async def a_restored_store_never_reuses_a_revision(start: Start) -> None:
    server = start()
    directory = Path(server.directory)
    async with Client([server.url]) as client:
        await client.put(b"k", b"saved")
        file = directory / "snapshot"
        file.write_bytes(b"".join([piece async for piece in client.snapshot()]))
        seen = (await client.put(b"k", b"lost")).header.revision
    server.kill()
    (directory / "data").rename(directory / "old")
    snapshot.restore(file, Config(directory / "data", **server.peer_settings), bump_revision=1000)
    server.start()
    async with Client([server.url]) as client:
        assert (await client.put(b"k", b"other")).header.revision > seen
        with pytest.raises(errors.Compacted):
            async with asyncio.timeout(30), aclosing(client.watch(b"k", start_revision=seen + 1)) as responses:
                while not (await anext(responses)).events:
                    pass


async def leases_and_their_keys_survive_kill_9(start: Start) -> None:
    server = start("--heartbeat-interval", "10", "--election-timeout", "100", bug="keep unused leases")
    async with Client([server.url]) as client:
        for lease, ttl_s in ((1, 1000), (2, 1)):
            await client.lease_grant(ttl_s, id=lease)
            await client.put(b"%d" % lease, b"v", lease=lease)
        await defragment(server.url)  # which writes a checkpoint
        server.kill()
        server.start()
        assert (await client.lease_time_to_live(1, keys=True)).keys == [b"1"]
        async with asyncio.timeout(30):
            while (await client.range(b"2")).count:  # noqa: ASYNC110
                await asyncio.sleep(0.1)
        assert (await client.range(b"1")).count == 1
        await client.lease_revoke(1)
        assert (await client.range(b"1")).count == 0


async def nothing_diverges_when_it_is_killed_while_it_defragments(start: Start) -> None:
    server = start()
    acknowledged: dict[bytes, int] = {}
    async with Client([server.url], timeout_s=60) as client:
        for round in range(3):
            async with asyncio.TaskGroup() as tasks:
                defragmented = asyncio.Semaphore(0)
                writing = tasks.create_task(write_until_killed(client, b"%d/" % round, acknowledged))
                tasks.create_task(defragment_until_killed(server.url, defragmented))
                for _ in range(3):
                    await defragmented.acquire()
                await until_async(lambda round=round: b"%d/20" % round in acknowledged, "acknowledged writes")
                server.kill()
                writing.cancel()
            server.start()
            async with Client([server.url]) as reading:
                response = await reading.range(b"\0", b"\0")
            stored = {kv.key: kv.mod_revision for kv in response.kvs}
            assert sorted(stored.values()) == list(range(2, response.header.revision + 1)), (
                "every revision is there once"
            )
            assert acknowledged.items() <= stored.items()


async def write_until_killed(client: Client, prefix: bytes, acknowledged: dict[bytes, int]) -> None:
    for number in range(100_000):
        key = prefix + b"%d" % number
        try:
            acknowledged[key] = (await client.put(key, b"v")).header.revision
        except errors.EtcdError:
            return


async def defragment_until_killed(url: str, defragmented: asyncio.Semaphore) -> None:
    with suppress(grpc.aio.AioRpcError):
        while True:
            await defragment(url)
            defragmented.release()


async def defragment(url: str) -> None:
    async with grpc.aio.insecure_channel(url.removeprefix("http://")) as channel:
        await rpc_pb2_grpc.MaintenanceStub(channel).Defragment(rpc_pb2.DefragmentRequest(), timeout=60)


PROMISES: dict[Promise, list[str]] = {
    a_watch_from_a_compaction_gets_all_events_or_an_error: ["tombstones go", "skip what is compacted"],
    a_watcher_misses_and_repeats_nothing_across_kill_9: ["resume at the present", "resume one too early"],
    progress_is_never_ahead_of_events: ["progress whatever lags"],
    a_restored_store_never_reuses_a_revision: ["keep the revision"],
    leases_and_their_keys_survive_kill_9: ["forget leases", "forget keys of leases"],
    nothing_diverges_when_it_is_killed_while_it_defragments: ["apply twice", "skip one"],
}


@pytest.mark.parametrize("promise", PROMISES, ids=lambda promise: promise.__name__)
async def test_guarantee_holds(promise: Promise, start_knarr: Start) -> None:
    await promise(start_knarr)


@pytest.mark.parametrize(
    ("promise", "bug"),
    [pytest.param(promise, bug, id=bug) for promise, bugs in PROMISES.items() for bug in bugs],
)
@pytest.mark.long
async def test_planted_bug_is_caught(
    promise: Promise, bug: str, start_knarr: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    for owner, name, replacement in etcd_planted.BUGS[bug]:
        if promise is a_restored_store_never_reuses_a_revision:  # this process does the restore
            monkeypatch.setattr(owner, name, replacement)
    started = []
    planted = bug

    def start(*flags: str, bug: str = "") -> Any:
        started.append(start_knarr(*flags, bug=f"{planted}+{bug}".rstrip("+")))
        return started[-1]

    with pytest.raises((AssertionError, pytest.fail.Exception, TimeoutError, BaseExceptionGroup)):
        await promise(start)
    assert started, "the bug kept the store from starting at all"


# -- three members ---------------------------------------------------------------------------------------------------

TTL_S = 8


async def a_stalled_old_leader_revokes_nothing(cluster: Cluster) -> None:
    """The leader is paused until another is elected and the lease has expired by its clock, but not by the others'."""
    cluster.start()
    old = cluster.await_leader()
    others = [f"http://{member.address}" for member in cluster.alive() if member is not old]
    assert old.process is not None
    async with Client(others, timeout_s=30) as client:
        lease = (await client.lease_grant(TTL_S)).ID
        await client.put(b"k", b"v", lease=lease)
        old.process.send_signal(signal.SIGSTOP)
        try:
            for _ in range(2 * TTL_S + 3):
                await client.lease_keep_alive_once(lease)
                await asyncio.sleep(0.5)
        finally:
            old.process.send_signal(signal.SIGCONT)
        await asyncio.to_thread(until, lambda: follows(old), "the old leader follows")
        for _ in range(6):
            await client.lease_keep_alive_once(lease)
            await asyncio.sleep(0.5)
        assert (await client.range(b"k")).count == 1


def follows(member: Process) -> bool:
    status = member.status()
    return status is not None and status.leader not in (0, status.header.member_id)


async def test_a_stalled_old_leader_revokes_nothing(new_cluster: Callable[..., Cluster]) -> None:
    await a_stalled_old_leader_revokes_nothing(new_cluster())


@pytest.mark.long
async def test_planted_bug_is_caught_for_a_stalled_old_leader(new_cluster: Callable[..., Cluster]) -> None:
    with pytest.raises((errors.LeaseNotFound, AssertionError)):
        await a_stalled_old_leader_revokes_nothing(new_cluster(bug="old leader revokes"))


# -- snapshots for members that are behind ---------------------------------------------------------------------------


WRITES = 600
"""More than a leader sends to an unresponsive follower, and more than is kept of a short log."""


async def fall_behind(cluster: Cluster, member: Process, key: bytes, writes: int = WRITES) -> None:
    """While ``member`` is unreachable, write more entries than the others retain in their logs."""
    others = [other for other in cluster.alive() if other is not member]
    async with Client([f"http://{other.address}" for other in others], timeout_s=30) as client:
        for number in range(writes):
            await client.put(key, b"%d" % number)
    for other in others:
        await defragment(f"http://{other.address}")  # the log is discarded after the checkpoint


async def watchers_miss_nothing_when_a_snapshot_is_installed(cluster: Cluster) -> None:
    """A member is paused and resumed with its client's stream open; the changes it missed arrive in a snapshot."""
    cluster.start()
    behind = cluster.follower()
    assert behind.process is not None
    received: list[int] = []
    watching = asyncio.Event()

    async def watch(client: Client) -> None:
        async for response in client.watch(b"k"):
            watching.set()
            received.extend(event.kv.version for event in response.events)
            if received and received[-1] >= WRITES:
                return

    async with Client([f"http://{behind.address}"], timeout_s=30) as client:
        following = asyncio.create_task(watch(client))
        await asyncio.wait_for(watching.wait(), 30)
        behind.process.send_signal(signal.SIGSTOP)
        try:
            await fall_behind(cluster, behind, b"k")
        finally:
            behind.process.send_signal(signal.SIGCONT)
        await asyncio.to_thread(until, lambda: "installed a snapshot" in behind.log, "a snapshot is installed")
        await asyncio.wait_for(following, 60)
    assert received == list(range(1, WRITES + 1))


async def test_watchers_miss_nothing_when_a_snapshot_is_installed(new_cluster: Callable[..., Cluster]) -> None:
    await watchers_miss_nothing_when_a_snapshot_is_installed(new_cluster(bug="short log"))


@pytest.mark.long
async def test_planted_bug_is_caught_for_watchers_and_snapshots(new_cluster: Callable[..., Cluster]) -> None:
    with pytest.raises(TimeoutError):
        await watchers_miss_nothing_when_a_snapshot_is_installed(new_cluster(bug="short log+leave watchers"))


async def test_a_crash_around_the_installation_of_a_snapshot_loses_nothing(
    new_cluster: Callable[..., Cluster],
) -> None:
    cluster = new_cluster(bug="short log")
    cluster.start()
    behind = cluster.follower()
    behind.kill()
    await fall_behind(cluster, behind, b"k")
    for moment in ("before", "after"):
        behind.start(cluster.initial, bug=f"short log+die {moment} install")
        assert behind.process is not None
        assert await asyncio.to_thread(behind.process.wait, 60) == 9, "it got no snapshot"
    await fall_behind(cluster, behind, b"l", 20)  # the cluster keeps working meanwhile
    behind.start(cluster.initial)
    await asyncio.to_thread(until, behind.status, "it serves")
    await asyncio.to_thread(cluster.await_equal)
    async with Client([f"http://{behind.address}"]) as client:
        assert (await client.range(b"k")).kvs[0].version == WRITES
        assert (await client.put(b"k", b"after", prev_kv=True)).prev_kv.version == WRITES
    behind.kill()
    behind.start(cluster.initial)
    await asyncio.to_thread(until, behind.status, "it serves again")
    await asyncio.to_thread(cluster.await_equal)
