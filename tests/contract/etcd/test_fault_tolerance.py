"""Misbehaving clients and failing disks: the process keeps running and serves all other clients."""

import asyncio
import contextlib
import os
import resource
import socket
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from support.clocks import stopped_clock
from support.waiting import run_ready_tasks, until

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.protos.etcd import rpc_pb2_grpc as rpc
from knarr.raftstore.client import Client, errors
from knarr.rpc.http2 import Server, frames
from knarr.rpc.serving import open_channel

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"


def connect(server: Any) -> socket.socket:
    host, port = server.address.split(":")
    return socket.create_connection((host, int(port)), timeout=10)


@pytest.mark.parametrize(
    "data",
    [
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
        os.urandom(4096),
        PREFACE,
        PREFACE + b"\xff\xff\xff\x01\x00\x00\x00\x00\x01",
        PREFACE + bytes(9) + b"\x00\x00\x04\x01\x05\x00\x00\x00\x01abcd",
    ],
    ids=["http/1.1", "noise", "preface only", "a frame of 16 MiB", "broken headers"],
)
async def test_malformed_frames_affect_only_their_connection(data: bytes, knarr_server: Any) -> None:
    with connect(knarr_server) as stranger:
        stranger.sendall(data)
        async with Client([knarr_server.url]) as client:
            await client.put(b"a", b"1")


@pytest.mark.parametrize("method", ["KV/Put", "KV/Txn", "KV/Range", "Lease/LeaseGrant", "Auth/UserAdd", "Nope/Nope"])
async def test_messages_that_are_not_requests_are_rejected(method: str, knarr_server: Any) -> None:
    async with open_channel(knarr_server.url) as channel:
        call = channel.unary_unary(f"/etcdserverpb.{method}")
        for junk in (b"\xff\xff\xff\xff", b"\x0a\xff", b"\x0a\x05\xff\xfe"):
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await call(junk, timeout=60)
            assert caught.value.code() is not grpc.StatusCode.DEADLINE_EXCEEDED
    async with Client([knarr_server.url]) as client:
        await client.put(b"a", b"1")


IDLE = 10_000
SETTINGS = bytes(3) + b"\x04" + bytes(5)


@pytest.fixture
def many_files() -> Iterator[int]:
    """The number of connections this process may open, up to the host's limit. Restores the limit afterwards."""
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (before[1], before[1]))
    yield min(IDLE, before[1] - 500)
    resource.setrlimit(resource.RLIMIT_NOFILE, before)


def resident_bytes(server: Any) -> int:
    status = Path(f"/proc/{server.process.pid}/status").read_text()
    return 1024 * next(int(line.split()[1]) for line in status.splitlines() if line.startswith("VmRSS:"))


async def test_ten_thousand_idle_connections_are_supported(
    start_knarr: Any, many_files: int, record_property: Callable[[str, object], None]
) -> None:
    server = start_knarr()
    async with Client([server.url]) as client:
        await client.put(b"a", b"0")
        before = resident_bytes(server)
        with contextlib.ExitStack() as stack:
            idle = [stack.enter_context(connect(server)) for _ in range(many_files)]
            for connection in idle:
                connection.sendall(PREFACE + SETTINGS)
            for connection in idle:  # each gets a greeting, so it is being served and not just waiting to be accepted
                assert connection.recv(9, socket.MSG_WAITALL)[3:4] == b"\x04"
            for number in range(20):
                await client.put(b"a", b"%d" % number)
            bytes_per_connection = (resident_bytes(server) - before) / many_files
            record_property("connections", many_files)
            record_property("bytes_per_connection", int(bytes_per_connection))
            print(f"{many_files} idle connections, {bytes_per_connection / 1024:.1f} KiB each")
            assert bytes_per_connection < 64 << 10
            for connection in idle[::100]:
                ping = b"\0\0\x08\x06" + bytes(5) + b"12345678"
                connection.sendall(ping)
                assert read_ping_ack(connection) == b"12345678"
        await client.put(b"a", b"after")  # and after all of them have closed


def read_ping_ack(connection: socket.socket) -> bytes:
    """Wait for the ping's eight bytes to be echoed, and return them."""
    data = b""
    while b"12345678" not in data:
        piece = connection.recv(4096)
        assert piece, "the server closed it"
        data += piece
    return b"12345678"


