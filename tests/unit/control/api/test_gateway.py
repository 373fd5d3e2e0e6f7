"""The status of Gateways and routes."""

import re
from typing import Any

import pytest
from hypothesis import given
from hypothesis import settings as hypothesis_settings
from hypothesis import strategies as st
from support.gateway_api import Objects, backend, gateway, grant, listener, manifest, route, service, tls_secret
from support.routing import certificate

from knarr.control.api.gateway import names, status
from knarr.control.api.gateway.gateways import certificate_secrets, resolve_gateways
from knarr.control.api.gateway.routes import attach_routes, parse_duration

NOW = "2030-01-01T00:00:00Z"
ADDRESS = "10.98.0.7"
INVALID_PATH = {"type": "RegularExpression", "value": "("}


def gateway_status(*manifests: Any, addresses: Any = (ADDRESS,)) -> Any:
    cluster = Objects(*manifests)
    gateways = resolve_gateways(cluster)
    return status.gateway_status(gateways[0], attach_routes(cluster, gateways), list(addresses), "", NOW)


def route_status(*manifests: Any) -> Any:
    """The status of the newest route."""
    cluster = Objects(*manifests)
    return status.route_status(attach_routes(cluster, resolve_gateways(cluster))[-1], NOW)


def problems(part: Any) -> dict[str, str]:
    """The reason of each condition that is not healthy."""
    return {
        c["type"]: c["reason"] for c in part["conditions"] if (c["status"] == "True") == (c["type"] == "Conflicted")
    }


def test_a_valid_gateway_reports_its_address_and_routes() -> None:
    result = gateway_status(gateway(), service(), route("one"), route("two", kind="GRPCRoute"), route("far/three"))
    assert problems(result) == problems(result["listeners"][0]) == {}
    assert result["addresses"] == [{"type": "IPAddress", "value": ADDRESS}]
    assert result["listeners"][0]["attachedRoutes"] == 2
    assert [kind["kind"] for kind in result["listeners"][0]["supportedKinds"]] == ["HTTPRoute", "GRPCRoute"]
    assert problems(gateway_status(gateway(), addresses=())) == {"Programmed": "AddressNotAssigned"}


def test_gateways_of_other_classes_are_ignored() -> None:
    other = manifest("GatewayClass", "other", controllerName="example.com/other")
    assert resolve_gateways(Objects(other, gateway(gatewayClassName="other"))) == []
    assert route_status(other, gateway(gatewayClassName="other"), route("shop")) == {}


@pytest.mark.parametrize(
    ("spec", "expected"),
    [
        ({"tls": {"frontend": {}}}, {"Accepted": "Invalid", "Programmed": "Invalid"}),
        ({"infrastructure": {"parametersRef": {}}}, {"Accepted": "InvalidParameters", "Programmed": "Invalid"}),
        ({"addresses": [{"type": "Hostname"}]}, {"Accepted": "UnsupportedAddress", "Programmed": "Invalid"}),
        ({"addresses": [{"value": "192.0.2.1"}]}, {"Programmed": "AddressNotUsable"}),
        ({"addresses": [{"value": ADDRESS}, {"value": "10.98.0.8"}]}, {"Programmed": "AddressNotUsable"}),
        ({"addresses": [{"value": ADDRESS}]}, {}),
        ({"listeners": [listener(protocol="TCP")]}, {"Accepted": "ListenersNotValid", "Programmed": "Invalid"}),
        ({"listeners": [listener(secret="missing")]}, {"Programmed": "Invalid"}),
    ],
)
def test_gateway_conditions(spec: Any, expected: Any) -> None:
    assert problems(gateway_status(gateway(**spec))) == expected


def mismatched_pair() -> str:
    one, other = certificate("a.test"), certificate("a.test")
    return one[: one.index("-----BEGIN PRIVATE")] + other[other.index("-----BEGIN PRIVATE") :]


