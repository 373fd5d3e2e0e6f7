"""Which new pods a node rejects."""

from typing import Any

import pytest

from control.kubelet.decisions.admission import check_supported, rejection
from control.kubelet.decisions.plan import Eviction, View
from control.kubelet.decisions.podstatus import pod_status

OFFER = {"cpu": "2", "memory": "1Gi", "pods": "3"}


def asking(port: int = 0, ip: str = "", protocol: str = "TCP", **requests: str) -> dict[str, Any]:
    ports = [{"containerPort": 80, "hostPort": port, "hostIP": ip, "protocol": protocol}] if port else []
    return {"name": "main", "image": "i", "ports": ports, "resources": {"requests": requests}}


@pytest.mark.parametrize(
    ("held", "new", "reason"),
    [
        (asking(80), asking(80), "NodePorts"),
        (asking(80, "192.0.2.1"), asking(80), "NodePorts"),
        (asking(80, "192.0.2.1"), asking(80, "192.0.2.2"), ""),
        (asking(80), asking(80, protocol="UDP"), ""),
        (asking(80), asking(81), ""),
        (asking(cpu="1500m"), asking(cpu="600m"), "OutOfcpu"),
        (asking(cpu="1500m"), asking(cpu="500m"), ""),
        (asking(), asking(memory="2Gi"), "OutOfmemory"),
        (asking(), asking(**{"example.com/dongle": "1"}), ""),
    ],
)
def test_resources_that_other_pods_hold_are_not_given_again(pod: Any, held: Any, new: Any, reason: str) -> None:
    refusal = rejection(pod(new), [pod(held)], OFFER)
    assert (refusal.reason if refusal is not None else "") == reason


def test_the_message_has_numbers_and_critical_pods_go_first(pod: Any) -> None:
    large = pod(asking(cpu="600m"), priority=2_000_000_000)
    others = [pod(asking(cpu="1500m"))]
    assert rejection(large, others, OFFER) is None
    large.spec.priority = 0
    message = "Node didn't have enough resource: cpu, requested: 600, used: 1500, capacity: 2000"
    assert rejection(large, others, OFFER) == ("OutOfcpu", message)


def test_pods_for_another_system_and_with_unsafe_sysctls_are_rejected(pod: Any) -> None:
    def reason(one: Any, *allowed: str) -> str:
        return (check_supported(one, allowed) or [""])[0]

    def setting(name: str) -> Any:
        return pod(securityContext={"sysctls": [{"name": name, "value": "1"}]})

    labelled = pod()
    labelled.metadata.labels["kubernetes.io/os"] = "windows"
    assert reason(labelled) == "PodOSSelectorNodeLabelDoesNotMatch"
    assert reason(pod(nodeSelector={"kubernetes.io/os": "windows"})) == "NodeAffinity"
    assert reason(pod(os={"name": "linux"})) == reason(setting("kernel/shm_rmid_forced")) == ""
    assert reason(setting("kernel.msgmax"), "kernel.msg", "net.*") == "SysctlForbidden"
    assert reason(setting("kernel.msgmax"), "kernel.msg*") == ""


def test_a_rejected_pod_has_failed_and_stays_so(pod: Any, state: Any, now: float) -> None:
    one = pod()
    view = View(eviction=Eviction("Pod was rejected: Predicate NodePorts failed: x", reason="NodePorts"))
    status = pod_status(one, state(), view, now)
    assert (status.phase, status.reason) == ("Failed", "NodePorts") and not status.containerStatuses
    one.status.CopyFrom(status)
    assert pod_status(one, state(), View(), now) == status, "with the next kubelet"
