"""The API server neither allocates nor deletes because of a condition that has stopped being true."""

from contextlib import suppress

import pytest
from support.waiting import until_async

from knarr.control.api import errors
from knarr.control.api.codec import from_json
from knarr.control.api.kinds import by_name
from knarr.control.apiserver import main
from knarr.control.apiserver.background import crd_finalizer, namespace_deletion, token_secrets
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.apiextensions_v1_pb2 import CustomResourceDefinition
from knarr.protos.k8s.networking_v1_pb2 import ServiceCIDR

NAMESPACES = by_name("namespaces")
DEFINITIONS = by_name("customresourcedefinitions")
RANGES = by_name("servicecidrs")
SECRETS = by_name("secrets")
THINGS = "things.g.example"


@pytest.fixture
def store_kind():
    return "raftstore"


@pytest.fixture
async def registry(store, monkeypatch):
    """A server without cleanup loops, so that a test can run their steps with outdated objects."""

    async def idle(registry):
        pass

    monkeypatch.setattr(main, "run_definition_lifecycle", idle)
    async with main.apiserver(main.Options((store.url,), "127.0.0.1:7443", controllers=frozenset())) as registry:
        yield registry


async def catch_up(registry):
    assert await registry.feed.reach(await registry.revision(), 30)


async def define_things(registry):
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object"}}}
    names = {"plural": "things", "kind": "Thing"}
    spec = {"group": "g.example", "scope": "Cluster", "names": names, "versions": [version]}
    await registry.create(from_json({"metadata": {"name": THINGS}, "spec": spec}, CustomResourceDefinition))
    await catch_up(registry)
    return registry.feed.kinds.by_name("things")


async def test_no_address_is_allocated_from_a_range_that_is_removed_during_admission(registry, monkeypatch):
    def service(name):
        return core.Service(metadata={"name": name}, spec={"clusterIP": "10.200.0.5", "ports": [{"port": 80}]})

    await registry.create(ServiceCIDR(metadata={"name": "more"}, spec={"cidrs": ["10.200.0.0/28"]}))
    await registry.create(service("first"))  # this adds the range's finalizer
    await registry.delete(by_name("services"), "default", "first")
    validate = registry.admission.validate

    async def is_removed():
        return registry.feed.cache(RANGES).get(RANGES.registry_prefix + "more") is None

    async def remove_range(request):
        if request.name == "second":
            await registry.delete(RANGES, "", "more")
            await until_async(is_removed)
        return await validate(request)

    monkeypatch.setattr(registry.admission, "validate", remove_range)
    with pytest.raises(errors.Invalid, match="not in the service range"):
        await registry.create(service("second"))


async def test_a_late_cleanup_spares_a_new_namespace_of_the_same_name(registry):
    await registry.create(core.Namespace(metadata={"name": "team"}))
    old, _ = await registry.delete(NAMESPACES, "", "team")
    await namespace_deletion._empty(registry, old)
    await registry.create(core.Namespace(metadata={"name": "team"}))
    secret = await registry.create(core.Secret(metadata={"name": "new", "namespace": "team"}))
    await catch_up(registry)
    await namespace_deletion._empty(registry, old)
    assert await registry.get(SECRETS, "team", "new") == secret


async def test_a_late_cleanup_does_not_restore_a_finalizer_of_a_namespace(registry):
    await registry.create(core.Namespace(metadata={"name": "team"}, spec={"finalizers": ["g.example/other"]}))
    old, _ = await registry.delete(NAMESPACES, "", "team")
    await registry.patch(NAMESPACES, "", "team", "merge", {"spec": {"finalizers": ["kubernetes"]}}, "finalize")
    await namespace_deletion._empty(registry, old)
    assert (await registry.get(NAMESPACES, "", "team")).spec.finalizers == ["kubernetes"]


async def test_a_late_cleanup_spares_the_objects_of_a_new_definition(registry):
    await define_things(registry)
    old, _ = await registry.delete(DEFINITIONS, "", THINGS)
    await crd_finalizer._delete_objects(registry, old)
    kind = await define_things(registry)
    thing = await registry.create(kind.message(metadata={"name": "new"}))
    with suppress(errors.Conflict):
        await crd_finalizer._delete_objects(registry, old)
    assert (await registry.get(kind, "", "new")).metadata.uid == thing.metadata.uid


async def test_a_token_secret_is_not_deleted_after_its_account_name_was_corrected(registry):
    metadata = {"name": "token", "annotations": {token_secrets.ACCOUNT_NAME: "typo"}}
    old = await registry.create(core.Secret(metadata=metadata, type=token_secrets.TYPE))
    patch = {"metadata": {"annotations": {token_secrets.ACCOUNT_NAME: "default"}}}
    await registry.patch(SECRETS, "default", "token", "merge", patch)
    with pytest.raises(errors.Conflict):
        await token_secrets._reconcile(registry, old, "")
