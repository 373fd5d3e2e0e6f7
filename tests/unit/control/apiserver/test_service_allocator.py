"""Allocation of cluster IPs and node ports: no duplicates, stable across updates, and an error if the range is full."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from knarr.control.api.errors import InternalError
from knarr.control.apiserver.objects.service_allocator import Allocator, NotAvailable, claims_of
from knarr.protos.k8s.core_v1_pb2 import Service


def service(type_: str = "ClusterIP", ip: str = "", node_port: int = 0) -> Service:
    obj = Service()
    obj.spec.type = type_
    obj.spec.clusterIP = ip
    obj.spec.ports.add(port=80, protocol="TCP", nodePort=node_port)
    return obj


@given(st.integers(0, 2**32))
def test_a_small_range_is_fully_allocated_without_duplicates(start: int) -> None:
    allocator = Allocator("10.0.0.0/28", lambda count: start % count)
    taken: set[Any] = set()
    for _ in range(13):
        obj = service()
        allocator.allocate(obj, taken)
        assert obj.spec.clusterIP not in taken and obj.spec.clusterIP != allocator.first
        taken |= claims_of(obj)
    with pytest.raises(InternalError, match="is full"):
        allocator.allocate(service(), taken)


def test_a_requested_address_is_allocated_or_rejected_with_a_reason() -> None:
    allocator = Allocator("10.0.0.0/24", lambda count: 0)
    taken = claims_of(service("NodePort", "10.0.0.7", 30007))
    for obj, field, message in (
        (service(ip="10.0.0.7"), "spec.clusterIP", "already allocated"),
        (service(ip="10.1.0.7"), "spec.clusterIP", "not in the service range 10.0.0.0/24"),
        (service("NodePort", node_port=30007), "spec.ports[0].nodePort", "already allocated"),
        (service("NodePort", node_port=80), "spec.ports[0].nodePort", "ports is 30000-32767"),
    ):
        with pytest.raises(NotAvailable, match=message) as caught:
            allocator.allocate(obj, taken)
        assert caught.value.cause.field == field
    obj = service(ip="10.0.0.9")
    allocator.allocate(obj, taken)
    assert list(obj.spec.clusterIPs) == ["10.0.0.9"] and list(obj.spec.ipFamilies) == ["IPv4"]


def test_an_update_keeps_allocations_that_the_new_type_needs_and_releases_the_rest() -> None:
    allocator = Allocator("10.0.0.0/24", lambda count: 0)
    old = service("NodePort")
    allocator.allocate(old, set())
    new = service("LoadBalancer")
    allocator.allocate(new, set(), old)
    assert new.spec.clusterIP == old.spec.clusterIP and new.spec.ports[0].nodePort == old.spec.ports[0].nodePort
    plain = service("ClusterIP", new.spec.clusterIP, new.spec.ports[0].nodePort)
    allocator.allocate(plain, set(), new)
    assert plain.spec.clusterIP == old.spec.clusterIP and not plain.spec.ports[0].nodePort
    external = service("ExternalName")
    allocator.allocate(external, set(), plain)
    assert not external.spec.clusterIP


def test_a_load_balancer_with_local_traffic_policy_gets_a_health_check_node_port() -> None:
    allocator = Allocator("10.0.0.0/24", lambda count: 0)
    local = service("LoadBalancer")
    local.spec.externalTrafficPolicy = "Local"
    allocator.allocate(local, set())
    port = local.spec.healthCheckNodePort
    assert port and port != local.spec.ports[0].nodePort
    taken = claims_of(local)
    conflicting = service("LoadBalancer")
    conflicting.spec.externalTrafficPolicy = "Local"
    conflicting.spec.healthCheckNodePort = port
    with pytest.raises(NotAvailable, match="already allocated") as caught:
        allocator.allocate(conflicting, taken)
    assert caught.value.cause.field == "spec.healthCheckNodePort"
    updated = service("LoadBalancer")
    updated.spec.externalTrafficPolicy = "Local"
    allocator.allocate(updated, set(), local)
    assert updated.spec.healthCheckNodePort == port
    changed = service("LoadBalancer")
    changed.spec.externalTrafficPolicy = "Cluster"
    changed.spec.healthCheckNodePort = port
    allocator.allocate(changed, set(), updated)
    assert not changed.spec.healthCheckNodePort


def test_a_range_without_addresses_is_rejected() -> None:
    with pytest.raises(ValueError, match="use a larger one"):
        Allocator("10.0.0.1/32")


def test_a_new_service_gets_no_addresses_that_its_type_or_the_cluster_cannot_have() -> None:
    allocator = Allocator("10.96.0.0/24", lambda count: 0)
    external = service("ExternalName")
    external.spec.clusterIP = "10.96.0.9"
    allocator.allocate(external, set())
    assert [*external.spec.clusterIPs] == ["10.96.0.9"]  # left for validation to reject
    dual = service()
    dual.spec.ipFamilyPolicy = "RequireDualStack"
    with pytest.raises(NotAvailable, match="not configured for dual-stack"):
        allocator.allocate(dual, set())


@pytest.mark.parametrize(
    ("spec", "field", "text"),
    [
        ({"ipFamilyPolicy": "PreferDualStack", "ipFamilies": ["IPv4", "IPv6"]}, "ipFamilies[1]", "not configured on"),
        ({"ipFamilies": ["IPv6"]}, "ipFamilies[0]", '"IPv6": not configured on this cluster'),
        ({"ipFamilies": ["IPv6"], "clusterIP": "None"}, "ipFamilies[0]", "not configured on this cluster"),
        ({"ipFamilies": ["IPv4", "IPv6"]}, "ipFamilyPolicy", "when multiple IP families are specified"),
        (
            {"ipFamilyPolicy": "PreferDualStack", "clusterIP": "10.96.0.9", "clusterIPs": ["10.96.0.9", "fd00::1"]},
            "clusterIPs[1]",
            "dual-stack",
        ),
    ],
)
def test_a_family_without_a_range_is_rejected(spec: dict[str, Any], field: str, text: str) -> None:
    with pytest.raises(NotAvailable, match=text) as caught:
        Allocator("10.96.0.0/24").allocate(Service(spec={"selector": {"a": "b"}, **spec}), set())
    assert caught.value.cause.field == f"spec.{field}"


def test_a_headless_service_without_a_selector_has_both_families() -> None:
    headless = Service(spec={"clusterIP": "None"})
    Allocator("10.96.0.0/24").allocate(headless, set())
    assert (headless.spec.ipFamilyPolicy, headless.spec.ipFamilies) == ("RequireDualStack", ["IPv4", "IPv6"])


def test_an_update_may_keep_families_that_an_earlier_release_accepted_but_not_add_them() -> None:
    def stored(policy: str, *families: str) -> Service:
        ips = {"clusterIP": "10.96.0.9", "clusterIPs": ["10.96.0.9"]}
        return Service(spec={"selector": {"a": "b"}, "ipFamilyPolicy": policy, "ipFamilies": families, **ips})

    allocator = Allocator("10.96.0.0/24")
    allocator.allocate(stored("PreferDualStack", "IPv4", "IPv6"), set(), stored("PreferDualStack", "IPv4", "IPv6"))
    with pytest.raises(NotAvailable, match="not configured for dual-stack"):
        allocator.allocate(stored("RequireDualStack", "IPv4"), set(), stored("SingleStack", "IPv4"))


def test_a_headless_service_that_requires_both_families_cannot_get_a_selector() -> None:
    allocator = Allocator("10.96.0.0/24")
    old = Service(spec={"clusterIP": "None"})
    allocator.allocate(old, set())
    new = Service(spec=old.spec)
    new.spec.selector["a"] = "b"
    with pytest.raises(NotAvailable, match="not configured for dual-stack"):
        allocator.allocate(new, set(), old)
    new.spec.ipFamilyPolicy = "SingleStack"
    new.spec.ipFamilies.pop()
    allocator.allocate(new, set(), old)
