"""A write through one apiserver is visible to the next request at another, even if that server's caches lag."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, aclosing
from typing import Any

import pytest

from knarr.control.api.codec import from_json
from knarr.control.api.kinds import by_name
from knarr.control.apiserver.background import endpoint_reconciler
from knarr.control.apiserver.store.feed import Feed
from knarr.control.client import Client, errors
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import rbac_v1_pb2 as rbac
from knarr.protos.k8s.admissionregistration_v1_pb2 import ValidatingAdmissionPolicy
from knarr.protos.k8s.apiextensions_v1_pb2 import CustomResourceDefinition

pytestmark = pytest.mark.slow

LAG_S = 0.1


@pytest.fixture
def store_kind() -> str:
    return "raftstore"


@pytest.fixture
async def addresses(store: Any, make_server: Any, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[list[str]]:
    """Two servers whose caches always lag."""
    servers = [make_server(store.url) for _ in range(2)]
    for server in servers:
        await server.start()
    apply = Feed._apply

    async def delayed(self: Feed, events: Any) -> None:
        await asyncio.sleep(LAG_S)
        await apply(self, events)

    monkeypatch.setattr(Feed, "_apply", delayed)
    yield [server.address for server in servers]
    for server in servers:
        await server.stop()


def config(name: str, namespace: str = "default") -> core.ConfigMap:
    return core.ConfigMap(metadata={"name": name, "namespace": namespace})


async def test_a_write_through_one_server_takes_effect_at_the_other(addresses: list[str]) -> None:
    async with AsyncExitStack() as stack:
        one, other = [await stack.enter_async_context(Client(address)) for address in addresses]
        alice = await stack.enter_async_context(Client(addresses[1], act_as=("alice", [])))

        await one.create(core.Namespace(metadata={"name": "new"}))
        await other.create(config("a", "new"))
        assert [item.metadata.name for item in (await one.list(core.ConfigMap, "new")).items] == ["a"]

        rule = rbac.PolicyRule(verbs=["*"], apiGroups=[""], resources=["configmaps"])
        await one.create(rbac.ClusterRole(metadata={"name": "writer"}, rules=[rule]))
        reference = rbac.RoleRef(apiGroup="rbac.authorization.k8s.io", kind="ClusterRole", name="writer")
        subject = rbac.Subject(apiGroup="rbac.authorization.k8s.io", kind="User", name="alice")
        await one.create(rbac.ClusterRoleBinding(metadata={"name": "b"}, roleRef=reference, subjects=[subject]))
        await alice.create(config("b", "new"))
        await one.delete(rbac.ClusterRoleBinding, "b")
        with pytest.raises(errors.Forbidden, match="alice"):
            await alice.create(config("c", "new"))

        quota = core.ResourceQuota(metadata={"name": "none", "namespace": "new"})
        quota.spec.hard["configmaps"].string = "0"
        await one.create(quota)
        with pytest.raises(errors.Forbidden, match="exceeded quota"):
            await other.create(config("d", "new"))

        await one.delete(core.Namespace, "new")
        with pytest.raises((errors.Forbidden, errors.NotFound)):
            await other.create(config("e", "new"))


async def test_a_deletion_applies_to_the_current_object_despite_a_stale_cache(addresses: list[str]) -> None:
    async with Client(addresses[0]) as one, Client(addresses[1]) as other:
        former = await one.create(config("a"))
        assert former in (await other.list(core.ConfigMap, "default")).items
        await one.delete(core.ConfigMap, "a", namespace="default")
        with pytest.raises(errors.NotFound):
            await other.delete(core.ConfigMap, "a", namespace="default")
        current = await one.create(config("a"))
        with pytest.raises(errors.Conflict, match="the UID in the precondition"):
            await other.delete(core.ConfigMap, "a", namespace="default", uid=former.metadata.uid)
        await other.delete(core.ConfigMap, "a", namespace="default", uid=current.metadata.uid)

        created = [await one.create(config(f"c{number}", "default")) for number in range(20)]
        await other.delete(core.ConfigMap, "c7", namespace="default")
        selector = "metadata.name!=c8"
        deleted = (await other.delete_collection(core.ConfigMap, namespace="default", field_selector=selector)).items
        assert [item.metadata.name for item in deleted if item.metadata.name[0] == "c"] == sorted(
            {item.metadata.name for item in created} - {"c7", "c8"}
        )
        assert (await one.get(core.ConfigMap, "c8", namespace="default")).metadata.uid == created[8].metadata.uid


async def test_a_new_custom_kind_is_served_by_the_other_server(addresses: list[str]) -> None:
    names = {"plural": "tabs", "singular": "tab", "kind": "Tab", "listKind": "TabList"}
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    definition: CustomResourceDefinition = from_json(
        {
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "CustomResourceDefinition",
            "metadata": {"name": "tabs.example.com"},
            "spec": {
                "group": "example.com",
                "names": names,
                "scope": "Namespaced",
                "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
            },
        }
    )
    async with Client(addresses[0]) as one, Client(addresses[1]) as other:
        await one.create(definition)
        await one.learn("tabs")
        tab = from_json({"apiVersion": "example.com/v1", "kind": "Tab", "metadata": {"name": "t"}})
        tab = await other.create(tab, namespace="default")
        await one.update(tab)
        async with aclosing(other.watch(by_name("tabs").message, "default")) as events:
            async for event in events:
                assert event.object.metadata.name == "t"
                break


async def test_a_new_policy_is_enforced_by_the_other_server(addresses: list[str]) -> None:
    rules = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]}
    policy = {
        "apiVersion": "admissionregistration.k8s.io/v1",
        "kind": "ValidatingAdmissionPolicy",
        "metadata": {"name": "none"},
        "spec": {"matchConstraints": {"resourceRules": [rules]}, "validations": [{"expression": "false"}]},
    }
    binding = {
        **policy,
        "kind": "ValidatingAdmissionPolicyBinding",
        "spec": {"policyName": "none", "validationActions": ["Deny"]},
    }
    async with Client(addresses[0]) as one, Client(addresses[1]) as other:
        await one.create(from_json(policy, ValidatingAdmissionPolicy))
        await one.create(from_json(binding))
        with pytest.raises(errors.ApiError, match="denied request"):
            await other.create(config("a"))


async def test_a_slow_store_does_not_terminate_watches(
    store: Any, make_server: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(endpoint_reconciler, "ROUND_S", 0.1)
    monkeypatch.setattr(endpoint_reconciler, "STORE_TIMEOUT_S", 60)
    original = endpoint_reconciler.EndpointReconciler._servers
    rounds = asyncio.Semaphore(0)

    async def delayed(self: endpoint_reconciler.EndpointReconciler) -> list[endpoint_reconciler.Address]:
        await asyncio.sleep(0.3)  # longer than ROUND_S, shorter than STORE_TIMEOUT_S
        rounds.release()
        return await original(self)

    monkeypatch.setattr(endpoint_reconciler.EndpointReconciler, "_servers", delayed)
    server = make_server(store.url)
    await server.start()
    async with Client(server.address) as client:
        since = (await client.create(config("a"))).metadata.resourceVersion
        async with (
            asyncio.timeout(60),
            aclosing(client.watch(core.ConfigMap, "default", resource_version=since)) as events,
        ):
            names = (event.object.metadata.name async for event in events if event.type != "BOOKMARK")
            for name in "bcde":
                await rounds.acquire()
                await client.create(config(name))
                assert await anext(names) == name
    await server.stop()


async def test_a_server_that_loses_its_store_terminates_its_watches(
    store: Any, make_server: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a kubelet would wait for events from a server that receives none."""
    monkeypatch.setattr(endpoint_reconciler, "ROUND_S", 0.2)
    monkeypatch.setattr(endpoint_reconciler, "STORE_TIMEOUT_S", 0.5)
    server = make_server(store.url)
    await server.start()
    async with Client(server.address) as client, asyncio.timeout(60):
        since = (await client.create(config("a"))).metadata.resourceVersion
        store.stop()
        for _ in range(2):  # the running watch, and a new one
            with pytest.raises(errors.Unavailable, match="cannot use its store"):
                async with aclosing(client.watch(core.ConfigMap, "default", resource_version=since)) as events:
                    async for _ in events:
                        pass
        monkeypatch.setattr(endpoint_reconciler, "STORE_TIMEOUT_S", 30)
        store.start()
        while True:
            try:
                async with aclosing(client.watch(core.ConfigMap, "default", resource_version=since)) as events:
                    with contextlib.suppress(errors.AlreadyExists):
                        await client.create(config("b"))
                    async for event in events:
                        assert event.object.metadata.name == "b"
                        break
                break
            except errors.Unavailable:
                await asyncio.sleep(0.1)
    await server.stop()
