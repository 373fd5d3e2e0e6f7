"""The CRUD verbs over gRPC, on stock etcd and on raftstore, and over the Kubernetes HTTP API."""

import asyncio
import gc
import inspect
from typing import Any

import pytest
from support.minimal_objects import config_map, controller, pod

from knarr.control.api import meta
from knarr.control.api.codec import from_json
from knarr.control.apiserver.objects import event_leases, writer
from knarr.control.client import Client, errors
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.networking_v1_pb2 import IPAddress, ServiceCIDR
from knarr.protos.knarr import cluster_pb2 as pb
from knarr.raftstore.client import Client as Etcd

pytestmark = pytest.mark.slow


async def test_a_created_pod_is_read_back_with_identity_and_defaults(client: Client) -> None:
    created = await client.create(pod())
    assert created.metadata.uid and created.metadata.resourceVersion and created.metadata.creationTimestamp.seconds
    assert created.status.phase == "Pending" and created.status.qosClass == "BestEffort"
    assert created.spec.containers[0].imagePullPolicy == "Always"
    assert {t.key for t in created.spec.tolerations} == {
        "node.kubernetes.io/not-ready",
        "node.kubernetes.io/unreachable",
    }
    assert await client.get(core.Pod, "web", namespace="default") == created


async def test_names_are_unique_and_missing_or_invalid_objects_are_reported(client: Client) -> None:
    await client.create(pod())
    with pytest.raises(errors.AlreadyExists, match='pods "web" already exists'):
        await client.create(pod())
    with pytest.raises(errors.NotFound, match='pods "nope" not found') as missing:
        await client.get(core.Pod, "nope", namespace="default")
    assert (missing.value.details.kind, missing.value.details.name) == ("pods", "nope")
    bad = pod("Bad_Name")
    bad.spec.containers[0].ports.add(containerPort=70000)
    with pytest.raises(errors.Invalid) as caught:
        await client.create(bad)
    assert {cause.field for cause in caught.value.details.causes} == {
        "metadata.name",
        "spec.containers[0].ports[0].containerPort",
    }
    with pytest.raises(errors.NotFound, match='namespaces "gone" not found'):
        misplaced = pod()
        misplaced.metadata.namespace = "gone"
        await client.create(misplaced)


async def test_generated_names_differ_and_dry_run_stores_nothing(client: Client) -> None:
    template = pod("")
    template.metadata.generateName = "web-"
    names = {(await client.create(template)).metadata.name for _ in range(5)}
    assert len(names) == 5 and all(name.startswith("web-") and len(name) == 9 for name in names)
    assert (await client.create(pod("ghost"), dry_run=True)).metadata.uid
    with pytest.raises(errors.NotFound):
        await client.get(core.Pod, "ghost", namespace="default")


async def test_a_stale_update_conflicts_and_an_empty_one_changes_nothing(client: Client) -> None:
    created = await client.create(config_map("c", a="1"))
    created.data["a"] = "2"
    newer = await client.update(created)
    assert int(newer.metadata.resourceVersion) > int(created.metadata.resourceVersion)
    with pytest.raises(errors.Conflict, match="the object has been modified"):
        await client.update(created)
    same = await client.update(newer)
    assert same.metadata.resourceVersion == newer.metadata.resourceVersion
    created.metadata.resourceVersion = ""
    created.data["a"] = "3"
    assert (await client.update(created)).data["a"] == "3"


async def test_the_identity_of_an_object_is_immutable(client: Client) -> None:
    stored = await client.create(pod())
    stored.spec.containers[0].image = "other"
    assert (await client.update(stored)).spec.containers[0].image == "other"
    stored = await client.get(core.Pod, "web", namespace="default")
    stored.spec.containers[0].command.append("x")
    with pytest.raises(errors.Invalid, match="pod updates may not change fields"):
        await client.update(stored)
    stored = await client.get(core.Pod, "web", namespace="default")
    stored.metadata.uid = "other"
    with pytest.raises(errors.Conflict, match="UID in precondition"):
        await client.update(stored)


