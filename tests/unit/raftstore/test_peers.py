"""Streams to the other members."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import closing
from pathlib import Path
from typing import IO, Any

import pytest
from support.reservations import free_port

from knarr.protos.knarr import raft_pb2 as pb
from knarr.protos.knarr import raft_pb2_grpc as rpc
from knarr.protos.knarr.raft_pb2 import Identity
from knarr.raftstore import peers
from knarr.raftstore.config import Config
from knarr.raftstore.peers import Link, LinkContext
from knarr.raftstore.raft.message import MsgSnap
from knarr.raftstore.raft.types import ConfState, Snapshot
from knarr.raftstore.server.peer import _receive

SNAPSHOT = MsgSnap(2, 1, 1, Snapshot(5, 1, ConfState(frozenset({1, 2}))))
BYTES = 8 << 20
"""More than gRPC buffers before the other side reads."""


async def test_a_member_that_connects_is_dialed_back_without_backoff(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It may have been waiting to campaign since it started, and needs responses to win."""
    monkeypatch.setattr(peers.random, "random", lambda: 1e6)  # the backoff for an absent peer lasts hours
    paused = asyncio.Event()
    called = asyncio.Event()
    monkeypatch.setattr(Link, "_note_lost", lambda link: paused.set())
    port = free_port()
    url = f"http://127.0.0.1:{port}"
    context = LinkContext(
        Config(tmp_path),
        Identity(),
        lambda id: None,
        lambda: None,
        lambda id, arrived: None,
        lambda path: paused.wait(),
    )
    link = Link(2, (url,), context)
    async with asyncio.timeout(60), asyncio.TaskGroup() as tasks:
        running = tasks.create_task(link.run())
        await paused.wait()
        with closing(await asyncio.start_server(lambda _, writer: writer.close() or called.set(), "127.0.0.1", port)):
            await asyncio.sleep(0)  # let the failed attempt enter its backoff
            link.reconnect_now()
            await called.wait()
        running.cancel()


class Receiver(rpc.RaftServicer):
    """A member that receives snapshots and passes each to ``on_snapshot``."""

    async def Snapshot(self, requests: AsyncIterator[pb.SnapshotRequest], context: Any) -> pb.SnapshotResponse:
        await anext(aiter(requests))
        await self.on_snapshot(requests)
        return pb.SnapshotResponse()


@pytest.fixture
async def receiver(serve_raft: Callable[[Any], Awaitable[str]]) -> Any:
    servicer = Receiver()
    servicer.url = await serve_raft(servicer)
    return servicer


@pytest.fixture
async def connect(receiver: Any, tmp_path: Path) -> AsyncIterator[Callable[..., Link]]:
    """Creates a link to the receiver from a function that writes snapshots and a list that records the results."""
    (tmp_path / "member").mkdir()
    links = []

    def connect(copy: Callable[[IO[bytes]], Awaitable[None]], arrivals: list[bool]) -> Link:
        context = LinkContext(
            Config(tmp_path),
            Identity(),
            lambda id: None,
            lambda: None,
            lambda id, arrived: arrivals.append(arrived),
            copy,
        )
        link = Link(2, (receiver.url,), context, connected_at=1.0)
        link.channel = peers.open_peer(context.config, receiver.url)
        link._stub = rpc.RaftStub(link.channel)
        links.append(link)
        return link

    yield connect
    for link in links:
        await link.channel.close()


async def test_a_snapshot_replaces_one_that_is_in_flight(
    receiver: Any, connect: Callable[..., Link], tmp_path: Path
) -> None:
    """A leader that lost its leadership and was elected again sends a second snapshot."""
    arriving = asyncio.Event()
    arrivals = []

    async def copy(file: IO[bytes]) -> None:
        file.write((b"b" if arriving.is_set() else b"a") * BYTES)
        file.flush()

    async def take(requests: AsyncIterator[pb.SnapshotRequest]) -> None:
        if not arriving.is_set():
            arriving.set()
            await asyncio.Event().wait()
        await _receive(requests, tmp_path / "taken", BYTES)

    receiver.on_snapshot = take
    link = connect(copy, arrivals)
    async with asyncio.timeout(60), asyncio.TaskGroup() as tasks:
        tasks.create_task(link.send_snapshot(SNAPSHOT))
        await arriving.wait()
        tasks.create_task(link.send_snapshot(SNAPSHOT))
    assert arrivals == [True]
    assert (tmp_path / "taken").read_bytes() == b"b" * BYTES


async def test_a_snapshot_that_was_corrupted_in_transit_is_refused(tmp_path: Path) -> None:
    async def sent(*parts: pb.SnapshotRequest) -> AsyncIterator[pb.SnapshotRequest]:
        for part in parts:
            yield part

    data = pb.SnapshotRequest(data=b"data")
    other = pb.SnapshotRequest(digest=bytes(32))
    for parts in ([data], [data, other]):
        with pytest.raises(OSError, match="checksum"):
            await _receive(sent(*parts), tmp_path / "damaged", 4)


async def test_a_member_that_disconnects_while_the_database_is_copied_gets_no_snapshot(
    connect: Callable[..., Link],
) -> None:
    async def copy(file: IO[bytes]) -> None:
        await link.channel.close()

    arrivals: list[bool] = []
    link = connect(copy, arrivals)
    await link.send_snapshot(SNAPSHOT)
    assert arrivals == [False]


async def test_a_member_that_refuses_a_snapshot_half_way_gets_none(receiver: Any, connect: Callable[..., Link]) -> None:
    async def copy(file: IO[bytes]) -> None:
        file.truncate(BYTES)

    async def refuse(requests: AsyncIterator[pb.SnapshotRequest]) -> None:
        await anext(aiter(requests))
        raise OSError("no room")

    receiver.on_snapshot = refuse
    arrivals: list[bool] = []
    await connect(copy, arrivals).send_snapshot(SNAPSHOT)
    assert arrivals == [False]


async def test_a_snapshot_that_the_member_does_not_read_times_out(
    receiver: Any, connect: Callable[..., Link], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(peers, "PEER_SNAPSHOT_TIMEOUT_S", 0.1)

    async def copy(file: IO[bytes]) -> None:
        file.truncate(BYTES)

    async def sleep(requests: AsyncIterator[pb.SnapshotRequest]) -> None:
        await asyncio.Event().wait()

    receiver.on_snapshot = sleep
    arrivals: list[bool] = []
    await connect(copy, arrivals).send_snapshot(SNAPSHOT)
    assert arrivals == [False]
