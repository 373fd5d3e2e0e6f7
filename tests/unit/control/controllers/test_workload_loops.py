"""Workload controllers on a real API server: creating, replacing and scaling pods."""

import contextlib
from collections.abc import Callable
from typing import Any

import pytest
from support.controller_pods import exactly, mark_running, no_pods, pods, wait_for_events
from support.waiting import until_async

from knarr.control.api import meta
from knarr.control.client import Client, errors
from knarr.control.controllers.controller import Environment
from knarr.control.controllers.workloads import expectations, pod_owner
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import autoscaling_v2_pb2 as autoscaling
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import policy_v1_pb2 as policy

pytestmark = pytest.mark.slow


async def test_replication_from_creation_to_cascade(client: Client, controllers: Environment, rc: Any) -> None:
    rc.metadata.ClearField("uid")
    await client.create(rc)
    first = await until_async(lambda: exactly(client, 3), retry_on=errors.NotFound)
    assert all(pod.metadata.ownerReferences[0].name == "web" for pod in first)
    await client.delete(core.Pod, first[0].metadata.name, "default")
    second = await until_async(lambda: exactly(client, 3), retry_on=errors.NotFound)
    assert first[0].metadata.name not in {pod.metadata.name for pod in second}
    for number, pod in enumerate(second):
        await mark_running(client, pod, f"10.0.0.{number + 1}")
    await until_async(lambda: _status(client, ready=3), retry_on=errors.NotFound)
    await client.patch(core.ReplicationController, "web", {"spec": {"replicas": 1}}, namespace="default")
    await until_async(lambda: exactly(client, 1), retry_on=errors.NotFound)
    await until_async(lambda: _status(client, ready=1, generation=2), retry_on=errors.NotFound)
    await wait_for_events(client, "SuccessfulCreate", "SuccessfulDelete")
    await client.delete(core.ReplicationController, "web", "default")
    await until_async(lambda: no_pods(client), retry_on=errors.NotFound)


