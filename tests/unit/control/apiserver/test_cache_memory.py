"""The watch cache keeps few past versions, serializes them and events, and returns the same objects as before."""

from functools import partial
from typing import Any

import pytest

from knarr.control.apiserver.objects.reader import BOOKMARK_S
from knarr.control.apiserver.store.cache import Cache, Change, pack
from knarr.control.apiserver.store.storage import Stored
from knarr.protos.k8s.core_v1_pb2 import Event, Pod

KEY = "/registry/things/default/a"


@pytest.mark.parametrize("cls", [Pod, Event])
def test_a_watch_resumes_from_serialized_versions(cls: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("knarr.control.apiserver.store.cache.SHRINK_AFTER_S", 0)
    cache = Cache()
    versions = [cls(metadata={"name": "a", "resourceVersion": version}) for version in "123"]
    for revision, obj in enumerate(versions, 1):
        cache.put(Stored(KEY, obj, revision))
        cache.advance(revision)
    assert cache.get(KEY) == versions[2] and (cache.get(KEY) is versions[2]) == (cls is Pod)
    cache.remove(KEY, 4)
    changes = cache.cursor(0).take()
    assert [change.before for change in changes] == [None, *versions]
    for change, obj in zip(changes, versions, strict=False):
        assert change.now == obj and change.now is not obj
        assert change.packed(False) == pack(obj) and change.packed(False) is not change.packed(False)
    assert changes[3].last().metadata.resourceVersion == "4"
    assert [item.obj for item in cache.items_at(KEY, "", 2)] == [versions[1]]


def test_the_history_of_one_rollout_per_second_levels_off(monkeypatch: pytest.MonkeyPatch) -> None:
    cache = Cache()
    changes_per_rollout = 10
    kept = []
    for second in range(150):
        monkeypatch.setattr("knarr.control.apiserver.store.cache.Change", partial(Change, at=second))
        for _ in range(changes_per_rollout):
            cache.put(Stored(KEY, Pod(), cache.revision + 1))
            cache.advance(cache.revision + 1)
        kept.append(cache.revision - cache.floor)
    assert kept[-1] == kept[80]
    missed = int(2 * BOOKMARK_S) * changes_per_rollout  # by a watcher that has lost one bookmark
    assert len(cache.cursor(cache.revision - missed).take()) == missed


def test_a_tally_forgets_an_object_that_was_converted_and_deleted() -> None:
    def names(obj: Any) -> list[tuple[str, int]]:
        return [(obj.metadata.name, 1)]

    cache = Cache()
    obj = Pod(metadata={"name": "stored"})
    cache.reset([Stored(KEY, obj, 1), Stored(f"{KEY}2", Pod(metadata={"name": "other"}), 1)], 1)
    assert {*cache.tally(names)} == {"stored", "other"}
    cache.exchange(KEY, obj, Pod(metadata={"name": "converted"}))
    cache.remove(KEY, 2)
    assert {*cache.tally(names)} == {"other"}
