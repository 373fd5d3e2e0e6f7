"""The JSON cache: each version of an object is encoded once, and never served for another version."""

import asyncio
import json
from typing import Any

import pytest

from knarr.control.api.codec import from_envelope, to_json
from knarr.control.api.kinds import by_name
from knarr.control.apiserver.objects.reader import Event, Listing
from knarr.control.apiserver.rest.json_cache import STORED, JsonCache
from knarr.control.apiserver.rest.negotiation import PROTOBUF, Form
from knarr.control.apiserver.rest.responses import STEP, list_response
from knarr.control.apiserver.rest.tables import partial
from knarr.control.apiserver.rest.watch import Renderer
from knarr.control.apiserver.store.cache import Change
from knarr.control.apiserver.store.storage import Stored
from knarr.protos.k8s.core_v1_pb2 import ConfigMap, Node, Pod


def pod(version: str, uid: str = "u", **labels: str) -> Any:
    obj = Pod()
    obj.metadata.name = "web"
    obj.metadata.uid = uid
    obj.metadata.resourceVersion = version
    obj.metadata.labels.update(labels)
    return obj


def test_cached_json_matches_the_object() -> None:
    cache = JsonCache()
    web = pod("7", app="wéb")
    assert json.loads(cache.encode_object(web)) == to_json(web)
    listed = {name: value for name, value in to_json(web).items() if name not in ("apiVersion", "kind")}
    assert json.loads(cache.of(web)) == listed


def test_each_version_is_encoded_once() -> None:
    cache = JsonCache()
    first, second = cache.of(pod("7")), cache.of(pod("8", a="b"))
    assert cache.of(pod("8", a="b")) is second
    assert cache.of(pod("7")) == first != second


def test_kinds_share_no_entries_and_objects_without_uid_or_version_are_not_cached() -> None:
    cache = JsonCache()
    node = Node()
    node.metadata.uid = "u"
    node.metadata.resourceVersion = "7"
    assert cache.of(node) != cache.of(pod("7"))
    assert cache.of(pod("7", uid="")) != cache.of(pod("7", uid="", a="b"))
    assert cache.of(pod("", a="b")) != cache.of(pod(""))


def test_the_cache_size_is_bounded() -> None:
    size = len(JsonCache().of(pod("7")))
    cache = JsonCache(bytes_max=size * 2)
    one = cache.of(pod("7", uid="1"))
    assert cache.of(pod("7", uid="1")) is one
    cache.of(pod("7", uid="2"))
    assert cache.of(pod("7", uid="1")) is one
    cache.of(pod("7", uid="3"))
    assert cache.of(pod("7", uid="1")) is not one


async def test_a_synthetic_deleted_event_does_not_poison_the_cache() -> None:
    before = pod("7", app="web")
    now = pod("8", app="other")
    key = "/registry/pods/default/web"
    event = Event("DELETED", 8, Change(key, 8, now and Stored(key, now, 8), Stored(key, before, 7)))
    metadata = json.loads(await Renderer(by_name("pods"), Form(), "").render(event))["object"]["metadata"]
    assert (metadata["resourceVersion"], metadata["labels"]) == ("8", {"app": "web"})
    assert json.loads(STORED.encode_object(now)) == to_json(now)


@pytest.mark.parametrize("form", [Form(), Form(transform="Table"), Form(encoding=PROTOBUF)])
async def test_encoding_a_long_list_yields_to_other_tasks(form: Form, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("knarr.concurrency.offload.LOOP_CPU_S", 1e-5)
    kind = by_name("configmaps")
    ticks = 0
    items = [ConfigMap(metadata={"name": f"c{number}", "uid": str(number)}) for number in range(5 * STEP)]

    async def count_ticks() -> None:
        nonlocal ticks
        while True:
            ticks += 1
            await asyncio.sleep(0)

    ticker = asyncio.create_task(count_ticks())
    body = (await list_response(kind, Listing(items, 7, "next", 3), form, "", JsonCache())).body
    ticker.cancel()
    assert ticks >= 4 and isinstance(body, bytes)
    if form.encoding == PROTOBUF:
        decoded = from_envelope(body)
        assert [*decoded.items] == items
        assert (decoded.metadata.resourceVersion, decoded.metadata.remainingItemCount) == ("7", 3)
    else:
        decoded = json.loads(body)
        assert decoded["metadata"] == {"resourceVersion": "7", "continue": "next", "remainingItemCount": 3}
        parts = [row["object"] for row in decoded["rows"]] if form.transform else decoded["items"]
        assert [part["metadata"] for part in parts] == [to_json(item)["metadata"] for item in items]
        assert not form.transform or parts[0] == partial(items[0])


def test_objects_that_are_no_longer_read_are_dropped(monkeypatch: pytest.MonkeyPatch) -> None:
    cache = JsonCache()
    deleted, other = (Pod(metadata={"uid": uid, "resourceVersion": "1"}) for uid in "ab")
    text = cache.of(deleted)
    assert cache.of(deleted) is text
    monkeypatch.setattr("knarr.control.apiserver.rest.json_cache.CLEAR_S", 0)
    cache.of(other)
    assert cache.of(deleted) is not text
