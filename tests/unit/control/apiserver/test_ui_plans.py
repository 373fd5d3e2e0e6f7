"""What the server tells the web UI to write for an action. Only a provably lossless deletion needs no confirmation."""

import json
from typing import Any

import pytest

from knarr.control.api import errors
from knarr.control.apiserver.ui.plans import answer

IMAGE = "web:dev-0123abcd-0123456789ab"


def survey(*objects: dict[str, Any], is_complete: bool = True) -> dict[str, Any]:
    return {"objects": objects, "isComplete": is_complete}


def plan(action: str, **facts: Any) -> dict[str, Any]:
    return answer(json.dumps({"action": action, "title": "it", "survey": survey(), **facts}).encode(), 0)


def new(kind: str, api_version: str = "v1", owner: str = "", **fields: Any) -> dict[str, Any]:
    owners = [{"kind": owner, "name": "boss", "uid": "boss", "controller": True}] if owner else []
    metadata = {"name": "a", "namespace": "n", "uid": "1", "ownerReferences": owners, **fields.pop("metadata", {})}
    return {"apiVersion": api_version, "kind": kind, "metadata": metadata, **fields}


def owned(kind: str, name: str, by: str = "1", uid: str = "", **metadata: Any) -> dict[str, Any]:
    """An object whose owner has the UID ``by``. Its own UID is its name by default."""
    owners = [{"kind": "Owner", "name": by, "uid": by}]
    return new(kind, metadata={"name": name, "uid": uid or name, "ownerReferences": owners, **metadata})


def undo(*objects: dict[str, Any]) -> dict[str, Any]:
    """Plan the undo for an object that a user has created and then updated to each of the other ``objects``."""
    versions = [{"verb": "update" if at else "create", "user": "ann", "content": obj} for at, obj in enumerate(objects)]
    return plan("undo", versions=versions[::-1])


@pytest.mark.parametrize(
    "obj",
    [
        new("Namespace"),
        new("CustomResourceDefinition", "apiextensions.k8s.io/v1"),
        new("PersistentVolumeClaim"),
        new("PersistentVolume"),
        new("Node"),
        new("StatefulSet", "apps/v1", spec={"persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"}}),
        new("Bucket", "example.com/v1", metadata={"finalizers": ["example.com/empty"]}),
        new("Unheard", "example.com/v1"),
        new("Lease", "coordination.k8s.io/v1"),
        new("ConfigMap", metadata={"finalizers": ["example.com/empty"]}),
        new("ServiceAccount"),
        new("Secret", type="kubernetes.io/service-account-token"),
        new("Service", spec={"type": "LoadBalancer"}),
        new("Job", "batch/v1"),
        new("Pod"),
        new("Pod", owner="ReplicaSet", status={"phase": "Running"}),
        new("Secret", owner="Certificate"),
        new("Pod", owner="Job", status={"phase": "Succeeded"}),
        new("Pod", owner="ReplicaSet", status={"phase": "Failed"}),
    ],
    ids=lambda obj: obj["kind"],
)
def test_a_deletion_that_cannot_be_reverted_needs_a_confirmation(obj: dict[str, Any]) -> None:
    planned = plan("delete", object=obj)
    assert planned["question"] and planned["isRevertible"] is not bool(obj["metadata"]["ownerReferences"])


EPHEMERAL = {"volumes": [{"name": "a", "ephemeral": {}}]}
SCALED = {"volumeClaimTemplates": [{}], "persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"}}


SCRATCH = {"volumes": [{"name": "scratch", "emptyDir": {}}, {"name": "settings", "configMap": {}}]}
DEPLOYMENT = new("Deployment", "apps/v1", spec={"template": {}})
REVISIONS = [owned("ReplicaSet", "old"), owned("ReplicaSet", "current")]
PODS = [*REVISIONS, owned("Pod", "pod", "current"), owned("Secret", "key", "pod")]
TOKEN = {"name": "token", "uid": "token", "annotations": {"kubernetes.io/service-account.uid": "1"}}
CRD = new("CustomResourceDefinition", "apiextensions.k8s.io/v1", spec={"group": "a.b", "names": {"kind": "Gadget"}})


