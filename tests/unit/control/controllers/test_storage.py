"""Persistent volume claims: matching, node constraints, and the full lifecycle on a real apiserver."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest
from support.waiting import until_async

from knarr.control.api import meta
from knarr.control.api.codec import from_json
from knarr.control.api.storage import claims
from knarr.control.client import Client, errors
from knarr.control.client.events import EventRecorder
from knarr.control.controllers.controller import Environment
from knarr.control.controllers.storage.claims import ClaimController, plan
from knarr.control.controllers.storage.ephemeral import EphemeralVolumeController
from knarr.control.controllers.storage.volumes import VolumeController
from knarr.control.kubelet.storage.provisioner import Provisioner, volume_for
from knarr.control.scheduler.scheduler import Scheduler
from knarr.control.scheduler.storage import Storage, StorageView, is_in_zone, storage_of
from knarr.control.scheduler.volume_binder import VolumeBinder
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.storage_v1_pb2 import CSINode, StorageClass, VolumeAttachment

Until = Callable[..., Any]
MANUAL = StorageClass(provisioner=claims.NO_PROVISIONER, volumeBindingMode="WaitForFirstConsumer")
ON_NODES = StorageClass(provisioner=claims.NODE_DISK, volumeBindingMode="WaitForFirstConsumer")


def claim(name: str = "data", storage: str = "1Gi", uid: str = "uid-c", **spec: Any) -> core.PersistentVolumeClaim:
    body = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": storage}}, **spec}
    metadata = {"name": name, "namespace": "default", "uid": uid}
    return from_json({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": body})


def volume(name: str, storage: str = "1Gi", on: str = "", **spec: Any) -> core.PersistentVolume:
    body = {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": storage}, "hostPath": {"path": "/v"}, **spec}
    obj = from_json({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": body})
    if on:
        term = obj.spec.nodeAffinity.required.nodeSelectorTerms.add()
        term.matchExpressions.add(key="host", operator="In", values=[on])
    return obj


def test_the_smallest_volume_that_fits_is_chosen() -> None:
    reserved = {"claimRef": {"namespace": "default", "name": "data"}}
    volumes = [
        volume("small", "500Mi"),
        volume("large", "9Gi"),
        volume("enough", "2Gi"),
        volume("taken", "1Gi", claimRef={"namespace": "default", "name": "other", "uid": "x"}),
        volume("classy", "1Gi", storageClassName="fast"),
        volume("shared", "1Gi", accessModes=["ReadOnlyMany"]),
        volume("raw", "1Gi", volumeMode="Block"),
    ]
    chosen = claims.best_match(claim(), volumes)
    assert chosen is not None and chosen.metadata.name == "enough"
    chosen = claims.best_match(claim(), [*volumes, volume("reserved", "20Gi", **reserved)])
    assert chosen is not None and chosen.metadata.name == "reserved"
    assert claims.best_match(claim(selector={"matchLabels": {"disk": "ssd"}}), volumes) is None


@pytest.mark.parametrize(
    ("wish", "storage_class", "phase", "reason"),
    [
        (claim(), None, "Pending", "FailedBinding"),
        (claim(storageClassName="gone"), None, "Pending", "ProvisioningFailed"),
        (claim(storageClassName="hand"), MANUAL, "Pending", "WaitForFirstConsumer"),
        (claim(storageClassName="now"), StorageClass(provisioner=claims.NODE_DISK), "Pending", "ProvisioningFailed"),
        (claim(storageClassName="far"), StorageClass(provisioner="far.io"), "Pending", "ExternalProvisioning"),
        (claim(volumeName="gone"), None, "Pending", "FailedBinding"),
    ],
)
def test_a_pending_claim_reports_the_reason(wish: Any, storage_class: Any, phase: str, reason: str) -> None:
    actions = plan(wish, [], storage_class)
    assert (actions.volume, actions.phase, actions.reason) == (None, phase, reason)


@pytest.mark.parametrize(("uid", "is_bound"), [("uid-c", True), ("", False), ("earlier", False)])
def test_a_deleted_volume_is_bound_only_if_its_binding_has_begun(uid: str, is_bound: bool) -> None:
    deleted = volume("v", claimRef={"namespace": "default", "name": "data", "uid": uid})
    deleted.metadata.deletionTimestamp.seconds = 1
    assert (plan(claim(), [deleted], ON_NODES).volume is deleted) is is_bound


def test_a_claim_whose_volume_is_gone_is_lost() -> None:
    lost = claim(volumeName="gone")
    lost.metadata.annotations[claims.BOUND] = "yes"
    assert plan(lost, [], None).phase == "Lost"


def test_claims_restrict_the_nodes_of_a_pod() -> None:
    on_a, on_b = volume("here", on="a", storageClassName="hand"), volume("there", on="b")
    bound = claim("bound", volumeName="there")
    bound.metadata.annotations[claims.BOUND] = "yes"
    known = {"bound": bound, "free": claim("free", storageClassName="hand"), "new": claim("new", storageClassName="n")}

    def refusals(*names: str) -> list[list[str]]:
        storage = storage_for(names, [*known.values()], [on_a, on_b])
        return [storage.refusals({"host": node}, node) for node in ("a", "b")]

    conflict = ["node(s) didn't match PersistentVolume's node affinity"]
    unavailable = ["node(s) didn't find available persistent volumes to bind"]
    assert refusals("bound") == [conflict, []]
    assert refusals("free") == refusals("free", "free") == [[], unavailable]
    assert refusals("new") == [[], []]
    known["new"].metadata.annotations[claims.SELECTED_NODE] = "b"
    assert refusals("new") == [unavailable, []]
    assert refusals("bound", "new") == [conflict + unavailable, []]
    assert refusals("bound", "free") == [conflict, unavailable]
    assert refusals("no") == [['persistentvolumeclaim "no" not found']] * 2
    known["now"] = claim("now")
    known["named"] = claim("named", storageClassName="hand", volumeName="here")
    assert refusals("now") == refusals("named") == [["pod has unbound immediate PersistentVolumeClaims"]] * 2


def storage_for(names: Any, known: list[Any], volumes: list[Any]) -> Storage:
    claim_of, volume_of = ({meta.key(obj): obj for obj in objects}.get for objects in (known, volumes))
    return storage_of(
        pod_with(*names), StorageView(claim_of, volume_of, lambda: volumes, {"hand": MANUAL, "n": ON_NODES}.get)
    )


def test_each_claim_of_a_pod_needs_its_own_volume_and_the_smallest_claim_chooses_first() -> None:
    known = [claim("large", "2Gi", storageClassName="hand"), claim("small", storageClassName="hand")]
    volumes = [volume(name, f"{name[1]}Gi", name[0], storageClassName="hand") for name in ("a5", "b4", "b3")]
    storage = storage_for(["large", "small"], known, volumes)
    assert storage.refusals({"host": "a"}, "a") and not storage.refusals({"host": "b"}, "b")
    matches = storage.matches({"host": "b"}, "b")
    assert {unbound.claim.metadata.name: v.metadata.name for unbound, v in matches} == {"small": "b3", "large": "b4"}


def test_a_volume_counts_toward_the_limit_until_it_is_detached() -> None:
    binder = VolumeBinder(None, lambda: None)
    binder.nodes._put(CSINode(metadata={"name": "a"}, spec={"drivers": [{"name": "d", "allocatable": {"count": 1}}]}))
    for name in ("old", "new"):
        binder.volumes._put(volume(name, csi={"driver": "d", "volumeHandle": name}))
        bound = claim(name, volumeName=name)
        bound.metadata.annotations[claims.BOUND] = "yes"
        binder.claims._put(bound)
    storage = binder.storage(pod_with("new"))
    assert storage.has_room("a", []) and not storage.has_room("a", ["default/old"])
    binder.attachments._put(VolumeAttachment(spec={"nodeName": "a", "source": {"persistentVolumeName": "old"}}))
    assert not storage.has_room("a", [])


def test_a_volume_is_not_offered_to_another_claim_while_it_is_being_bound() -> None:
    binder = VolumeBinder(None, lambda: None)
    binder.classes._put(StorageClass(metadata={"name": "hand"}, volumeBindingMode="WaitForFirstConsumer"))
    binder.volumes._put(volume("only", storageClassName="hand"))
    for name in ("first", "second"):
        binder.claims._put(claim(name, uid=name, storageClassName="hand"))
    binding = binder.assume(binder.storage(pod_with("first")), "a", {})
    assert binder.storage(pod_with("second")).refusals({}, "a")
    assert not binder.storage(pod_with("first")).refusals({}, "a")
    binder.forget(binding)
    assert not binder.storage(pod_with("second")).refusals({}, "a")


@pytest.mark.parametrize("key", ["topology.kubernetes.io/zone", "failure-domain.beta.kubernetes.io/zone"])
def test_a_volume_can_be_used_in_its_zones_and_on_nodes_without_a_zone(key: str) -> None:
    zonal = core.PersistentVolume(metadata={"labels": {key: "b__c"}})
    assert [zone for zone in "abc" if is_in_zone(zonal, {"topology.kubernetes.io/zone": zone})] == ["b", "c"]
    assert is_in_zone(zonal, {}) and not is_in_zone(zonal, {"topology.kubernetes.io/region": "north"})


@pytest.mark.parametrize(
    ("spec", "mismatch"),
    [
        ({"storage": "2Gi"}, "requested PV is too small"),
        ({"storageClassName": "fast"}, "storageClassName does not match"),
        ({"volumeAttributesClassName": "gold"}, "volumeAttributesClassName does not match"),
        ({"volumeMode": "Block"}, "incompatible volumeMode"),
        ({"accessModes": ["ReadWriteMany"]}, "incompatible accessMode"),
    ],
)
def test_a_named_volume_must_fit_unless_it_is_reserved_or_was_bound(spec: Any, mismatch: str) -> None:
    wish = claim(volumeName="v", **spec)
    refused = plan(wish, [volume("v")], None)
    assert (refused.volume, refused.message) == (None, f'Cannot bind to requested volume "v": {mismatch}')
    assert plan(wish, [volume("v", claimRef={"namespace": "default", "name": "data"})], None).volume
    wish.metadata.annotations[claims.BOUND] = "yes"
    assert plan(wish, [volume("v")], None).volume


def test_fewer_access_modes_matter_more_than_size_and_a_reservation_overrides_the_class() -> None:
    volumes = [volume("versatile", accessModes=["ReadWriteOnce", "ReadWriteMany"]), volume("plain", "5Gi")]
    assert claims.best_match(claim(), volumes) is volumes[1]
    reserved = volume("v", storageClassName="other", claimRef={"namespace": "default", "name": "data"})
    assert claims.fits(reserved, claim(selector={"matchLabels": {"disk": "ssd"}}))


# -- on a real apiserver -----------------------------------------------------------------------------------------


@pytest.fixture
async def cluster(client: Client, tmp_path: Path) -> AsyncIterator[Path]:
    """Run the scheduler, the storage controllers and the provisioner of one of two nodes. Yields its volume root."""
    for name, tainted in (("n1", False), ("n2", True)):
        node = core.Node()
        node.metadata.name = name
        node.metadata.labels["kubernetes.io/hostname"] = name
        node.spec.unschedulable = tainted
        node.status.conditions.add(type="Ready", status="True")
        node.status.allocatable["cpu"].string = "4"
        await client.create(node)
        await client.update_status(node)
    env = Environment(client)
    components = [env, Scheduler(client), ClaimController(env), VolumeController(env), EphemeralVolumeController(env)]
    components.append(Provisioner(client, EventRecorder(client, "kubelet"), "n1", tmp_path / "claims"))
    tasks = [asyncio.create_task(component.run()) for component in components]
    yield tmp_path / "claims"
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


def pod_with(*names: str) -> core.Pod:
    volumes = [{"name": name, "persistentVolumeClaim": {"claimName": name}} for name in names]
    spec = {"containers": [{"name": "c", "image": "i"}], "volumes": volumes}
    metadata = {"name": "web", "namespace": "default"}
    return from_json({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})


async def test_a_claim_gets_a_directory_of_the_node_that_its_pod_runs_on(client: Client, cluster: Path) -> None:
    created = await client.create(claim(uid=""))
    assert (created.spec.storageClassName, list(created.metadata.finalizers)) == ("standard", [claims.CLAIM_PROTECTION])
    await client.create(pod_with("data"))

    async def placed() -> core.Pod | None:
        pod = await client.get(core.Pod, "web", "default")
        return pod if pod.spec.nodeName else None

    assert (await until_async(placed, retry_on=errors.NotFound)).spec.nodeName == "n1"
    bound = await client.get(core.PersistentVolumeClaim, "data", "default")
    directory = cluster / bound.spec.volumeName
    assert bound.status.phase == "Bound" and directory.is_dir()
    (directory / "kept").touch()

    await client.delete(core.PersistentVolumeClaim, "data", "default")
    await asyncio.sleep(0)
    assert meta.is_deleting(await client.get(core.PersistentVolumeClaim, "data", "default"))  # the pod uses it
    await client.delete(core.Pod, "web", "default", grace_period_seconds=0)

    async def gone() -> bool:
        volumes = await client.list(core.PersistentVolume)
        return not volumes.items and not directory.exists()

    await until_async(gone, retry_on=errors.NotFound)
    with pytest.raises(errors.NotFound):
        await client.get(core.PersistentVolumeClaim, "data", "default")


async def test_a_bound_claim_is_unused_unless_an_unfinished_pod_refers_to_it(client: Client, cluster: Path) -> None:
    async def is_unused(status: str) -> bool:
        stored = await client.get(core.PersistentVolumeClaim, "data", "default")
        return meta.condition_is(stored.status.conditions, "Unused", status)

    await client.create(volume("disk", storageClassName="manual"))
    await client.create(claim(uid="", storageClassName="manual"))
    await until_async(lambda: is_unused("True"))
    await client.create(pod_with("data", "missing"))  # it cannot be scheduled
    await until_async(lambda: is_unused("False"))
    await client.patch(core.Pod, "web", {"status": {"phase": "Failed"}}, namespace="default", subresource="status")
    await until_async(lambda: is_unused("True"))


async def test_a_bound_claim_reports_the_attributes_class_of_its_volume(client: Client, cluster: Path) -> None:
    gold = {"storageClassName": "manual", "volumeAttributesClassName": "gold"}
    disk = volume("disk", **gold)
    disk.spec.persistentVolumeSource.CopyFrom(core.PersistentVolumeSource(csi={"driver": "d", "volumeHandle": "h"}))
    await client.create(disk)
    await client.create(claim(uid="", **gold))

    async def bound() -> core.PersistentVolumeClaim | None:
        current = await client.get(core.PersistentVolumeClaim, "data", "default")
        return current if current.status.phase == "Bound" else None

    assert (await until_async(bound)).status.currentVolumeAttributesClassName == "gold"


async def test_a_static_volume_is_retained_when_its_claim_is_deleted(client: Client, cluster: Path) -> None:
    await client.create(volume("disk", "5Gi", storageClassName="manual"))
    await client.create(claim(uid="", storageClassName="manual"))

    async def phase(expected: str) -> bool:
        return (await client.get(core.PersistentVolume, "disk")).status.phase == expected

    await until_async(lambda: phase("Bound"), retry_on=errors.NotFound)
    await client.delete(core.PersistentVolumeClaim, "data", "default")
    await until_async(lambda: phase("Released"), retry_on=errors.NotFound)
    await client.create(claim("next", uid="", storageClassName="manual"))

    async def has_event() -> bool:
        events = (await client.list(core.Event, "default")).items
        return any(event.involvedObject.name == "next" for event in events)

    await until_async(has_event, retry_on=errors.NotFound)
    assert (await client.get(core.PersistentVolumeClaim, "next", "default")).status.phase == "Pending"
    await client.delete(core.PersistentVolume, "disk")

    async def gone() -> bool:
        with contextlib.suppress(errors.NotFound):
            await client.get(core.PersistentVolume, "disk")
            return False
        return True

    await until_async(gone, retry_on=errors.NotFound)


async def scheduled(client: Client, name: str) -> str:
    return (await client.get(core.Pod, name, "default")).spec.nodeName


async def has_warning(client: Client, text: str) -> bool:
    events = (await client.list(core.Event, "default")).items
    return any(event.type == "Warning" and text in event.message for event in events)


async def test_a_clone_has_the_files_of_its_source(client: Client, cluster: Path) -> None:
    await client.create(claim(uid=""))
    await client.create(pod_with("data"))
    await until_async(lambda: scheduled(client, "web"), retry_on=errors.NotFound)
    source = cluster / (await client.get(core.PersistentVolumeClaim, "data", "default")).spec.volumeName
    (source / "db").mkdir(0o750)
    (source / "db/rows").write_text("1 2 3")
    (source / "db/same").hardlink_to(source / "db/rows")
    (source / "outside").symlink_to(cluster)

    origin = {"kind": "PersistentVolumeClaim", "name": "data"}
    await client.create(volume("empty", storageClassName="standard"))
    await client.create(claim("small", "1Mi", uid="", dataSource=origin))
    await client.create(claim("copy", uid="", dataSource=origin))
    reader = pod_with("copy")
    reader.metadata.name = "reader"
    await client.create(reader)
    await until_async(lambda: scheduled(client, "reader"), retry_on=errors.NotFound)
    copy = cluster / (await client.get(core.PersistentVolumeClaim, "copy", "default")).spec.volumeName
    assert copy != source and (copy / "db/rows").read_text() == "1 2 3" and (copy / "outside").readlink() == cluster
    assert (copy / "db/same").samefile(copy / "db/rows") and not (copy / "db/rows").samefile(source / "db/rows")
    assert [path.stat().st_mode & 0o777 for path in (copy, copy / "db")] == [0o777, 0o750]
    await until_async(lambda: has_warning(client, "request at least 1Gi"), retry_on=errors.NotFound)


async def test_other_data_sources_leave_a_claim_pending(client: Client, cluster: Path) -> None:
    sources = {
        "snapshot": {"dataSource": {"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot"}},
        "backup": {"dataSource": {"apiGroup": "example.com", "kind": "Backup"}},
        "remote": {"dataSourceRef": {"kind": "PersistentVolumeClaim", "namespace": "other"}},
        "absent": {"dataSourceRef": {"kind": "PersistentVolumeClaim"}},
    }
    for name, spec in sources.items():
        named = {field: {**source, "name": f"{name}-source"} for field, source in spec.items()}
        await client.create(claim(name, uid="", **named))
        await until_async(lambda name=name: has_warning(client, f'"{name}-source"'), retry_on=errors.NotFound)
    await client.create(pod_with("backup"))
    await until_async(
        lambda: has_warning(client, 'persistentvolumeclaim "backup": data source Backup'), retry_on=errors.NotFound
    )
    assert not (await client.list(core.PersistentVolume)).items

    await client.delete(core.PersistentVolumeClaim, "backup", "default")  # a pod without a node does not protect it

    async def is_deleted() -> bool:
        return len((await client.list(core.PersistentVolumeClaim, "default")).items) == len(sources) - 1

    await until_async(is_deleted, retry_on=errors.NotFound)


async def test_an_ephemeral_volume_gets_a_claim_that_its_pod_owns(client: Client, cluster: Path) -> None:
    await client.create(claim("web-scratch", uid=""))
    pod = pod_with()
    template = pod.spec.volumes.add(name="scratch").volumeSource.ephemeral.volumeClaimTemplate
    template.spec.CopyFrom(claim().spec)
    template.metadata.labels["use"] = "scratch"
    pod = await client.create(pod)
    await until_async(lambda: has_warning(client, "pod is not owner"), retry_on=errors.NotFound)
    assert not await scheduled(client, "web")

    await client.delete(core.PersistentVolumeClaim, "web-scratch", "default")
    await until_async(lambda: scheduled(client, "web"), retry_on=errors.NotFound)
    created = await client.get(core.PersistentVolumeClaim, "web-scratch", "default")
    assert created.metadata.ownerReferences[0].uid == pod.metadata.uid and created.metadata.labels["use"] == "scratch"
    assert (cluster / created.spec.volumeName).is_dir()


async def test_a_volume_is_released_with_its_claim_even_if_that_was_bound_to_another(
    client: Client, cluster: Path
) -> None:
    uid = (await client.create(claim(uid="", volumeName="static"))).metadata.uid
    surplus = volume("surplus", claimRef={"namespace": "default", "name": "data", "uid": uid})
    surplus.metadata.annotations[claims.PROVISIONED_BY] = "example.com"
    surplus.spec.persistentVolumeReclaimPolicy = "Delete"
    await client.create(surplus)

    async def has_phase(phase: str) -> bool:
        return (await client.get(core.PersistentVolume, "surplus")).status.phase == phase

    await until_async(lambda: has_phase("Bound"))
    await client.delete(core.PersistentVolumeClaim, "data", "default")
    await until_async(lambda: has_phase("Released"))


async def test_a_deleted_volume_stays_while_it_is_bound(client: Client) -> None:
    uid = (await client.create(claim(uid="", volumeName="disk"))).metadata.uid
    await client.create(volume("disk", claimRef={"namespace": "default", "name": "data", "uid": uid}))
    await client.delete(core.PersistentVolume, "disk")
    controller = VolumeController(Environment(client))

    async def is_cached() -> bool:
        return controller.volumes.get("disk") is not None

    async with asyncio.TaskGroup() as tasks:
        informer = tasks.create_task(controller.volumes.run())  # the cache of claims stays empty, as if it lagged
        await until_async(is_cached)
        await controller.sync("disk")
        informer.cancel()
    assert (await client.get(core.PersistentVolume, "disk")).status.phase == "Bound"


async def test_a_node_reclaims_only_its_own_volumes(client: Client, tmp_path: Path) -> None:
    """Hosts use the same paths, and Kubernetes' API server sends each node the volumes of all."""
    provisioner = Provisioner(client, EventRecorder(client, "kubelet"), "n1", tmp_path)

    def is_reclaimed(node: str, root: Path) -> bool:
        released = volume_for(claim(), ON_NODES, node, root)
        released.status.phase = "Released"
        return provisioner._is_reclaimable(released)

    assert is_reclaimed("n1", tmp_path)
    assert not is_reclaimed("n2", tmp_path)
    assert not is_reclaimed("n1", tmp_path / "other")


