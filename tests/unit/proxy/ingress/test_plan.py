"""The plan that ingresses result in: listeners, routes, backends, certificates."""

from typing import Any

import pytest

from knarr.control.api.codec import from_json
from knarr.control.api.networking.ingress import CONTROLLER
from knarr.proxy.ingress.headers import RequestHeaders, header
from knarr.proxy.ingress.ingresses import add_ingresses
from knarr.proxy.ingress.messages import LocalResponse, Request
from knarr.proxy.ingress.plan import Planner
from knarr.proxy.ingress.routes import Router
from knarr.proxy.ingress.state import Listener


def plan(ingresses: Any, classes: Any, secrets: Any, directory: Any) -> Any:
    planner = Planner(directory)
    add_ingresses(planner, ingresses, classes, secrets)
    return planner.result()


def outcome(planned: Any, host: str, path: str, port: int = 80) -> str:
    """The target and the path of a request, or where it is redirected to."""
    request = Request(b"GET", path.encode(), RequestHeaders.of([header("Host", host)]))
    route = Router(planned["routers"][f"kube-system/ingress:{port}"]["hosts"]).route(host, path, request)
    if route is None:
        return "404"
    destination = route.pick()
    for filter_ in destination.filters:
        request = filter_.request(request, Listener(""))
        if isinstance(request, LocalResponse):
            return f"{request.status} {request.headers[0][1].decode()}"
    return f"{destination.target.removeprefix('default/')} {request.target.decode()}"


def make(
    kind: str, name: str, api_version: str = "v1", namespace: str = "default", created: int = 0, **more: Any
) -> Any:
    metadata = {"name": name, "namespace": namespace, "creationTimestamp": f"2026-01-01T00:00:{created:02}Z"}
    return from_json({"apiVersion": api_version, "kind": kind, "metadata": metadata, **more})


def ingress(name: str, created: int = 0, **spec: Any) -> Any:
    spec = {"ingressClassName": "ours", **spec}
    return make("Ingress", name, "networking.k8s.io/v1", created=created, spec=spec)


def backend(name: str, port: Any) -> dict[str, Any]:
    return {"service": {"name": name, "port": {"name" if isinstance(port, str) else "number": port}}}


def rule(host: str, name: str, port: Any, path_type: str = "Prefix", path: str = "/a") -> dict[str, Any]:
    return {"host": host, "http": {"paths": [{"path": path, "pathType": path_type, "backend": backend(name, port)}]}}


class Directory:
    """Two services, and that of the Ingresses."""

    silent: tuple[str, ...] = ()
    host_addresses: tuple[str, ...] = ()

    def __init__(self) -> None:
        ports = [{"name": "http", "port": 80, "targetPort": 8080}]
        gate = [{"name": "http", "port": 80}, {"name": "https", "port": 443, "nodePort": 30443}]
        status = {"loadBalancer": {"ingress": [{"ip": "10.98.0.1", "ipMode": "VIP"}]}}
        spec = {"clusterIP": "10.96.0.9", "type": "LoadBalancer", "ports": gate}
        self.services = {
            "default/web": make("Service", "web", spec={"clusterIP": "None", "ports": ports}),
            "kube-system/ingress": make("Service", "ingress", namespace="kube-system", spec=spec, status=status),
        }

    def service(self, key: str) -> Any:
        return self.services.get(key)

    def slices(self, key: str) -> list[Any]:
        endpoints = [{"addresses": ["10.244.0.2"]}, {"addresses": ["10.244.0.3"], "conditions": {"ready": False}}]
        ports = [{"name": "http", "port": 8080}]
        slice_ = make(
            "EndpointSlice", "web", "discovery.k8s.io/v1", addressType="IPv4", endpoints=endpoints, ports=ports
        )
        return [slice_] if key == "default/web" else []

    def resolve(self, name: str) -> list[str]:
        return [name]

    def endpoints(self, key: str) -> Any:
        return None


CLASSES = {
    "ours": make("IngressClass", "ours", "networking.k8s.io/v1", spec={"controller": CONTROLLER}),
    "theirs": make("IngressClass", "theirs", "networking.k8s.io/v1", spec={"controller": "example.com/x"}),
}


