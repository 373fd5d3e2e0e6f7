"""Which machine may be upgraded, and when."""

import pytest

from control.api.cluster.nodes import RELEASE
from ctl.admin.upgrade import next_steps
from ctl.local.host.restart import restart_groups
from ctl.local.membership.overview import Machine, Member
from ctl.local.membership.upgrade_lock import LEASE_S, holder
from ctl.local.membership.upgrade_order import are_compatible, upgrade_blockers
from ctl.local.state.components import Component, Probe
from ctl.local.state.settings import Settings
from protos.k8s import core_v1_pb2 as core
from protos.k8s.coordination_v1_pb2 import Lease

MEMBER = Member(1, 1, 1, 1)
NEW, OLD = "0.2.0+new", "0.1.0+old"


def machine(name: str, release: str = "", is_plane: bool = True, member: Member | None = MEMBER) -> Machine:
    node = core.Node(metadata={"name": name, "annotations": {RELEASE: release} if release else {}})
    return Machine(name, node, is_plane, member)


def test_control_planes_come_first() -> None:
    everyone = [machine("a", NEW), machine("b", OLD), machine("c"), machine("d", OLD, False, None)]
    [why] = upgrade_blockers(NEW, "d", everyone)
    assert why == f"control planes come first: upgrade b and c from {OLD} to {NEW}"
    assert [*upgrade_blockers(NEW, "b", everyone)] == []
    assert [*upgrade_blockers(NEW, "d", [machine("a", NEW), *everyone[3:]])] == []


def test_another_control_plane_that_is_down_comes_before_an_upgrade() -> None:
    [why] = upgrade_blockers(NEW, "a", [machine("a", OLD), machine("b", OLD, member=None), machine("c", OLD)])
    assert "the cluster needs b during the upgrade" in why


def test_further_nodes_of_this_machine_are_upgraded_with_it() -> None:
    everyone = [machine("a", OLD), machine("a-2", OLD, False, None), machine("b", OLD, False, None)]
    assert next_steps(Settings("a", "192.0.2.1", nodes=2), everyone[:2]) == []
    assert next_steps(Settings("a", "192.0.2.1", nodes=2), everyone) == [
        "next: install it on b, and run 'ctl upgrade' there"
    ]


def test_versions_far_apart_do_not_work_together() -> None:
    [why] = upgrade_blockers("0.4.0", "a", [machine("a", OLD), machine("b", NEW)])
    assert why.startswith(f"b runs knarr {NEW}, which is not compatible with 0.4.0")
    foreign = machine("b", is_plane=False, member=None)
    foreign.node.status.nodeInfo.kubeletVersion = "v1.36.2"
    assert [*upgrade_blockers("0.4.0", "a", [machine("a", OLD), foreign])] == []


@pytest.mark.parametrize(
    ("one", "other", "do"),
    [
        ("0.1.0", "0.2.9+abc", True),
        ("0.3.0", "0.2.0", True),
        ("0.3.0", "0.1.0", False),
        ("1.0.0", "0.1.0", False),
        ("0.2.0", "", True),
        ("0.3.0", "", False),
    ],
)
def test_one_minor_version_apart_is_fine(one: str, other: str, do: bool) -> None:
    assert are_compatible(one, other) is are_compatible(other, one) is do


def test_a_machine_that_is_silent_is_not_being_upgraded_any_more() -> None:
    lease = Lease(spec={"holderIdentity": "a", "leaseDurationSeconds": LEASE_S, "renewTime": {"seconds": 1000}})
    assert holder(Lease(), 1000) == ""
    assert holder(lease, 1000 + LEASE_S) == "a"
    assert holder(lease, 1001 + LEASE_S) == ""


def test_an_api_server_stops_before_its_store_if_there_are_others() -> None:
    names = ("cri_runtime", "store", "apiserver", "scheduler")
    runtime, store, apiserver, scheduler = everyone = [Component(name, [], "", Probe.GRPC) for name in names]
    assert restart_groups(everyone, everyone, together=True) == [[runtime], [store, apiserver], [scheduler]]
    assert restart_groups([store], everyone, together=True) == [[store, apiserver]], "it has been replaced before"
    assert restart_groups(everyone, everyone, together=False) == [[each] for each in everyone]


def test_the_runtime_of_an_additional_node_is_replaced_with_its_kubelet() -> None:
    names = ("cri_runtime", "cri_runtime-2", "apiserver", "kubelet", "kubelet-2")
    first, second, apiserver, kubelet, other = everyone = [Component(name, [], "", Probe.GRPC) for name in names]
    assert restart_groups(everyone, everyone, together=False) == [[first], [apiserver], [kubelet], [second, other]]
    assert restart_groups([first, second], everyone, together=False) == [[first], [second]]
    assert restart_groups([other], everyone, together=False) == [[other]]
