"""What ``ctl undo`` writes for a history. It never reverts or deletes what someone else did later."""

import pytest
from support.memory_client import MemoryClient

from knarr.control.api.kinds import by_name
from knarr.ctl.insight.undo import _execute, plan_undo
from knarr.ctl.lib.errors import CtlError
from knarr.protos.k8s.core_v1_pb2 import ConfigMap, PersistentVolumeClaim
from knarr.protos.knarr.insight_pb2 import HistoryResponse, ObjectRef, Version

CONTROLLER = "system:kube-controller-manager"
REF = ObjectRef(api_version="v1", kind="ConfigMap", name="web")
DELETING = {"deletionTimestamp": {"seconds": 1}}


def write(verb, user="ann", uid="1", metadata=None, **data):
    obj = ConfigMap(metadata={"name": "web", "uid": uid, **(metadata or {})}, data=data)
    return Version(verb=verb, user=user, content={"value": obj.SerializeToString()})


def plan_for(past, command=()):
    """``command`` has the indexes of the writes to revert."""
    for index, version in enumerate(past):
        version.resource_version = str(index)
    return plan_undo(by_name("configmaps"), "web", past, set(map(str, command)))


def undo(*past, command=()):
    """The outcome and the resulting data."""
    plan = plan_for(past, command)
    return plan.outcome, plan.desired and dict(plan.desired.data)


def test_each_kind_of_change_is_reverted():
    assert undo(write("create", a="1")) == ("deleted", None)
    assert undo(write("create", a="1"), write("update", a="2")) == ("reverted", {"a": "1"})
    assert undo(write("create", a="1"), write("update", a="2"), write("delete")) == ("created", {"a": "2"})


def test_a_deletion_that_a_component_has_finished_is_reverted():
    past = write("create", a="1"), write("update", metadata=DELETING, a="1"), write("delete", CONTROLLER)
    assert undo(*past, command=[1]) == ("created", {"a": "1"})


def test_the_last_change_is_that_of_a_user_and_later_ones_of_components_are_kept():
    past = write("create", a="1"), write("update", a="2"), write("update", CONTROLLER, a="2", b="new")
    assert undo(*past, write("update", a="2", b="new")) == ("reverted", {"a": "1", "b": "new"})


@pytest.mark.parametrize("command", [[0], [1]])
def test_an_object_that_someone_else_has_deleted_is_not_created_again(command):
    past = write("create", a="1"), write("update", a="2"), write("delete", "bob")
    assert undo(*past, command=command) == ("unchanged", None)


@pytest.mark.parametrize(
    ("past", "command", "reason"),
    [
        ([write("create"), write("update", "bob", a="1")], [0], "changed by bob"),
        ([write("create"), write("delete"), write("create", "bob", "2")], [1], "a new one of this name"),
        ([write("create"), write("delete", CONTROLLER), write("create", CONTROLLER, "2")], [0], "a new one"),
        ([write("create", a="1"), write("update", a="2"), write("update", "bob", a="3")], [1], "would be lost"),
        ([write("update", a="1")], [0], "no change to undo"),
        ([write("update", a="1")], [], "no change to undo"),
        ([write("create"), write("update", metadata=DELETING)], [1], "is being deleted"),
        ([write("create", metadata={"ownerReferences": [{"controller": True}]}), write("delete")], [], "belonged to"),
    ],
)
def test_an_undo_that_would_destroy_another_change_is_refused(past, command, reason):
    with pytest.raises(CtlError, match=reason):
        undo(*past, command=command)


def cluster_after(*past):
    """A client whose server has this history, and its last state."""

    async def history(request):
        return HistoryResponse(versions=past[::-1])

    client = MemoryClient(ConfigMap.FromString(past[-1].content.value))
    client.history = history
    return client


async def test_a_change_during_the_confirmation_is_not_the_one_that_is_undone():
    created = write("create", a="1")
    changed = write("update", metadata={"resourceVersion": "1"}, a="2")
    bobs = write("update", "bob", metadata={"resourceVersion": "2"}, a="2", b="new")
    client = cluster_after(created, changed, bobs)
    await _execute(client, REF, plan_for([created, changed]))
    assert client.all(ConfigMap)[0].data == {"a": "1", "b": "new"}


async def test_an_object_that_is_changed_during_the_confirmation_is_not_deleted():
    created = write("create", metadata={"resourceVersion": "1"})
    client = cluster_after(created, write("update", "bob", metadata={"resourceVersion": "2"}, a="1"))
    with pytest.raises(CtlError, match="changed by bob"):
        await _execute(client, REF, plan_for([created]))
    assert not client.deleted


@pytest.mark.parametrize(("command", "expected"), [([1], [{"a": "1"}]), ([0], [])])
async def test_a_deleted_object_is_created_only_to_undo_its_deletion(command, expected):
    client = MemoryClient()
    await _execute(client, REF, plan_for([write("create", a="1"), write("delete")], command))
    assert [obj.data for obj in client.all(ConfigMap)] == expected


def test_a_change_is_reverted_although_the_creation_is_no_longer_in_the_history():
    assert undo(write("update", a="1"), write("update", a="2")) == ("reverted", {"a": "1"})


def test_a_controllers_later_write_does_not_prevent_a_deletion():
    assert undo(write("create"), write("update", CONTROLLER, a="1")) == ("deleted", None)


def test_a_collected_object_is_recreated_unless_a_controller_owns_it():
    def collected(**owner):
        return write("create", metadata={"ownerReferences": [owner]}, a="1"), write("delete", CONTROLLER)

    assert undo(*collected(controller=False)) == ("created", {"a": "1"})
    with pytest.raises(CtlError, match="configmap/web belonged to"):
        undo(*collected(controller=True))


def undo_claim(*writes):
    """Revert all writes but the first. Each write is a verb and a UID."""
    past = []
    for index, (verb, uid) in enumerate(writes):
        claim = PersistentVolumeClaim(metadata={"uid": uid, "labels": {"a": str(index)}}, spec={"volumeName": "mine"})
        past.append(Version(verb=verb, resource_version=str(index), content={"value": claim.SerializeToString()}))
    return plan_undo(by_name("pvc"), "data", past, {version.resource_version for version in past[1:]}).desired


def test_a_replacement_is_reverted_unless_it_has_emptied_a_claim():
    replaced = write("create", a="1"), write("delete"), write("create", uid="2", a="2")
    assert undo(*replaced, command=[1, 2]) == ("reverted", {"a": "1"})
    assert undo_claim(("create", "1"), ("update", "1")).metadata.labels == {"a": "0"}
    with pytest.raises(CtlError, match="its data cannot be restored"):
        undo_claim(("create", "1"), ("delete", "1"), ("create", "2"))


def test_a_recreated_claim_keeps_the_volume_that_the_user_chose():
    assert undo_claim(("create", "1"), ("delete", "1")).spec.volumeName == "mine"
