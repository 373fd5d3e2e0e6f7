"""Decisions of the node lifecycle, load balancer and garbage collection controllers."""

import ipaddress
from typing import Any

import pytest

from knarr.control.controllers.cleanup.garbage_collector import blocking, can_finalize, classify
from knarr.control.controllers.cleanup.pod_gc import is_out_of_service, plan_garbage
from knarr.control.controllers.network.load_balancer import plan_address
from knarr.control.controllers.nodes.lifecycle import assess, evictions, with_taints, with_unknown
from knarr.protos.k8s import core_v1_pb2 as core

NETWORK = ipaddress.ip_network("10.98.0.0/29")
UNREACHABLE = "node.kubernetes.io/unreachable"


def node(ready: str = "True") -> core.Node:
    obj = core.Node(metadata={"name": "n1"})
    obj.status.conditions.add(type="Ready", status=ready)
    return obj


def test_node_is_silent_after_its_grace_period(now: float) -> None:
    fresh = assess(node(), now - 30, now)
    assert (fresh.silent, fresh.taints, fresh.requeue_after_s) == (False, (), 10)
    silent = assess(node(), now - 40, now)
    assert silent.silent and silent.taints == ((UNREACHABLE, "NoSchedule"), (UNREACHABLE, "NoExecute"))


def test_unready_node_is_tainted_and_ready_again_untainted(now: float) -> None:
    unready = assess(node("False"), now, now)
    tainted = with_taints(node(), unready.taints)
    assert tainted is not None
    tainted.spec.taints.add(key="mine", effect="NoSchedule")
    assert with_taints(tainted, unready.taints) is None
    clean = with_taints(tainted, assess(node(), now, now).taints)
    assert clean is not None and [t.key for t in clean.spec.taints] == ["mine"]


def test_a_manual_taint_gets_a_timestamp_so_that_tolerations_expire(pod: Any, now: float) -> None:
    drained = node()
    drained.spec.taints.add(key="example.com/drain", effect="NoExecute")
    dated = with_taints(drained, ())
    assert dated is not None and with_taints(dated, ()) is None
    tolerant = pod("patient", tolerations=[{"key": "example.com/drain", "operator": "Exists", "tolerationSeconds": 60}])
    since = dated.spec.taints[0].timeAdded.seconds
    assert not evictions(dated.spec.taints, [tolerant], since + 59).now
    assert evictions(dated.spec.taints, [tolerant], since + 60).now


def test_silent_node_is_unknown_once() -> None:
    unknown = with_unknown(node())
    assert unknown is not None
    ready = unknown.status.conditions[0]
    assert (ready.status, ready.reason) == ("Unknown", "NodeStatusUnknown")
    assert with_unknown(unknown) is None


def test_evictions(pod: Any, now: float) -> None:
    taint = core.Taint(key=UNREACHABLE, effect="NoExecute")
    taint.timeAdded.seconds = int(now) - 100
    pods = [
        pod("default"),
        pod("patient", tolerations=[{"key": UNREACHABLE, "operator": "Exists", "tolerationSeconds": 150}]),
        pod("hasty", tolerations=[{"key": UNREACHABLE, "operator": "Exists", "tolerationSeconds": 30}]),
        pod("forever", tolerations=[{"operator": "Exists"}]),
        pod("leaving", deleting=True),
    ]
    pods[-1].status.conditions.add(type="DisruptionTarget", status="True")
    due = evictions([taint], pods, now)
    assert [p.metadata.name for p in due.now] == ["hasty"]
    assert due.requeue_after_s == 50
    assert [p.metadata.name for p in evictions([taint], pods, now, timeout_s=60).now] == ["default", "hasty"]
    custom = core.Taint(key="example.com/drain", effect="NoExecute")
    assert [p.metadata.name for p in evictions([custom], pods, now).now] == ["default", "patient", "hasty"]


def test_addresses(service: Any) -> None:
    balancer = service(type="LoadBalancer")
    assert plan_address(balancer, [], NETWORK).address == "10.98.0.1"
    assert plan_address(balancer, ["10.98.0.1", "10.98.0.2"], NETWORK).address == "10.98.0.3"
    full = plan_address(balancer, [str(host) for host in NETWORK.hosts()], NETWORK)
    assert (full.address, full.problem) == (None, "no address is left in 10.98.0.0/29")
    balancer.status.loadBalancer.ingress.add(ip="10.98.0.5")
    assert plan_address(balancer, [], NETWORK).address == "10.98.0.5"
    assert plan_address(service(type="ClusterIP"), [], NETWORK).address is None