async def test_a_bound_claim_gets_no_second_volume(client: Client, tmp_path: Path) -> None:
    provisioner = Provisioner(client, EventRecorder(client, "kubelet"), "n1", tmp_path)
    selected = claim()
    selected.metadata.annotations[claims.SELECTED_NODE] = "n1"
    assert provisioner._needs_volume(selected)
    selected.spec.volumeName = "restored"
    assert not provisioner._needs_volume(selected)


async def test_a_volume_is_not_released_while_the_cache_has_an_earlier_claim_of_that_name(client: Client) -> None:
    controller = VolumeController(Environment(client))
    current = await client.create(claim(uid=""))
    controller.claims._put(claim(uid="earlier"))
    reference = {"namespace": "default", "name": "data", "uid": current.metadata.uid}
    assert await controller._phase(volume("v", claimRef=reference)) == "Bound"


@pytest.mark.parametrize(("spec", "left"), [({}, ""), ({"claimRef": {"namespace": "default", "name": "data"}}, "data")])
async def test_a_static_volume_is_freed_if_its_claim_has_another(
    client: Client, cluster: Path, spec: Any, left: str
) -> None:
    await client.create(
        claims.reserved_for(volume("v", **spec), await client.create(claim(uid="", volumeName="other")))
    )

    async def available() -> core.PersistentVolume | None:
        current = await client.get(core.PersistentVolume, "v")
        return current if current.status.phase == "Available" else None

    assert (await until_async(available)).spec.claimRef.name == left