async def test_an_autoscaler_scales_and_reports_its_conditions(
    client: Client, controllers: Environment, rc: Any, make: Callable[[Any], Any]
) -> None:
    target = {"apiVersion": "v1", "kind": "ReplicationController", "name": "web"}
    manifest = {"apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "metadata": {"name": "web"}}
    scaler = make({**manifest, "spec": {"scaleTargetRef": target, "minReplicas": 4, "maxReplicas": 6}})
    await client.create(scaler, namespace="default")

    async def with_condition(type_: str, reason: str) -> Any:
        stored = await client.get(autoscaling.HorizontalPodAutoscaler, "web", "default")
        condition = meta.find_condition(stored.status.conditions, type_)
        return stored if condition is not None and condition.reason == reason else None

    await until_async(lambda: with_condition("AbleToScale", "FailedGetScale"), retry_on=errors.NotFound)
    rc.metadata.ClearField("uid")
    await client.create(rc)
    assert len(await until_async(lambda: exactly(client, 4), retry_on=errors.NotFound)) == 4
    current = await until_async(
        lambda: with_condition("ScalingActive", "FailedGetResourceMetric"), retry_on=errors.NotFound
    )
    assert (current.status.desiredReplicas, current.spec.metrics[0].resource.target.averageUtilization) == (4, 80)
    assert meta.condition_is(current.status.conditions, "AbleToScale")


async def test_an_autoscaler_wakes_the_workload_that_it_has_scaled_to_zero(
    client: Client, controllers: Environment, rc: Any, make: Callable[[Any], Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    queue = {"": 0}

    async def read_queue(*_: object) -> Any:
        return queue

    async def has(replicas: int, is_idle: bool) -> bool:
        scale = await client.get_scale(core.ReplicationController, "web", "default")
        status = (await client.get(autoscaling.HorizontalPodAutoscaler, "web", "default")).status
        return scale.spec.replicas == replicas and meta.condition_is(status.conditions, "ScaledToZero", str(is_idle))

    monkeypatch.setattr("knarr.control.controllers.autoscaling.autoscaler.read_values", read_queue)
    external = {"metric": {"name": "orders"}, "target": {"type": "AverageValue", "averageValue": "5"}}
    spec = {
        "scaleTargetRef": {"apiVersion": "v1", "kind": "ReplicationController", "name": "web"},
        "minReplicas": 0,
        "maxReplicas": 6,
        "metrics": [{"type": "External", "external": external}],
        "behavior": {"scaleDown": {"stabilizationWindowSeconds": 0}},
    }
    rc.metadata.ClearField("uid")
    await client.create(rc)
    manifest = {"apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "metadata": {"name": "web"}}
    await client.create(make({**manifest, "spec": spec}), namespace="default")
    await until_async(lambda: has(0, is_idle=True))
    queue[""] = 10
    await until_async(lambda: has(2, is_idle=False))
    scaler = await client.get(autoscaling.HorizontalPodAutoscaler, "web", "default")
    assert {part.observedGeneration for part in (scaler.status, *scaler.status.conditions)} == {1}


async def test_a_budget_allows_one_eviction_at_a_time(client: Client, controllers: Environment, rc: Any) -> None:
    budget = policy.PodDisruptionBudget()
    budget.metadata.name, budget.metadata.namespace = "web", "default"
    budget.spec.selector.matchLabels["app"] = "web"
    budget.spec.maxUnavailable.intVal = 1
    await client.create(budget)
    rc.metadata.ClearField("uid")
    await client.create(rc)
    first = await until_async(lambda: exactly(client, 3), retry_on=errors.NotFound)
    for number, pod in enumerate(first):
        await mark_running(client, pod, f"10.0.0.{number + 1}")

    async def allowed(number: int) -> bool:
        status = (await client.get(policy.PodDisruptionBudget, "web", "default")).status
        return (status.expectedPods, status.desiredHealthy, status.disruptionsAllowed) == (3, 2, number)

    await until_async(lambda: allowed(1), retry_on=errors.NotFound)
    await client.evict("default", first[0].metadata.name)
    with pytest.raises(errors.TooManyRequests):
        await client.evict("default", first[1].metadata.name)
    new = await until_async(lambda: exactly(client, 3), retry_on=errors.NotFound)
    await mark_running(client, next(pod for pod in new if not pod.status.podIP), "10.0.0.4")
    await until_async(lambda: allowed(1), retry_on=errors.NotFound)


async def test_a_pod_whose_creation_was_never_observed_is_recreated(
    client: Client, controllers: Environment, rc: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in (expectations, pod_owner):
        monkeypatch.setattr(module, "TIMEOUT_S", 0.5)
    create = client.create
    lost = list[core.Pod]()

    async def losing(obj: Any, **options: Any) -> Any:
        if isinstance(obj, core.Pod) and not lost:
            lost.append(obj)
            return obj
        return await create(obj, **options)

    monkeypatch.setattr(client, "create", losing)
    rc.metadata.ClearField("uid")
    await create(rc)
    await until_async(lambda: exactly(client, 3), retry_on=errors.NotFound)
    assert lost


async def _status(client: Client, ready: int, generation: int = 1) -> bool:
    status = (await client.get(core.ReplicationController, "web", "default")).status
    return (status.replicas, status.readyReplicas, status.observedGeneration) == (ready, ready, generation)


async def test_replica_set_and_orphaning(client: Client, controllers: Environment, make: Any) -> None:
    template = {"metadata": {"labels": {"app": "rs"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}}
    spec = {"replicas": 2, "selector": {"matchLabels": {"app": "rs"}}, "template": template}
    await client.create(
        make(
            {
                "apiVersion": "apps/v1",
                "kind": "ReplicaSet",
                "metadata": {"name": "rs", "namespace": "default"},
                "spec": spec,
            }
        )
    )
    created = await until_async(lambda: exactly(client, 2), retry_on=errors.NotFound)
    await client.delete(apps.ReplicaSet, "rs", "default", propagation="Orphan")

    async def orphaned() -> bool:
        listed = await pods(client)
        return len(listed) == 2 and not any(pod.metadata.ownerReferences for pod in listed)

    await until_async(orphaned, retry_on=errors.NotFound)
    assert {p.metadata.name for p in await pods(client)} == {p.metadata.name for p in created}


async def test_deployment_rolls_from_one_image_to_the_next(client: Client, controllers: Environment, make: Any) -> None:
    template = {"metadata": {"labels": {"app": "d"}}, "spec": {"containers": [{"name": "c", "image": "app:1"}]}}
    spec = {"replicas": 2, "selector": {"matchLabels": {"app": "d"}}, "template": template}
    metadata = {"name": "d", "namespace": "default"}
    await client.create(make({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": spec}))

    async def rolled(image: str) -> bool:
        for number, pod in enumerate(await pods(client)):
            if not meta.pod_is_ready(pod):
                await mark_running(client, pod, f"10.0.0.{number + 1}")
        deployment = await client.get(apps.Deployment, "d", "default")
        images = {pod.spec.containers[0].image for pod in await pods(client)}
        status = deployment.status
        return images == {image} and status.updatedReplicas == status.replicas == status.availableReplicas == 2

    await until_async(lambda: rolled("app:1"), retry_on=errors.NotFound)
    containers = [{"name": "c", "image": "app:2"}]
    await client.patch(
        apps.Deployment, "d", {"spec": {"template": {"spec": {"containers": containers}}}}, namespace="default"
    )
    await until_async(lambda: rolled("app:2"), retry_on=errors.NotFound)
    sets = (await client.list(apps.ReplicaSet, "default")).items
    assert sorted(rs.metadata.annotations["deployment.kubernetes.io/revision"] for rs in sets) == ["1", "2"]
    await client.delete(apps.Deployment, "d", "default")
    await until_async(lambda: no_pods(client), retry_on=errors.NotFound)


async def test_a_recreated_deployment_adopts_orphaned_replica_sets(
    client: Client, controllers: Environment, make: Any
) -> None:
    """After ``delete --cascade=orphan``, recreating the deployment keeps its pods running."""
    template = {"metadata": {"labels": {"app": "d"}}, "spec": {"containers": [{"name": "c", "image": "app:1"}]}}
    spec = {"replicas": 2, "selector": {"matchLabels": {"app": "d"}}, "template": template}
    manifest = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "d", "namespace": "default"}}

    async def gone() -> bool:
        return not (await client.list(apps.Deployment, "default")).items

    async def adopted() -> list[apps.ReplicaSet] | None:
        sets = (await client.list(apps.ReplicaSet, "default")).items
        return sets if all(meta.is_controlled_by(rs, recreated) for rs in sets) else None

    await client.create(make({**manifest, "spec": spec}))
    before = await until_async(lambda: exactly(client, 2), retry_on=errors.NotFound)
    await client.delete(apps.Deployment, "d", "default", propagation="Orphan")
    await until_async(gone, retry_on=errors.NotFound)
    recreated = await client.create(make({**manifest, "spec": spec}))
    assert len(await until_async(adopted, retry_on=errors.NotFound)) == 1
    assert {p.metadata.uid for p in await pods(client)} == {p.metadata.uid for p in before}


def workload(make: Any, kind: str, **spec: Any) -> Any:
    pod = {"containers": [{"name": "c", "image": "app:1"}], "tolerations": [{"operator": "Exists"}]}
    template = {"metadata": {"labels": {"app": "s"}}, "spec": pod}
    body = {"selector": {"matchLabels": {"app": "s"}}, "template": template, **spec}
    return make(
        {"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": "s", "namespace": "default"}, "spec": body}
    )


async def simulate_kubelet(client: Client) -> dict[str, str]:
    """Remove the terminating pods and run the others. Returns the images by pod."""
    listed = (await client.list(core.Pod, "default")).items
    for number, pod in enumerate(listed):
        with contextlib.suppress(errors.NotFound):
            if meta.is_deleting(pod):
                await client.delete(core.Pod, pod.metadata.name, "default", grace_period_seconds=0)
            elif not meta.pod_is_ready(pod):
                await mark_running(client, pod, f"10.0.0.{number + 1}")
    return {pod.metadata.name: pod.spec.containers[0].image for pod in listed}


async def test_a_stateful_set_rolls_out_and_its_successor_adopts_its_orphans(
    client: Client, controllers: Environment, make: Any
) -> None:
    claim_spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    claims = [{"metadata": {"name": "data"}, "spec": claim_spec}]
    owner = workload(make, "StatefulSet", replicas=2, volumeClaimTemplates=claims)
    await client.create(owner)

    async def rolled(image: str) -> bool:
        images = await simulate_kubelet(client)
        status = (await client.get(apps.StatefulSet, "s", "default")).status
        done = status.currentRevision == status.updateRevision and status.updatedReplicas == status.readyReplicas == 2
        return done and images == {"s-0": image, "s-1": image}

    await until_async(lambda: rolled("app:1"), retry_on=errors.NotFound)
    containers = [{"name": "c", "image": "app:2"}]
    patch = {"spec": {"template": {"spec": {"containers": containers}}}}
    await client.patch(apps.StatefulSet, "s", patch, namespace="default")
    await until_async(lambda: rolled("app:2"), retry_on=errors.NotFound)
    uids = {pod.metadata.uid for pod in await pods(client)}
    await client.delete(apps.StatefulSet, "s", "default", propagation="Orphan")

    async def gone() -> bool:
        return not (await client.list(apps.StatefulSet, "default")).items

    await until_async(gone, retry_on=errors.NotFound)
    owner.spec.template.spec.containers[0].image = "app:2"
    await client.create(owner)
    await until_async(lambda: rolled("app:2"), retry_on=errors.NotFound)
    assert {pod.metadata.uid for pod in await pods(client)} == uids
    revisions = (await client.list(apps.ControllerRevision, "default")).items
    assert sorted(revision.revision for revision in revisions) == [1, 2]
    names = [claim.metadata.name for claim in (await client.list(core.PersistentVolumeClaim, "default")).items]
    assert names == ["data-s-0", "data-s-1"]


async def test_a_daemon_set_follows_the_nodes_and_its_template(
    client: Client, controllers: Environment, make: Any
) -> None:
    for name in ("n1", "n2"):
        await client.create(core.Node(metadata={"name": name}))
    await client.create(workload(make, "DaemonSet"))

    async def rolled(image: str, number: int) -> bool:
        images = await simulate_kubelet(client)
        status = (await client.get(apps.DaemonSet, "s", "default")).status
        return list(images.values()) == [image] * number and status.numberAvailable == number

    await until_async(lambda: rolled("app:1", 2), retry_on=errors.NotFound)
    containers = [{"name": "c", "image": "app:2"}]
    patch = {"spec": {"template": {"spec": {"containers": containers}}}}
    await client.patch(apps.DaemonSet, "s", patch, namespace="default")
    await until_async(lambda: rolled("app:2", 2), retry_on=errors.NotFound)
    await client.delete(core.Node, "n2")
    await until_async(lambda: rolled("app:2", 1), retry_on=errors.NotFound)


def _workload(kind: str, **spec: Any) -> dict[str, Any]:
    template = {"metadata": {"labels": {"app": "w"}}, "spec": {"containers": [{"name": "c", "image": "app:1"}]}}
    spec = {"selector": {"matchLabels": {"app": "w"}}, "template": template, **spec}
    return {"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": "w", "namespace": "default"}, "spec": spec}


async def test_recreate_starts_the_new_pod_when_the_old_one_is_gone(
    client: Client, controllers: Environment, make: Any
) -> None:
    deployment = make(_workload("Deployment", strategy={"type": "Recreate"}))
    deployment.spec.template.spec.nodeName = "n1"  # it has no kubelet, so a deleted pod stays
    await client.create(core.Node(metadata={"name": "n1"}))
    await client.create(deployment)
    (old,) = await until_async(lambda: exactly(client, 1))

    async def has_status(replicas: int, terminating: int) -> bool:
        status = (await client.get(apps.Deployment, "w", "default")).status
        return (status.replicas, status.terminatingReplicas) == (replicas, terminating)

    await until_async(lambda: has_status(1, 0))
    template = {"spec": {"containers": [{"name": "c", "image": "app:2"}]}}
    await client.patch(apps.Deployment, "w", {"spec": {"template": template}}, namespace="default")
    await until_async(lambda: has_status(0, 1))
    assert len((await client.list(apps.ReplicaSet, "default")).items) == 1
    await client.delete(core.Pod, old.metadata.name, "default", grace_period_seconds=0)
    (new,) = await until_async(lambda: exactly(client, 1))
    assert new.spec.containers[0].image == "app:2"


async def test_the_conditions_of_other_controllers_stay(client: Client, controllers: Environment, make: Any) -> None:
    await client.create(make(_workload("DaemonSet")))
    patch = {"status": {"observedGeneration": 0, "conditions": [{"type": "Audited", "status": "True"}]}}
    await client.patch(apps.DaemonSet, "w", patch, namespace="default", subresource="status")

    async def synced() -> apps.DaemonSet | None:
        current = await client.get(apps.DaemonSet, "w", "default")
        return current if current.status.observedGeneration else None

    assert meta.condition_is((await until_async(synced)).status.conditions, "Audited")
