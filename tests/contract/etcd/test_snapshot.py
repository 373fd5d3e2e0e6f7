"""Snapshots: saving with etcdctl and ctl, restoring, and how clients of the old store detect a restore."""

import hashlib
import subprocess
from contextlib import aclosing
from pathlib import Path
from typing import Any

import pytest
from etcd_members import PATIENT
from support import preloaded

from knarr.raftstore import snapshot
from knarr.raftstore.client import Client, errors
from knarr.raftstore.config import Config
from knarr.raftstore.errors import StorageError


def ctl(*words: str) -> subprocess.CompletedProcess[str]:
    return preloaded.run(["knarr.ctl", *words])


async def fill(url: str) -> int:
    """Some history; returns the revision."""
    async with Client([url]) as client:
        lease = (await client.lease_grant(1000, id=77)).ID
        for number in range(200):
            await client.put(b"k%03d" % (number % 100), b"v%d" % number, lease=lease if number == 199 else 0)
        return (await client.delete_range(b"k000")).header.revision


def test_etcdctl_saves_a_snapshot(any_etcdctl: str, start_knarr: Any, tmp_path: Path) -> None:
    server = start_knarr()
    file = tmp_path / "snapshot"
    command = [any_etcdctl, "--endpoints", server.address, *PATIENT, "snapshot", "save", str(file)]
    result = subprocess.run(command, env={"ETCDCTL_API": "3"}, capture_output=True, text=True, timeout=30)
    assert result.returncode == 0, result.stderr
    data = file.read_bytes()
    assert len(data) % 512 == 32
    assert hashlib.sha256(data[:-32]).digest() == data[-32:]
    assert snapshot.database_bytes(file) == len(data) - 32


async def test_a_killed_member_is_salvaged_with_the_writes_since_its_checkpoint(
    start_knarr: Any, tmp_path: Path
) -> None:
    server = start_knarr()
    file = tmp_path / "snapshot"
    scratch = tmp_path / "scratch"
    scratch.mkdir()
    with pytest.raises(StorageError, match="in use by another process"):
        snapshot.salvage(tmp_path / "data", file, scratch)
    revision = await fill(server.url)
    server.kill()
    snapshot.salvage(tmp_path / "data", file, scratch)
    assert snapshot.status(file, scratch).revision == revision
    assert snapshot.pairs(file, scratch)[-1].value == b"v199"


async def test_a_restored_store_has_the_pairs_at_a_later_revision(start_knarr: Any, tmp_path: Path) -> None:
    server = start_knarr()
    before = await fill(server.url)
    file = tmp_path / "snapshot"
    saved = ctl("--endpoints", server.url, "store", "snapshot", "save", str(file))
    assert saved.returncode == 0, saved.stderr
    output = ctl("store", "snapshot", "status", str(file))
    assert str(before) in output.stdout.split(), output.stderr
    server.kill()
    (tmp_path / "data").rename(tmp_path / "old")
    restored = ctl(
        "store", "snapshot", "restore", str(file), "--data-dir", str(tmp_path / "data"), "--bump-revision", "1000"
    )
    assert restored.returncode == 0, restored.stderr
    assert f"at revision {before + 1000}" in restored.stdout
    server.start()
    async with Client([server.url]) as client:
        response = await client.range(b"k", b"l")
        assert (response.count, response.header.revision) == (99, before + 1000)
        assert response.kvs[0].value == b"v101"
        assert (await client.lease_time_to_live(77, keys=True)).keys == [b"k099"]
        with pytest.raises(errors.Compacted):
            await client.range(b"k001", revision=before)
        with pytest.raises(errors.Compacted):
            async with aclosing(client.watch(b"k", b"l", start_revision=before + 1)) as responses:
                async for _ in responses:
                    pass
        put = await client.put(b"new", b"1")
        assert put.header.revision == before + 1001
    server.kill()
    server.start()
    async with Client([server.url]) as client:
        assert (await client.range(b"new")).kvs[0].mod_revision == before + 1001


async def test_a_cluster_is_bootstrapped_from_a_snapshot(start_knarr: Any, new_cluster: Any, tmp_path: Path) -> None:
    server = start_knarr()
    file = str(tmp_path / "snapshot")
    before = await fill(server.url)
    assert ctl("--endpoints", server.url, "store", "snapshot", "save", file).returncode == 0
    cluster = new_cluster()
    members = [cluster.add(name) for name in ("m1", "m2", "m3")]
    for member in members:
        whose = ["--data-dir", str(member.directory), "--name", member.name, "--initial-cluster", cluster.initial]
        whose += ["--initial-advertise-peer-urls", member.peer_url]
        restored = ctl("store", "snapshot", "restore", file, *whose)
        assert restored.returncode == 0, restored.stderr
    for member in members:
        member.start(cluster.initial)
    cluster.await_leader()
    for member in members:
        async with Client([f"http://{member.address}"]) as client:
            assert (await client.range(b"k", b"l")).count == 99
            assert (await client.put(b"new", b"1")).header.revision > before + 1_000_000_000
    cluster.await_equal()


async def test_a_file_that_is_not_a_snapshot_is_rejected(start_knarr: Any, tmp_path: Path) -> None:
    server = start_knarr()
    file = tmp_path / "snapshot"
    async with Client([server.url]) as client:
        file.write_bytes(b"".join([piece async for piece in client.snapshot()]))
    snapshot_bytes = file.read_bytes()
    target = Config(data_dir=tmp_path / "new")
    damaged = bytearray(snapshot_bytes)
    damaged[5000] ^= 1
    bbolt = bytearray(snapshot_bytes)
    bbolt[16:20] = (0xED0CDAED).to_bytes(4, "little")
    for data, message in (
        (bytes(damaged), "checksum is wrong"),
        (snapshot_bytes[:-40], "checksum"),
        (bytes(bbolt), "make-mirror"),
        (b"", "not a snapshot"),
        (b"x" * 5000, "not a snapshot"),
    ):
        file.write_bytes(data)
        with pytest.raises(StorageError, match=message):
            snapshot.restore(file, target)
    assert not target.data_dir.exists()
    file.write_bytes(snapshot_bytes)
    snapshot.restore(file, target)
    with pytest.raises(StorageError, match="not empty"):
        snapshot.restore(file, target)
    with pytest.raises(StorageError, match="cannot read"):
        snapshot.restore(tmp_path / "absent", Config(data_dir=tmp_path / "other"))
