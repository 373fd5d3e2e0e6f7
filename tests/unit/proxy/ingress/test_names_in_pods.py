"""Which hostnames of Ingresses and routes the cluster's DNS takes over."""

import pytest
from support.gateway_api import backend, gateway, listener, route
from support.http_proxies import GatewayCluster
from unit.proxy.ingress.test_plan import CLASSES, Directory, ingress, rule

from knarr.control.api.networking.ingress_annotations import unsupported_annotations
from knarr.proxy.ingress.gateways import add_gateways
from knarr.proxy.ingress.ingresses import add_ingresses
from knarr.proxy.ingress.plan import RESOLVE_IN_PODS, Planner

RESERVED = ["a.test", "*.b.test", "a.localhost", "a.example", "a.local", "a.internal"]
OTHERS = ["*.example.com", "auth.example.org", "test.com", "a.contest", "*.corp.internal", "intranet"]


@pytest.mark.parametrize("value", ["", "false", "true"])
def test_an_ingress_takes_over_public_names_only_on_request(value: str) -> None:
    plain = ingress("plain", rules=[rule(host, "web", 80) for host in (*RESERVED, *OTHERS)])
    annotated = ingress("annotated", rules=[rule("*.Example.net", "web", 80)])
    annotated.metadata.annotations[RESOLVE_IN_PODS] = value
    assert not unsupported_annotations(annotated)
    planner = Planner(Directory())
    add_ingresses(planner, [plain, annotated], CLASSES, {})
    assert set(planner.hostnames) == {*RESERVED, *(["*.example.net"] if value == "true" else [])}


@pytest.mark.parametrize(
    ("annotated", "names"),
    [("", set()), ("named", {"a.example.com"}), ("main", {"a.example.com", "**.example.com"})],
)
def test_a_gateway_or_a_route_takes_over_public_names_only_on_request(annotated: str, names: set[str]) -> None:
    to_web = {"backendRefs": [backend("web")]}
    manifests = [
        gateway(listener(hostname="*.example.com")),
        route("named", to_web, hostnames=["a.example.com"]),
        route("any", to_web),
    ]
    for manifest in manifests:
        if manifest["metadata"]["name"] == annotated:
            manifest["metadata"]["annotations"] = {RESOLVE_IN_PODS: "true"}
    cluster = GatewayCluster(*manifests)
    planner = Planner(cluster)
    add_gateways(planner, cluster)
    assert set(planner.hostnames) == names
