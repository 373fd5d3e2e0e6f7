"""Watchers get events in order, without gaps or duplicates, at any speed of their sink."""

import asyncio
import random
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from knarr.protos.etcd.rpc_pb2 import WatchCreateRequest, WatchRequest, WatchResponse
from knarr.raftstore.config import Config
from knarr.raftstore.member import open_member
from knarr.raftstore.mvcc.backend import Backend
from knarr.raftstore.mvcc.store import Store
from knarr.raftstore.server import watch as service
from knarr.raftstore.watch import EncodedEvents, Watcher, WatchHub, is_empty_range


class SlowSink:
    """Accepts ``room`` deliveries, and is then full until ``room`` is raised."""

    def __init__(self, room: int = 1000) -> None:
        self.room = room
        self.lagging: list[Watcher] = []
        self.responses: list[WatchResponse] = []
        self.compact_revision = 0

    def full(self) -> bool:
        return self.room <= 0

    def deliver(self, watcher: Watcher, events: EncodedEvents) -> None:
        self.room -= 1
        self.responses.append(WatchResponse.FromString(events.joined))

    def lag(self, watcher: Watcher) -> None:
        self.lagging.append(watcher)

    def compacted(self, watcher: Watcher, compact_revision: int) -> None:
        self.compact_revision = compact_revision

    @property
    def revisions(self) -> list[int]:
        return [event.kv.mod_revision for response in self.responses for event in response.events]


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    backend = Backend(tmp_path, 64 << 20)
    yield Store(backend)
    backend.close()


@pytest.fixture
def hub(store: Store) -> WatchHub:
    return WatchHub(store)


def put(store: Store, hub: WatchHub, *keys: bytes) -> None:
    write = store.write()
    for key in keys:
        write.put(key, b"v", 0)
    hub.publish(write.end())


def delete(store: Store, hub: WatchHub, key: bytes) -> None:
    write = store.write()
    write.delete_range(key, b"")
    hub.publish(write.end())


def watcher(sink: SlowSink, start: int, **request: object) -> Watcher:
    return Watcher(0, WatchCreateRequest(**{"key": b"a", **request}), start, sink)


def test_a_synced_watcher_receives_only_its_keys(store: Store, hub: WatchHub) -> None:
    one = SlowSink()
    many = SlowSink()
    hub.add(watcher(one, 2))
    hub.add(watcher(many, 2, range_end=b"c"))
    put(store, hub, b"a")
    put(store, hub, b"b")
    put(store, hub, b"c")
    assert (one.revisions, many.revisions) == ([2], [2, 3])


def test_events_of_one_revision_come_in_one_response(store: Store, hub: WatchHub) -> None:
    sink = SlowSink()
    hub.add(watcher(sink, 2, range_end=b"\0"))
    put(store, hub, b"a", b"b", b"c")
    assert [len(response.events) for response in sink.responses] == [3]


def test_history_is_replayed_from_the_start_revision(store: Store, hub: WatchHub) -> None:
    for _ in range(5):
        put(store, hub, b"a")
    sink = SlowSink()
    hub.add(watcher(sink, 4))
    hub.catch_up(sink.lagging.pop())
    assert sink.revisions == [4, 5, 6]
    put(store, hub, b"a")
    assert sink.revisions == [4, 5, 6, 7]


def test_a_future_start_revision_is_waited_for(store: Store, hub: WatchHub) -> None:
    sink = SlowSink()
    hub.add(watcher(sink, 4))
    for _ in range(4):
        put(store, hub, b"a")
    assert sink.revisions == [4, 5]


def test_deletions_carry_key_and_revision_and_the_previous_pair_on_request(store: Store, hub: WatchHub) -> None:
    plain = SlowSink()
    full = SlowSink()
    hub.add(watcher(plain, 2))
    hub.add(watcher(full, 2, prev_kv=True))
    put(store, hub, b"a")
    delete(store, hub, b"a")
    event = full.responses[1].events[0]
    assert (event.type, event.kv.key, event.kv.mod_revision, event.kv.value) == (1, b"a", 3, b"")
    assert event.prev_kv.value == b"v"
    assert not full.responses[0].events[0].HasField("prev_kv")
    assert not plain.responses[1].events[0].HasField("prev_kv")


@pytest.mark.parametrize(("unwanted", "seen"), [([0], [3]), ([1], [2]), ([0, 1], [])])
def test_filters_drop_events_and_empty_responses(
    unwanted: list[int], seen: list[int], store: Store, hub: WatchHub
) -> None:
    sink = SlowSink()
    hub.add(watcher(sink, 2, filters=unwanted))
    put(store, hub, b"a")
    delete(store, hub, b"a")
    assert sink.revisions == seen
    assert all(response.events for response in sink.responses)


def test_a_watch_from_a_compacted_revision_is_cancelled(store: Store, hub: WatchHub) -> None:
    for _ in range(5):
        put(store, hub, b"a")
    store.compact(4)
    sink = SlowSink()
    hub.add(watcher(sink, 3))
    hub.catch_up(sink.lagging.pop())
    assert (sink.compact_revision, sink.responses) == (4, [])
    at_compaction = SlowSink()
    hub.add(watcher(at_compaction, 4))
    hub.catch_up(at_compaction.lagging.pop())
    assert at_compaction.revisions == [4, 5, 6]