def test_ingresses_of_our_class_are_served_oldest_first() -> None:
    planned = plan(
        [
            ingress("young", 2, rules=[rule("A.test", "gone", 80)], defaultBackend=backend("web", 81)),
            ingress("old", 1, rules=[rule("a.test", "web", "http", "Exact"), rule("", "web", 80)]),
            ingress("foreign", ingressClassName="theirs", rules=[rule("b.test", "web", 80)]),
        ],
        CLASSES,
        {},
        Directory(),
    )
    requests = [("a.test", "/a"), ("b.test", "/a"), ("a.test", "/a/b"), ("a.test", "/b")]
    assert [outcome(planned, *request) for request in requests] == [
        "web:http /a",
        "web:80 /a",
        "gone:80 /a/b",
        "web:81 /b",
    ]
    backends = {name: target["backends"] for name, target in planned["targets"].items()}
    ready = [["10.244.0.2", 8080]]
    assert backends == {"default/web:http": ready, "default/web:80": ready, "default/gone:80": [], "default/web:81": []}
    routers = planned["routers"]
    assert [(entry["address"], entry["port"], routers[entry["router"]]["tls"]) for entry in planned["listeners"]] == [
        ("10.96.0.9", 80, False),
        ("10.98.0.1", 80, False),
        ("10.96.0.9", 443, True),
        ("10.98.0.1", 443, True),
        ("0.0.0.0", 30443, True),
    ]


def test_the_most_specific_route_wins() -> None:
    rules = [
        rule("", "any", 1, path="/"),
        rule("*.foo.com", "wild", 1, path="/"),
        rule("bar.foo.com", "root", 1, path="/"),
        rule("bar.foo.com", "prefix", 1),
        rule("bar.foo.com", "exact", 1, "Exact"),
        rule("bar.foo.com", "later", 1, "Exact"),
        rule("bar.foo.com", "longer", 1, path="/a/b"),
    ]
    planned = plan([ingress("one", rules=rules)], CLASSES, {}, Directory())
    expected = {
        ("BAR.foo.com:8080", "/a"): "exact",
        ("bar.foo.com", "/a/"): "prefix",
        ("bar.foo.com", "/a/b/c"): "longer",
        ("bar.foo.com", "/x"): "root",
        ("x.foo.com", "/a/b"): "wild",
        **{(host, "/a/b"): "any" for host in ("foo.com", "y.x.foo.com", "[::1]:80", "")},
    }
    assert {request: outcome(planned, *request).partition(":")[0] for request in expected} == expected


def test_source_ranges_of_the_service_apply_to_its_load_balancer_address() -> None:
    directory = Directory()
    directory.services["kube-system/ingress"].spec.loadBalancerSourceRanges.append("192.0.2.0/24")
    listeners = plan([ingress("one")], CLASSES, {}, directory)["listeners"]
    assert {entry["address"] for entry in listeners if entry["sources"] == ["192.0.2.0/24"]} == {"10.98.0.1"}


def test_annotations_redirect_and_rewrite_all_paths_of_an_ingress() -> None:
    rewriting = ingress("one", rules=[rule("a.test", "web", 80)])
    rewriting.metadata.annotations["knarr.dev/rewrite-target"] = "v1"
    other = ingress("two", 1, rules=[rule("b.test", "web", 80)])
    other.metadata.annotations["knarr.dev/ssl-redirect"] = "true"
    planned = plan([rewriting, other], CLASSES, {}, Directory())
    assert outcome(planned, "a.test", "/a/x") == "web:80 /v1/x"
    assert outcome(planned, "b.test:30080", "/a/x") == "308 https://b.test/a/x"
    assert outcome(planned, "b.test", "/a/x", port=443) == "web:80 /a/x"


def annotated(name: str, path: str = "/a", host: str = "a.test", tls: Any = (), **annotations: str) -> Any:
    """An Ingress with ingress-nginx annotations."""
    obj = ingress(name, rules=[rule(host, "web", 80)], tls=list(tls))
    obj.spec.rules[0].ingressRuleValue.http.paths[0].path = path
    for key, value in annotations.items():
        obj.metadata.annotations[f"nginx.ingress.kubernetes.io/{key.replace('_', '-')}"] = value
    return obj


