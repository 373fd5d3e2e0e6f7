"""The garbage collector on a real API server: which dependents are deleted with their owners."""

from typing import Any

import pytest
from support.controller_pods import exactly, no_pods
from support.waiting import until_async

from knarr.control.api import meta
from knarr.control.client import Client, errors
from knarr.control.controllers.cleanup.garbage_collector import GarbageCollector, Verdict, classify, orphans_dependents
from knarr.control.controllers.controller import Environment
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import policy_v1_pb2 as policy
from knarr.protos.k8s.apiextensions_v1_pb2 import CustomResourceDefinition


async def test_foreground_deletion_waits_for_the_pods(client: Client, controllers: Environment, rc: Any) -> None:
    rc.metadata.ClearField("uid")
    await client.create(rc)
    await until_async(lambda: exactly(client, 3), retry_on=errors.NotFound)
    await client.delete(core.ReplicationController, "web", "default", propagation="Foreground")

    async def all_gone() -> bool:
        owners = (await client.list(core.ReplicationController, "default")).items
        return not owners and await no_pods(client)

    await until_async(all_gone, retry_on=errors.NotFound)


def config_map(name: str, *owners: dict[str, Any]) -> core.ConfigMap:
    references = [{"apiVersion": "v1", "kind": "ConfigMap", "blockOwnerDeletion": True, **owner} for owner in owners]
    return core.ConfigMap(metadata={"name": name, "namespace": "default", "ownerReferences": references})


async def test_an_owner_of_a_kind_that_is_not_served_counts_as_alive(client: Client, controllers: Environment) -> None:
    widget = {"apiVersion": "example.com/v1", "kind": "Widget", "name": "w", "uid": "u1"}
    await client.create(config_map("a-kept", widget))
    await client.create(config_map("b-gone", {"name": "never", "uid": "u2"}))

    async def collected() -> bool:
        return [item.metadata.name for item in (await client.list(core.ConfigMap, "default")).items] == ["a-kept"]

    await until_async(collected, retry_on=errors.NotFound)


async def test_a_namespaced_owner_of_a_cluster_scoped_object_counts_as_alive(client: Client) -> None:
    """Otherwise the collector would retry the lookup forever, since the server requires a namespace."""
    reference = {"apiVersion": "v1", "kind": "ConfigMap", "name": "never", "uid": "u3"}
    owned = core.Namespace(metadata={"name": "kept", "ownerReferences": [reference]})
    collector = GarbageCollector(Environment(client))
    assert await collector._owner(owned, owned.metadata.ownerReferences[0]) is not None


async def test_custom_objects_own_and_are_owned(client: Client, controllers: Environment, make: Any) -> None:
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    spec = {
        "group": "example.com",
        "scope": "Namespaced",
        "names": {"plural": "things", "kind": "Thing"},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
    }
    head = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition"}
    await client.create(make({**head, "metadata": {"name": "things.example.com"}, "spec": spec}))
    await client.learn()
    metadata = {"name": "a", "namespace": "default"}
    thing = await client.create(make({"apiVersion": "example.com/v1", "kind": "Thing", "metadata": metadata}))
    owned = core.ConfigMap(metadata={"name": "owned", "namespace": "default"})
    owned.metadata.ownerReferences.append(meta.owner_reference(thing))
    owned = await client.create(owned)
    grandchild = make({"apiVersion": "example.com/v1", "kind": "Thing", "metadata": {**metadata, "name": "below"}})
    grandchild.metadata.ownerReferences.append(meta.owner_reference(owned))
    await client.create(grandchild)
    await client.delete(type(thing), "a", "default")

    async def gone() -> bool:
        remaining = [*(await client.list(type(thing))).items, *(await client.list(core.ConfigMap, "default")).items]
        return not remaining

    await until_async(gone, retry_on=errors.NotFound)
    await client.delete(CustomResourceDefinition, "things.example.com")
    await until_async(
        lambda: _is_gone(client, CustomResourceDefinition, "things.example.com"), retry_on=errors.NotFound
    )


async def _is_gone(client: Client, cls: type[Any], name: str) -> bool:
    return name not in [item.metadata.name for item in (await client.list(cls)).items]


