"""What the deletion of a namespace reaches, and that namespaces are deleted concurrently."""

import asyncio
from typing import Any
from unittest.mock import AsyncMock

import pytest
from support.waiting import until_async

from knarr.control.api import errors
from knarr.control.apiserver.background import namespace_deletion
from knarr.control.client import Client
from knarr.protos.k8s.core_v1_pb2 import ConfigMap, Namespace
from knarr.protos.k8s.rbac_v1_pb2 import ClusterRole


@pytest.fixture
def store_kind() -> str:
    return "raftstore"


async def test_a_slow_namespace_deletion_does_not_block_another(
    store: Any, make_server: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    started = asyncio.Event()
    release = asyncio.Event()
    empty = namespace_deletion._empty

    async def blocking_empty(registry: Any, namespace: Namespace) -> None:
        if namespace.metadata.name == "a":
            started.set()
            await release.wait()
        await empty(registry, namespace)

    monkeypatch.setattr(namespace_deletion, "_empty", blocking_empty)
    server = make_server(store.url)
    await server.start()
    async with Client(server.address) as client:
        for name in ("a", "b"):
            await client.create(Namespace(metadata={"name": name}))
        await client.delete(Namespace, "a")
        await started.wait()
        await client.delete(Namespace, "b")
        await _wait_until_deleted(client, "b")
        release.set()
        await _wait_until_deleted(client, "a")
    await server.stop()


async def test_a_new_namespace_with_the_name_of_a_deleted_one_keeps_its_objects(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    rounds = []
    empty = namespace_deletion._empty

    async def empty_and_recreate(registry: Any, namespace: Namespace) -> None:
        await empty(registry, namespace)
        if not rounds:
            if (await client.list(Namespace, field_selector="metadata.name=a")).items:
                return  # the old namespace needs another round
            await client.create(Namespace(metadata={"name": "a"}))
            await client.create(ConfigMap(metadata={"name": "data", "namespace": "a"}))
        rounds.append(asyncio.current_task())

    monkeypatch.setattr(namespace_deletion, "_empty", empty_and_recreate)
    await client.create(Namespace(metadata={"name": "a"}))
    await client.delete(Namespace, "a")
    await until_async(lambda: rounds and (rounds[0].done() or rounds[1:]), "the deletion to end or to continue")
    assert await client.get(ConfigMap, "data", "a")


async def test_only_the_objects_in_the_deleted_namespace_are_deleted(client: Client) -> None:
    await client.create(ClusterRole(metadata={"name": "a"}))
    for name in ("a", "ab"):
        await client.create(Namespace(metadata={"name": name}))
        await client.create(ConfigMap(metadata={"name": "data", "namespace": name}))
    await client.delete(Namespace, "a")
    await _wait_until_deleted(client, "a")
    remaining = await client.list(ConfigMap, field_selector="metadata.name=data")
    assert [obj.metadata.namespace for obj in remaining.items] == ["ab"]
    assert await client.get(ClusterRole, "a")


def test_an_empty_namespace_reports_no_failure() -> None:
    assert {status for _, status, _, _ in namespace_deletion.RemainingContent().conditions()} == {"False"}


async def _wait_until_deleted(client: Client, name: str) -> None:
    async def is_deleted() -> bool:
        return not (await client.list(Namespace, field_selector=f"metadata.name={name}")).items

    await until_async(is_deleted, f"the deletion of namespace {name}")


@pytest.mark.parametrize("current", [errors.NotFound("gone"), Namespace(metadata={"name": "a", "uid": "new"})])
async def test_the_deletion_of_a_namespace_does_not_continue_in_its_successor(current) -> None:
    old = Namespace(metadata={"name": "a", "uid": "old", "deletionTimestamp": {"seconds": 1}})
    assert [key for key, _ in namespace_deletion._terminating(old)] == [("a", "old")]
    assert not await namespace_deletion._still_exists(AsyncMock(get=AsyncMock(side_effect=[current])), old)
