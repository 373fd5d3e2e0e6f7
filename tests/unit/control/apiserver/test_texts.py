"""JSON texts of stored objects: made once per version, and never those of another version."""

import asyncio
import json
from typing import Any

import pytest

from control.api.codec import from_envelope, to_json
from control.api.kinds import by_name
from control.apiserver.objects.reader import Event, Listing
from control.apiserver.rest.json_cache import STORED, JsonCache
from control.apiserver.rest.negotiation import PROTOBUF, Form
from control.apiserver.rest.responses import STEP, list_response
from control.apiserver.rest.tables import partial
from control.apiserver.rest.watch import Renderer
from control.apiserver.store.cache import Change
from protos.k8s.core_v1_pb2 import ConfigMap, Node, Pod


def pod(version: str, uid: str = "u", **labels: str) -> Any:
    obj = Pod()
    obj.metadata.name, obj.metadata.uid, obj.metadata.resourceVersion = "web", uid, version
    obj.metadata.labels.update(labels)
    return obj


def test_a_text_is_that_of_the_object() -> None:
    texts, web = JsonCache(), pod("7", app="wéb")
    assert json.loads(texts.whole(web)) == to_json(web)
    listed = {name: value for name, value in to_json(web).items() if name not in ("apiVersion", "kind")}
    assert json.loads(texts.of(web)) == listed


def test_each_version_is_encoded_once() -> None:
    texts = JsonCache()
    first, second = texts.of(pod("7")), texts.of(pod("8", a="b"))
    assert texts.of(pod("8", a="b")) is second
    assert texts.of(pod("7")) == first != second


def test_kinds_share_no_texts_and_objects_without_identity_have_none() -> None:
    texts, node = JsonCache(), Node()
    node.metadata.uid, node.metadata.resourceVersion = "u", "7"
    assert texts.of(node) != texts.of(pod("7"))
    assert texts.of(pod("7", uid="")) != texts.of(pod("7", uid="", a="b"))
    assert texts.of(pod("", a="b")) != texts.of(pod(""))


def test_the_cache_of_texts_is_limited() -> None:
    size = len(JsonCache().of(pod("7")))
    texts = JsonCache(bytes_max=size * 2)
    one = texts.of(pod("7", uid="1"))
    assert texts.of(pod("7", uid="1")) is one
    texts.of(pod("7", uid="2"))
    assert texts.of(pod("7", uid="1")) is one
    texts.of(pod("7", uid="3"))
    assert texts.of(pod("7", uid="1")) is not one


async def test_an_object_that_leaves_a_selection_is_read_as_it_is_now() -> None:
    before, now = pod("7", app="web"), pod("8", app="other")
    event = Event("DELETED", 8, Change("/registry/pods/default/web", 8, now, before))
    metadata = json.loads(await Renderer(by_name("pods"), Form(), "").render(event))["object"]["metadata"]
    assert (metadata["resourceVersion"], metadata["labels"]) == ("8", {"app": "web"})
    assert json.loads(STORED.whole(now)) == to_json(now)


@pytest.mark.parametrize("form", [Form(), Form(transform="Table"), Form(encoding=PROTOBUF)])
async def test_others_get_turns_while_a_long_list_is_made(form: Form, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("knarr.offload.LOOP_CPU_S", 1e-5)
    kind, turns = by_name("configmaps"), 0
    items = [ConfigMap(metadata={"name": f"c{number}", "uid": str(number)}) for number in range(5 * STEP)]

    async def others() -> None:
        nonlocal turns
        while True:
            turns += 1
            await asyncio.sleep(0)

    waiting = asyncio.create_task(others())
    body = (await list_response(kind, Listing(items, 7, "next", 3), form, "", JsonCache())).body
    waiting.cancel()
    assert turns >= 4 and isinstance(body, bytes)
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
