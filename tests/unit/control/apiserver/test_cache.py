"""The watch cache: cursors, expiry of old revisions, and shutdown."""

import asyncio
import time
from collections import Counter
from functools import partial
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.waiting import until_async

from knarr.control.api.errors import Expired, Unavailable
from knarr.control.apiserver.store.cache import RETENTION_S, Cache, Change
from knarr.control.apiserver.store.storage import Stored
from knarr.protos.k8s import core_v1_pb2 as core


def item(name: str, revision: int) -> Stored:
    obj = core.ConfigMap()
    obj.metadata.name, obj.metadata.resourceVersion = name, str(revision)
    return Stored(f"/registry/configmaps/default/{name}", obj, revision)


def feed(cache: Cache, *revisions: int) -> None:
    for revision in revisions:
        cache.put(item(f"c{revision % 3}", revision))
        cache.advance(revision)


def test_a_cursor_returns_every_change_after_its_revision_once() -> None:
    cache = Cache(size=8)
    cache.reset([item("c0", 3)], 5)
    feed(cache, 6, 7)
    cursor = cache.cursor(6)
    assert [change.revision for change in cursor.take()] == [7] and cursor.take() == []
    feed(cache, 8)
    cache.remove("/registry/configmaps/default/c0", 9)
    changes = cursor.take()
    assert [(c.revision, c.now is None) for c in changes] == [(8, False), (9, True)]
    assert changes[1].last().metadata.resourceVersion == "9"
    assert [i.key[-2:] for i in cache.items("/registry/configmaps/default/")] == ["c1", "c2"]


def test_a_cursor_at_a_future_revision_skips_earlier_changes() -> None:
    cache = Cache()
    cache.reset([], 5)
    cursor = cache.cursor(7)
    feed(cache, 6, 7, 8)
    assert [change.revision for change in cursor.take()] == [8]


def test_revisions_older_than_the_ring_buffer_are_expired() -> None:
    cache = Cache(size=4)
    cache.reset([], 10)
    with pytest.raises(Expired, match=r"too old resource version: 9 \(10\)"):
        cache.cursor(9)
    slow = cache.cursor(10)
    feed(cache, *range(11, 17))
    assert cache.floor == 12
    with pytest.raises(Expired):
        cache.cursor(11)
    assert [change.revision for change in cache.cursor(12).take()] == [13, 14, 15, 16]
    with pytest.raises(Expired):
        slow.take()


async def test_watchers_see_changes_resets_and_shutdown() -> None:
    cache = Cache()
    cache.reset([], 1)
    cursor = cache.cursor(1)
    await cursor.wait(0.01)
    assert not cursor.behind
    feed(cache, 2)
    await cursor.wait(10)
    assert cursor.behind and len(cursor.take()) == 1
    cache.reset([], 9)
    with pytest.raises(Expired):
        cursor.take()
    cache.close(lambda: Unavailable("stopping"))
    with pytest.raises(Unavailable):
        cache.cursor(9).take()


def test_old_changes_are_evicted_down_to_a_minimum(monkeypatch: pytest.MonkeyPatch) -> None:
    cache = Cache()
    cache.reset([], 0)
    feed(cache, *range(1, 601))
    assert cache.floor == 0
    later = time.monotonic() + RETENTION_S + 1
    monkeypatch.setattr("knarr.control.apiserver.store.cache.Change", partial(Change, at=later))
    feed(cache, 601)
    assert cache.floor == 344


