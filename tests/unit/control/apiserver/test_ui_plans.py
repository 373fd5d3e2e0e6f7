"""What the server tells the web UI to write for an action. A deletion that cannot be reverted needs a confirmation."""

import json
from typing import Any

import pytest

from knarr.control.api import errors
from knarr.control.apiserver.ui.plans import answer

IMAGE = "web:dev-0123abcd-0123456789ab"


def plan(action: str, **facts: Any) -> dict[str, Any]:
    return answer(json.dumps({"action": action, "title": "it", "dependents": [], **facts}).encode(), 0)


def new(kind: str, api_version: str = "v1", owner: str = "", **fields: Any) -> dict[str, Any]:
    owners = [{"kind": owner, "name": "boss", "controller": True}] if owner else []
    metadata = {"name": "a", "uid": "1", "ownerReferences": owners, **fields.pop("metadata", {})}
    return {"apiVersion": api_version, "kind": kind, "metadata": metadata, **fields}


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
        new("Secret", owner="Certificate"),
        new("Pod", owner="Job", status={"phase": "Succeeded"}),
        new("Pod", owner="ReplicaSet", status={"phase": "Failed"}),
    ],
    ids=lambda obj: obj["kind"],
)
def test_a_deletion_that_cannot_be_reverted_needs_a_confirmation(obj: dict[str, Any]) -> None:
    assert list(plan("delete", object=obj)) == ["question"]


EPHEMERAL = {"volumes": [{"name": "a", "ephemeral": {}}]}
SCALED = {"volumeClaimTemplates": [{}], "persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"}}


@pytest.mark.parametrize(
    ("obj", "dependents"),
    [
        (new("Database", "example.com/v1"), [{"kind": "Secret", "name": "password"}]),
        (new("Job", "example.com/v1"), [{"kind": "Pod", "name": "a"}]),
        (new("ConfigMap"), [{"kind": "PersistentVolumeClaim", "name": "data"}]),
        (new("ConfigMap"), None),
        (new("Pod", spec=EPHEMERAL, status={}), []),
        (new("Pod", owner="ReplicaSet", spec=EPHEMERAL, status={"phase": "Running"}), []),
        (new("Deployment", "apps/v1", spec={"template": {"spec": EPHEMERAL}}), []),
        (new("CronJob", "batch/v1", spec={"jobTemplate": {"spec": {"template": {"spec": EPHEMERAL}}}}), []),
    ],
)
def test_a_deletion_that_takes_other_objects_along_needs_a_confirmation(obj: dict[str, Any], dependents: Any) -> None:
    assert list(plan("delete", object=obj, dependents=dependents)) == ["question"]


def test_dependents_that_come_back_need_no_confirmation() -> None:
    dependents = [{"kind": "ReplicaSet", "name": "a"}]
    assert list(plan("delete", object=new("Deployment", "apps/v1"), dependents=dependents)) == ["recreated"]


@pytest.mark.parametrize(("spec", "asks"), [(SCALED, True), ({"template": {"spec": EPHEMERAL}}, True), ({}, False)])
def test_scaling_down_asks_if_volumes_are_deleted(spec: dict[str, Any], asks: bool) -> None:
    one, two = (new("StatefulSet", "apps/v1", spec={**spec, "replicas": count}) for count in (1, 2))
    assert "question" not in plan("scale", object=one, replicas=2)
    assert ("question" in plan("scale", object=two, replicas=1)) is asks
    assert ("question" in plan("revert", before=one, after=two, object=two)) is asks
    assert ("question" in plan("restart", object=two)) is ("template" in spec)


def test_a_running_pod_of_a_replica_set_is_replaced() -> None:
    assert list(plan("delete", object=new("Pod", owner="ReplicaSet", status={"phase": "Running"}))) == ["remark"]


def test_a_recreated_pod_has_no_fields_that_a_new_pod_must_not_have() -> None:
    pod = new("Pod", spec={"containers": [], "nodeName": "a", "ephemeralContainers": [{}]}, status={"phase": "Running"})
    recreated = plan("delete", object=pod)["recreated"]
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


@pytest.mark.parametrize("action", ["restart", "scale", "delete", "undo", "revert", "other"])
@pytest.mark.parametrize("facts", [{}, {"object": 1, "versions": []}, {"object": {}, "versions": [{"content": 1}]}])
def test_a_malformed_request_is_refused(action: str, facts: dict[str, Any]) -> None:
    with pytest.raises(errors.BadRequest):
        plan(action, **facts)
