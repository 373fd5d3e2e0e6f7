"""``ctl undo`` deletes nothing that holds data, or that contains the objects of other commands."""

from types import SimpleNamespace

import pytest
from support.dev_histories.projects import manifest
from support.memory_cluster import RecordingCluster

from knarr.control.api.codec import from_json, to_json
from knarr.control.api.kinds import KNOWN
from knarr.control.commands.undo import reason_to_keep
from knarr.ctl.dev.project.custom_kinds import _in_usual_versions
from knarr.ctl.insight import undo
from knarr.ctl.insight.undo_safety import find_survivor, list_contents
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.markers import SUPPLIED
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
    assert reason_to_keep(to_json(current), to_json(Secret(data={"a": b"1"})))
    assert not reason_to_keep(to_json(current), to_json(Secret(data={"a": b"0", "b": b"2"})))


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
    monkeypatch.setattr(undo, "Images", lambda _: SimpleNamespace(find=lambda name: None))
    cluster = RecordingCluster()
    await create(cluster, "dev", new("ConfigMap", "web", data={"image": "web:dev-0123abcd-0123456789ab"}))
    cluster.set_trace_id("save")
    await cluster.patch(ConfigMap, "web", {"data": {"image": "newer"}}, "shop")
    await create(cluster, "save", new("Service", "added"))
    with pytest.raises(CtlError, match="has removed since"):
        await revert(cluster)
    assert "added" in cluster.names()


def test_an_object_goes_with_its_owners_only_if_all_of_them_go():
    owners = [new("Secret", name, metadata={"uid": name}) for name in "ab"]
    shared = new("ConfigMap", "shared", metadata={"ownerReferences": [{"uid": "a"}, {"uid": "b"}]})
    assert find_survivor([shared], owners[:1]) == "configmap/shared"
    assert find_survivor([shared], owners) == ""


def test_endpoints_without_a_service_are_the_users():
    assert find_survivor([new("Endpoints", "db")], []) == "endpoints/db"


def test_a_change_that_deletes_no_data_may_be_reverted():
    claim = new("PersistentVolumeClaim", "data", spec={"volumeName": "a"})
    assert not reason_to_keep(to_json(claim), to_json(claim))
    assert not reason_to_keep(to_json(new("StatefulSet", "db", "apps/v1")), None)
    assert not reason_to_keep(to_json(new("PersistentVolume", "unused")), None)


async def test_a_definition_contains_only_its_custom_resources(request):
    name = "issuers.example.com"
    KNOWN.define(name, [kind for kind in _in_usual_versions("Issuer", "example.com") if kind.version == "v1"])
    request.addfinalizer(lambda: KNOWN.define(name, ()))
    cluster = RecordingCluster()
    issuer = cluster.add(new("Issuer", "a", "example.com/v1"))
    namesake = cluster.add(new("Secret", name))
    assert await list_contents(cluster, new("CustomResourceDefinition", name, "apiextensions.k8s.io/v1")) == [issuer]
    assert await list_contents(cluster, namesake) == []


async def test_a_namespace_contains_no_cluster_scoped_object():
    cluster = RecordingCluster()
    cluster.add(new("Node", "a"))
    assert await list_contents(cluster, new("Namespace", "shop")) == []


async def test_an_object_that_is_kept_also_keeps_its_namespace():
    cluster = RecordingCluster()
    await create(
        cluster,
        "apply",
        new("Namespace", "shop"),
        new("Service", "web"),
        new("PersistentVolumeClaim", "data", spec={"volumeName": "a"}),
    )
    await revert(cluster)
    assert cluster.names() == {"shop", "data"}


@pytest.mark.parametrize("through", ["", "Secret", "Pod"])
async def test_the_owner_of_a_bound_claim_is_kept_unless_the_volume_is_ephemeral(through):
    def owned_by(obj):
        reference = {"apiVersion": "v1", "kind": obj.DESCRIPTOR.name, "name": obj.metadata.name}
        return {"ownerReferences": [{**reference, "uid": obj.metadata.uid}]}

    cluster = RecordingCluster()
    owner, _ = await create(cluster, "apply", new("ConfigMap", "db"), new("Service", "web"))
    if through:
        owner = cluster.add(new(through, "between", metadata=owned_by(owner)))
    cluster.add(new("PersistentVolumeClaim", "data", metadata=owned_by(owner), spec={"volumeName": "a"}))
    await revert(cluster)
    assert cluster.names() & {"db", "web"} == (set() if through == "Pod" else {"db"})


async def test_a_stateful_set_is_not_scaled_down_if_that_deletes_claims(capsys):
    spec = {"volumeClaimTemplates": [{}], "persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"}}
    one, two = (new("StatefulSet", "db", "apps/v1", spec={**spec, "replicas": count}) for count in (1, 2))
    assert reason_to_keep(to_json(two), to_json(one)) and not reason_to_keep(to_json(one), to_json(two))
    cluster = RecordingCluster()
    await create(cluster, "apply", two)
    cluster.set_trace_id("scale")
    await cluster.patch(type(two), "db", {"spec": {"replicas": 1}}, "shop")
    await revert(cluster)
    assert "This did not come back: the claims of the removed pods." in capsys.readouterr().out


@pytest.mark.parametrize("source", [{"ephemeral": {"volumeClaimTemplate": {}}}, {"emptyDir": {}}])
async def test_an_undo_names_what_it_deletes_before_it_asks(capsys, monkeypatch, source):
    cluster = RecordingCluster()
    [pod] = await create(cluster, "run", new("Pod", "a", spec={"volumes": [{"name": "scratch", **source}]}))
    cluster.add(new("Secret", "key", metadata={"ownerReferences": [{"uid": pod.metadata.uid}]}))
    shown = []
    monkeypatch.setattr(undo, "_confirm", lambda: not shown.append(capsys.readouterr().out))
    await revert(cluster, yes=False)
    assert "delete Secret key, the logs and files of its containers, the data in volume scratch." in shown[0]


async def test_a_dependent_that_appears_during_the_confirmation_prevents_the_undo(monkeypatch):
    cluster = RecordingCluster()
    [owner] = await create(cluster, "create", new("ConfigMap", "owner"))
    late = new("Secret", "late", metadata={"ownerReferences": [{"uid": owner.metadata.uid}]})
    monkeypatch.setattr(undo, "_confirm", lambda: cluster.add(late))
    with pytest.raises(CtlError, match="has changed meanwhile"):
        await revert(cluster, yes=False)
    assert "owner" in cluster.names()


async def test_an_object_whose_owner_is_gone_is_recreated_without_it(capsys):
    cluster = RecordingCluster()
    owners = [{"kind": "Secret", "name": "boss", "uid": "gone"}]
    await create(cluster, "create", new("ConfigMap", "child", metadata={"ownerReferences": owners}))
    cluster.set_trace_id("delete")
    await cluster.delete(ConfigMap, "child", "shop")
    await revert(cluster)
    assert not (await cluster.get(ConfigMap, "child", "shop")).metadata.ownerReferences
    assert "did not come back: its reference to the owner Secret boss." in capsys.readouterr().out