def test_requested_address(service: Any) -> None:
    requested = service(type="LoadBalancer", loadBalancerIP="10.98.0.4")
    assert plan_address(requested, [], NETWORK).address == "10.98.0.4"
    assert "belongs to another" in plan_address(requested, ["10.98.0.4"], NETWORK).problem
    outside = service(type="LoadBalancer", loadBalancerIP="192.0.2.1")
    assert "is not in 10.98.0.0/29" in plan_address(outside, [], NETWORK).problem


def test_pod_garbage(pod: Any) -> None:
    pods = [
        pod("lives"),
        pod("lost", on="n2"),
        pod("maybe", on="n3"),
        pod("unplaced", on="", deleting=True),
        pod("oldest", phase="Succeeded", age=900),
        pod("newer", phase="Failed", age=100),
    ]
    planned = plan_garbage(pods, {"n1"}, {"n2"}, finished_max=1)
    assert [garbage.pod.metadata.name for garbage in planned] == ["lost", "unplaced", "oldest"]


def owner(uid: str, *finalizers: str, deleting: bool = False) -> core.ReplicationController:
    obj = core.ReplicationController(metadata={"name": uid, "uid": uid, "finalizers": finalizers})
    if deleting:
        obj.metadata.deletionTimestamp.seconds = 1
    return obj


def dependent(*uids: str) -> core.Pod:
    obj = core.Pod(metadata={"name": "p", "uid": "p"})
    for uid in uids:
        obj.metadata.ownerReferences.add(uid=uid, blockOwnerDeletion=True)
    return obj


def test_dependents_of_deleted_owners_are_deleted(rc: Any) -> None:
    alive = {"a": owner("a")}
    find = lambda reference: alive.get(reference.uid)  # noqa: E731
    assert classify(dependent("a"), find) == classify(dependent(), find)
    assert not classify(dependent("a"), find).delete
    assert classify(dependent("x"), find).delete
    assert classify(dependent("a", "x"), find).drop == ("x",)


def test_foreground_and_blocking() -> None:
    waiting = owner("a", "foregroundDeletion", deleting=True)
    verdict = classify(dependent("a"), lambda reference: waiting)
    assert (verdict.delete, verdict.propagation) == (True, "Foreground")
    assert blocking(waiting, [dependent("a"), dependent("b")]) == [dependent("a")]
    plain = owner("a", deleting=True)
    assert not classify(dependent("a"), lambda reference: plain).delete


@pytest.mark.parametrize(
    ("owned", "going"),
    [
        ({"a": []}, {"a"}),
        ({"a": ["a"]}, {"a"}),
        ({"a": ["b"], "b": ["a"]}, {"a", "b"}),
        ({"a": ["b"], "b": ["c"], "c": ["a"]}, {"a", "b", "c"}),
        # An owner that waits for a cycle is deleted after it.
        ({"top": ["a"], "a": ["b"], "b": ["a"]}, {"a", "b"}),
        # A cycle is deleted after its independent dependents: a pod, or an owner without dependents.
        ({"a": ["b"], "b": ["a", "pod"]}, set()),
        ({"a": ["b"], "b": ["a", "leaf"], "leaf": []}, {"leaf"}),
        ({"a": ["a", "b"], "b": ["b", "c"], "c": ["c"]}, {"a", "b", "c"}),
    ],
)
def test_owners_in_an_ownership_cycle_can_be_finalized(owned: dict[str, list[str]], going: set[str]) -> None:
    waiting = {uid: owner(uid, "foregroundDeletion", deleting=True) for uid in owned}
    find = lambda match: [waiting.get(uid) or owner(uid) for uid in owned[match.metadata.uid]]  # noqa: E731
    assert {uid for uid, obj in waiting.items() if can_finalize(obj, find)} == going


def test_pending_pods_and_pods_that_may_still_run_are_not_garbage(pod: Any) -> None:
    pods = [pod("pending", on=""), pod("stopping", deleting=True), pod("tolerating", on="off")]
    stuck = pod("stuck", on="off", deleting=True)
    assert [garbage.pod for garbage in plan_garbage([*pods, stuck], {"n1", "off"}, set(), off={"off"})] == [stuck]


def test_a_node_is_out_of_service_only_if_it_is_tainted_and_not_ready() -> None:
    tainted = {"taints": [{"key": "node.kubernetes.io/out-of-service"}]}
    assert is_out_of_service(core.Node(spec=tainted))
    assert not is_out_of_service(core.Node(spec=tainted, status={"conditions": [{"type": "Ready", "status": "True"}]}))
    assert not is_out_of_service(core.Node())
    assert not is_out_of_service(None)
