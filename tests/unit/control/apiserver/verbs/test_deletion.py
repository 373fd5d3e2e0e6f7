"""Deletion and eviction over gRPC and HTTP, on stock etcd and on raftstore: grace periods, finalizers and budgets."""

import asyncio
import contextlib

import pytest
from support.minimal_objects import config_map, pod

from knarr.control.api import meta
from knarr.control.api.codec import from_json, to_json
from knarr.control.api.kinds import by_name
from knarr.control.apiserver.objects.deletion import plan_deletion
from knarr.control.client import Client, errors
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import policy_v1_pb2 as policy
from knarr.protos.knarr import cluster_pb2 as pb


async def test_a_running_pod_is_marked_then_removed_by_its_kubelet(client: Client) -> None:
    await client.create(pod())
    await client.bind("default", "web", "n1")
    with pytest.raises(errors.Conflict, match="already assigned to node 'n1'"):
        await client.bind("default", "web", "n2")
    marked = await client.delete(core.Pod, "web", namespace="default")
    assert marked.metadata.deletionGracePeriodSeconds == 30
    assert (await client.get(core.Pod, "web", namespace="default")).metadata.HasField("deletionTimestamp")
    shorter = await client.delete(core.Pod, "web", namespace="default", grace_period_seconds=5)
    assert shorter.metadata.deletionGracePeriodSeconds == 5
    longer = await client.delete(core.Pod, "web", namespace="default", grace_period_seconds=60)
    assert longer.metadata.deletionGracePeriodSeconds == 5
    await client.delete(core.Pod, "web", namespace="default", grace_period_seconds=0)
    with pytest.raises(errors.NotFound):
        await client.get(core.Pod, "web", namespace="default")


async def test_a_second_deletion_without_a_grace_period_keeps_the_current_one(client: Client) -> None:
    await client.create(pod())
    await client.bind("default", "web", "n1")
    await client.delete(core.Pod, "web", namespace="default", grace_period_seconds=600)
    repeated = await client.delete(core.Pod, "web", namespace="default")
    assert repeated.metadata.deletionGracePeriodSeconds == 600


@pytest.mark.parametrize(("grace_s", "expected"), [(20, (1020, 20)), (5, (1010, 1)), (-7, (1010, 1)), (0, (1010, 0))])
def test_a_shorter_grace_period_does_not_end_in_the_past(grace_s: int, expected: tuple[int, int]) -> None:
    metadata = {"deletionTimestamp": {"seconds": 1030}, "deletionGracePeriodSeconds": 30}
    pod = core.Pod(metadata=metadata, spec={"nodeName": "n"})
    marked = plan_deletion(by_name("pods"), pod, grace_s, "", now_s=1010).marked.metadata
    assert (marked.deletionTimestamp.seconds, marked.deletionGracePeriodSeconds) == expected


async def test_an_unscheduled_pod_is_deleted_immediately_if_preconditions_hold(client: Client) -> None:
    created = await client.create(pod())
    with pytest.raises(errors.Conflict):
        await client.delete(core.Pod, "web", namespace="default", uid="other")
    await client.delete(core.Pod, "web", namespace="default", uid=created.metadata.uid)
    with pytest.raises(errors.NotFound):
        await client.delete(core.Pod, "web", namespace="default")


async def test_finalizers_block_deletion_until_the_last_is_removed(client: Client) -> None:
    held = config_map("held")
    held.metadata.finalizers.extend(["example.com/a", "example.com/b"])
    await client.create(held)
    marked = await client.delete(core.ConfigMap, "held", namespace="default")
    assert marked.metadata.HasField("deletionTimestamp")
    marked.metadata.finalizers.remove("example.com/a")
    marked = await client.update(marked)
    with pytest.raises(errors.Invalid, match="no new finalizers can be added"):
        added = await client.get(core.ConfigMap, "held", namespace="default")
        added.metadata.finalizers.append("example.com/c")
        await client.update(added)
    await client.patch(core.ConfigMap, "held", {"metadata": {"finalizers": None}}, namespace="default")
    with pytest.raises(errors.NotFound):
        await client.get(core.ConfigMap, "held", namespace="default")