@pytest.mark.parametrize(
    ("options", "requested", "expected"),
    [
        ({"ssl_redirect": "true"}, "/a", "web:80 /a"),  # without a certificate there would be nothing to redirect to
        ({"ssl_redirect": "true", "tls": [{"hosts": ["*.test"], "secretName": "x"}]}, "/a", "308 https://a.test/a"),
        ({"force_ssl_redirect": "true"}, "/a", "308 https://a.test/a"),
        ({"path": "/a(/|$)(.*)", "rewrite_target": "/$2"}, "/a/x", "web:80 /x"),
        ({"path": "/[ab]", "use_regex": "true"}, "/b", "web:80 /b"),
        ({"path": "/[ab]"}, "/b", "404"),
        ({"rewrite_target": "/"}, "/a/x", "web:80 /"),
    ],
)
def test_annotations_of_ingress_nginx_are_supported(options: Any, requested: str, expected: str) -> None:
    assert outcome(plan([annotated("a", **options)], CLASSES, {}, Directory()), "a.test", requested) == expected


def test_the_backend_protocol_comes_from_the_port_or_the_ingress() -> None:
    directory = Directory()
    ingresses = [annotated("a"), annotated("b", backend_protocol="GRPCS"), annotated("c", backend_protocol="?")]
    planned = plan(ingresses, CLASSES, {}, directory)
    assert {name: target["protocol"] for name, target in planned["targets"].items()} == {
        "default/web:80": "",
        "default/web:80 (h2)": "h2",
    }
    directory.services["default/web"].spec.ports[0].appProtocol = "kubernetes.io/h2c"
    assert plan(ingresses[:1], CLASSES, {}, directory)["targets"]["default/web:80"]["protocol"] == "h2c"


def test_certificates_come_from_the_ingress_namespace() -> None:
    data = {"tls.crt": "Qw==", "tls.key": "Sw=="}
    secrets = {"default/cert": make("Secret", "cert", data=data), "other/far": make("Secret", "far", data=data)}
    tls = [{"hosts": ["a.test"], "secretName": "cert"}, {"hosts": ["b.test"], "secretName": "far"}]
    planned = plan([ingress("one", tls=tls, rules=[rule("a.test", "web", 80)])], CLASSES, secrets, Directory())
    assert planned["routers"]["kube-system/ingress:443"]["certificates"] == [["a.test", "C\nK"]]


def test_nothing_is_served_without_ingresses_or_when_the_service_has_pods() -> None:
    directory = Directory()
    assert plan([ingress("x", ingressClassName="theirs")], CLASSES, {}, directory) == {}
    directory.services["kube-system/ingress"].spec.selector["app"] = "nginx"
    assert plan([ingress("x")], CLASSES, {}, directory) == {}


@pytest.mark.parametrize(
    ("external", "backends"), [("shop.example", [["shop.example", 81]]), ("127.0.0.1", []), ("169.254.0.7", [])]
)
def test_an_external_name_is_a_backend_unless_it_is_loopback_or_link_local(external: str, backends: Any) -> None:
    directory = Directory()
    directory.services["default/far"] = make("Service", "far", spec={"type": "ExternalName", "externalName": external})
    planned = plan([ingress("one", rules=[rule("a.test", "far", 81)])], CLASSES, {}, directory)
    assert planned["targets"]["default/far:81"]["backends"] == backends


def test_pods_of_an_unresponsive_host_get_no_requests_while_others_remain() -> None:
    directory = Directory()
    pods = directory.slices("default/web")
    pods[0].endpoints.add(addresses=["10.244.1.2"], nodeName="b")
    directory.slices = lambda key: pods  # type: ignore[method-assign]
    for directory.silent, count in ((("b",), 1), (("b", "10.244.0.2"), 2)):
        planned = plan([ingress("one", rules=[rule("a.test", "web", 80)])], CLASSES, {}, directory)
        assert planned["targets"]["default/web:80"]["backends"] == [["10.244.0.2", 8080], ["10.244.1.2", 8080]][:count]
