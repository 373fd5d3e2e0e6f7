"""CSI volumes: topology, attachment to nodes, and the full volume lifecycle."""

import asyncio
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from support.csi_driver import NAME, ZONE, HostPath, Sidecars
from support.waiting import until_async

from knarr.control.api import meta
from knarr.control.api.codec import from_json
from knarr.control.api.storage import claims
from knarr.control.api.storage.attachments import attachment_name, name_on_node
from knarr.control.client import Client, errors
from knarr.control.controllers.controller import Environment
from knarr.control.controllers.storage.attachments import AttachmentController, plan
from knarr.control.controllers.storage.claims import ClaimController
from knarr.control.controllers.storage.volumes import VolumeController
from knarr.control.kubelet.storage.csi.mounter import Mounter
from knarr.control.kubelet.storage.csi.ownership import set_volume_ownership
from knarr.control.kubelet.storage.csi.plugins import describe
from knarr.control.kubelet.storage.mounts import is_mounted
from knarr.control.scheduler.provisioning import provisioning_of
from knarr.control.scheduler.scheduler import Scheduler
from knarr.control.scheduler.volumelimits import has_room
from knarr.linux.unmounting import mounts_below, unmount
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.storage_v1_pb2 import CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment

Until = Callable[..., Any]


def volume(name: str, mode: str = "ReadWriteOnce") -> core.PersistentVolume:
    source = {"csi": {"driver": NAME, "volumeHandle": name}}
    return core.PersistentVolume(
        metadata={"name": name}, spec={"persistentVolumeSource": source, "accessModes": [mode]}
    )


def attachment(of: str, node: str, **status: Any) -> VolumeAttachment:
    spec = {"attacher": NAME, "nodeName": node, "source": {"persistentVolumeName": of}}
    return VolumeAttachment(metadata={"name": attachment_name(NAME, of, node)}, spec=spec, status=status)


def test_a_node_attaches_desired_volumes_and_detaches_the_others() -> None:
    def desired(*volumes: core.PersistentVolume) -> dict[str, core.PersistentVolume]:
        return {attachment_name(NAME, pv.metadata.name, "n1"): pv for pv in volumes}

    actions = plan("n1", desired(volume("a")), [], ())
    assert [(item.metadata.name, item.spec.source.persistentVolumeName) for item in actions.attach] == [
        (attachment_name(NAME, "a", "n1"), "a")
    ]
    actions = plan("n1", desired(volume("a")), [attachment("a", "n2")], ())
    assert (actions.attach, actions.refused) == ((), {"a": "n2"})
    assert plan("n1", desired(volume("a", "ReadWriteMany")), [attachment("a", "n2")], ()).attach
    existing = attachment("a", "n1", attached=True)
    assert plan("n1", desired(volume("a")), [existing], ()).attached == (name_on_node(NAME, "a"),)
    assert plan("n1", {}, [existing], ()).detach == (existing.metadata.name,)
    actions = plan("n1", {}, [existing], [name_on_node(NAME, "a")])
    assert (actions.detach, actions.in_use) == ((), (existing.metadata.name,))
    manual = VolumeAttachment(metadata={"name": "mine"}, spec={"nodeName": "n1"})
    assert plan("n1", {}, [manual], ()).detach == ()


def capacity(zone: str, free: str) -> CSIStorageCapacity:
    fields = {"metadata": {"name": zone}, "storageClassName": "fast", "capacity": free}
    return from_json(
        {"apiVersion": "storage.k8s.io/v1", "kind": "CSIStorageCapacity", **fields}
        | {"nodeTopology": {"matchLabels": {ZONE: zone}}}
    )


def test_provisioning_respects_topology_and_storage_capacity() -> None:
    claim = core.PersistentVolumeClaim(spec={"storageClassName": "fast"})
    claim.spec.resources.requests["storage"].string = "5Gi"
    anywhere = StorageClass(metadata={"name": "fast"}, provisioner=NAME)
    assert provisioning_of(claim, anywhere, None, tuple).refusal({}) == ""
    limited = StorageClass(metadata={"name": "fast"}, provisioner=NAME)
    limited.allowedTopologies.add().matchLabelExpressions.add(key=ZONE, values=["a", "b"])
    reporting = CSIDriver(spec={"storageCapacity": True})
    free = [capacity("a", "1Gi"), capacity("b", "9Gi")]
    provisioning = provisioning_of(claim, limited, reporting, lambda: free)
    assert [provisioning.refusal({ZONE: zone}) for zone in ("a", "b", "c")] == [
        "node(s) did not have enough free storage",
        "",
        "node(s) didn't find available persistent volumes to bind",
    ]