async def test_deleting_a_namespace_removes_its_contents(client: Client) -> None:
    namespace = from_json({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "blue"}})
    await client.create(namespace)
    inside = pod()
    inside.metadata.namespace = "blue"
    await client.create(inside)
    first = await client.list(core.Namespace)
    marked = await client.delete(core.Namespace, "blue")
    assert marked.status.phase == "Terminating"
    async with asyncio.timeout(60):
        async for event in client.watch(core.Namespace, resource_version=first.resource_version):
            if event.type == "DELETED":
                assert event.object.metadata.name == "blue"
                break
    assert not (await client.list(core.Pod, namespace="blue")).items
    with pytest.raises(errors.NotFound, match="namespaces"):
        await client.create(inside)
    with pytest.raises(errors.Forbidden, match="may not be deleted"):
        await client.delete(core.Namespace, "default")


async def test_a_terminating_namespace_deletes_pods_first_and_reports_remaining_content(client: Client) -> None:
    await client.create(from_json({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "held"}}))
    for obj in (pod("a"), pod("b"), config_map("c")):
        obj.metadata.namespace = "held"
        obj.metadata.finalizers.append("example.com/hold")
        await client.create(obj)
    await client.delete(core.Namespace, "held")
    late = pod("late")
    late.metadata.namespace = "held"
    with pytest.raises(errors.Forbidden, match="because it is being terminated") as caught:
        await client.create(late)
    assert caught.value.details.causes[0].reason == "NamespaceTerminating"  # Go clients check this reason

    async def has_condition(type_: str, message: str) -> None:
        async with asyncio.timeout(30):
            async for event in client.watch(core.Namespace, field_selector="metadata.name=held"):
                conditions = event.object.status.conditions
                if (condition := meta.find_condition(conditions, type_)) is not None and condition.message == message:
                    assert condition.status == "True" and len(conditions) == 5
                    return

    await has_condition("NamespaceContentRemaining", "Some resources are remaining: pods. has 2 resource instances")
    finalizers = "Some content in the namespace has finalizers remaining: example.com/hold in {} resource instances"
    await has_condition("NamespaceFinalizersRemaining", finalizers.format(2))
    assert not meta.is_deleting(await client.get(core.ConfigMap, "c", namespace="held"))
    for name in "ab":
        await client.patch(core.Pod, name, {"metadata": {"finalizers": None}}, namespace="held")
    await has_condition(
        "NamespaceContentRemaining", "Some resources are remaining: configmaps. has 1 resource instances"
    )
    listed = await client.list(core.Namespace)
    await client.patch(core.ConfigMap, "c", {"metadata": {"finalizers": None}}, namespace="held")
    async with asyncio.timeout(30):
        async for event in client.watch(core.Namespace, resource_version=listed.resource_version):
            if event.type == "DELETED":
                break


async def test_a_pod_with_the_maximum_grace_period_can_be_deleted(client: Client) -> None:
    await client.create(pod(terminationGracePeriodSeconds=2**63 - 1))
    await client.bind("default", "web", "n1")
    marked = await client.delete(core.Pod, "web", namespace="default")
    assert to_json(marked)["metadata"]["deletionTimestamp"] > "2090"
    shorter = await client.delete(core.Pod, "web", namespace="default", grace_period_seconds=5)
    assert to_json(shorter)["metadata"]["deletionTimestamp"] < "2090"