@pytest.mark.parametrize(
    ("obj", "others", "loss"),
    [
        (new("Database", "example.com/v1"), [owned("Secret", "password")], "Secret password"),
        (new("Job", "example.com/v1"), [owned("Pod", "a")], "the logs and files of its containers"),
        (new("ConfigMap"), [owned("PersistentVolumeClaim", "data")], "PersistentVolumeClaim data"),
        (new("ConfigMap"), None, "could not be listed"),
        (new("ServiceAccount"), [new("Secret", metadata=TOKEN)], "Secret token"),
        (new("Service"), [new("Endpoints", metadata={"uid": "2"})], "Endpoints a"),
        (new("Service", spec={"selector": {"a": "b"}}), [owned("EndpointSlice", "mine")], "EndpointSlice mine"),
        (new("Namespace", metadata={"name": "n", "namespace": ""}), [owned("Role", "r", "2")], "Role r"),
        (CRD, [new("Gadget", "a.b/v1", metadata={"uid": "2"})], "Gadget a"),
        (DEPLOYMENT, PODS, "Secret key"),
        (DEPLOYMENT, REVISIONS, "ReplicaSet old (rollout history)"),
        (new("Deployment", "apps/v1", spec={"template": {"spec": SCRATCH}}), [], "the data in volume scratch."),
        (new("Pod", spec=EPHEMERAL, status={}), [], "volume a"),
        (new("Pod", owner="ReplicaSet", spec=EPHEMERAL, status={"phase": "Running"}), [], "volume a"),
        (new("Deployment", "apps/v1", spec={"template": {"spec": EPHEMERAL}}), [], "volume a"),
        (new("CronJob", "batch/v1", spec={"jobTemplate": {"spec": {"template": {"spec": EPHEMERAL}}}}), [], "volume a"),
    ],
)
def test_a_deletion_names_what_it_takes_along(obj: dict[str, Any], others: Any, loss: str) -> None:
    assert loss in plan("delete", object=obj, survey=survey(*others or (), is_complete=others is not None))["question"]


@pytest.mark.parametrize("obj", [new("ConfigMap"), new("Secret"), new("Service", spec={"selector": {"a": "b"}})])
def test_a_deletion_that_provably_takes_nothing_along_needs_no_confirmation(obj: dict[str, Any]) -> None:
    labels = {"endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io"}
    generated = [owned("EndpointSlice", "a-1", labels=labels), new("Endpoints", metadata={"uid": "2"})]
    others = survey(obj, owned("Secret", "unrelated", "other"), *generated)
    assert plan("delete", object=obj, survey=others) == {"isRevertible": True}


def test_an_update_asks_if_the_pods_that_it_removes_own_something() -> None:
    assert plan("scale", object=DEPLOYMENT, replicas=0, survey=survey(*PODS))["question"].endswith("delete Secret key.")
    assert "question" in plan("restart", object=DEPLOYMENT, survey=survey(*PODS))
    assert "question" not in plan("restart", object=DEPLOYMENT, survey=survey(*PODS[:-1]))
    assert "question" not in plan("scale", object=DEPLOYMENT, replicas=2, survey=survey(*PODS))


def check(before: Any, earlier: Any, restored: Any, *now: Any, after: Any = None) -> str:
    facts = {"before": before, "after": after, "restored": restored}
    return plan("check", **facts, earlier=survey(*earlier), survey=survey(*now))["missing"]


def test_the_check_names_what_did_not_come_back() -> None:
    restored = new("Deployment", "apps/v1", spec={"template": {}}, metadata={"uid": "2"})
    expected = "ReplicaSet old (rollout history), Secret key, the logs and files of its containers"
    again = owned("ReplicaSet", "current", by="2", uid="3")
    assert check(DEPLOYMENT, PODS, restored, restored, again) == expected
    assert check(DEPLOYMENT, PODS, restored, restored, again, PODS[0]) == expected, "it only awaits the collector"
    assert check(DEPLOYMENT, REVISIONS[1:], restored, restored, again) == ""
    scaled = new("Deployment", "apps/v1", spec={"template": {}, "replicas": 0})
    assert check(DEPLOYMENT, PODS, DEPLOYMENT, DEPLOYMENT, *PODS, after=scaled) == ""
    assert check(DEPLOYMENT, PODS, DEPLOYMENT, DEPLOYMENT, *REVISIONS, after=scaled) == "Secret key"
    terminating = owned("Pod", "pod", "current", deletionTimestamp="now")
    assert (
        check(DEPLOYMENT, PODS, DEPLOYMENT, DEPLOYMENT, *REVISIONS, terminating, PODS[-1], after=scaled) == "Secret key"
    )


