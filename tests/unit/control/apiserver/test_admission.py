"""Pod admission, which depends on other objects in the cluster and the namespace."""

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Any

import pytest

from knarr.control.api.codec import from_json, to_json
from knarr.control.client import Client, errors
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.raftstore.client import Client as Etcd


@pytest.fixture
def store_kind() -> str:
    return "raftstore"


def pod(name: str, **spec: Any) -> Any:
    metadata = {"name": name, "namespace": "default"}
    body = {"containers": [{"name": "c", "image": "i"}], **spec}
    return from_json({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": body})


def priority_class(name: str, value: int, **more: Any) -> Any:
    metadata = {"name": name}
    api_version = "scheduling.k8s.io/v1"
    return from_json({"apiVersion": api_version, "kind": "PriorityClass", "metadata": metadata, "value": value, **more})


async def test_a_pod_has_the_priority_of_its_class(client: Client) -> None:
    assert (await client.create(pod("plain"))).spec.priority == 0
    await client.create(priority_class("high", 1000, preemptionPolicy="Never"))
    high = (await client.create(pod("high", priorityClassName="high"))).spec
    assert (high.priority, high.preemptionPolicy) == (1000, "Never")
    await client.create(priority_class("usual", 5, globalDefault=True))
    usual = (await client.create(pod("usual"))).spec
    assert (usual.priority, usual.priorityClassName) == (5, "usual")
    with pytest.raises(errors.Forbidden, match="no PriorityClass with name nope was found"):
        await client.create(pod("lost", priorityClassName="nope"))
    with pytest.raises(errors.Forbidden, match=re.escape("the integer value of priority (7) must not be provided")):
        await client.create(pod("sly", priority=7))
    for name, value in (("system-mine", 1), ("huge", 2_000_000_000)):
        with pytest.raises(errors.Invalid):
            await client.create(priority_class(name, value))
    changed = priority_class("high", 1001)
    with pytest.raises(errors.Invalid, match="value: Forbidden: may not be changed in an update"):
        await client.update(changed)


async def test_the_qos_class_reflects_limit_range_defaults(client: Client) -> None:
    assert (await client.create(pod("before"))).status.qosClass == "BestEffort"
    spec = {"limits": [{"type": "Container", "defaultRequest": {"cpu": "100m"}}]}
    metadata = {"name": "usual", "namespace": "default"}
    await client.create(from_json({"apiVersion": "v1", "kind": "LimitRange", "metadata": metadata, "spec": spec}))
    created = await client.create(pod("after"))
    assert created.status.qosClass == "Burstable"
    created.status.phase = "Running"
    assert (await client.update_status(created)).status.phase == "Running"


async def test_a_quota_is_enforced_under_concurrent_creates_and_reports_usage(client: Client) -> None:
    metadata = {"name": "few", "namespace": "default"}
    quota = {"apiVersion": "v1", "kind": "ResourceQuota", "metadata": metadata, "spec": {"hard": {"pods": "3"}}}

    async def wait_for_usage(number: str) -> None:
        async with aclosing(client.watch(core.ResourceQuota, "default")) as events:
            async for event in events:
                if event.object.status.used["pods"].string == number:
                    return

    await client.create(from_json(quota))
    await wait_for_usage("0")
    results = await asyncio.gather(*(client.create(pod(f"p{n}")) for n in range(8)), return_exceptions=True)
    rejected = [result for result in results if isinstance(result, errors.Forbidden)]
    assert len(rejected) == 5 and "exceeded quota: few, requested: pods=1, used: pods=3" in rejected[-1].message
    await wait_for_usage("3")


async def test_a_stuck_pod_stops_counting_against_a_quota_after_its_grace_period(client: Client) -> None:
    hard = {"pods": "2", "requests.cpu": "2", "count/pods": "9"}
    metadata = {"name": "few", "namespace": "default"}
    containers = [{"name": "c", "image": "i", "resources": {"requests": {"cpu": "1"}}}]
    await client.create(from_json({"metadata": metadata, "spec": {"hard": hard}}, core.ResourceQuota))
    for name, grace_s in (("stopping", 3600), ("stuck", 1)):
        await client.create(pod(name, nodeName="lost", containers=containers, terminationGracePeriodSeconds=grace_s))
        await client.delete(core.Pod, name, "default")

    async with asyncio.timeout(30), aclosing(client.watch(core.ResourceQuota, "default")) as events:
        async for event in events:
            if to_json(event.object)["status"].get("used") == {"pods": "1", "requests.cpu": "1", "count/pods": "2"}:
                break
    await client.create(pod("replacement", containers=containers))
    await client.delete(core.Pod, "stuck", "default", grace_period_seconds=0)
    with pytest.raises(errors.Forbidden, match=r"used: pods=2,requests\.cpu=2"):
        await client.create(pod("surplus", containers=containers))


async def test_a_quota_is_enforced_on_updates(client: Client) -> None:
    hard = {"requests.cpu": "300m", "services.loadbalancers": "0"}
    metadata = {"name": "small", "namespace": "default"}
    await client.create(
        from_json({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": metadata, "spec": {"hard": hard}})
    )
    container = {"name": "c", "image": "i", "resources": {"requests": {"cpu": "100m"}}}
    for name in ("one", "two"):
        await client.create(pod(name, containers=[container]))

    async def resize(cpu: str) -> None:
        body = {"spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": cpu}}}]}}
        await client.patch(core.Pod, "one", body, "default", patch_type="strategic", subresource="resize")

    with pytest.raises(errors.Forbidden, match=r"requested: requests\.cpu=101m, used: requests\.cpu=200m"):
        await resize("201m")
    await resize("200m")
    await client.patch(core.Pod, "two", {"metadata": {"labels": {"a": "b"}}}, "default")
    service = {"ports": [{"port": 80}]}
    await client.create(
        from_json({"apiVersion": "v1", "kind": "Service", "metadata": {**metadata, "name": "s"}, "spec": service})
    )
    with pytest.raises(errors.Forbidden, match=r"requested: services\.loadbalancers=1, used"):
        await client.patch(core.Service, "s", {"spec": {"type": "LoadBalancer"}}, "default")


