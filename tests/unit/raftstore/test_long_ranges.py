"""Long ranges: the same results as short ones, from one revision, without blocking other requests."""

import asyncio
import random
from collections.abc import AsyncIterator, Generator, Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from support.grpcio_server import use_grpcio

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.protos.etcd import rpc_pb2_grpc as rpc
from knarr.raftstore.command import Kind
from knarr.raftstore.config import Config
from knarr.raftstore.errors import Compacted
from knarr.raftstore.member import Member, open_member
from knarr.raftstore.mvcc import range as ranges
from knarr.raftstore.mvcc.backend import Backend
from knarr.raftstore.mvcc.range import is_long, read_range, read_slices
from knarr.raftstore.mvcc.store import Store
from knarr.raftstore.server import kv
from knarr.raftstore.server.serve import client_server

KEYS = 300


@pytest.fixture
def store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Store]:
    monkeypatch.setattr(ranges, "SLICE_KEYS", 7)
    backend = Backend(tmp_path, 64 << 20)
    store = Store(backend)
    rng = random.Random(5)
    for _ in range(3 * KEYS):
        write = store.write()
        key = b"%03d" % rng.randrange(KEYS)
        if rng.random() < 0.2:
            write.delete_range(key, b"")
        else:
            write.put(key, b"v" * rng.randrange(200), 0)
        write.end()
    yield store
    backend.close()


def _finish(slices: Generator[None, None, tuple[int, list[bytes]]]) -> tuple[int, pb.RangeResponse]:
    while True:
        try:
            next(slices)
        except StopIteration as done:
            revision, pieces = done.value
            return revision, pb.RangeResponse.FromString(b"".join(pieces))


def _requests(rng: random.Random, revision: int) -> Iterator[pb.RangeRequest]:
    for _ in range(150):
        start, end = sorted(b"%03d" % rng.randrange(KEYS) for _ in range(2))
        yield pb.RangeRequest(
            key=rng.choice([start, b"\0"]),
            range_end=rng.choice([end, b"\0"]),
            limit=rng.choice([0, 0, 1, 6, 7, 8, 50, 1000]),
            revision=rng.choice([0, 0, rng.randrange(2, revision)]),
            keys_only=rng.random() < 0.2,
            count_only=rng.random() < 0.1,
            sort_target=rng.choice([0, 0, *range(5)]),
            sort_order=rng.choice([0, 1, 2]),
            min_mod_revision=rng.choice([0, 0, 0, rng.randrange(revision)]),
            max_create_revision=rng.choice([0, 0, 0, rng.randrange(revision)]),
        )


def test_a_sliced_read_equals_a_single_read(store: Store) -> None:
    for request in _requests(random.Random(6), store.revision):
        revision, response = _finish(read_slices(store, request))
        assert response == read_range(store, request), request
        assert revision == store.revision


def test_a_concurrent_write_is_not_visible(store: Store) -> None:
    request = pb.RangeRequest(key=b"\0", range_end=b"\0")
    expected = read_range(store, request)
    before = store.revision
    slices = read_slices(store, request)
    for at in range(20):
        next(slices)
        write = store.write()
        write.put(b"%03d" % (at * 17 % KEYS), b"new", 0)
        write.delete_range(b"%03d" % (at * 31 % KEYS), b"")
        write.put(b"%03d+" % (at * 13), b"more", 0)
        write.end()
    assert _finish(slices) == (before, expected)


def test_a_concurrent_compaction_restarts_the_read_or_refuses_an_old_revision(store: Store) -> None:
    everything = pb.RangeRequest(key=b"\0", range_end=b"\0")
    old = pb.RangeRequest(key=b"\0", range_end=b"\0", revision=store.revision)
    now = read_slices(store, everything)
    then = read_slices(store, old)
    for _ in range(5):
        next(now), next(then)
    for at in range(2):
        write = store.write()
        write.put(b"%03d" % at, b"new", 0)
        write.end()
    store.compact(store.revision)
    assert _finish(now) == (store.revision, read_range(store, everything))
    with pytest.raises(Compacted):
        _finish(then)


def test_only_a_range_that_may_hold_many_keys_is_long(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    everything = pb.RangeRequest(key=b"\0", range_end=b"\0")
    assert not is_long(store, everything)
    monkeypatch.setattr(ranges, "LONG_KEYS", 100)
    assert is_long(store, everything)
    assert not is_long(store, pb.RangeRequest(key=b"1"))


@pytest.fixture
async def member(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Member]:
    monkeypatch.setattr(ranges, "LONG_KEYS", 100)
    monkeypatch.setattr(ranges, "SLICE_KEYS", 10)
    async with open_member(Config(tmp_path / "data")) as member:
        for start in range(0, 1000, 100):
            puts = [pb.PutRequest(key=b"%04d" % key, value=b"v" * 1000) for key in range(start, start + 100)]
            await member.propose(Kind.TXN, pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put in puts]))
        yield member


async def _read(store: rpc.KVStub, request: pb.RangeRequest) -> pb.RangeResponse:
    return await store.Range(request)


async def _read_stream(store: rpc.KVStub, request: pb.RangeRequest) -> pb.RangeResponse:
    response = pb.RangeResponse()
    async for chunk in store.RangeStream(request):
        response.MergeFrom(chunk.range_response)
    return response


@pytest.mark.parametrize("read", [_read, _read_stream])
@pytest.mark.parametrize("front_end", ["native", "grpcio"])
async def test_other_requests_are_served_between_the_slices_of_a_long_range(
    member: Member, monkeypatch: pytest.MonkeyPatch, front_end: str, read: Any
) -> None:
    """The range finishes only after the other client has its response: if it blocked the loop, both would deadlock."""
    started = asyncio.Event()
    responded = asyncio.Event()
    slices = 0

    def patient(store: Store, request: pb.RangeRequest) -> Generator[None, None, Any]:
        nonlocal slices
        for _ in (reading := _Returning(read_slices(store, request))):
            slices += 1
            started.set()
            yield
        while not responded.is_set():
            yield
        return reading.value

    monkeypatch.setattr(kv, "read_slices", patient)
    if front_end == "grpcio":
        use_grpcio(monkeypatch)
    server = client_server(member)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    unlimited = [("grpc.max_receive_message_length", -1)]
    async with (
        asyncio.timeout(60),
        grpc.aio.insecure_channel(f"127.0.0.1:{port}", unlimited) as one,
        grpc.aio.insecure_channel(f"127.0.0.1:{port}", [("other", 1)]) as other,
    ):
        reading = asyncio.ensure_future(read(rpc.KVStub(one), pb.RangeRequest(key=b"\0", range_end=b"\0")))
        await started.wait()
        revision = member.store.revision
        await rpc.KVStub(other).Put(pb.PutRequest(key=b"new", value=b"later"))
        later_read = await rpc.KVStub(other).Range(pb.RangeRequest(key=b"new"))
        assert not reading.done()
        responded.set()
        response = await reading
    await server.stop(0)
    assert slices >= 100
    assert later_read.kvs[0].value == b"later"
    assert [pair.key for pair in response.kvs] == [b"%04d" % key for key in range(1000)]
    assert (response.count, response.more, response.header.revision) == (1000, False, revision)


class _Returning:
    """Iterates over a generator and keeps what it returns."""

    def __init__(self, generator: Generator[None, None, Any]) -> None:
        self._generator = generator
        self.value: Any = None

    def __iter__(self) -> Iterator[None]:
        self.value = yield from self._generator