async def test_a_released_volume_is_not_freed_by_a_later_claim_of_the_same_name(client: Client) -> None:
    controller = VolumeController(Environment(client))
    controller.claims._put(claim(uid="later", volumeName="other"))
    assert not controller._is_surplus(claims.reserved_for(volume("v"), claim(uid="earlier")))


async def test_the_scheduler_reserves_an_existing_volume(client: Client, cluster: Path) -> None:
    await client.create(
        StorageClass(
            metadata={"name": "hand"}, provisioner=claims.NO_PROVISIONER, volumeBindingMode="WaitForFirstConsumer"
        )
    )
    await client.create(volume("disk", storageClassName="hand"))
    await client.create(claim(uid="", storageClassName="hand"))
    await client.create(pod_with("data"))
    await until_async(lambda: scheduled(client, "web"))
    bound = await client.get(core.PersistentVolumeClaim, "data", "default")
    assert (bound.spec.volumeName, claims.selected_node(bound)) == ("disk", "")
    assert (await client.get(core.PersistentVolume, "disk")).metadata.annotations[claims.BOUND_BY_CONTROLLER] == "yes"


async def test_a_claim_gets_a_default_class_that_is_created_later(client: Client, cluster: Path) -> None:
    await client.delete(StorageClass, "standard")
    assert not (await client.create(claim(uid=""))).spec.HasField("storageClassName")
    metadata = {"name": "late", "annotations": {claims.DEFAULT_CLASS: "true"}}
    await client.create(StorageClass(metadata=metadata, provisioner="example.com"))

    async def class_name() -> str:
        return (await client.get(core.PersistentVolumeClaim, "data", "default")).spec.storageClassName

    assert await until_async(class_name) == "late"
