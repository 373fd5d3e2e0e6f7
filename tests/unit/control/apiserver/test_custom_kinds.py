"""Custom kinds over gRPC: defined, used, changed and deleted while the server runs."""

import asyncio
from collections.abc import Iterator
from contextlib import aclosing
from typing import Any

import pytest

from knarr.control.api import kinds
from knarr.control.api.codec import from_json, to_json
from knarr.control.api.kinds import by_kind, by_name
from knarr.control.api.serialization.custom_objects import set_content
from knarr.control.apiserver.store.feed import Feed
from knarr.control.client import Client, errors
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import rbac_v1_pb2 as rbac
from knarr.protos.k8s.apiextensions_v1_pb2 import CustomResourceDefinition
from knarr.raftstore.client import Client as Etcd

pytestmark = pytest.mark.slow

SPEC = {
    "type": "object",
    "required": ["cronSpec"],
    "properties": {
        "cronSpec": {"type": "string"},
        "image": {"type": "string", "default": "busybox"},
        "replicas": {"type": "integer"},
    },
}
STATUS = {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
NAME = "crontabs.stable.example.com"


@pytest.fixture
def store_kind() -> str:
    return "raftstore"


def version(name: str = "v1", storage: bool = True, **spec: Any) -> dict[str, Any]:
    scale = {"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"}
    schema = {"type": "object", "properties": {"spec": {**SPEC, **spec}, "status": STATUS}}
    schema["required"] = ["apiVersion", "kind", "metadata", "spec"]  # some generators emit this
    return {
        "name": name,
        "served": True,
        "storage": storage,
        "schema": {"openAPIV3Schema": schema},
        "subresources": {"status": {}, "scale": scale},
    }


def definition(*versions: dict[str, Any], names: Any = None, scope: str = "Namespaced") -> CustomResourceDefinition:
    names = {"plural": "crontabs", "kind": "CronTab", "shortNames": ["ct"], **(names or {})}
    spec = {"group": "stable.example.com", "scope": scope, "names": names, "versions": versions or (version(),)}
    head = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition"}
    crd: CustomResourceDefinition = from_json(
        {
            **head,
            "metadata": {"name": f"{names['plural']}.stable.example.com"},
            "spec": {**spec, "versions": [*spec["versions"]]},
        }
    )
    return crd


async def define(client: Client, crd: CustomResourceDefinition) -> CustomResourceDefinition:
    """Create a definition, and load its kinds into this process, as clients do."""
    created = await client.create(crd)
    await client.learn()
    return created


async def redefine(client: Client, crd: CustomResourceDefinition) -> None:
    await client.update(crd)
    await client.learn()


@pytest.fixture(autouse=True)
def forget_custom_kinds() -> Iterator[None]:
    yield
    for name in kinds.defined():
        kinds.define(name, ())


def crontab(name: str = "a", version_: str = "v1", **spec: Any) -> Any:
    metadata = {"name": name, "namespace": "default"}
    data = {"apiVersion": f"stable.example.com/{version_}", "kind": "CronTab", "metadata": metadata}
    return from_json({**data, "spec": {"cronSpec": "* * * * *", **spec}})


async def test_a_kind_is_served_once_its_definition_is_written(client: Client, store: Any) -> None:
    created = await define(client, definition())
    assert {condition.type: condition.status for condition in created.status.conditions} == {
        "NamesAccepted": "True",
        "Established": "True",
    }
    manifest = crontab()
    set_content(manifest, {"spec": {"cronSpec": "* * * * *", "unknown": 1}, "more": 1})
    obj = await client.create(manifest)
    assert to_json(obj)["spec"] == {"cronSpec": "* * * * *", "image": "busybox"}
    assert (obj.metadata.generation, bool(obj.metadata.uid)) == (1, True)
    cls = type(obj)
    assert await client.get(cls, "a", "default") == obj
    assert (await client.list(cls, label_selector="x=y")).items == []
    assert (await client.list(cls, field_selector="metadata.name=a")).items == [obj]
    async with Etcd([store.url]) as etcd:
        stored = (await etcd.range(b"/registry/stable.example.com/crontabs/default/a")).kvs[0].value
        assert stored.startswith(b'{"apiVersion":"stable.example.com/v1","kind":"CronTab","metadata":{')
    with pytest.raises(errors.Invalid, match=r"spec.cronSpec: Required value"):
        await client.patch(cls, "a", {"spec": {"cronSpec": None}}, "default")
    with pytest.raises(errors.AlreadyExists):
        await client.create(crontab())


async def test_generation_status_and_scale(client: Client) -> None:
    await define(client, definition())
    cls = type(await client.create(crontab()))
    labeled = await client.patch(cls, "a", {"metadata": {"labels": {"a": "b"}}}, "default")
    assert labeled.metadata.generation == 1
    changed = await client.patch(cls, "a", {"spec": {"image": "x"}, "status": {"replicas": 9}}, "default")
    assert changed.metadata.generation == 2 and "status" not in to_json(changed)
    patch = {"spec": {"image": "y"}, "status": {"replicas": 2}}
    with_status = await client.patch(cls, "a", patch, "default", subresource="status")
    assert to_json(with_status)["status"] == {"replicas": 2} and with_status.metadata.generation == 2
    assert to_json(with_status)["spec"]["image"] == "x"
    scale = await client.get_scale(cls, "a", "default")
    assert (scale.spec.replicas, scale.status.replicas) == (0, 2)
    scale.spec.replicas = 3
    await client.update_scale(cls, scale)
    assert to_json(await client.get(cls, "a", "default"))["spec"]["replicas"] == 3


async def test_versions_differ_by_name_and_schema(client: Client) -> None:
    await define(client, definition())
    await client.create(crontab())
    newer = {**SPEC["properties"], "suspend": {"type": "boolean", "default": False}}  # type: ignore[dict-item]
    await redefine(client, definition(version(storage=False), version("v2", properties=newer)))
    assert by_name("ct").version == "v2"
    second = by_kind("stable.example.com/v2", "CronTab").message
    listed = to_json((await client.list(second, "default")).items[0])
    assert (listed["apiVersion"], listed["spec"]["suspend"]) == ("stable.example.com/v2", False)
    first = by_kind("stable.example.com/v1", "CronTab").message
    assert "suspend" not in to_json(await client.get(first, "a", "default"))["spec"]
    async with aclosing(client.watch(first, "default")) as events:
        assert (await anext(events)).object.metadata.name == "a"
        await client.create(crontab("b", "v2", suspend=True))
        event = await anext(events)
        assert to_json(event.object)["apiVersion"] == "stable.example.com/v1"
    current = await client.get(CustomResourceDefinition, NAME)
    assert list(current.status.storedVersions) == ["v1", "v2"]


async def test_a_write_does_not_begin_with_an_object_of_an_earlier_schema(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    await define(client, definition())
    cls = type(await client.create(crontab()))
    key = "/registry/stable.example.com/crontabs/default/a"
    read_range = Feed._range
    rereads = []

    async def record(feed: Feed, prefix: bytes, revision: int) -> Any:
        rereads.append((feed, feed.stored(by_name("ct"), key)))
        return await read_range(feed, prefix, revision)

    monkeypatch.setattr(Feed, "_range", record)
    newer = {**SPEC["properties"], "suspend": {"type": "boolean", "default": False}}
    await redefine(client, definition(version(properties=newer)))
    await client.list(cls, "default")  # waits for the cache
    [(feed, while_rereading)] = rereads
    assert while_rereading is None
    assert to_json(feed.stored(by_name("ct"), key).obj)["spec"]["suspend"] is False
    labeled = await client.patch(cls, "a", {"metadata": {"labels": {"a": "b"}}}, "default")
    assert labeled.metadata.generation == 1


async def test_a_crd_is_deleted_after_its_objects(client: Client) -> None:
    await define(client, definition())
    obj = crontab()
    obj.metadata.finalizers.append("example.com/wait")
    cls = type(await client.create(obj))
    await client.create(crontab("b"))
    marked = await client.delete(CustomResourceDefinition, NAME)
    assert list(marked.metadata.finalizers) == ["customresourcecleanup.apiextensions.k8s.io"]
    with pytest.raises(errors.ApiError, match="definition is terminating"):
        await client.create(crontab("c"))
    async with asyncio.timeout(60), aclosing(client.watch(CustomResourceDefinition)) as events:
        assert (await anext(events)).type == "ADDED"
        await client.patch(cls, "a", {"metadata": {"finalizers": None}}, "default")
        async for event in events:
            if event.type == "DELETED":
                break
    with pytest.raises(errors.NotFound, match="there is no kind 'CronTab'"):
        await client.list(cls)


async def test_custom_objects_are_deleted_with_their_namespace(client: Client) -> None:
    await define(client, definition())
    blue = await client.create(core.Namespace(metadata={"name": "blue"}))
    obj = crontab()
    obj.metadata.namespace = "blue"
    cls = type(await client.create(obj))
    await client.delete(core.Namespace, "blue")
    since = blue.metadata.resourceVersion
    async with asyncio.timeout(60), aclosing(client.watch(core.Namespace, resource_version=since)) as events:
        async for event in events:
            if event.type == "DELETED":
                break
    assert (await client.list(cls)).items == []


async def test_a_custom_kind_can_be_cluster_scoped(client: Client) -> None:
    await define(client, definition(scope="Cluster"))
    obj = crontab()
    assert obj.metadata.namespace
    created = await client.create(obj)
    assert not created.metadata.namespace
    cls = type(created)
    assert [item.metadata.name for item in (await client.list(cls)).items] == ["a"]
    await client.delete(cls, "a")


async def test_a_conflicting_name_is_accepted_once_it_is_free(client: Client) -> None:
    await define(client, definition())
    other = await define(client, definition(names={"plural": "others", "kind": "Other"}))
    assert {condition.type: condition.status for condition in other.status.conditions}["Established"] == "False"
    async with asyncio.timeout(60), aclosing(client.watch(CustomResourceDefinition)) as events:
        await client.delete(CustomResourceDefinition, NAME)
        async for event in events:
            if event.object.metadata.name.startswith("others") and "ct" in event.object.status.acceptedNames.shortNames:
                break
    kinds.define(NAME, ())
    await client.learn()
    assert by_name("ct").kind == "Other"


async def test_kinds_are_known_after_a_restart(server: Any, client: Client, make_server: Any) -> None:
    await define(client, definition())
    obj = await client.create(crontab())
    await server.stop()
    second = make_server(server.store_url)
    await second.start()
    async with Client(second.address) as new_client:
        assert (await new_client.list(type(obj), "default")).items == [obj]
    await second.stop()


async def test_selectable_fields_work_in_field_selectors(client: Client) -> None:
    fields = {"selectableFields": [{"jsonPath": ".spec.image"}]}
    await define(client, definition({**version(), **fields}))
    cls = type(await client.create(crontab("a", image="x")))
    await client.create(crontab("b"))
    page = await client.list(cls, field_selector="spec.image=x")
    assert [item.metadata.name for item in page.items] == ["a"]
    with pytest.raises(errors.BadRequest, match=r"field label not supported: spec\.cronSpec"):
        await client.list(cls, field_selector="spec.cronSpec=x")


async def test_role_aggregation_grants_access_to_custom_kinds(server: Any, client: Client) -> None:
    await define(client, definition())
    cls = type(await client.create(crontab()))
    binding = rbac.RoleBinding(metadata={"name": "ann", "namespace": "default"})
    binding.subjects.add(kind="User", name="ann")
    binding.roleRef.kind = "ClusterRole"
    binding.roleRef.name = "edit"
    await client.create(binding)
    async with Client(server.address, act_as=("ann", ())) as ann:
        with pytest.raises(errors.Forbidden, match=r"crontabs\.stable\.example\.com is forbidden"):
            await ann.list(cls, "default")
        role = rbac.ClusterRole(metadata={"name": "crontabs-view"})
        role.metadata.labels["rbac.authorization.k8s.io/aggregate-to-view"] = "true"
        role.rules.add(verbs=["list"], apiGroups=["stable.example.com"], resources=["crontabs"])
        await client.create(role)
        assert len((await ann.list(cls, "default")).items) == 1


async def test_an_unchanged_invalid_field_may_stay(client: Client) -> None:
    await define(client, definition())
    cls = type(await client.create(crontab(image="x")))
    strict = {**SPEC["properties"], "image": {"type": "string", "enum": ["y"]}}  # type: ignore[dict-item]
    await redefine(client, definition(version(properties=strict)))
    labeled = await client.patch(cls, "a", {"metadata": {"labels": {"a": "b"}}}, "default")
    assert labeled.metadata.labels == {"a": "b"}
    with pytest.raises(errors.Invalid, match=r'spec\.image: Unsupported value: "z": supported values: "y"'):
        await client.patch(cls, "a", {"spec": {"image": "z"}}, "default")


async def test_a_custom_object_may_have_a_finalizer_without_a_domain(server: Any) -> None:
    warnings: list[str] = []
    async with Client(server.address, warn=warnings.append) as client:
        await define(client, definition())
        head = {"apiVersion": "stable.example.com/v1", "kind": "CronTab", "spec": {"cronSpec": "*"}}
        config = {**head, "metadata": {"name": "a", "finalizers": ["old"]}}
        options = {"patch_type": "apply", "field_manager": "me"}
        applied = await client.patch(by_name("crontabs").message, "a", config, "default", **options)
    assert applied.metadata.finalizers == ["old"]
    assert any("prefer a domain-qualified finalizer name" in text for text in warnings)