@pytest.mark.parametrize(
    ("tested", "expected"),
    [
        (listener("x", 443, "valid"), {}),
        (listener("x", 443, "granted/cert"), {}),
        (listener("x", 443, "granted/other"), {"ResolvedRefs": "RefNotPermitted", "Programmed": "Invalid"}),
        (listener("x", 443, "mismatched"), {"ResolvedRefs": "InvalidCertificateRef", "Programmed": "Invalid"}),
        (listener("x", 443, protocol="HTTPS"), {"ResolvedRefs": "InvalidCertificateRef", "Programmed": "Invalid"}),
        (listener("x", 81, protocol="UDP"), {"Accepted": "UnsupportedProtocol", "Programmed": "Invalid"}),
        (listener("x", 81, tls={"options": {"a": "b"}}), {"Accepted": "UnsupportedValue", "Programmed": "Invalid"}),
        (listener("x", 81, allowedRoutes={"kinds": [{"kind": "TCPRoute"}]}), {"ResolvedRefs": "InvalidRouteKinds"}),
        (
            listener("x", 80, "valid"),
            {"Accepted": "PortUnavailable", "Conflicted": "ProtocolConflict", "Programmed": "Invalid"},
        ),
        (listener("x", 80), {"Accepted": "PortUnavailable", "Conflicted": "HostnameConflict", "Programmed": "Invalid"}),
    ],
)
def test_listener_conditions(tested: Any, expected: Any) -> None:
    secrets = [tls_secret(key) for key in ("valid", "granted/cert", "granted/other")]
    secrets += [tls_secret("mismatched", pem=mismatched_pair()), grant("granted", "Gateway", "Secret", name="cert")]
    result = gateway_status(gateway(tested, listener(), listener("spare", 8080)), *secrets)
    assert problems(result["listeners"][0]) == expected
    assert problems(result) == {}


def test_only_permitted_secrets_of_accepted_gateways_are_read() -> None:
    listeners = [listener(f"l{port}", port, key) for port, key in enumerate(("own", "granted/a", "other/b"), 1)]
    rejected = gateway(listener(secret="unused"), key="rejected", tls={})
    cluster = Objects(
        gateway(*listeners), rejected, grant("granted", "Gateway", "Secret"), grant("other", "X", "Secret")
    )
    assert certificate_secrets(resolve_gateways(cluster)) == {"default/own", "granted/a"}


def rule(**fields: Any) -> Any:
    return {"backendRefs": [backend()], **fields}


def set_header(name: str, value: str) -> Any:
    modifier = {"set": [{"name": name, "value": value}]}
    return rule(filters=[{"type": "RequestHeaderModifier", "requestHeaderModifier": modifier}])


