"""Which pods a drain evicts, and which pods block it."""

import pytest

from knarr.ctl.client.objects.nodes import Rules, plan
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.meta_v1_pb2 import OwnerReference


def pod(name: str, owner: str = "ReplicaSet", scratch: bool = False, phase: str = "Running") -> core.Pod:
    """A pod of a controller of kind ``owner``; with an emptyDir when it has ``scratch`` space."""
    obj = core.Pod(metadata={"name": name, "namespace": "default"}, status={"phase": phase})
    if owner:
        obj.metadata.ownerReferences.append(OwnerReference(kind=owner, name="owner", controller=True))
    if scratch:
        obj.spec.volumes.add(name="scratch").volumeSource.emptyDir.SetInParent()
    return obj


ALL = Rules(force=True, ignore_daemonsets=True, delete_emptydir_data=True)
PODS = {
    "plain": pod("plain"),
    "lonely": pod("lonely", owner=""),
    "daemon": pod("daemon", owner="DaemonSet"),
    "scratch": pod("scratch", scratch=True),
}


@pytest.mark.parametrize(
    ("name", "flag"), [("lonely", "--force"), ("daemon", "--ignore-daemonsets"), ("scratch", "--delete-emptydir-data")]
)
def test_a_refusal_names_the_flag_that_overrides_it(name: str, flag: str) -> None:
    refused = plan([PODS["plain"], PODS[name]], Rules())
    assert [obj.metadata.name for obj in refused.evicted] == ["plain"]
    [(reason, pods)] = refused.refusals.items()
    assert flag in reason and pods == [PODS[name]]
    allowed = plan([PODS[name]], ALL)
    assert not allowed.refusals and len(allowed.evicted) == (name != "daemon")


def test_a_terminated_pod_never_blocks_a_drain() -> None:
    terminated = [pod("a", owner="", scratch=True, phase="Succeeded"), pod("b", owner="DaemonSet", phase="Failed")]
    assert plan(terminated, Rules()).evicted == terminated
