"""The backends of a service: Endpoints and EndpointSlices."""

from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from knarr.control.controllers.network import mirroring
from knarr.control.controllers.network.endpoints import desired_endpoints, desired_subsets
from knarr.control.controllers.network.endpointslices import ENDPOINTS_MAX, plan_slices
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import discovery_v1_pb2 as discovery


def test_ready_unready_terminating_finished(service: Any, pod: Any) -> None:
    pods = [
        pod("a", ip="10.0.0.2"),
        pod("b", ip="10.0.0.1", ready=False),
        pod("c", ip="10.0.0.3", deleting=True),
        pod("d", ip="10.0.0.4", phase="Succeeded"),
        pod("e", ip=""),
    ]
    (subset,) = desired_subsets(service(), pods)
    assert [a.ip for a in subset.addresses] == ["10.0.0.2"]
    assert [a.ip for a in subset.notReadyAddresses] == ["10.0.0.1"]
    assert (subset.addresses[0].targetRef.name, subset.addresses[0].nodeName) == ("a", "n1")
    assert [(p.port, p.protocol) for p in subset.ports] == [(8080, "TCP")]


def test_unready_pods_are_published_on_request(service: Any, pod: Any) -> None:
    pods = [pod("b", ready=False), pod("c", deleting=True)]
    (subset,) = desired_subsets(service(publishNotReadyAddresses=True), pods)
    assert len(subset.addresses) == 2 and not subset.notReadyAddresses


def test_named_target_ports_are_looked_up_in_each_pod(service: Any, pod: Any) -> None:
    pods = [pod("a", ip="10.0.0.1"), pod("b", ip="10.0.0.2", ports=(("http", 9090),)), pod("c", ports=())]
    subsets = desired_subsets(service(target="http"), pods)
    assert [([a.ip for a in s.addresses], [p.port for p in s.ports]) for s in subsets] == [
        (["10.0.0.1"], [8080]), (["10.0.0.2"], [9090]),
    ]  # fmt: skip


def test_a_pod_without_the_target_port_is_left_out_unless_the_service_has_no_ports(service: Any, pod: Any) -> None:
    assert not desired_subsets(service(target="missing"), [pod("a")])
    headless = service(clusterIP="None")
    del headless.spec.ports[:]
    (subset,) = desired_subsets(headless, [pod("a")])
    assert len(subset.addresses) == 1 and not subset.ports


def test_endpoints_carry_the_service_labels(service: Any, pod: Any) -> None:
    managed_by = {"endpoints.kubernetes.io/managed-by": "endpoint-controller"}
    assert dict(desired_endpoints(service(), []).metadata.labels) == {"tier": "front", **managed_by}
    headless = desired_endpoints(service(clusterIP="None"), [])
    assert "service.kubernetes.io/headless" in headless.metadata.labels


def endpoints(*subsets: dict[str, Any], **labels: str) -> core.Endpoints:
    """User-managed Endpoints."""
    obj = core.Endpoints(metadata={"name": "web", "namespace": "default", "uid": "e", "labels": labels})
    obj.metadata.annotations["kubectl.kubernetes.io/last-applied-configuration"] = "{}"
    obj.metadata.annotations["note"] = "x"
    for subset in subsets:
        obj.subsets.add(**subset)
    return obj


def test_user_managed_endpoints_are_mirrored_to_slices(service: Any) -> None:
    ports = [{"name": "http", "port": 80, "protocol": "TCP"}]
    manual = endpoints(
        {"addresses": [{"ip": "192.0.2.1"}, {"ip": "2001:db8::1"}], "ports": ports},
        {"notReadyAddresses": [{"ip": "192.0.2.2", "hostname": "b"}], "ports": ports},
        {"addresses": [{"ip": "192.0.2.1"}], "ports": [{"name": "dns", "port": 53, "protocol": "UDP"}]},
        team="a",
    )
    slices = _apply(mirroring.plan(mirroring.desired_slices(manual), []), [])
    by_group = {
        (item.addressType, item.ports[0].port): [(e.addresses[0], e.conditions.ready) for e in item.endpoints]
        for item in slices
    }
    assert by_group == {
        ("IPv4", 80): [("192.0.2.1", True), ("192.0.2.2", False)],
        ("IPv6", 80): [("2001:db8::1", True)],
        ("IPv4", 53): [("192.0.2.1", True)],
    }
    metadata = slices[0].metadata
    assert (metadata.labels["kubernetes.io/service-name"], metadata.labels["team"]) == ("web", "a")
    assert dict(metadata.annotations) == {"note": "x"} and metadata.ownerReferences[0].kind == "Endpoints"
    again = mirroring.plan(mirroring.desired_slices(manual), slices)
    assert (again.create, again.update, again.delete) == ([], [], [])
    del manual.subsets[2]
    manual.subsets[0].addresses[0].ip = "192.0.2.9"
    changed = mirroring.plan(mirroring.desired_slices(manual), slices)
    assert (len(changed.create), len(changed.update), len(changed.delete)) == (0, 1, 1)


def test_only_endpoints_of_services_without_a_selector_are_mirrored(service: Any) -> None:
    assert mirroring.is_mirrored(service(selector={}), endpoints())
    assert not mirroring.is_mirrored(service(), endpoints())
    assert not mirroring.is_mirrored(None, endpoints())
    assert not mirroring.is_mirrored(
        service(selector={}), endpoints(**{"endpointslice.kubernetes.io/skip-mirror": "true"})
    )