@pytest.mark.parametrize(
    ("tested", "expected"),
    [
        (route("r", hostnames=["a.b.shop.test", "other.test"]), {}),
        (route("r", hostnames=["*.test"]), {}),
        (route("r", hostnames=["shop.test"]), {"Accepted": "NoMatchingListenerHostname"}),
        (route("r", parent={"sectionName": "nope"}), {"Accepted": "NoMatchingParent"}),
        (route("r", parent={"sectionName": "http", "port": 81}), {"Accepted": "NoMatchingParent"}),
        (route("team/r", {}), {}),
        (route("stranger/r", {}), {"Accepted": "NotAllowedByListeners"}),
        (route("r", kind="GRPCRoute", hostnames=["taken.shop.test"]), {"Accepted": "HostnameConflict"}),
        (route("r", {"backendRefs": [backend("missing")]}), {"ResolvedRefs": "BackendNotFound"}),
        (route("r", {"backendRefs": [backend(port=81)]}), {"ResolvedRefs": "BackendNotFound"}),
        (route("r", {"backendRefs": [backend(kind="Bucket")]}), {"ResolvedRefs": "InvalidKind"}),
        (route("r", {"backendRefs": [backend("external")]}), {"ResolvedRefs": "InvalidKind"}),
        (route("r", {"backendRefs": [backend("secure")]}), {"ResolvedRefs": "UnsupportedProtocol"}),
        (route("r", {"backendRefs": [backend("granted/web")]}), {}),
        (route("r", {"backendRefs": [backend("granted/web")]}, kind="GRPCRoute"), {"ResolvedRefs": "RefNotPermitted"}),
        (route("r", rule(retry={"attempts": 2})), {"Accepted": "UnsupportedValue"}),
        (route("r", rule(filters=[{"type": "URLRewrite"}]), kind="GRPCRoute"), {"Accepted": "UnsupportedValue"}),
        (route("r", rule(matches=[{"path": INVALID_PATH}])), {"Accepted": "UnsupportedValue"}),
        (route("r", rule(timeouts={"request": "soon"})), {"Accepted": "UnsupportedValue"}),
        (route("r", set_header("Content-Length", "0")), {"Accepted": "UnsupportedValue"}),
        (route("r", set_header("X-Note", "a\r\nb: c")), {"Accepted": "UnsupportedValue"}),
        (route("r", set_header("X-Note", "grüße")), {}),
    ],
)
def test_route_conditions(tested: Any, expected: Any) -> None:
    allowed = {"namespaces": {"from": "Selector", "selector": {"matchLabels": {"routes": "yes"}}}}
    namespaces = [
        {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": {"routes": label}}}
        for name, label in (("default", "yes"), ("team", "yes"), ("stranger", "no"))
    ]
    result = route_status(
        gateway(listener(hostname="*.shop.test", allowedRoutes=allowed)),
        *namespaces,
        *(service(key) for key in ("web", "secure", "granted/web")),
        manifest("Service", "external", "v1", type="ExternalName", externalName="web.other.svc", ports=[{"port": 80}]),
        manifest("BackendTLSPolicy", "tls", targetRefs=[{"group": "", "kind": "Service", "name": "secure"}]),
        grant("granted", "HTTPRoute", "Service"),
        route("older", hostnames=["taken.shop.test"]),
        tested,
    )
    assert problems(result["parents"][0]) == expected


def test_the_status_names_an_unsupported_filter() -> None:
    result = route_status(gateway(), service(), route("r", rule(filters=[{"type": "RequestMirror"}])))
    message = result["parents"][0]["conditions"][0]["message"]
    assert message == "knarr does not support spec.rules[0].filters[0].type: RequestMirror"


def test_a_route_keeps_transition_times_and_entries_of_other_controllers() -> None:
    (own_entry,) = route_status(gateway(), service(), route("r"))["parents"]
    for condition in own_entry["conditions"]:
        condition["lastTransitionTime"] = "2020-01-01T00:00:00Z"
    foreign = {"controllerName": "example.com/other", "parentRef": {"name": "theirs"}, "conditions": []}
    stale = {**own_entry, "parentRef": {"name": "former"}}
    stored = {**route("r"), "status": {"parents": [stale, own_entry, foreign]}}
    assert route_status(gateway(), service(), stored) == {"parents": [own_entry, foreign]}
    times = [
        condition["lastTransitionTime"] for condition in route_status(gateway(), stored)["parents"][0]["conditions"]
    ]
    assert times == ["2020-01-01T00:00:00Z", NOW]


@pytest.mark.slow
@given(st.from_regex(r"[a-z0-9][-a-z0-9.]{0,250}[a-z0-9]", fullmatch=True))
@hypothesis_settings(max_examples=30, derandomize=True)
def test_every_gateway_has_a_valid_service_name(name: str) -> None:
    assert re.fullmatch(r"[a-z]([-a-z0-9]{0,61}[a-z0-9])?", names.service_name(name))
    assert names.service_name(name) != names.service_name(f"{name}x")


def test_durations() -> None:
    assert [parse_duration(text) for text in ("0s", "500ms", "1h1m1s", "2m")] == [0, 0.5, 3661, 120]
