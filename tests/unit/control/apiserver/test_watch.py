"""Lists and watches: order, gaps, selectors, pages, bookmarks, restarts; on stock etcd and on raftstore."""

import asyncio
from contextlib import aclosing
from typing import Any

import pytest

from knarr.control.api.codec import from_json
from knarr.control.apiserver.rest.responses import status_json
from knarr.control.client import Client, WatchEvent, errors
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.raftstore.client import Client as Etcd

pytestmark = pytest.mark.slow


def config_map(name: str, namespace: str = "default", **labels: str) -> core.ConfigMap:
    meta = {"name": name, "namespace": namespace, "labels": labels}
    return from_json({"apiVersion": "v1", "kind": "ConfigMap", "metadata": meta})


async def take(events: Any, count: int) -> list[WatchEvent[Any]]:
    """The first ``count`` events."""
    taken: list[WatchEvent[Any]] = []
    async with asyncio.timeout(60), aclosing(events) as stream:
        async for event in stream:
            taken.append(event)
            if len(taken) == count:
                break
    return taken


def types_and_names(events: list[WatchEvent[Any]]) -> list[tuple[str, str]]:
    return [(event.type, event.object.metadata.name) for event in events]


async def test_a_watch_delivers_every_change_after_its_version_in_order(client: Client) -> None:
    start = (await client.list(core.ConfigMap)).resource_version
    created = await client.create(config_map("a"))
    created.data["x"] = "1"
    await client.update(created)
    await client.create(config_map("b"))
    await client.delete(core.ConfigMap, "a", namespace="default")
    events = await take(client.watch(core.ConfigMap, resource_version=start), 4)
    assert types_and_names(events) == [("ADDED", "a"), ("MODIFIED", "a"), ("ADDED", "b"), ("DELETED", "a")]
    versions = [int(event.resource_version) for event in events]
    assert versions == sorted(versions) and int(start) < versions[0]
    assert events[3].object.data == {"x": "1"}
    assert events[3].object.metadata.resourceVersion == events[3].resource_version
    middle = await take(client.watch(core.ConfigMap, resource_version=str(versions[1])), 2)
    assert types_and_names(middle) == [("ADDED", "b"), ("DELETED", "a")]


async def test_a_watch_without_a_version_starts_with_the_existing_objects(client: Client) -> None:
    await client.create(config_map("a"))
    await client.create(config_map("b"))
    assert types_and_names(await take(client.watch(core.ConfigMap), 2)) == [("ADDED", "a"), ("ADDED", "b")]
    events = await take(client.watch(core.ConfigMap, send_initial_events=True), 3)
    assert types_and_names(events[:2]) == [("ADDED", "a"), ("ADDED", "b")]
    assert events[2].type == "BOOKMARK" and events[2].initial_events_end


async def test_objects_enter_and_leave_a_selection(client: Client) -> None:
    start = (await client.list(core.ConfigMap)).resource_version
    stored = await client.create(config_map("a", color="red"))
    for color in ("blue", "red", "red"):
        stored.metadata.labels["color"] = color
        stored.data["n"] = stored.data["n"] + "i"
        stored = await client.update(stored)
    events = await take(client.watch(core.ConfigMap, label_selector="color=red", resource_version=start), 4)
    assert [event.type for event in events] == ["ADDED", "DELETED", "ADDED", "MODIFIED"]
    named = client.watch(core.ConfigMap, field_selector="metadata.name=b", resource_version=start)
    watch_task = asyncio.create_task(take(named, 1))
    await client.create(config_map("b"))
    assert types_and_names(await watch_task) == [("ADDED", "b")]


async def test_lists_and_watches_are_scoped_to_their_namespace(client: Client) -> None:
    await client.create(from_json({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "default-2"}}))
    await client.create(config_map("a"))
    await client.create(config_map("b", namespace="default-2"))
    assert [c.metadata.name for c in (await client.list(core.ConfigMap, namespace="default")).items] == ["a"]
    assert len((await client.list(core.ConfigMap)).items) == 2
    assert types_and_names(await take(client.watch(core.ConfigMap, namespace="default-2"), 1)) == [("ADDED", "b")]


async def test_pages_are_pinned_to_the_first_ones_version(client: Client) -> None:
    for index in range(7):
        await client.create(config_map(f"c{index}", parity="odd" if index % 2 else "even"))
    page = await client.list(core.ConfigMap, namespace="default", limit=3)
    assert [c.metadata.name for c in page.items] == ["c0", "c1", "c2"] and page.remaining_item_count == 4
    await client.delete(core.ConfigMap, "c4", namespace="default")
    await client.create(config_map("c33"))
    rest = await client.list(core.ConfigMap, namespace="default", limit=3, continue_token=page.continue_token)
    assert [c.metadata.name for c in rest.items] == ["c3", "c4", "c5"]
    last = await client.list(core.ConfigMap, namespace="default", limit=3, continue_token=rest.continue_token)
    assert [c.metadata.name for c in last.items] == ["c6"] and not last.continue_token
    assert page.resource_version == rest.resource_version == last.resource_version
    odd = await client.list(core.ConfigMap, label_selector="parity in (odd)", limit=2)
    more = await client.list(
        core.ConfigMap, label_selector="parity in (odd)", limit=2, continue_token=odd.continue_token
    )
    assert [c.metadata.name for c in [*odd.items, *more.items]] == ["c1", "c3", "c5"]


