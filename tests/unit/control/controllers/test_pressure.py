"""Node pressure conditions become taints that block new pods."""

import pytest

from knarr.control.api import meta
from knarr.control.api.cluster.nodes import admin_taints
from knarr.control.controllers.nodes.lifecycle import assess, with_taints
from knarr.control.scheduler.cache import NodeInfo, record_of
from knarr.control.scheduler.filters import taint_toleration
from knarr.control.scheduler.taints import DISK_PRESSURE, MEMORY_PRESSURE, PID_PRESSURE, UNSCHEDULABLE
from knarr.protos.k8s import core_v1_pb2 as core


def node(**conditions: str) -> core.Node:
    obj = core.Node()
    for type_, status in {"Ready": "True", **conditions}.items():
        meta.set_condition(obj.status.conditions, type_, status)
    return obj


@pytest.mark.parametrize(
    ("condition", "taint"),
    [("MemoryPressure", MEMORY_PRESSURE), ("DiskPressure", DISK_PRESSURE), ("PIDPressure", PID_PRESSURE)],
)
def test_a_condition_has_its_taint_while_it_is_true(condition: str, taint: str) -> None:
    pressured = assess(node(**{condition: "True"}), 0, 0)
    assert pressured.taints == ((taint, "NoSchedule"),)
    assert not pressured.silent  # its pods stay ready
    tainted = with_taints(node(), pressured.taints)
    assert tainted is not None
    cleared = with_taints(tainted, assess(node(**{condition: "False"}), 0, 0).taints)
    assert cleared is not None
    assert not cleared.spec.taints


def test_memory_pressure_blocks_every_pod_without_a_toleration() -> None:
    """Only the kubelet exempts pods with requests. kube-scheduler does not."""
    info = NodeInfo("a", taints=(core.Taint(key=MEMORY_PRESSURE, effect="NoSchedule"),))
    pod = core.Pod()
    pod.spec.containers.add(name="main").resources.requests["cpu"].string = "1"
    assert taint_toleration(pod, record_of(pod), info) == [f"node(s) had untolerated taint {{{MEMORY_PRESSURE}: }}"]
    pod.spec.tolerations.add(key=MEMORY_PRESSURE, operator="Exists")
    assert not taint_toleration(pod, record_of(pod), info)


def test_a_node_is_tainted_while_it_is_cordoned() -> None:
    cordoned = node()
    cordoned.spec.unschedulable = True
    assessment = assess(cordoned, 0, 0)
    assert not assessment.silent
    tainted = with_taints(cordoned, assessment.taints)
    assert [(taint.key, taint.effect) for taint in tainted.spec.taints] == [(UNSCHEDULABLE, "NoSchedule")]
    assert not admin_taints(tainted)  # the node can still leave the cluster
    tainted.spec.unschedulable = False
    assert not with_taints(tainted, assess(tainted, 0, 0).taints).spec.taints