async def test_half_open_clients_block_no_other_client(start_knarr: Any) -> None:
    """Some clients half-close and some stall in the middle of a frame or request; all others are still served."""
    server = start_knarr()
    request = b"\x00\x10\x00\x01\x04\x00\x00\x00\x01abc"  # headers, of which most are missing
    with contextlib.ExitStack() as stack:
        done, silent = ([stack.enter_context(connect(server)) for _ in range(50)] for _ in range(2))
        for connection in (*done, *silent):
            connection.sendall(PREFACE + SETTINGS + request)
        for connection in done:
            connection.shutdown(socket.SHUT_WR)
        async with Client([server.url]) as client:
            for number in range(20):
                await client.put(b"a", b"%d" % number)
        for connection in done:
            connection.settimeout(30)
            while connection.recv(4096):  # until the server has closed it too
                pass


@pytest.mark.parametrize("acknowledges", [True, False])
async def test_a_client_that_ignores_pings_is_disconnected(acknowledges: bool) -> None:
    server = Server(1 << 20, keepalive_interval_s=100, keepalive_timeout_s=50)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(PREFACE + SETTINGS)

    async def read_ping(is_ack: bool) -> bytes:
        while True:
            head = await reader.readexactly(9)
            payload = await reader.readexactly(int.from_bytes(head[:3], "big"))
            if (head[3], head[4]) == (frames.PING, is_ack):
                return payload

    async def wait_until_received() -> None:
        writer.write(frames.frame(frames.PING, 0, 0, bytes(8)))
        await read_ping(is_ack=True)

    await wait_until_received()
    with stopped_clock() as advance:
        advance(101)
        payload = await read_ping(is_ack=False)
        if acknowledges:
            writer.write(frames.frame(frames.PING, 1, 0, payload))
        await run_ready_tasks()
        advance(51)
        await run_ready_tasks()
        advance(101)
        with contextlib.nullcontext() if acknowledges else pytest.raises(asyncio.IncompleteReadError):
            await read_ping(is_ack=False)
    writer.close()
    await server.stop(0)


async def test_watchers_that_disconnect_are_released(start_knarr: Any) -> None:
    server = start_knarr()
    for _ in range(5):
        with connect(server) as half:  # half a request, then a disconnect
            half.sendall(PREFACE + bytes(3) + b"\x04" + bytes(5) + b"\x00\x10\x00\x01\x04\x00\x00\x00\x01abc")
    channels = [open_channel(server.url) for _ in range(20)]
    for channel in channels:
        call = channel.stream_stream(
            "/etcdserverpb.Watch/Watch",
            request_serializer=pb.WatchRequest.SerializeToString,
            response_deserializer=pb.WatchResponse.FromString,
        )()
        await call.write(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"a")))
        assert (await call.read()).created
        await channel.close()
    async with Client([server.url]) as client:
        await client.put(b"a", b"1")


async def test_a_data_directory_of_etcd_is_refused(tmp_path: Path, start_knarr: Any) -> None:
    (tmp_path / "data/member/snap").mkdir(parents=True)
    with pytest.raises(AssertionError, match="exited with 1"):
        start_knarr()
    assert "belongs to etcd" in (tmp_path / "knarr.log").read_text()


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    disk = tmp_path / "data"
    disk.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=64m", "knarr-test", str(disk)], check=True)
    yield disk
    subprocess.run(["umount", "-l", str(disk)], check=True)


@pytest.mark.root
async def test_a_full_disk_stops_writes_until_space_is_freed(small_disk: Path, start_knarr: Any) -> None:
    server = start_knarr()
    ballast = small_disk / "ballast"
    async with Client([server.url], timeout_s=60) as client:
        written = (await client.put(b"first", b"1")).header.revision
        with contextlib.suppress(OSError), ballast.open("wb") as file:
            while True:
                file.write(bytes(1 << 20))
                file.flush()
        with pytest.raises((errors.RequestTimeout, errors.NoSpace)):
            for number in range(100):
                written = (await client.put(b"k%d" % number, bytes(1 << 20))).header.revision
        response = await client.range(b"k", b"l", count_only=True)
        assert response.header.revision == written
        assert (await client.range(b"first")).kvs[0].value == b"1"
        assert f"disk is full or read-only: writes wait for space in {small_disk}" in await client.disk_trouble(10)
        ballast.unlink()
        async with asyncio.timeout(60):
            while True:
                with contextlib.suppress(errors.RequestTimeout):
                    await client.put(b"again", b"1")
                    if not (await client.status()).errors:
                        break
    server.kill()
    server.start()
    async with Client([server.url]) as client:
        assert (await client.range(b"again")).count == 1
        assert (await client.range(b"k", b"l", count_only=True)).count >= response.count