def test_a_node_respects_the_attach_limit_of_its_driver() -> None:
    node = CSINode(spec={"drivers": [{"name": NAME, "allocatable": {"count": 2}}, {"name": "endless.test"}]})
    others = [{(NAME, "a"), ("endless.test", "x")}, {(NAME, "a"), (NAME, "b")}]
    assert has_room(node, {(NAME, "b")}, lambda: others)  # already attached
    assert has_room(node, {(NAME, "b")}, lambda: [*others, {(NAME, "beyond the limit")}])
    assert not has_room(node, {(NAME, "c")}, lambda: others)
    assert has_room(node, {("endless.test", "y")}, lambda: others)
    assert has_room(None, {(NAME, "c")}, lambda: others)


@pytest.mark.slow
@pytest.mark.root
def test_files_belong_to_the_group_of_the_pod(tmp_path: Path) -> None:
    outside = tmp_path / "outside"
    top = tmp_path / "top"
    outside.touch(mode=0o600)
    (top / "folder").mkdir(parents=True)
    (top / "folder/file").touch(mode=0o600)
    (top / "link").symlink_to(outside)
    set_volume_ownership(top, 1234)
    assert [(path.stat().st_gid, path.stat().st_mode & 0o7777) for path in (top, top / "folder/file", outside)] == [
        (1234, 0o2775), (1234, 0o660), (outside.lstat().st_gid, 0o600),
    ]  # fmt: skip
    (top / "folder/later").touch(mode=0o600)
    set_volume_ownership(top, 1234, only_if_needed=True)
    assert (top / "folder/later").stat().st_mode & 0o777 == 0o600


# -- on a real apiserver -----------------------------------------------------------------------------------------


@pytest.fixture
async def driver(client: Client, tmp_path: Path) -> AsyncIterator[HostPath]:
    """A CSI driver with its sidecars, two nodes in separate zones, and the control plane components."""
    for name in ("n1", "n2"):
        node = core.Node(metadata={"name": name, "labels": {ZONE: name, "kubernetes.io/hostname": name}})
        node.status.conditions.add(type="Ready", status="True")
        node.status.allocatable["cpu"].string = "4"
        await client.create(node)
        await client.update_status(node)
    env = Environment(client)
    (tmp_path / "data").mkdir()
    components: list[Any] = [
        env,
        Scheduler(client),
        ClaimController(env),
        VolumeController(env),
        AttachmentController(env),
    ]
    tasks = [asyncio.create_task(component.run()) for component in (*components, Sidecars(client, tmp_path / "data"))]
    served = HostPath(tmp_path / "data", tmp_path / "csi.sock")
    await served.start()
    yield served
    await served.server.stop(None)
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    for target in mounts_below(tmp_path):  # a test that fails leaves its volume published
        unmount(target)


