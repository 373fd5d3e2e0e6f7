"""The order in which hosts and components are upgraded."""

import pytest

from knarr.control.api.cluster.nodes import RELEASE
from knarr.ctl.admin.upgrade import next_steps
from knarr.ctl.local.host.restart import restart_groups, stopped_dependencies
from knarr.ctl.local.membership.overview import Machine, Member
from knarr.ctl.local.membership.upgrade_lock import LEASE_S, holder
from knarr.ctl.local.membership.upgrade_order import are_compatible, upgrade_blockers
from knarr.ctl.local.state.components import Component, Probe
from knarr.ctl.local.state.settings import Settings
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.coordination_v1_pb2 import Lease

MEMBER = Member(1, 1, 1, 1)
NEW, OLD = "0.2.0+new", "0.1.0+old"


def machine(name: str, release: str = "", is_plane: bool = True, member: Member | None = MEMBER) -> Machine:
    node = core.Node(metadata={"name": name, "annotations": {RELEASE: release} if release else {}})
    return Machine(name, node, is_plane, member)


def test_control_planes_come_first() -> None:
    hosts = [machine("a", NEW), machine("b", OLD), machine("c"), machine("d", OLD, False, None)]
    [blocker] = upgrade_blockers(NEW, "d", hosts)
    assert blocker == f"control planes come first: upgrade b and c from {OLD} to {NEW}"
    assert [*upgrade_blockers(NEW, "b", hosts)] == []
    assert [*upgrade_blockers(NEW, "d", [machine("a", NEW), *hosts[3:]])] == []


def test_another_control_plane_that_is_down_blocks_the_upgrade() -> None:
    [blocker] = upgrade_blockers(NEW, "a", [machine("a", OLD), machine("b", OLD, member=None), machine("c", OLD)])
    assert "the cluster needs b during the upgrade" in blocker


def test_additional_nodes_are_upgraded_with_their_host() -> None:
    hosts = [machine("a", OLD), machine("a-2", OLD, False, None), machine("b", OLD, False, None)]
    assert next_steps(Settings("a", "192.0.2.1", nodes=2), hosts[:2]) == []
    assert next_steps(Settings("a", "192.0.2.1", nodes=2), hosts) == [
        "next: install it on b, and run 'ctl upgrade' there"
    ]


def test_excessive_version_skew_blocks_the_upgrade() -> None:
    [blocker] = upgrade_blockers("0.3.0", "a", [machine("a", NEW), machine("b", OLD)])
    assert blocker.startswith(f"b runs knarr {OLD}, which cannot run beside 0.3.0: run 'ctl down' on every host")
    [blocker] = upgrade_blockers("0.3.0", "a", [machine("a", OLD), machine("b", NEW)])
    assert blocker.startswith(f"a runs knarr {OLD}")
    external = machine("b", is_plane=False, member=None)
    external.node.status.nodeInfo.kubeletVersion = "v1.36.2"
    assert [*upgrade_blockers(NEW, "a", [machine("a", OLD), external])] == []


@pytest.mark.parametrize(
    ("one", "other", "do"),
    [
        ("0.1.0", "0.2.9+abc", True),
        ("0.3.0", "0.2.0", True),
        ("0.9.0", "0.8.0+3d4c7cbc", True),
        ("0.10.0", "0.9.0", True),
        ("0.9.0", "0.7.0", False),
        ("1.0.0", "0.1.0", False),
        ("0.2.0", "", True),
        ("0.9.0", "", False),
    ],
)
def test_a_skew_of_one_minor_version_is_allowed(one: str, other: str, do: bool) -> None:
    assert are_compatible(one, other) is are_compatible(other, one) is do


def test_the_upgrade_lock_expires_unless_it_is_renewed() -> None:
    lease = Lease(spec={"holderIdentity": "a", "leaseDurationSeconds": LEASE_S, "renewTime": {"seconds": 1000}})
    assert holder(Lease(), 1000) == ""
    assert holder(lease, 1000 + LEASE_S) == "a"
    assert holder(lease, 1001 + LEASE_S) == ""


def test_an_api_server_stops_before_its_store_if_there_are_others() -> None:
    names = ("cri_runtime", "store", "apiserver", "scheduler")
    runtime, store, apiserver, scheduler = components = [Component(name, [], "", Probe.GRPC) for name in names]
    assert restart_groups(components, components, together=True) == [[runtime], [store, apiserver], [scheduler]]
    assert restart_groups([store], components, together=True) == [[store, apiserver]], "it has been replaced before"
    assert restart_groups(components, components, together=False) == [[component] for component in components]


def test_the_runtime_of_an_additional_node_is_replaced_with_its_kubelet() -> None:
    names = ("cri_runtime", "cri_runtime-2", "apiserver", "kubelet", "kubelet-2")
    first, second, apiserver, kubelet, other = components = [Component(name, [], "", Probe.GRPC) for name in names]
    assert restart_groups(components, components, together=False) == [[first], [apiserver], [kubelet], [second, other]]
    assert restart_groups([first, second], components, together=False) == [[first], [second]]
    assert restart_groups([other], components, together=False) == [[other]]


def test_a_restart_first_starts_what_it_needs_and_is_stopped() -> None:
    needs = {"runtime": [], "store": [], "apiserver": ["store"], "proxy": [], "kubelet": ["apiserver", "runtime"]}
    components = [Component(name, (), "", Probe.GRPC, needs=names) for name, names in needs.items()]
    runtime, store, apiserver, _, kubelet = components
    assert stopped_dependencies([kubelet], components, running=[runtime]) == [store, apiserver]
    assert stopped_dependencies([store, apiserver], components, running=[]) == []