def test_the_check_compares_the_restored_object() -> None:
    before = owned("ConfigMap", "a", by="gone") | {"data": {"a": "1", "b": "2"}}
    assert "the object itself" in check(before, [], None)
    restored = new("ConfigMap", data={"a": "1"})
    assert check(before, [], restored) == "its reference to the owner Owner gone, its field data.b"


def test_a_recreated_object_keeps_only_the_owners_that_exist() -> None:
    obj = owned("ConfigMap", "a", by="boss")
    for metadata, count in (({"uid": "boss"}, 1), ({"uid": "new"}, 0), ({"uid": "boss", "deletionTimestamp": "t"}, 0)):
        desired = plan("recreate", object=obj, survey=survey(new("Owner", metadata=metadata)))["desired"]
        assert len(desired["metadata"]["ownerReferences"]) == count


def test_a_recreated_token_secret_gets_a_new_token_if_its_account_exists() -> None:
    annotations = {"kubernetes.io/service-account.name": "a"}
    metadata = {**TOKEN, "annotations": annotations | TOKEN["annotations"]}
    secret = new("Secret", metadata=metadata, type="kubernetes.io/service-account-token", data={"token": "old"})
    desired = plan("recreate", object=secret)["desired"]
    assert (desired["data"], desired["metadata"]["annotations"]) == ({}, annotations)
    assert "the object itself" in check(secret, [], desired)
    assert check(secret, [], desired, new("ServiceAccount")).startswith("its token")


@pytest.mark.parametrize(
    ("spec", "asks"),
    [(SCALED, True), ({"template": {"spec": EPHEMERAL}}, True), ({"template": {"spec": SCRATCH}}, True), ({}, False)],
)
def test_scaling_down_asks_if_volumes_are_deleted(spec: dict[str, Any], asks: bool) -> None:
    one, two = (new("StatefulSet", "apps/v1", spec={"template": {}, **spec, "replicas": count}) for count in (1, 2))
    assert "question" not in plan("scale", object=one, replicas=2)
    assert ("question" in plan("scale", object=two, replicas=1)) is asks
    assert ("question" in plan("revert", before=one, after=two, object=two)) is asks
    assert ("question" in plan("restart", object=two)) is ("template" in spec)


def test_a_recreated_pod_has_no_fields_that_a_new_pod_must_not_have() -> None:
    pod = new("Pod", spec={"containers": [], "nodeName": "a", "ephemeralContainers": [{}]}, status={"phase": "Running"})
    recreated = plan("recreate", object=pod)["desired"]
    assert recreated["spec"] == {"containers": []} and "status" not in recreated and "uid" not in recreated["metadata"]


def test_undo_asks_before_it_deletes_or_needs_an_earlier_build() -> None:
    planned = undo(new("ConfigMap"))
    assert planned["desired"] is None and "Delete it?" in planned["question"]
    assert IMAGE in undo(new("ConfigMap", data={"a": IMAGE}), new("ConfigMap"))["question"]
    assert "question" not in undo(new("ConfigMap", data={"a": "b"}), new("ConfigMap"))


@pytest.mark.parametrize("obj", [new("Namespace"), new("PersistentVolumeClaim", spec={"volumeName": "a"})])
def test_undo_deletes_nothing_that_may_contain_data(obj: dict[str, Any]) -> None:
    with pytest.raises(errors.BadRequest, match=r"would be deleted too|could delete data"):
        undo(obj)


def test_revert_loses_no_later_change() -> None:
    before, after, later = (new("ConfigMap", data={"a": value}) for value in "123")
    with pytest.raises(errors.BadRequest, match=r"a later change to data\.a"):
        plan("revert", before=before, after=after, object=later)
    with pytest.raises(errors.BadRequest, match="there is a new one"):
        plan("revert", before=before, after=after, object={**after, "metadata": {"uid": "2"}})


@pytest.mark.parametrize("action", ["restart", "scale", "delete", "undo", "revert", "recreate", "check", "other"])
@pytest.mark.parametrize("facts", [{}, {"object": 1, "versions": []}, {"object": {}, "versions": [{"content": 1}]}])
def test_a_malformed_request_is_refused(action: str, facts: dict[str, Any]) -> None:
    with pytest.raises(errors.BadRequest):
        plan(action, **facts)