@pytest.mark.parametrize("seed", range(30))
def test_a_slow_watcher_misses_and_repeats_nothing(seed: int, store: Store, hub: WatchHub) -> None:
    rng = random.Random(seed)
    sink = SlowSink(room=1)
    quick = SlowSink()
    hub.add(watcher(sink, 2, range_end=b"c"))
    hub.add(watcher(quick, 2, range_end=b"c"))
    for _ in range(200):
        if rng.random() < 0.7:
            put(store, hub, *rng.sample([b"a", b"b", b"x"], rng.randint(1, 3)))
        if rng.random() < 0.2:
            sink.room = rng.randint(1, 3)
        if sink.lagging and not sink.full():
            hub.catch_up(sink.lagging.pop())
        if rng.random() < 0.05:
            store.backend.write(store.backend.take_checkpoint())
            store.backend.finish_checkpoint()
    sink.room = 1000
    while sink.lagging:
        hub.catch_up(sink.lagging.pop())
    assert [event for r in sink.responses for event in r.events] == [e for r in quick.responses for e in r.events]


def test_a_long_history_is_replayed_in_steps(store: Store, hub: WatchHub) -> None:
    for _ in range(2500):
        put(store, hub, b"a")
    sink = SlowSink()
    hub.add(watcher(sink, 2))
    steps = 0
    while sink.lagging:
        hub.catch_up(sink.lagging.pop())
        steps += 1
    assert (steps, sink.revisions) == (10, list(range(2, 2502)))


def test_replaying_a_rarely_written_key_does_not_scan_the_whole_history(
    store: Store, hub: WatchHub, monkeypatch: pytest.MonkeyPatch
) -> None:
    for key in (b"a", *[b"b"] * 5, b"a"):
        put(store, hub, key)
    monkeypatch.setattr(store.backend, "history", None)
    sink = SlowSink()
    hub.add(watcher(sink, 2))
    hub.catch_up(sink.lagging.pop())
    assert (sink.revisions, sink.lagging) == ([2, 8], [])


def test_a_removed_watcher_receives_no_more_events(store: Store, hub: WatchHub) -> None:
    sink = SlowSink()
    one = watcher(sink, 2)
    hub.add(one)
    hub.remove(one)
    put(store, hub, b"a")
    assert sink.responses == []


def test_an_empty_range_is_recognized() -> None:
    assert is_empty_range(WatchCreateRequest(key=b"b", range_end=b"a"))
    assert is_empty_range(WatchCreateRequest(key=b"b", range_end=b"b"))
    assert not is_empty_range(WatchCreateRequest(key=b"b", range_end=b"\0"))
    assert not is_empty_range(WatchCreateRequest(key=b"b"))


class Reader:
    """A client that reads no response until ``reads`` is set."""

    def __init__(self) -> None:
        self.answered = asyncio.Event()
        self.reads = asyncio.Event()
        self.answers = 0

    async def write(self, message: bytes) -> None:
        self.answered.set()
        await self.reads.wait()
        self.answers += 1


async def test_no_more_requests_are_read_from_a_client_that_reads_no_responses(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(service, "WATCH_OUTBOX_BYTES_MAX", 1000)
    sent = 0
    all_sent = asyncio.Event()

    async def ask() -> AsyncIterator[WatchRequest]:
        nonlocal sent
        for _ in range(1000):
            sent += 1
            yield WatchRequest(create_request=WatchCreateRequest(key=b"b", range_end=b"a"))  # gets a long refusal
        all_sent.set()

    async with open_member(Config(tmp_path)) as member:
        client = Reader()
        stream = asyncio.create_task(service.WatchStream(member).serve(ask(), client))
        await client.answered.wait()
        assert sent < 100
        client.reads.set()
        await all_sent.wait()
        stream.cancel()
    assert client.answers > 900


async def test_only_one_lagging_watcher_replays_history_per_loop_iteration(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    turn = 0
    replayed_in: list[int] = []
    all_replayed = asyncio.Event()

    async def count_turns() -> None:
        nonlocal turn
        while not all_replayed.is_set():
            turn += 1
            await asyncio.sleep(0)

    async def ask() -> AsyncIterator[WatchRequest]:
        yield WatchRequest(create_request=WatchCreateRequest(key=b"a", start_revision=1))
        await all_replayed.wait()

    def note(_: Watcher) -> None:
        replayed_in.append(turn)
        if len(replayed_in) == 5:
            all_replayed.set()

    async with open_member(Config(tmp_path)) as member:
        monkeypatch.setattr(member.watches, "catch_up", note)
        client = Reader()
        client.reads.set()
        streams = [asyncio.create_task(service.WatchStream(member).serve(ask(), client)) for _ in range(5)]
        await count_turns()
        for stream in streams:
            stream.cancel()
    assert len(set(replayed_in)) == 5
