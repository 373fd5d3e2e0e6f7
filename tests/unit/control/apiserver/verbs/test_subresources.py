"""Subresources over gRPC and HTTP, on etcd and on raftstore: status, scale, binding and others."""

from typing import Any

import pytest
from support.minimal_objects import controller, pod

from knarr.control.client import Client, errors
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.raftstore.client import Client as Etcd

pytestmark = pytest.mark.slow


async def test_spec_and_status_are_updated_separately_and_generation_tracks_the_spec(client: Client) -> None:
    created = await client.create(controller("rc"))
    assert created.metadata.generation == 1 and created.spec.selector == {"app": "rc"}
    created.status.replicas = 5
    created.spec.replicas = 3
    changed = await client.update(created)
    assert (changed.spec.replicas, changed.status.replicas, changed.metadata.generation) == (3, 0, 2)
    changed.status.replicas = 3
    changed.spec.replicas = 9
    after = await client.update_status(changed)
    assert (after.spec.replicas, after.status.replicas, after.metadata.generation) == (3, 3, 2)


async def test_streaming_subresources_cannot_be_patched(client: Client) -> None:
    """Permission to use such a subresource must not allow changes to the object."""
    await client.create(pod())
    for name in ("log", "exec"):
        with pytest.raises(
            errors.MethodNotAllowed, match=f"pods/{name} cannot be updated or patched|does not allow this method"
        ):
            await client.patch(core.Pod, "web", {"metadata": {"labels": {"a": "b"}}}, "default", subresource=name)


async def test_ephemeral_containers_can_be_added_but_not_changed(client: Client) -> None:
    created = await client.create(pod())

    async def add(**fields: Any) -> core.Pod:
        patch = {"spec": {"ephemeralContainers": [{"image": "busybox", **fields}]}}
        options = {"namespace": "default", "subresource": "ephemeralcontainers"}
        return await client.patch(core.Pod, "web", patch, patch_type="strategic", **options)

    assert [c.ephemeralContainerCommon.name for c in (await add(name="d1")).spec.ephemeralContainers] == ["d1"]
    added = await add(name="d2", targetContainerName="c")
    assert len(added.spec.ephemeralContainers) == 2 and added.metadata.generation > created.metadata.generation
    assert added.spec.ephemeralContainers[1].ephemeralContainerCommon.imagePullPolicy == "Always"
    for invalid, message in (
        ({"name": "d1", "image": "other"}, 'existing ephemeral containers "d1" may not be changed'),
        ({"name": "c"}, 'Duplicate value: "c"'),
        ({"name": "d3", "targetContainerName": "x"}, "targetContainerName: Not found"),
        ({"name": "d3", "ports": [{"containerPort": 80}]}, "cannot be set for an Ephemeral Container"),
    ):
        with pytest.raises(errors.Invalid, match=message):
            await add(**invalid)


