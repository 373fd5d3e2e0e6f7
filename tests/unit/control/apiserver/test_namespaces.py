"""The deletion of several namespaces."""

import asyncio
from typing import Any

import pytest

from control.apiserver.background import namespace_deletion
from control.client import Client, errors
from protos.k8s.core_v1_pb2 import Namespace


@pytest.fixture
def store_kind() -> str:
    return "raftstore"


async def test_a_namespace_does_not_wait_for_another_that_takes_long(
    store: Any, make_server: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    begun, may_end, empty = asyncio.Event(), asyncio.Event(), namespace_deletion._empty

    async def slowly(registry: Any, namespace: Namespace) -> None:
        if namespace.metadata.name == "a":
            begun.set()
            await may_end.wait()
        await empty(registry, namespace)

    monkeypatch.setattr(namespace_deletion, "_empty", slowly)
    server = make_server(store.url)
    await server.start()
    async with Client(server.address) as client:
        for name in ("a", "b"):
            await client.create(Namespace(metadata={"name": name}))
        await client.delete(Namespace, "a")
        await begun.wait()
        await client.delete(Namespace, "b")
        await _gone(client, "b")
        may_end.set()
        await _gone(client, "a")
    await server.stop()


async def _gone(client: Client, name: str) -> None:
    async with asyncio.timeout(20):
        while True:
            try:
                await client.get(Namespace, name)
            except errors.NotFound:
                return
            await asyncio.sleep(0.02)