@pytest.mark.root
async def test_a_volume_is_provisioned_attached_mounted_expanded_and_detached(
    client: Client, driver: HostPath, tmp_path: Path
) -> None:
    driver_spec = {"podInfoOnMount": True, "fsGroupPolicy": "File", "requiresRepublish": True}
    await client.create(CSIDriver(metadata={"name": NAME}, spec=driver_spec))
    class_ = StorageClass(
        metadata={"name": "fast"}, provisioner=NAME, volumeBindingMode="WaitForFirstConsumer", allowVolumeExpansion=True
    )
    class_.allowedTopologies.add().matchLabelExpressions.add(key=ZONE, values=["n2"])
    await client.create(class_)
    claim = core.PersistentVolumeClaim(metadata={"name": "data", "namespace": "default"})
    claim.spec.storageClassName = "fast"
    claim.spec.accessModes.append("ReadWriteOnce")
    claim.spec.resources.requests["storage"].string = "1Gi"
    await client.create(claim)
    source = {"name": "data", "persistentVolumeClaim": {"claimName": "data"}}
    spec = {"containers": [{"name": "c", "image": "i"}], "volumes": [source], "securityContext": {"fsGroup": 4321}}
    metadata = {"name": "web", "namespace": "default"}
    await client.create(from_json({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}))

    async def attached() -> list[str]:
        return [item.name for item in (await client.get(core.Node, "n2")).status.volumesAttached]

    (name,) = await until_async(attached, retry_on=errors.NotFound)
    pod = await client.get(core.Pod, "web", "default")
    volume = (await client.list(core.PersistentVolume)).items[0]
    assert pod.spec.nodeName == "n2"
    assert name == name_on_node(NAME, volume.spec.persistentVolumeSource.csi.volumeHandle)

    plugins: Any = SimpleNamespace(drivers={NAME: await describe(NAME, str(driver.socket))})
    mounter = Mounter(client, "n2", plugins, tmp_path / "pods", tmp_path / "stages")
    reporting = asyncio.create_task(mounter.in_use.run())
    mount_path = Path((await mounter.mount(pod, {"data": volume}))["data"])
    published = next(request for call, request in driver.received if call == "publish")
    assert published.publish_context == {"device": "/dev/made-up"}
    assert published.volume_context["csi.storage.k8s.io/pod.name"] == "web"
    assert mount_path.stat().st_gid == 4321
    assert "expand" not in driver.calls()
    unmount(mount_path)  # as after a reboot
    await mounter.mount(pod, {"data": volume})
    assert is_mounted(mount_path) and driver.calls().count("publish") == 2

    request = {"spec": {"resources": {"requests": {"storage": "3Gi"}}}}
    await client.patch(core.PersistentVolumeClaim, "data", request, namespace="default")

    async def expanded() -> core.PersistentVolume | None:
        current = await client.get(core.PersistentVolumeClaim, "data", "default")
        pending = meta.condition_is(current.status.conditions, "FileSystemResizePending")
        return await client.get(core.PersistentVolume, volume.metadata.name) if pending else None

    await mounter.mount(pod, {"data": await until_async(expanded, retry_on=errors.NotFound)})
    assert driver.calls()[-2:] == ["publish", "expand"]  # the driver sets requiresRepublish
    assert driver.received[-1][1].capacity_range.required_bytes == 3 << 30
    status = (await client.get(core.PersistentVolumeClaim, "data", "default")).status
    assert status.capacity["storage"].string == "3Gi"
    assert [condition.type for condition in status.conditions if condition.type != "Unused"] == []
    with pytest.raises(errors.Invalid, match=r"can not be less than status\.capacity"):
        request["spec"]["resources"]["requests"]["storage"] = "2Gi"
        await client.patch(core.PersistentVolumeClaim, "data", request, namespace="default")

    await client.delete(core.Pod, "web", "default", grace_period_seconds=0)
    await until_async(lambda: _none_left(client, core.Pod), retry_on=errors.NotFound)
    assert (await client.list(VolumeAttachment)).items  # the node has it mounted
    await mounter.release(pod.metadata.uid)
    await until_async(lambda: _none_left(client, VolumeAttachment), retry_on=errors.NotFound)
    assert not await attached()
    reporting.cancel()


async def _none_left(client: Client, cls: Any) -> bool:
    return not (await client.list(cls)).items


async def test_claims_expand_only_if_their_storage_class_allows_it(client: Client, driver: HostPath) -> None:
    await client.create(StorageClass(metadata={"name": "rigid"}, provisioner=claims.NO_PROVISIONER))
    body = {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/v"}}
    head = {"apiVersion": "v1", "metadata": {"name": "disk"}}
    await client.create(from_json({**head, "kind": "PersistentVolume", "spec": {**body, "storageClassName": "rigid"}}))
    claim_spec = {"accessModes": ["ReadWriteOnce"], "storageClassName": "rigid"}
    claim_spec["resources"] = {"requests": {"storage": "1Gi"}}  # type: ignore[assignment]
    head["metadata"]["namespace"] = "default"  # type: ignore[index]
    await client.create(from_json({**head, "kind": "PersistentVolumeClaim", "spec": claim_spec}))

    async def bound() -> bool:
        return (await client.get(core.PersistentVolumeClaim, "disk", "default")).status.phase == "Bound"

    await until_async(bound, retry_on=errors.NotFound)
    request = {"spec": {"resources": {"requests": {"storage": "3Gi"}}}}
    with pytest.raises(errors.Forbidden, match="the storageclass that provisions the pvc must support resize"):
        await client.patch(core.PersistentVolumeClaim, "disk", request, namespace="default")
