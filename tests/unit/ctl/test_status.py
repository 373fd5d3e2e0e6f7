"""The table of hosts in ``ctl status``, and the advice below it."""

import pytest

from knarr.control.api import meta
from knarr.control.api.cluster.nodes import MACHINE, RELEASE
from knarr.ctl.local.membership.overview import Member, advice, machines, rows
from knarr.protos.k8s import core_v1_pb2 as core

NO_HEARTBEAT = "Kubelet stopped posting node status."
A = "192.0.2.1"
B = "192.0.2.2"
C = "192.0.2.3"
FULL = Member(3, 0, 4, 9, errors=["etcdserver: no leader", "the store's disk is full or read-only: writes wait"])


def node(name: str, address: str, status: str = "True", machine: str = "") -> core.Node:
    obj = core.Node(metadata={"name": name}, spec={"podCIDR": "10.1.0.0/24"})
    obj.status.addresses.add(type="InternalIP", address=address)
    meta.set_condition(obj.status.conditions, "Ready", status, "", NO_HEARTBEAT)
    obj.status.conditions[0].lastTransitionTime.seconds = 1000
    if machine:
        obj.metadata.annotations[MACHINE] = machine
    return obj


def test_several_hosts_are_listed_with_their_problems() -> None:
    nodes = [node("b", B, "Unknown"), node("a", A), node("c", C)]
    nodes[0].metadata.annotations[RELEASE] = "0.1.0+abc"
    nodes[2].status.nodeInfo.kubeletVersion = "v1.36.2"
    hosts = machines(nodes, {A: Member(1, 1, 4, 120), C: Member(3, 1, 4, 117)})
    assert rows(hosts, 1060) == [
        (A, "a", "Ready", "60s", "10.1.0.0/24", "older", "control-plane", "leader", "0", ""),
        (B, "b", "NotReady", "60s", "10.1.0.0/24", "0.1.0+abc", "node", "-", "-", NO_HEARTBEAT),
        (C, "c", "Ready", "60s", "10.1.0.0/24", "v1.36.2", "control-plane", "member", "3", ""),
    ]


def test_the_table_is_omitted_for_a_single_host() -> None:
    hosts = machines([node("a", A), node("a-2", "10.1.1.1", machine=A)], {A: Member(1, 1, 1, 1)})
    assert rows(hosts, 0) == []
    assert [host.is_control_plane for host in hosts] == [True, False]


def test_the_api_servers_are_shown_when_no_nodes_are_listed() -> None:
    hosts = machines([], {A: Member(1, 0, 4, 120), B: None})
    assert [row[0] + " " + row[7] for row in rows(hosts, 0)] == [f"{A} no leader", f"{B} no response"]


@pytest.mark.parametrize(
    ("members", "expected"),
    [
        ({A: Member(1, 1, 4, 9), B: Member(2, 1, 4, 9), C: Member(3, 1, 4, 9)}, []),
        ({A: Member(1, 1, 4, 9), B: Member(2, 1, 4, 9), C: None}, ["c does not respond: start it"]),
        ({A: Member(1, 0, 4, 9), B: None, C: None}, ["the store has no leader", "if b and c are permanently lost"]),
        ({A: Member(1, 0, 4, 9), B: Member(2, 0, 4, 9), C: None}, ["the store has no leader"]),
        ({A: Member(1, 1, 4, 9), B: Member(2, 1, 4, 9), C: FULL}, ["on c, the store's disk is full"]),
        # Partitioned, but it still considers itself the leader of its term:
        ({A: Member(1, 1, 4, 9), B: Member(2, 2, 5, 9), C: Member(3, 2, 5, 9)}, ["a is cut off"]),
        ({A: Member(1, 0, 4, 9), B: Member(2, 2, 5, 9), C: Member(3, 2, 5, 9)}, ["a is cut off"]),
        ({A: Member(1, 1, 4, 9999), B: Member(2, 1, 4, 9), C: Member(3, 1, 4, 9999)}, ["the store member on b"]),
        ({A: Member(1, 1, 4, 9), B: Member(2, 1, 4, 9)}, ["the cluster needs both"]),
    ],
)
def test_each_problem_is_reported_with_a_remedy(members: dict[str, Member | None], expected: list[str]) -> None:
    hosts = machines([node("a", A), node("b", B), node("c", C)], members)
    sentences = [*advice(hosts)]
    assert len(sentences) == len(expected)
    assert all(sentence.startswith(start) for sentence, start in zip(sentences, expected, strict=True))


def test_a_deleted_node_that_registered_again_is_reported() -> None:
    nodes = [node("a", A), node("b", B)]
    nodes[1].metadata.annotations["knarr.dev/returned"] = "true"
    [sentence] = advice(machines(nodes, {A: Member(1, 1, 1, 1)}))
    assert "'ctl certificate revoke node/b'" in sentence


def test_an_unresponsive_node_is_reported() -> None:
    [sentence] = advice(machines([node("a", A), node("b", B, "Unknown")], {A: Member(1, 1, 1, 1)}))
    assert sentence.startswith("node b is not ready")


def test_a_member_whose_node_was_deleted_is_reported_by_name() -> None:
    known = {A: Member(1, 1, 1, 1), B: None, C: Member(3, 1, 1, 1)}
    hosts = machines([node("a", A)], known, {A: "a", B: "b", C: "c"})
    silent, running = advice(hosts)
    assert "run 'ctl delete node b'" in silent
    assert running.startswith("c has a copy of the store, but no node")
    assert [row[1] for row in rows(hosts, 0)] == ["a", "b", "c"]


def test_hosts_with_different_versions_are_reported() -> None:
    nodes = [node("a", A), node("b", B)]
    nodes[0].metadata.annotations[RELEASE] = "0.1.0+abc"
    [sentence] = advice(machines(nodes, {A: Member(1, 1, 1, 1)}))
    assert sentence.startswith("the hosts run different versions")


def test_nodes_that_could_not_be_read_do_not_count_as_deleted() -> None:
    healthy = {A: Member(1, 1, 1, 1), B: Member(2, 1, 1, 1), C: Member(3, 1, 1, 1)}
    [sentence] = advice(machines(None, healthy, {A: "a", B: "b", C: "c"}))
    assert sentence.startswith("no API server listed the nodes")


def test_deletion_is_not_suggested_for_a_host_with_an_unknown_name() -> None:
    sentences = [*advice(machines(None, {A: Member(1, 1, 1, 1), B: Member(2, 1, 1, 1), C: None}))]
    assert sentences[0] == f"{C} does not respond: start it ('ctl up' there)"
