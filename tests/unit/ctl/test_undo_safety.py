"""``ctl undo`` deletes nothing that holds data, or that contains the objects of other commands."""

from types import SimpleNamespace

import pytest
from support.dev_histories.projects import manifest
from support.memory_cluster import RecordingCluster

from knarr.control.api.codec import from_json
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.markers import SUPPLIED
from knarr.ctl.projects.watch import images
from knarr.ctl.verbs.insight import undo
from knarr.ctl.verbs.insight.undo_safety import reason_to_keep
from knarr.protos.k8s.core_v1_pb2 import ConfigMap, PersistentVolumeClaim, Secret

STATUS = "ctl-dev-shop-0123abcd"


def new(kind, name, version="v1", metadata=(), **fields):
    document = manifest(kind, name, version, **fields)
    document["metadata"].update(metadata, namespace="" if kind == "Namespace" else "shop")
    return from_json(document)


async def create(cluster, command, *objects):
    cluster.set_trace_id(command)
    return [await cluster.create(obj) for obj in objects]


async def revert(cluster, yes=True):
    cluster.set_trace_id("undo")
    await undo.revert(SimpleNamespace(servers=list, is_own_cluster=lambda: True), cluster, (), yes)


@pytest.mark.parametrize("is_shared", [False, True])
async def test_a_namespace_is_deleted_only_if_all_its_content_comes_from_the_command(is_shared):
    cluster = RecordingCluster()
    _, web = await create(cluster, "apply", new("Namespace", "shop"), new("Service", "web"))
    owned = cluster.add(new("ConfigMap", "owned", metadata={"ownerReferences": [{"uid": web.metadata.uid}]}))
    cluster.add(new("Pod", "indirect", metadata={"ownerReferences": [{"uid": owned.metadata.uid}]}))
    await create(cluster, "", new("ServiceAccount", "default"), new("Endpoints", "web"), new("Event", "started"))
    if is_shared:
        cluster.add(new("Secret", "other", metadata={"ownerReferences": [{"uid": "elsewhere"}]}))
    await revert(cluster)
    assert cluster.names() & {"shop", "other"} == ({"shop", "other"} if is_shared else set())


async def test_an_object_that_appears_during_the_confirmation_keeps_its_namespace(monkeypatch):
    cluster = RecordingCluster()
    await create(cluster, "apply", new("Namespace", "shop"), new("Service", "web"))
    monkeypatch.setattr(undo, "_confirm", lambda: cluster.add(new("Secret", "other")))
    await revert(cluster, yes=False)
    assert cluster.names() == {"shop", "other"}


@pytest.mark.parametrize(
    "obj",
    [
        new("PersistentVolumeClaim", "data", spec={"volumeName": "a"}),
        new("PersistentVolume", "data", spec={"claimRef": {"uid": "a"}}),
        new("StatefulSet", "data", "apps/v1", spec={"persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"}}),
        new("Secret", "data", metadata={"annotations": {SUPPLIED: "true"}}),
    ],
)
async def test_data_and_its_password_are_kept(obj):
    cluster = RecordingCluster()
    await create(cluster, "dev", obj, new("PersistentVolumeClaim", "unused"))
    await revert(cluster)
    assert cluster.names() == {"data"}


def test_a_supplied_secret_may_get_an_earlier_value_but_loses_no_key():
    current = Secret(metadata={"annotations": {SUPPLIED: "true"}}, data={"a": b"1", "b": b"2"})
    assert reason_to_keep(current, Secret(data={"a": b"1"}))
    assert not reason_to_keep(current, Secret(data={"a": b"0", "b": b"2"}))


async def test_a_recreated_claim_does_not_wait_for_its_deleted_volume():
    cluster = RecordingCluster()
    bound = {"annotations": {f"pv.kubernetes.io/{name}": "yes" for name in ("bind-completed", "bound-by-controller")}}
    await create(cluster, "apply", new("PersistentVolumeClaim", "data", metadata=bound, spec={"volumeName": "a"}))
    cluster.set_trace_id("delete")
    await cluster.delete(PersistentVolumeClaim, "data", "shop")
    await revert(cluster)
    claim = await cluster.get(PersistentVolumeClaim, "data", "shop")
    assert not claim.spec.volumeName and not claim.metadata.annotations


async def test_the_status_of_a_running_loop_does_not_hide_a_later_command():
    cluster = RecordingCluster()
    await create(cluster, "dev", new("Service", "web"))
    await create(cluster, "create", new("Secret", "mine"))
    await create(cluster, "dev", new("ConfigMap", STATUS))
    await revert(cluster)
    assert cluster.names() == {"web", STATUS}


async def test_after_a_save_that_wrote_no_object_nothing_older_is_reverted():
    cluster = RecordingCluster()
    await create(cluster, "dev", new("Service", "web"))
    await create(cluster, "save", new("ConfigMap", STATUS))
    with pytest.raises(CtlError, match="restore the project's files"):
        await revert(cluster)
    assert "web" in cluster.names()


async def test_nothing_is_reverted_if_an_earlier_build_is_gone(monkeypatch):
    monkeypatch.setattr(images, "Images", lambda _: SimpleNamespace(find=lambda name: None))
    cluster = RecordingCluster()
    await create(cluster, "dev", new("ConfigMap", "web", data={"image": "web:dev-0123abcd-0123456789ab"}))
    cluster.set_trace_id("save")
    await cluster.patch(ConfigMap, "web", {"data": {"image": "newer"}}, "shop")
    await create(cluster, "save", new("Service", "added"))
    with pytest.raises(CtlError, match="has removed since"):
        await revert(cluster)
    assert "added" in cluster.names()