async def test_a_list_can_continue_inconsistently_after_its_revision_is_compacted(
    client: Client, server: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("knarr.control.apiserver.store.cache.Cache.items_at", lambda *_: None)
    for index in range(4):
        await client.create(config_map(f"c{index}"))
    page = await client.list(core.ConfigMap, namespace="default", limit=2)
    await client.delete(core.ConfigMap, "c2", namespace="default")
    async with Etcd([server.store_url]) as store:
        await store.compact(int((await client.list(core.ConfigMap)).resource_version))
    with pytest.raises(errors.Expired, match="too old for a consistent list") as caught:
        await client.list(core.ConfigMap, namespace="default", limit=1, continue_token=page.continue_token)
    token = caught.value.continue_token
    assert status_json(caught.value)["metadata"] == {"continue": token}
    rest = await client.list(core.ConfigMap, namespace="default", limit=1, continue_token=token)
    assert [c.metadata.name for c in rest.items] == ["c3"] and int(rest.resource_version) > int(page.resource_version)


async def test_a_list_sees_every_acknowledged_write(client: Client) -> None:
    for index in range(20):
        await client.create(config_map(f"c{index}"))
        assert len((await client.list(core.ConfigMap)).items) == index + 1


async def test_versions_too_old_and_too_new_are_reported(client: Client, server: Any, make_server: Any) -> None:
    async with Etcd([server.store_url]) as store:
        await store.compact(int((await client.list(core.ConfigMap)).resource_version))
    other = make_server(server.store_url)
    await other.start()
    async with Client(other.address) as new_client:
        with pytest.raises(errors.Expired, match=r"too old resource version: 2 .*list again"):
            await take(new_client.watch(core.ConfigMap, resource_version="2"), 1)
    await other.stop()
    with pytest.raises(errors.Timeout, match="Too large resource version: 999999"):
        await client.list(core.ConfigMap, resource_version="999999")
    with pytest.raises(errors.BadRequest, match=r'invalid resource version: .* parsing "x"'):
        await take(client.watch(core.ConfigMap, resource_version="x"), 1)


async def test_a_watch_closes_after_its_timeout(client: Client) -> None:
    async with asyncio.timeout(60):
        events = [event async for event in client.watch(core.ConfigMap, timeout_seconds=1)]
    assert events == []


async def test_a_restarted_server_keeps_all_objects_and_resumes_watches(
    client: Client, server: Any, make_server: Any
) -> None:
    created = await client.create(config_map("a"))
    before = await client.list(core.ConfigMap)
    await server.stop()
    other = make_server(server.store_url)
    await other.start()
    async with Client(other.address) as new_client:
        assert (await new_client.list(core.ConfigMap)).items == before.items
        watch_task = asyncio.create_task(
            take(new_client.watch(core.ConfigMap, resource_version=before.resource_version), 1)
        )
        await new_client.create(config_map("b"))
        assert types_and_names(await watch_task) == [("ADDED", "b")]
        since = str(int(created.metadata.resourceVersion) - 1)
        assert types_and_names(await take(new_client.watch(core.ConfigMap, resource_version=since), 2)) == [
            ("ADDED", "a"),
            ("ADDED", "b"),
        ]
    await other.stop()


async def test_a_watch_survives_a_store_restart(client: Client, store: Any) -> None:
    await client.create(config_map("a"))
    start = (await client.list(core.ConfigMap)).resource_version
    watch_task = asyncio.create_task(take(client.watch(core.ConfigMap, resource_version=start), 1))
    store.stop()
    store.start()
    async with asyncio.timeout(60):
        while True:
            try:
                await client.create(config_map("b"))
                break
            except errors.Unavailable, errors.Timeout:
                continue
            except errors.AlreadyExists:
                break
    assert types_and_names(await watch_task) == [("ADDED", "b")]


async def test_a_watch_can_resume_between_events_of_one_revision(client: Client, server: Any) -> None:
    created = [await client.create(config_map(name)) for name in "abc"]
    since = created[-1].metadata.resourceVersion
    async with Etcd([server.store_url]) as store:
        [stored] = (await store.range(b"/registry/configmaps/default/c")).kvs
        assert str(stored.mod_revision) == since
        await store.delete_range(b"/registry/configmaps/", b"/registry/configmaps0")
    events = await take(client.watch(core.ConfigMap, "default", resource_version=since), 3)
    assert types_and_names(events) == [("DELETED", name) for name in "abc"]
    deletion_version = events[-1].object.metadata.resourceVersion
    assert [event.resource_version for event in events] == [since, since, deletion_version]