async def test_a_rejected_update_is_freed_without_the_garbage_collector(client: Client) -> None:
    stale = await client.create(config_map("c"))
    stale.metadata.resourceVersion = "1"
    await client.list(core.ConfigMap, "default")  # waits until the watch cache has the object
    gc.disable()
    try:
        with pytest.raises(errors.Conflict):
            await client.update(stale)
        await client.list(core.ConfigMap, "default")  # the server has finished the previous request
        frames = filter(inspect.isframe, gc.get_objects(generation=0))
        assert writer.__file__ not in {frame.f_code.co_filename for frame in frames}
    finally:
        gc.enable()


async def test_a_cluster_scoped_object_ignores_the_namespace_in_its_manifest(client: Client) -> None:
    metadata = {"name": "high", "namespace": "shop"}
    manifest = {"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": metadata, "value": 1}
    created = await client.create(from_json(manifest))
    created.metadata.namespace = "shop"
    created.description = "new"
    assert (await client.update(created)).description == "new"
    for patch_type in ("merge", "apply"):
        patch = {**manifest, "metadata": {**metadata, "labels": {patch_type: "yes"}}}
        patched = await client.patch(
            type(created), "high", patch, patch_type=patch_type, field_manager="me", force=True
        )
        assert patched.metadata.labels[patch_type] == "yes" and not patched.metadata.namespace
    assert [item.metadata.namespace for item in (await client.list(type(created))).items if item.value == 1] == [""]


async def test_already_exists_reports_that_the_object_is_being_deleted(client: Client) -> None:
    held = config_map("held")
    held.metadata.finalizers.append("acme.io/x")
    await client.create(held)
    with pytest.raises(errors.AlreadyExists, match=r'^configmaps "held" already exists'):
        await client.create(held)
    await client.delete(core.ConfigMap, "held", "default")
    for dry_run in (False, True):
        with pytest.raises(errors.AlreadyExists, match=r'^object is being deleted: configmaps "held" already exists'):
            await client.create(held, dry_run=dry_run)


async def test_patches_of_each_type(client: Client) -> None:
    await client.create(config_map("c", a="1", b="2"))
    merged = await client.patch(core.ConfigMap, "c", {"data": {"a": None, "c": "3"}}, namespace="default")
    assert merged.data == {"b": "2", "c": "3"}
    operations = [{"op": "test", "path": "/data/b", "value": "2"}, {"op": "remove", "path": "/data/b"}]
    patched = await client.patch(core.ConfigMap, "c", operations, namespace="default", patch_type="json")
    assert patched.data == {"c": "3"}
    with pytest.raises(errors.Invalid, match="does not exist"):
        await client.patch(core.ConfigMap, "c", operations, namespace="default", patch_type="json")
    await client.create(controller("rc"))
    image = {"spec": {"template": {"spec": {"containers": [{"name": "c", "image": "kubia:2"}]}}}}
    rc = await client.patch(core.ReplicationController, "rc", image, namespace="default", patch_type="strategic")
    assert [(c.name, c.image, c.imagePullPolicy) for c in rc.spec.template.spec.containers] == [
        ("c", "kubia:2", "Always")
    ]
    with pytest.raises(errors.Invalid, match=r'strict decoding error: unknown field "spec\.replicsa"$'):
        await client.patch(core.ReplicationController, "rc", {"spec": {"replicsa": 2}}, namespace="default")
    with pytest.raises(errors.Conflict):
        stale = {"metadata": {"resourceVersion": "1"}, "spec": {"replicas": 2}}
        await client.patch(core.ReplicationController, "rc", stale, namespace="default")


async def test_concurrent_patches_are_all_applied(client: Client) -> None:
    await client.create(config_map("c"))
    await asyncio.gather(
        *(client.patch(core.ConfigMap, "c", {"data": {f"k{i}": "x"}}, namespace="default") for i in range(8))
    )
    assert len((await client.get(core.ConfigMap, "c", namespace="default")).data) == 8


