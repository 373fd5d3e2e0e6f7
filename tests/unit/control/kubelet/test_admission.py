"""Which new pods a node rejects."""

from typing import Any

import pytest

from knarr.control.kubelet.decisions.admission import check_supported, rejection
from knarr.control.kubelet.decisions.plan import Eviction, View
from knarr.control.kubelet.decisions.podstatus import pod_status

ALLOCATABLE = {"cpu": "2", "memory": "1Gi", "pods": "3"}


def requesting(port: int = 0, ip: str = "", protocol: str = "TCP", **requests: str) -> dict[str, Any]:
    ports = [{"containerPort": 80, "hostPort": port, "hostIP": ip, "protocol": protocol}] if port else []
    return {"name": "main", "image": "i", "ports": ports, "resources": {"requests": requests}}


@pytest.mark.parametrize(
    ("held", "new", "reason"),
    [
        (requesting(80), requesting(80), "NodePorts"),
        (requesting(80, "192.0.2.1"), requesting(80), "NodePorts"),
        (requesting(80, "192.0.2.1"), requesting(80, "192.0.2.2"), ""),
        (requesting(80), requesting(80, protocol="UDP"), ""),
        (requesting(80), requesting(81), ""),
        (requesting(cpu="1500m"), requesting(cpu="600m"), "OutOfcpu"),
        (requesting(cpu="1500m"), requesting(cpu="500m"), ""),
        (requesting(), requesting(memory="2Gi"), "OutOfmemory"),
        (requesting(), requesting(**{"example.com/dongle": "1"}), ""),
    ],
)
def test_a_pod_is_rejected_if_other_pods_hold_its_resources(pod: Any, held: Any, new: Any, reason: str) -> None:
    refusal = rejection(pod(new), [pod(held)], ALLOCATABLE)
    assert (refusal.reason if refusal is not None else "") == reason


def test_the_message_has_amounts_and_critical_pods_are_admitted(pod: Any) -> None:
    large = pod(requesting(cpu="600m"), priority=2_000_000_000)
    others = [pod(requesting(cpu="1500m"))]
    assert rejection(large, others, ALLOCATABLE) is None
    large.spec.priority = 0
    message = "Node didn't have enough resource: cpu, requested: 600, used: 1500, capacity: 2000"
    assert rejection(large, others, ALLOCATABLE) == ("OutOfcpu", message)


def test_pods_for_another_os_or_with_unsafe_sysctls_are_rejected(pod: Any) -> None:
    def reason(candidate: Any, *allowed: str) -> str:
        return (check_supported(candidate, allowed) or [""])[0]

    def setting(name: str) -> Any:
        return pod(securityContext={"sysctls": [{"name": name, "value": "1"}]})

    labeled = pod()
    labeled.metadata.labels["kubernetes.io/os"] = "windows"
    assert reason(labeled) == "PodOSSelectorNodeLabelDoesNotMatch"
    assert reason(pod(nodeSelector={"kubernetes.io/os": "windows"})) == "NodeAffinity"
    assert reason(pod(os={"name": "linux"})) == reason(setting("kernel/shm_rmid_forced")) == ""
    assert reason(setting("kernel.msgmax"), "kernel.msg", "net.*") == "SysctlForbidden"
    assert reason(setting("kernel.msgmax"), "kernel.msg*") == ""


def test_a_rejected_pod_stays_failed(pod: Any, state: Any, now: float) -> None:
    rejected = pod()
    view = View(eviction=Eviction("Pod was rejected: Predicate NodePorts failed: x", reason="NodePorts"))
    status = pod_status(rejected, state(), view, now)
    assert (status.phase, status.reason) == ("Failed", "NodePorts") and not status.containerStatuses
    rejected.status.CopyFrom(status)
    assert pod_status(rejected, state(), View(), now) == status, "with the next kubelet"