@pytest.fixture
def late_watch(monkeypatch: pytest.MonkeyPatch) -> None:
    """Delay watch events, so that the apiserver's caches see each write after the writer has its response."""
    watch = Etcd.watch

    async def delayed(*args: Any, **options: Any) -> AsyncIterator[Any]:
        async with aclosing(watch(*args, **options)) as responses:
            async for response in responses:
                await asyncio.sleep(0.02)
                yield response

    monkeypatch.setattr(Etcd, "watch", delayed)


async def test_admission_sees_an_object_that_was_just_created(late_watch: None, client: Client) -> None:
    first, second = pod("first"), pod("second")
    first.metadata.namespace = second.metadata.namespace = "new"
    await client.create(core.Namespace(metadata={"name": "new"}))
    await client.create(priority_class("usual", 5, globalDefault=True))
    assert (await client.create(first)).spec.priority == 5
    await client.delete(core.Namespace, "new")
    with pytest.raises((errors.Forbidden, errors.NotFound), match="namespace"):
        await client.create(second)


def runtime_class(name: str, **more: Any) -> Any:
    head = {"apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": {"name": name}}
    return from_json({**head, "handler": "runc", **more})


async def test_a_pod_gets_overhead_and_scheduling_from_its_runtime_class(client: Client) -> None:
    with pytest.raises(errors.Forbidden, match='pod rejected: RuntimeClass "sandboxed" not found'):
        await client.create(pod("early", runtimeClassName="sandboxed"))
    toleration = {"key": "sandboxed", "operator": "Exists", "effect": "NoSchedule"}
    placement = {"nodeSelector": {"runtime": "sandboxed"}, "tolerations": [toleration]}
    overhead = {"podFixed": {"cpu": "250m", "memory": "120Mi"}}
    await client.create(runtime_class("sandboxed", overhead=overhead, scheduling=placement))
    spec = to_json(await client.create(pod("a", runtimeClassName="sandboxed", nodeSelector={"disk": "ssd"})))["spec"]
    assert spec["overhead"] == overhead["podFixed"]
    assert spec["nodeSelector"] == {"disk": "ssd", "runtime": "sandboxed"}
    assert toleration in spec["tolerations"]
    with pytest.raises(errors.Forbidden, match="its RuntimeClass requires runtime=sandboxed"):
        await client.create(pod("b", runtimeClassName="sandboxed", nodeSelector={"runtime": "other"}))
    with pytest.raises(errors.Forbidden, match="Pod's Overhead must match that of its RuntimeClass"):
        await client.create(pod("c", runtimeClassName="sandboxed", overhead={"cpu": "1"}))
    with pytest.raises(errors.Forbidden, match="Pod's Overhead requires a RuntimeClass"):
        await client.create(pod("d", overhead={"cpu": "1"}))
    with pytest.raises(errors.Invalid, match="handler: Invalid value: null: field is immutable"):
        await client.patch(type(runtime_class("x")), "sandboxed", {"handler": "kata"})


async def test_namespace_labels_enforce_pod_security(client: Client) -> None:
    labels = {"pod-security.kubernetes.io/enforce": "baseline", "pod-security.kubernetes.io/warn": "restricted"}
    await client.create(core.Namespace(metadata={"name": "safe", "labels": labels}))
    host_pod = pod("a", hostNetwork=True)
    host_pod.metadata.namespace = "safe"
    with pytest.raises(errors.Forbidden) as caught:
        await client.create(host_pod)
    violation = 'violates PodSecurity "baseline:latest": host namespaces (hostNetwork=true)'
    assert caught.value.message == f'pods "a" is forbidden: {violation}'
    host_pod.spec.hostNetwork = False
    await client.create(host_pod)
    await client.create(pod("a", hostNetwork=True))  # in a namespace without the labels
