"""Snapshots of a member's database: receiving and creating them."""

import asyncio
import os
import threading
from pathlib import Path
from tempfile import TemporaryFile
from types import SimpleNamespace
from typing import Any

import pytest
from support.waiting import until_async

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.protos.knarr import raft_pb2
from knarr.raftstore import snapshot
from knarr.raftstore.command import Kind
from knarr.raftstore.config import Config
from knarr.raftstore.member import Member, open_member
from knarr.raftstore.peer_tracker import PeerTracker


async def make_snapshots(member: Member, directory: Path, count: int) -> list[Path]:
    """Create a snapshot after each of ``count`` writes."""
    paths = []
    for number in range(count):
        await member.propose(Kind.PUT, pb.PutRequest(key=b"key", value=b"%d" % number))
        await member.checkpoints.write()
        paths.append(directory / f"incoming-{number}")
        with paths[-1].open("wb") as file:
            await member.checkpoints.copy(file)
    return paths


def receive(member: Member, file: Path) -> int:
    """Let a snapshot arrive from a leader of a later term; returns its index."""
    contents = snapshot.contents(file)
    member.peer_tracker.receive_snapshot(raft_pb2.Message(to=member.id, sender=99, term=50), contents, file)
    return contents.index


async def wait_for_removal(file: Path) -> None:
    await until_async(lambda: not file.exists(), f"the removal of {file}")


async def test_snapshots_that_arrive_while_another_waits_to_be_installed(tmp_path: Path) -> None:
    async with open_member(Config(tmp_path / "old")) as old:
        files = await make_snapshots(old, tmp_path, 3)
    async with asyncio.timeout(60), open_member(Config(tmp_path / "new")) as member:
        await member.linearize()
        async with member.checkpoints.lock:  # the database is being written
            receive(member, files[0])
            while not member.node._ready_in_flight:  # noqa: ASYNC110 (there is no event for it)
                await asyncio.sleep(0)
            receive(member, files[1])
            last = receive(member, files[2])
        for file in files:
            await wait_for_removal(file)
        assert member.state_machine.applied_index == last


async def test_a_snapshot_that_is_not_needed_is_removed(tmp_path: Path) -> None:
    async with asyncio.timeout(60), open_member(Config(tmp_path / "data")) as member:
        (file,) = await make_snapshots(member, tmp_path, 1)
        receive(member, file)
        await wait_for_removal(file)


async def test_a_cancelled_copy_returns_its_file_only_after_the_writer_has_stopped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the descriptor could belong to another file by then, such as the log."""
    loop = asyncio.get_running_loop()
    started = asyncio.Event()
    resume = threading.Event()

    def write(backend: Any, fd: int) -> None:
        loop.call_soon_threadsafe(started.set)
        resume.wait()
        os.write(fd, b"copy")

    monkeypatch.setattr(snapshot, "copy", write)
    async with open_member(Config(tmp_path / "data")) as member:
        with TemporaryFile() as file:
            copying = asyncio.create_task(member.checkpoints.copy(file))
            await started.wait()
            for _ in range(2):
                copying.cancel()
                await asyncio.sleep(0)
            loop.call_soon(resume.set)
            with pytest.raises(asyncio.CancelledError):
                await copying
            assert os.pread(file.fileno(), 10, 0) == b"copy"


def test_a_snapshot_is_written_from_the_pairs_of_another_store(tmp_path: Path) -> None:
    pairs = [(b"/registry/%03d" % number, os.urandom(3000)) for number in range(300)]
    file = tmp_path / "snapshot"
    for name in ("one", "two", "new"):
        (tmp_path / name).mkdir()
    snapshot.write(file, tmp_path / "one", pairs)
    assert [(pair.key, pair.value) for pair in snapshot.pairs(file, tmp_path / "two")] == pairs
    assert snapshot.restore(file, Config(tmp_path / "new")) > snapshot.BUMP_REVISION


def test_a_received_snapshot_is_deleted_only_once_its_index_is_applied(tmp_path) -> None:
    files = {index: tmp_path / str(index) for index in (4, 5, 6)}
    files[5].touch()
    files[6].touch()
    tracker = SimpleNamespace(_received_snapshots=files, _state_machine=SimpleNamespace(applied_index=5))
    PeerTracker.delete_old_snapshots(tracker)
    assert [path.name for path in tmp_path.iterdir()] == ["6"]
