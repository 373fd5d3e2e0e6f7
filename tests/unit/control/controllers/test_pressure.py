"""Node pressure conditions become taints that block new pods."""

import pytest

from knarr.control.api import meta
from knarr.control.controllers.nodes.lifecycle import assess, with_taints
from knarr.control.scheduler.filters import taint_toleration
from knarr.control.scheduler.taints import DISK_PRESSURE, MEMORY_PRESSURE, PID_PRESSURE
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
    assert pressured.is_ready  # running pods are not evicted
    tainted = with_taints(node(), pressured.taints)
    assert tainted is not None
    cleared = with_taints(tainted, assess(node(**{condition: "False"}), 0, 0).taints)
    assert cleared is not None
    assert not cleared.spec.taints


def test_memory_pressure_blocks_only_best_effort_pods() -> None:
    class Info:
        taints = [core.Taint(key=MEMORY_PRESSURE, effect="NoSchedule")]  # noqa: RUF012

    pod = core.Pod()
    pod.spec.containers.add(name="main")
    assert taint_toleration(pod, None, Info()) == [f"node(s) had untolerated taint {{{MEMORY_PRESSURE}: }}"]  # type: ignore[arg-type]
    pod.spec.containers[0].resources.requests["cpu"].string = "1"
    assert not taint_toleration(pod, None, Info())  # type: ignore[arg-type]
    Info.taints.append(core.Taint(key=DISK_PRESSURE, effect="NoSchedule"))
    assert DISK_PRESSURE in taint_toleration(pod, None, Info())[0]  # type: ignore[arg-type]