async def test_a_disruption_budget_blocks_evictions(client: Client) -> None:
    for name in ("web", "twin", "pending"):
        await client.create(pod(name))
        await client.bind("default", name, "n1")
    for name in ("web", "twin"):
        running = await client.get(core.Pod, name, namespace="default")
        running.status.phase = "Running"
        meta.set_condition(running.status.conditions, "Ready", "True")
        await client.update_status(running)
    budget = policy.PodDisruptionBudget()
    budget.metadata.name, budget.metadata.namespace = "b", "default"
    budget.spec.selector.SetInParent()  # an empty selector matches all pods
    created = await client.create(budget)
    with pytest.raises(errors.TooManyRequests, match="disruption budget") as caught:
        await client.evict("default", "web")
    assert caught.value.details.retry_after_seconds == 10
    assert "still being processed" in caught.value.details.causes[0].message
    created.status.observedGeneration = created.metadata.generation
    created.status.disruptionsAllowed = 1
    created.status.currentHealthy = 2
    created.status.desiredHealthy = 1
    await client.update_status(created)
    dry_run_request = pb.EvictRequest(namespace="default", pod="web", options=pb.DeleteOptions(dry_run=True))
    await client._call(client._stub.Evict, dry_run_request)
    await client.evict("default", "web")
    evicted = await client.get(core.Pod, "web", namespace="default")
    assert meta.is_deleting(evicted) and meta.condition_is(evicted.status.conditions, "DisruptionTarget")
    exhausted = await client.get(policy.PodDisruptionBudget, "b", namespace="default")
    assert (exhausted.status.disruptionsAllowed, list(exhausted.status.disruptedPods)) == (0, ["web"])
    with pytest.raises(errors.TooManyRequests) as caught:
        await client.evict("default", "twin")
    assert caught.value.details.retry_after_seconds == 0, "clients in Go would repeat the request without a word"
    assert "does not allow evicting pods currently" in caught.value.details.causes[0].message
    exhausted.status.currentHealthy = 1
    await client.update_status(exhausted)
    with pytest.raises(errors.TooManyRequests) as caught:
        await client.evict("default", "twin")
    assert "needs 1 healthy pods and has 1 currently" in caught.value.details.causes[0].message
    await client.evict("default", "pending")  # a pending pod is not subject to the budget


@pytest.mark.slow
@pytest.mark.parametrize(("policy_", "healthy", "goes"), [("", 1, True), ("", 0, False), ("AlwaysAllow", 0, True)])
async def test_eviction_of_an_unready_pod_follows_the_unhealthy_pod_policy(
    client: Client, policy_: str, healthy: int, goes: bool
) -> None:
    await client.create(pod())
    await client.bind("default", "web", "n1")
    unready = await client.get(core.Pod, "web", namespace="default")
    unready.status.phase = "Running"
    await client.update_status(unready)
    budget = policy.PodDisruptionBudget()
    budget.metadata.name, budget.metadata.namespace = "b", "default"
    budget.spec.selector.SetInParent()  # an empty selector matches all pods
    if policy_:
        budget.spec.unhealthyPodEvictionPolicy = policy_
    created = await client.create(budget)
    created.status.observedGeneration = 1
    created.status.currentHealthy = healthy
    created.status.desiredHealthy = 1
    await client.update_status(created)
    with contextlib.nullcontext() if goes else pytest.raises(errors.TooManyRequests):
        await client.evict("default", "web")


async def test_deleting_a_collection_removes_only_what_its_namespace_and_selectors_match(client: Client) -> None:
    for name, namespace, app in (
        ("a", "default", "x"),
        ("b", "default", "x"),
        ("c", "default", "y"),
        ("d", "kube-public", "x"),
    ):
        await client.create(core.Secret(metadata={"name": name, "namespace": namespace, "labels": {"app": app}}))
    await client.delete_collection(core.Secret, "default", "app=x", "metadata.name!=b")
    assert [secret.metadata.name for secret in (await client.list(core.Secret)).items] == ["b", "c", "d"]


@pytest.mark.parametrize(
    ("before", "propagation", "after"),
    [
        ([], "Orphan", ["orphan"]),
        ([], "Foreground", ["foregroundDeletion"]),
        ([], "OrphanByDefault", ["orphan"]),
        (["orphan"], "", ["orphan"]),
        (["orphan", "example.com/hold"], "Background", ["example.com/hold"]),
        (["foregroundDeletion"], "Orphan", ["orphan"]),
        (["foregroundDeletion"], "OrphanByDefault", ["foregroundDeletion"]),
    ],
)
def test_the_propagation_policy_of_a_request_replaces_only_the_collectors_finalizers(
    before: list[str], propagation: str, after: list[str]
) -> None:
    plan = plan_deletion(by_name("secrets"), core.Secret(metadata={"finalizers": before}), None, propagation, 0)
    assert (plan.removed, plan.marked.metadata.finalizers) == (False, after)