@pytest.fixture
def cluster_led_from_a_small_disk(new_cluster: Any) -> Iterator[Any]:
    """The cluster's first member is the leader."""
    cluster = new_cluster()
    leader = cluster.add("m1")
    leader.directory.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=160m", "knarr-test", str(leader.directory)], check=True)
    leader.start(cluster.initial)
    cluster.await_leader()
    for name in ("m2", "m3"):
        added = cluster.add(name)
        with grpc.insecure_channel(leader.address) as channel:
            rpc.ClusterStub(channel).MemberAdd(pb.MemberAddRequest(peerURLs=[added.peer_url]), timeout=20)
        added.start(cluster.initial, "existing")
        until(added.status, f"{name} serves")
    assert cluster.await_leader() is leader
    yield cluster
    leader.kill()
    subprocess.run(["umount", "-l", str(leader.directory)], check=True)


@pytest.mark.root
async def test_a_leader_whose_disk_is_full_transfers_leadership(cluster_led_from_a_small_disk: Any) -> None:
    """Its clients immediately get an error that sends them to another member."""
    cluster = cluster_led_from_a_small_disk
    full = cluster.members["m1"]
    ballast = full.directory / "ballast"
    with ballast.open("wb", buffering=0) as file, contextlib.suppress(OSError):
        while True:
            file.write(bytes(1 << 16))
    async with Client([f"http://{member.address}" for member in cluster.members.values()]) as client:
        for number in range(24):
            try:
                await client.put(b"k%d" % number, bytes(1 << 20))
            except errors.Unavailable:
                await client.put(b"k%d" % number, bytes(1 << 20))
    assert await asyncio.to_thread(cluster.await_leader) is not full
    ballast.unlink()
    await asyncio.to_thread(cluster.await_equal)
    async with Client([f"http://{full.address}"]) as client:
        assert (await client.range(b"k", b"l", count_only=True)).count == 24
        await client.put(b"after", b"1")


@pytest.fixture
def fragile_disk(tmp_path: Path) -> Iterator[Callable[[], None]]:
    """An ext4 at the store's directory that turns read-only on errors. Call once to break it, again to repair it."""
    image = tmp_path / "image"
    disk = tmp_path / "data"
    disk.mkdir()
    with image.open("wb") as file:
        file.truncate(100 << 20)
    subprocess.run(["mkfs.ext4", "-q", str(image)], check=True)
    mount = ["mount", "-o", "loop,errors=remount-ro", str(image), str(disk)]
    subprocess.run(mount, check=True)
    source = subprocess.run(["findmnt", "-no", "SOURCE", str(disk)], check=True, capture_output=True, text=True).stdout
    error_trigger = Path("/sys/fs/ext4", Path(source.strip()).name, "trigger_fs_error")
    broken = False

    def toggle_fault() -> None:
        nonlocal broken
        broken = not broken
        if broken:
            error_trigger.write_text("1")
        else:
            subprocess.run(["umount", str(disk)], check=True)
            # A mount namespace that another test has created meanwhile keeps the broken file system mounted.
            broken_image = image.rename(tmp_path / "broken")
            subprocess.run(["cp", "--sparse=always", str(broken_image), str(image)], check=True)
            broken_image.unlink()
            subprocess.run(mount, check=True)

    yield toggle_fault
    subprocess.run(["umount", "-l", str(disk)], check=True)


@pytest.mark.root
async def test_a_disk_that_becomes_read_only_stops_writes_and_not_reads(
    fragile_disk: Callable[[], None], start_knarr: Any
) -> None:
    server = start_knarr()
    async with Client([server.url], timeout_s=60) as client, Client([server.url], timeout_s=2) as impatient:
        await client.put(b"a", b"1")
        fragile_disk()
        with pytest.raises(errors.RequestTimeout):
            await impatient.put(b"a", b"2")
        assert (await client.range(b"a")).kvs[0].value == b"1"
    assert server.terminate() == 0
    fragile_disk()
    server.start()
    async with Client([server.url]) as client:
        assert (await client.range(b"a")).count == 1
        await client.put(b"a", b"3")


@pytest.mark.root
def test_a_read_only_disk_is_refused(small_disk: Path, start_knarr: Any, tmp_path: Path) -> None:
    subprocess.run(["mount", "-o", "remount,ro", str(small_disk)], check=True)
    with pytest.raises(AssertionError, match="exited with 1"):
        start_knarr()
    assert "Read-only file system" in (tmp_path / "knarr.log").read_text()