def test_slice_conditions(service: Any, pod: Any) -> None:
    pods = [pod("a"), pod("b", ready=False), pod("c", deleting=True), pod("d", ready=False, deleting=True)]
    plan = plan_slices(service(), pods, [], {"n1": "zone-1"})
    (created,) = plan.create
    states = {
        e.targetRef.name: (e.conditions.ready, e.conditions.serving, e.conditions.terminating)
        for e in created.endpoints
    }
    assert states == {
        "a": (True, True, False), "b": (False, False, False), "c": (False, True, True), "d": (False, False, True),
    }  # fmt: skip
    assert created.endpoints[0].zone == "zone-1"
    assert created.metadata.labels["kubernetes.io/service-name"] == "web"
    assert created.metadata.ownerReferences[0].uid == "uid-svc"
    assert created.addressType == "IPv4"


def test_endpoints_have_hints_for_zones_and_nodes(service: Any, pod: Any) -> None:
    pods = [pod("a", on="n1"), pod("b", on="n2", ip="10.0.0.2"), pod("c", on="n1", ready=False)]
    zones = {"n1": "north"}
    for distribution, expected in (
        ("PreferSameNode", [(["north"], ["n1"]), ([], ["n2"]), ([], [])]),
        ("PreferSameZone", [(["north"], []), ([], []), ([], [])]),
        ("PreferClose", [(["north"], []), ([], []), ([], [])]),
        (None, [([], [])] * 3),
    ):
        spec = {"trafficDistribution": distribution} if distribution else {}
        (slice_,) = plan_slices(service(**spec), pods, [], zones).create
        hints = [endpoint.hints for endpoint in slice_.endpoints]
        assert [([z.name for z in hint.forZones], [n.name for n in hint.forNodes]) for hint in hints] == expected
        assert [item.HasField("hints") for item in slice_.endpoints] == [any(item) for item in expected]


def _apply(plan: Any, slices: list[discovery.EndpointSlice]) -> list[discovery.EndpointSlice]:
    """The slices that the apiserver would hold after the plan."""
    stored = {item.metadata.name: item for item in slices}
    for item in plan.delete:
        del stored[item.metadata.name]
    for item in plan.update:
        stored[item.metadata.name] = item
    for item in plan.create:
        item.metadata.name = f"web-{len(stored)}-{id(item)}"
        stored[item.metadata.name] = item
    return list(stored.values())


def test_one_changed_pod_of_many_rewrites_one_slice(service: Any, pod: Any) -> None:
    pods = [pod(f"p{n:03}", ip=f"10.0.1.{n}") for n in range(250)]
    plan = plan_slices(service(), pods, [], {})
    assert sorted(len(item.endpoints) for item in plan.create) == [50, 100, 100]
    slices = _apply(plan, [])
    again = plan_slices(service(), pods, slices, {})
    assert (again.create, again.update, again.delete) == ([], [], [])
    pods[7] = pod("p007", ip="10.0.1.7", ready=False)
    changed = plan_slices(service(), pods, slices, {})
    assert (len(changed.create), len(changed.update), len(changed.delete)) == (0, 1, 0)


def test_a_service_without_pods_has_a_slice_without_endpoints(service: Any, pod: Any) -> None:
    slices = _apply(plan_slices(service(), [], [], {}), [])
    assert [(item.addressType, len(item.endpoints), len(item.ports)) for item in slices] == [("IPv4", 0, 0)]
    again = plan_slices(service(), [], slices, {})
    assert (again.create, again.update, again.delete) == ([], [], [])
    first = plan_slices(service(), [pod("a")], slices, {})
    assert (len(first.create), len(first.update), len(first.delete)) == (0, 1, 0)  # clients never see two slices
    slices = _apply(first, slices)
    assert [len(item.endpoints) for item in slices] == [1]


STEPS = st.lists(st.sets(st.integers(0, 130), max_size=130), min_size=1, max_size=5)


@given(STEPS)
def test_slices_list_exactly_the_pods_and_never_overflow(steps: list[set[int]]) -> None:
    service = core.Service(metadata={"name": "web", "namespace": "default", "uid": "s"})
    service.spec.ports.add(port=80)
    slices: list[discovery.EndpointSlice] = []
    for step in steps:
        pods = [
            core.Pod(metadata={"name": f"p{n}", "uid": f"u{n}"}, status={"podIP": f"10.0.0.{n}", "phase": "Running"})
            for n in sorted(step)
        ]
        slices = _apply(plan_slices(service, pods, slices, {}), slices)
        listed = [endpoint.targetRef.uid for item in slices for endpoint in item.endpoints]
        assert sorted(listed) == sorted(f"u{n}" for n in step)
        assert all(0 < len(item.endpoints) <= ENDPOINTS_MAX for item in slices) if step else len(slices) == 1


def test_each_port_is_in_one_subset(service: Any, pod: Any) -> None:
    mixed = service(ports=[{"name": "a", "port": 80, "targetPort": "http"}, {"name": "b", "port": 53}])
    pods = [pod("x"), pod("y", ports=(("http", 9090),)), pod("z", ports=())]
    groups = [
        ([port.port for port in subset.ports], [address.targetRef.name for address in subset.addresses])
        for subset in desired_subsets(mixed, pods)
    ]
    assert groups == [([8080], ["x"]), ([9090], ["y"]), ([53], ["x", "y", "z"])]


def test_a_repeated_address_is_mirrored_once_and_is_unready_if_one_entry_is() -> None:
    addresses = [{"ip": "192.0.2.1"}]
    (mirrored,) = mirroring.desired_slices(endpoints({"notReadyAddresses": addresses}, {"addresses": addresses}))
    assert [endpoint.conditions.ready for endpoint in mirrored.endpoints] == [False]