@given(st.lists(st.tuples(st.sampled_from("abcd"), st.booleans()), max_size=20), st.integers(2, 8))
def test_lists_at_past_revisions_match_the_history(steps: list[tuple[str, bool]], size: int) -> None:
    cache = Cache(size=size)
    revision = 1
    current: dict[str, int] = {}
    history = {revision: current}
    cache.reset([], revision)
    for name, exists in steps:
        if not exists and name not in current:
            continue
        revision += 1
        current = (
            {**current, name: revision}
            if exists
            else {key: modified for key, modified in current.items() if key != name}
        )
        history[revision] = current
        if exists:
            cache.put(item(name, revision))
        else:
            cache.remove(item(name, 0).key, revision)
        cache.advance(revision)
    prefix = "/registry/configmaps/default/"
    for past_revision, snapshot in history.items():
        items = cache.items_at(prefix, f"{prefix}b", past_revision)
        if past_revision < cache.floor:
            assert items is None
        else:
            assert items is not None
            assert [(stored.key[-1], stored.revision) for stored in items] == sorted(
                snapshot.items() - {("a", snapshot.get("a"))}
            )
            assert cache.count_at(prefix, f"{prefix}b", past_revision) == len(items)
            assert cache.items_at(prefix, f"{prefix}b", past_revision, 1) == items[:1]
    assert cache.items_at(prefix, "", revision + 1) is None


@given(st.lists(st.tuples(st.sampled_from("abcd"), st.booleans()), max_size=20))
def test_a_tally_follows_every_change(steps: list[tuple[str, bool]]) -> None:
    def measure(obj: Any) -> list[tuple[int, int]]:
        return [(int(obj.metadata.resourceVersion) % 3, 2)]

    cache = Cache()
    for revision, (name, exists) in enumerate(steps, 1):
        if exists:
            cache.put(item(name, revision))
        else:
            cache.remove(item(name, 0).key, revision)
        expected = Counter(stored.revision % 3 for stored in cache.items("") for _ in range(2))
        assert cache.tally(measure) == cache.tally(measure, "/registry/configmaps/default/") == expected
        assert not cache.tally(measure, "/registry/configmaps/other/")


def test_a_watcher_may_lag_by_as_many_changes_as_there_are_objects() -> None:
    cache = Cache(size=4)
    cache.reset([item(f"c{number}", number) for number in range(1, 11)], 10)
    slow = cache.cursor(10)
    feed(cache, *range(11, 21))
    assert len(slow.take()) == 10
    feed(cache, *range(21, 40))
    with pytest.raises(Expired):
        slow.take()


def pod_item(name: str, node: str, revision: int) -> Stored:
    pod = core.Pod(metadata={"name": name, "resourceVersion": str(revision)}, spec={"nodeName": node})
    return Stored(f"/registry/pods/default/{name}", pod, revision)


async def test_a_watcher_of_a_node_sleeps_while_other_nodes_change() -> None:
    cache = Cache(size=8)
    cache.reset([], 1)
    cursor, wakes, seen = cache.cursor(1, "spec.nodeName=a"), 0, list[int]()

    async def watch() -> None:
        nonlocal wakes
        while True:
            seen.extend(change.revision for change in cursor.take() if "a" in _nodes(change))
            await cursor.wait(60)
            wakes += 1

    watch_task = asyncio.create_task(watch())
    for revision in range(2, 102):
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        cache.put(pod_item(f"p{revision % 5}", "a" if revision % 25 == 0 else "b", revision))
        cache.advance(revision)
    await until_async(lambda: 100 in seen)
    # Pods that enter or leave the node. Most of the other changes have long been evicted from the ring buffer.
    assert seen == [25, 30, 50, 55, 75, 80, 100] and wakes == len(seen)

    quiet = cache.cursor(101, "spec.nodeName=c")
    assert quiet.take() == []
    waiting = asyncio.create_task(quiet.wait(0.05))
    await asyncio.sleep(0)
    cache.put(pod_item("p1", "b", 102))
    cache.advance(102)
    await waiting
    assert not quiet.behind
    cache.reset([], 200)
    with pytest.raises(Expired):
        await watch_task
    assert not cache._topic_events


def _nodes(change: Change) -> set[str]:
    return {pod.spec.nodeName for pod in (change.before, change.now) if pod is not None}