@pytest.mark.slow
@pytest.mark.parametrize("length", [1, 2, 3])
async def test_an_ownership_cycle_is_deleted_and_does_not_block_the_collector(
    client: Client, controllers: Environment, rc: Any, length: int
) -> None:
    cycle = [await client.create(config_map(f"c{number}")) for number in range(length)]
    for owned, owner in zip(cycle, [*cycle[1:], cycle[0]], strict=True):
        reference = {"name": owner.metadata.name, "uid": owner.metadata.uid, "blockOwnerDeletion": True}
        patch = {"metadata": {"ownerReferences": [{"apiVersion": "v1", "kind": "ConfigMap", **reference}]}}
        await client.patch(core.ConfigMap, owned.metadata.name, patch, "default")
    await client.delete(core.ConfigMap, "c0", "default", propagation="Foreground")

    async def all_gone() -> bool:
        return not (await client.list(core.ConfigMap, "default")).items

    await until_async(all_gone, retry_on=errors.NotFound)
    rc.metadata.ClearField("uid")
    await client.create(rc)
    await until_async(lambda: exactly(client, 3), retry_on=errors.NotFound)


async def test_a_budget_survives_controllers_that_control_each_other(
    client: Client, controllers: Environment, make: Any, pod: Any
) -> None:
    spec = {
        "replicas": 0,
        "selector": {"matchLabels": {"app": "odd"}},
        "template": {"metadata": {"labels": {"app": "odd"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}},
    }
    head = {"apiVersion": "apps/v1", "kind": "ReplicaSet"}
    names = ("one", "two")
    sets = [
        await client.create(make({**head, "metadata": {"name": n, "namespace": "default"}, "spec": spec}))
        for n in names
    ]
    for owned, owner in ((sets[0], sets[1]), (sets[1], sets[0])):
        reference = {"name": owner.metadata.name, "uid": owner.metadata.uid, "controller": True, **head}
        await client.patch(
            apps.ReplicaSet, owned.metadata.name, {"metadata": {"ownerReferences": [reference]}}, "default"
        )
    await client.create(
        make(
            {
                "apiVersion": "policy/v1",
                "kind": "PodDisruptionBudget",
                "metadata": {"name": "b", "namespace": "default"},
                "spec": {"maxUnavailable": 1, "selector": {"matchLabels": {"app": "covered"}}},
            }
        )
    )
    covered = pod("p", on="", labels={"app": "covered"}, phase="Pending")
    covered.metadata.ownerReferences.append(meta.owner_reference(sets[0]))
    covered.metadata.ClearField("uid")
    await client.create(covered)

    async def counted() -> bool:
        budget = await client.get(policy.PodDisruptionBudget, "b", "default")
        return bool(budget.status.observedGeneration and budget.status.conditions)

    await until_async(counted, retry_on=errors.NotFound)


async def test_foreground_deletion_completes_when_its_last_dependent_has_another_owner(
    client: Client, controllers: Environment
) -> None:
    owners = [await client.create(config_map(name)) for name in ("going", "staying")]
    references = [{"name": owner.metadata.name, "uid": owner.metadata.uid} for owner in owners]
    await client.create(config_map("shared", *references))
    await client.delete(core.ConfigMap, "going", "default", propagation="Foreground")

    async def finalized() -> bool:
        remaining = {item.metadata.name: item for item in (await client.list(core.ConfigMap, "default")).items}
        owner_names = [reference.name for reference in remaining["shared"].metadata.ownerReferences]
        return sorted(remaining) == ["shared", "staying"] and owner_names == ["staying"]

    await until_async(finalized, retry_on=errors.NotFound)


@pytest.mark.parametrize("propagation", ["Foreground", "Orphan"])
async def test_an_owner_without_dependents_is_finalized(
    client: Client, controllers: Environment, propagation: str
) -> None:
    await client.create(config_map("alone"))
    await client.delete(core.ConfigMap, "alone", "default", propagation=propagation)
    await until_async(lambda: _is_gone(client, core.ConfigMap, "alone"))


def test_a_finalizer_has_no_effect_before_its_owner_is_deleted() -> None:
    owner = core.ConfigMap(metadata={"uid": "u1", "finalizers": ["foregroundDeletion", "orphan"]})
    assert classify(config_map("data", {"uid": "u1"}), lambda _: owner) == Verdict()
    assert not orphans_dependents(owner)


def test_a_dependent_that_no_owner_waits_for_is_deleted_in_the_background() -> None:
    assert classify(config_map("data", {"uid": "u1"}), lambda _: None) == Verdict(True, "Background")


async def test_a_built_in_kind_is_still_collected_after_a_crd_with_its_name_is_deleted(client: Client) -> None:
    collector = GarbageCollector(Environment(client))
    name = "ingresses.networking.k8s.io"
    collector._definition_changed(CustomResourceDefinition(metadata={"name": name}), None)
    assert name in collector.kinds