async def test_services_get_unique_addresses_and_ports(client: Client) -> None:
    def service(name: str, type_: str = "ClusterIP", **spec: Any) -> core.Service:
        return from_json(
            {
                "apiVersion": "v1",
                "kind": "Service",
                "metadata": {"name": name, "namespace": "default"},
                "spec": {"type": type_, "selector": {"app": "web"}, "ports": [{"port": 80}], **spec},
            }
        )

    created = await asyncio.gather(*(client.create(service(f"s{i}", "NodePort")) for i in range(6)))
    assert len({s.spec.clusterIP for s in created}) == 6 and len({s.spec.ports[0].nodePort for s in created}) == 6
    assert all(s.spec.ports[0].targetPort.intVal == 80 and 30000 <= s.spec.ports[0].nodePort < 32768 for s in created)
    with pytest.raises(errors.Invalid, match="already allocated"):
        await client.create(service("twin", clusterIP=created[0].spec.clusterIP))
    with pytest.raises(errors.Invalid, match="not in the service range"):
        await client.create(service("far", clusterIP="192.168.1.1"))
    headless = await client.create(service("headless", clusterIP="None"))
    assert (headless.spec.clusterIP, list(headless.spec.clusterIPs)) == ("None", ["None"])
    balanced = await client.create(service("lb", "LoadBalancer"))
    assert balanced.spec.ports[0].nodePort and balanced.spec.externalTrafficPolicy == "Cluster"
    plain = await client.patch(core.Service, "lb", {"spec": {"type": "ClusterIP"}}, namespace="default")
    assert plain.spec.clusterIP == balanced.spec.clusterIP and not plain.spec.ports[0].nodePort
    with pytest.raises(errors.Invalid, match=r"spec.clusterIP"):
        await client.patch(core.Service, "s0", {"spec": {"clusterIP": "10.96.9.9"}}, namespace="default")
    await client.delete(core.Service, "s0", namespace="default")
    reused = await client.create(service("again", clusterIP=created[0].spec.clusterIP))
    assert reused.spec.clusterIP == created[0].spec.clusterIP
    assert (await client.get(core.Service, "kubernetes", namespace="default")).spec.clusterIP == "10.96.0.1"


async def test_each_cluster_ip_has_an_ip_address_object(client: Client) -> None:
    async def wait_for_event(name: str, type_: str, since: str = "") -> IPAddress:
        async with asyncio.timeout(60):
            async for event in client.watch(IPAddress, resource_version=since):
                if event.type == type_ and event.object.metadata.name == name:
                    address: IPAddress = event.object
                    return address
        raise AssertionError("the watch ended")

    async def service(name: str, ip: str) -> core.Service:
        spec = {"clusterIP": ip, "ports": [{"port": 80}]}
        return await client.create(core.Service(metadata={"name": name, "namespace": "default"}, spec=spec))

    async with asyncio.timeout(60):
        async for event in client.watch(ServiceCIDR):
            assert (event.object.metadata.name, event.object.spec.cidrs) == ("kubernetes", ["10.96.0.0/16"])
            if meta.condition_is(event.object.status.conditions, "Ready"):
                break
    assert (await wait_for_event("10.96.0.1", "ADDED")).spec.parentRef.name == "kubernetes"
    await service("web", "10.96.7.7")
    added = await wait_for_event("10.96.7.7", "ADDED")
    assert added.spec.parentRef.name == "web"
    await client.delete(core.Service, "web", namespace="default")
    await wait_for_event("10.96.7.7", "DELETED", since=added.metadata.resourceVersion)
    parent = {"resource": "routers", "name": "ours"}
    await client.create(IPAddress(metadata={"name": "10.96.7.8"}, spec={"parentRef": parent}))
    with pytest.raises(errors.Invalid, match="already allocated"):
        await service("web", "10.96.7.8")


async def test_oversized_and_corrupt_objects_are_reported(client: Client, store: Any) -> None:
    big = config_map("big", a="x" * 900_000)
    big.metadata.annotations["a"] = "x" * 200_000
    for index in range(3):
        big.metadata.ownerReferences.add(apiVersion="v1", kind="Node", name="x" * 300_000, uid=str(index))
    with pytest.raises(errors.BadRequest, match="larger than the store accepts"):
        await client.create(big)
    await client.create(config_map("c"))
    async with Etcd([store.url]) as etcd:
        response = await etcd.range(b"/registry/configmaps/default/c")
        assert response.kvs[0].value.startswith(b"k8s\0") and b"resourceVersion" not in response.kvs[0].value
        await etcd.put(b"/registry/configmaps/default/c", b"garbage")
    with pytest.raises(errors.InternalError, match="the store's bytes at /registry/configmaps/default/c"):
        await client.get(core.ConfigMap, "c", namespace="default")
    assert (await client.create(config_map("d"))).metadata.uid


