"""What a StorageVersionMigration changes in the store."""

import json

import pytest
from support.memory_client import fill
from support.waiting import until_async

from knarr.control.api import errors, meta
from knarr.control.api.codec import from_json
from knarr.control.api.custom.definitions import kinds_of
from knarr.control.api.kinds import define
from knarr.control.client import Client
from knarr.control.controllers.cleanup import storage_migration
from knarr.control.controllers.controller import Environment
from knarr.ctl.local.state.encryption import write_encryption
from knarr.protos.k8s.apiextensions_v1_pb2 import CustomResourceDefinition
from knarr.protos.k8s.core_v1_pb2 import Secret
from knarr.protos.k8s.storagemigration_v1_pb2 import StorageVersionMigration
from knarr.raftstore.client import Client as Etcd
from knarr.raftstore.client import prefix_end

NAME = "hats.example.com"


async def migrate(client, resource, *definitions, age_s=0):
    """Create a migration, sync it once, and return its true conditions. ``definitions`` are in the cache."""
    plural, _, group = resource.partition(".")
    spec = {"resource": {"group": group, "resource": plural}}
    migration = await client.create(StorageVersionMigration(metadata={"generateName": "m"}, spec=spec))
    env = Environment(client, now=lambda: migration.metadata.creationTimestamp.seconds + age_s)
    controller = storage_migration.MigrationController(env)
    fill(env.informer(StorageVersionMigration), migration)
    fill(env.informer(CustomResourceDefinition), *definitions)
    await controller.sync(migration.metadata.name)
    status = (await client.get(StorageVersionMigration, migration.metadata.name)).status
    return [condition.type for condition in status.conditions if condition.status == "True"]


async def stored(store, prefix):
    async with Etcd([store.url]) as etcd:
        return [kv.value for kv in (await etcd.range(prefix, prefix_end(prefix))).kvs]


async def store_in(client, version):
    definition = await client.get(CustomResourceDefinition, NAME)
    for item in definition.spec.versions:
        item.storage = item.name == version
    return await client.update(definition)


@pytest.fixture
async def definition(client):
    """A definition that has switched its storage to v2 after three objects were stored in v1."""
    schema = {"openAPIV3Schema": {"type": "object"}}
    versions = [{"name": name, "served": True, "storage": name == "v1", "schema": schema} for name in ("v1", "v2")]
    spec = {
        "group": "example.com",
        "scope": "Namespaced",
        "names": {"plural": "hats", "kind": "Hat"},
        "versions": versions,
    }
    await client.create(from_json({"metadata": {"name": NAME}, "spec": spec}, CustomResourceDefinition))

    async def established():
        return kinds_of(await client.get(CustomResourceDefinition, NAME))

    kinds = await until_async(established)
    define(NAME, kinds)
    for name in "abc":
        await client.create(from_json({"metadata": {"name": name, "namespace": "default"}}, kinds[0].message))
    yield await store_in(client, "v2")
    define(NAME, ())


async def test_custom_objects_move_to_the_storage_version(client, store, definition, monkeypatch):
    async def versions():
        return [json.loads(value)["apiVersion"] for value in await stored(store, b"/registry/example.com/hats/")]

    monkeypatch.setattr(storage_migration, "PAGE", 2)
    assert await versions() == ["example.com/v1"] * 3
    assert await migrate(client, NAME, definition) == ["Succeeded"]
    assert await versions() == ["example.com/v2"] * 3
    status = (await client.get(CustomResourceDefinition, NAME)).status
    assert status.storedVersions == ["v2"] and meta.condition_is(status.conditions, "StorageMigrating", "False")


async def test_no_version_is_forgotten_if_objects_may_still_use_it(client, definition, monkeypatch):
    async def refuse(*args, **options):
        raise errors.Forbidden("a webhook says no")

    monkeypatch.setattr(client, "patch", refuse)
    assert await migrate(client, NAME, definition) == ["Failed"]
    definition = await client.get(CustomResourceDefinition, NAME)
    assert definition.status.storedVersions == ["v1", "v2"]
    monkeypatch.setattr(client, "patch", lambda *args, **options: store_in(client, "v1"))
    with pytest.raises(errors.Conflict):
        await migrate(client, NAME, definition)
    assert (await client.get(CustomResourceDefinition, NAME)).status.storedVersions == ["v1", "v2"]


async def test_secrets_get_the_current_encryption(client, server, store, make_server, tmp_path):
    await client.create(Secret(metadata={"name": "login", "namespace": "default"}, data={"p": b"swordfish"}))
    await server.stop()
    write_encryption(tmp_path / "keys", True)
    encrypting = make_server(store.url, encryption=tmp_path / "keys")
    await encrypting.start()
    try:
        async with Client(encrypting.address) as other:
            assert b"swordfish" in b"".join(await stored(store, b"/registry/secrets/"))
            assert await migrate(other, "secrets") == ["Succeeded"]
            assert b"swordfish" not in b"".join(await stored(store, b"/registry/secrets/"))
            assert (await other.get(Secret, "login", "default")).data["p"] == b"swordfish"
    finally:
        await encrypting.stop()


async def test_an_unknown_resource_fails_after_a_minute(client):
    assert await migrate(client, "gloves.example.com") == []
    assert await migrate(client, "gloves.example.com", age_s=60) == ["Failed"]