async def test_the_resources_of_containers_are_resized(client: Client) -> None:
    obj = pod()
    obj.spec.containers[0].resources.requests["cpu"].string = "100m"
    obj.spec.containers[0].resources.limits["cpu"].string = "200m"
    obj = await client.create(obj)

    async def resize(container: dict[str, Any], **spec: Any) -> core.Pod:
        patch = {"spec": {"containers": [{"name": "c", **container}], **spec}}
        return await client.patch(
            core.Pod, "web", patch, patch_type="strategic", namespace="default", subresource="resize"
        )

    after = await resize({"resources": {"limits": {"cpu": "300m"}}, "image": "other"}, nodeName="elsewhere")
    changed = after.spec.containers[0]
    assert (changed.resources.limits["cpu"].string, changed.resources.requests["cpu"].string) == ("300m", "100m")
    assert (changed.image, after.spec.nodeName) == (obj.spec.containers[0].image, obj.spec.nodeName)
    assert after.metadata.generation == obj.metadata.generation + 1
    for invalid, message in (
        ({"limits": {"cpu": "50m"}}, "must be less than or equal to cpu limit of 50m"),
        (
            {"limits": {"cpu": None}},
            r"spec.containers\[0\].resources.limits: Forbidden: resource limits cannot be removed",
        ),
        ({"limits": {"ephemeral-storage": "1Gi"}}, "only cpu and memory resources are mutable"),
        ({"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "1", "memory": "1Gi"}}, "QOS Class may not"),
    ):
        with pytest.raises(errors.Invalid, match=message):
            await resize({"resources": invalid})
    with pytest.raises(
        errors.Invalid, match=r"containers may not be (added or removed|renamed or reordered) on resize"
    ):
        await resize({"name": "another", "image": "busybox"})
    with pytest.raises(errors.Invalid, match='supported values: "NotRequired", "RestartContainer"'):
        await resize({"resizePolicy": [{"resourceName": "cpu", "restartPolicy": "Sometimes"}]})


async def test_scale_is_read_written_and_patched(client: Client) -> None:
    await client.create(controller("rc", replicas=2))
    scale = await client.get_scale(core.ReplicationController, "rc", namespace="default")
    assert (scale.spec.replicas, scale.status.selector) == (2, "app=rc")
    scale.spec.replicas = 4
    assert (await client.update_scale(core.ReplicationController, scale)).spec.replicas == 4
    with pytest.raises(errors.Conflict):
        await client.update_scale(core.ReplicationController, scale)
    await client.patch(
        core.ReplicationController, "rc", {"spec": {"replicas": 7}}, namespace="default", subresource="scale"
    )
    assert (await client.get(core.ReplicationController, "rc", namespace="default")).spec.replicas == 7
    with pytest.raises(errors.Invalid, match=r"spec.replicas: Invalid value: -1"):
        await client.patch(
            core.ReplicationController, "rc", {"spec": {"replicas": -1}}, namespace="default", subresource="scale"
        )
    with pytest.raises(
        (errors.MethodNotAllowed, errors.NotFound), match=r"configmaps have no subresource|could not find"
    ):
        await client.get_scale(core.ConfigMap, "c", namespace="default")


@pytest.mark.parametrize("transport", ["raftstore"])
async def test_a_binding_creates_the_scheduled_event(client: Client, store: Any) -> None:
    created = await client.create(pod())
    assert await client.bind("default", "web", "n1", with_event=True)
    assert (await client.get(core.Pod, "web", namespace="default")).spec.nodeName == "n1"
    (event,) = (await client.list(core.Event, namespace="default")).items
    assert (event.reason, event.source.component, event.count) == ("Scheduled", "default-scheduler", 1)
    assert event.message == "Successfully assigned default/web to n1"
    assert event.involvedObject.uid == created.metadata.uid and event.metadata.uid and event.metadata.creationTimestamp
    async with Etcd([store.url]) as etcd:
        assert (await etcd.range(f"/registry/events/default/{event.metadata.name}".encode())).kvs[0].lease

    quota = core.ResourceQuota(metadata={"name": "few", "namespace": "default"})
    quota.spec.hard["count/events"].string = "1"
    await client.create(quota)
    await client.create(pod("other"))
    assert not await client.bind("default", "other", "n1", with_event=True)  # left for the scheduler to create
    assert len((await client.list(core.Event, namespace="default")).items) == 1


@pytest.mark.parametrize("transport", ["raftstore"])
async def test_a_status_update_over_grpc_does_not_change_labels_or_annotations(client: Client) -> None:
    created = await client.create(pod())
    created.metadata.labels.clear()
    created.metadata.annotations["a"] = "b"
    created.status.message = "hello"
    after = await client.update_status(created)
    assert after.status.message == "hello"
    assert after.metadata.labels == {"app": "web"} and not after.metadata.annotations


async def test_a_pod_gets_the_zone_and_region_of_its_node(client: Client) -> None:
    topology = {"topology.kubernetes.io/zone": "a", "topology.kubernetes.io/region": "north"}
    await client.create(core.Node(metadata={"name": "n1", "labels": {**topology, "topology.kubernetes.io/rack": "7"}}))
    await client.create(core.Namespace(metadata={"name": "sync"}))  # returns once the caches have it, and thus the node
    direct = pod("direct")
    scheduled = pod("scheduled")
    direct.spec.nodeName = "n1"
    scheduled.metadata.labels["topology.kubernetes.io/zone"] = "forged"
    scheduled.spec.topologySpreadConstraints.add(
        maxSkew=1,
        topologyKey="zone",
        whenUnsatisfiable="ScheduleAnyway",
        labelSelector={},
        matchLabelKeys=["rev", "absent"],
    )
    scheduled.metadata.labels["rev"] = "2"
    (merged,) = (await client.create(scheduled)).spec.topologySpreadConstraints[0].labelSelector.matchExpressions
    assert (merged.key, merged.operator, merged.values) == ("rev", "In", ["2"])
    await client.bind("default", "scheduled", "n1")
    for stored in (await client.create(direct), await client.get(core.Pod, "scheduled", namespace="default")):
        assert {key: value for key, value in stored.metadata.labels.items() if key.startswith("topology")} == topology