async def test_a_malformed_request_is_reported(client: Client) -> None:
    with pytest.raises(errors.BadRequest, match="specify the namespace"):
        await client.get(core.Pod, "web")
    with pytest.raises(errors.BadRequest, match=r"field label not supported: spec.color"):
        await client.list(core.Pod, field_selector="spec.color=red")
    with pytest.raises(errors.BadRequest, match=r"unable to parse requirement: found 'b' expected: '\('"):
        await client.list(core.Pod, label_selector="a in b")
    with pytest.raises(errors.BadRequest, match="continue token"):
        await client.list(core.Pod, continue_token="???")
    with pytest.raises(errors.BadRequest, match="patch_type"):
        request = pb.PatchRequest(type=pb.TypeRef(api_version="v1", kind="Pod"), namespace="default", name="x")
        await client._call(client._stub.Patch, request)
    with pytest.raises(errors.NotFound, match="there is no Pod in 'apps/v1'"):
        await client._call(client._stub.Get, pb.GetRequest(type=pb.TypeRef(api_version="apps/v1", kind="Pod")))


async def test_the_server_reports_its_resources_and_version(client: Client) -> None:
    resources = {resource.type.kind: resource for resource in await client.resources()}
    assert resources["Deployment"].type.api_version == "apps/v1" and "po" in resources["Pod"].short_names
    assert resources["PodMetrics"].plural == "pods"
    assert (await client.version()).kubernetes.startswith("v1.")
    created = await client.create(
        from_json(
            {
                "apiVersion": "apps/v1",
                "kind": "Deployment",
                "metadata": {"name": "d", "namespace": "default"},
                "spec": {
                    "selector": {"matchLabels": {"app": "d"}},
                    "template": {
                        "metadata": {"labels": {"app": "d"}},
                        "spec": {"containers": [{"name": "c", "image": "i"}]},
                    },
                },
            }
        )
    )
    assert isinstance(created, apps.Deployment) and created.spec.strategy.rollingUpdate.maxSurge.strVal == "25%"


async def test_the_oldest_events_are_deleted_when_there_are_too_many(client: Client, monkeypatch: Any) -> None:
    monkeypatch.setattr(event_leases, "EVENTS_MAX", 10)
    monkeypatch.setattr(event_leases, "WRITES_PER_LEASE", 5)
    involved = {"kind": "Pod", "namespace": "default", "name": "busy"}
    for number in range(40):
        await client.create(
            core.Event(metadata={"name": f"e{number:02}", "namespace": "default"}, involvedObject=involved)
        )
    names = [event.metadata.name for event in (await client.list(core.Event, "default")).items]
    assert 5 <= len(names) <= 20 and names == [f"e{number:02}" for number in range(40 - len(names), 40)]


async def test_events_expire_after_an_hour(client: Client, store: Any) -> None:
    event = from_json(
        {
            "apiVersion": "v1",
            "kind": "Event",
            "metadata": {"name": "e", "namespace": "default"},
            "involvedObject": {"kind": "Pod", "namespace": "default", "name": "web"},
            "type": "Normal",
            "reason": "Tested",
        }
    )
    await client.create(event)
    page = await client.list(core.Event, field_selector="involvedObject.name=web,reason=Tested")
    assert len(page.items) == 1
    async with Etcd([store.url]) as etcd:
        stored = (await etcd.range(b"/registry/events/default/e")).kvs[0]
        lease = await etcd.lease_time_to_live(stored.lease)
    assert 3500 < lease.TTL <= 3700


async def test_reads_and_writes_of_a_deprecated_kind_return_a_warning(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    warnings: list[str] = []
    deprecation = "v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice"
    monkeypatch.setattr(client, "_warn", warnings.append)
    await client.list(core.ConfigMap)
    assert warnings == []
    created = await client.create(core.Endpoints(metadata={"name": "old", "namespace": "default"}))
    calls = (
        client.get(core.Endpoints, "old", namespace="default"),
        client.list(core.Endpoints),
        client.update(created),
        client.patch(core.Endpoints, "old", {"metadata": {"labels": {"a": "b"}}}, namespace="default"),
        client.delete(core.Endpoints, "old", namespace="default"),
        client.delete_collection(core.Endpoints, namespace="default"),
    )
    for call in calls:
        await call
    assert warnings == [deprecation] * 7
