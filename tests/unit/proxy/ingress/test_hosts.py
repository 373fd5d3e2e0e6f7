"""How the Ingresses of one host affect each other.

The expected values in ``AS_NGINX`` come from nginx 1.22, configured by the rules in the source of ingress-nginx 1.15.
"""

from typing import Any

import pytest
from support.http_proxies import get_http1, ingress_plan, knarr_proxy, raw_backend
from unit.proxy.ingress.test_plan import CLASSES, Directory, backend, ingress, outcome, plan, rule

from knarr.control.api.networking.ingress_annotations import NGINX


def app(name: str, paths: str = "", host: str = "a.test", default: bool = False, tls: bool = False, **keys: str) -> Any:
    """An Ingress for the Service ``name``. A path is exact if it begins with =, and implementation-specific with ~."""
    types = {"=": "Exact", "~": "ImplementationSpecific", "/": "Prefix"}
    spec: Any = {"rules": [rule(host, name, 80, types[path[0]], path.lstrip("=~")) for path in paths.split()]}
    if default:
        spec["defaultBackend"] = backend(f"{name}-default", 80)
    if tls:
        spec["tls"] = [{"hosts": [host], "secretName": "missing"}]
    obj = ingress(name, ingressClassName="knarr", **spec)
    obj.metadata.annotations.update({NGINX + key.replace("_", "-"): value for key, value in keys.items()})
    return obj


AS_NGINX = {
    "target equal to the root": ([app("a", "/", rewrite_target="/")], {"/app.js": "a /app.js"}),
    "target equal to one path": (
        [app("a", "/ /api", rewrite_target=" / ")],
        {"/app.js": "a /app.js", "/api/x": "a /", "/API-docs": "a /"},
    ),
    "target equal to a directory": ([app("a", "/a/", rewrite_target="/a/")], {"/a/x": "a /a/x", "/A/x": "a /A/x"}),
    "target equal to a prefix": ([app("a", "/a", rewrite_target="/a")], {"/a/x": "a /a", "/ab": "a /ab"}),
    "target equal to an expression": ([app("a", "/a", rewrite_target="/a", use_regex="true")], {"/a/x": "a /a/x"}),
    "implementation-specific is a prefix": ([app("a", "~/api")], {"/api/x": "a /api/x", "/api-docs": "404"}),
    "exact before a longer prefix": ([app("a", "/a/"), app("b", "=/a")], {"/a": "b /a", "/a/": "a /a/"}),
    "expressions spread within a host": (
        [app("a", "=/a ~/v[12]"), app("b", "/b", use_regex="true"), app("c", "=/a", "c.test")],
        {"/Ab": "a /Ab", "/v2": "a /v2", "c.test/ab": "404"},
    ),
    "expressions of equal length": ([app("a", "~/.*", use_regex="true"), app("b", "/ab")], {"/ab": "b /ab"}),
    "a hidden path spreads nothing": (
        [app("a", "/a"), app("b", "/a", use_regex="true")],
        {"/a": "a /a", "/ab": "404"},
    ),
    "each host has its default backend": (
        [app("a", "/a", default=True), app("b", "/a", "b.test", default=True), app("c", "/a", "c.test")],
        {"/": "a-default /", "b.test/": "b-default /", "c.test/": "404", "d.test/": "404"},
    ),
    "a root path replaces the default backend": ([app("a", "/a", default=True), app("b", "/")], {"/x": "b /x"}),
    "the default backend is rewritten": ([app("a", "/a", default=True, rewrite_target="/b")], {"/x": "a-default /b"}),
    "no other host's rules apply": (
        [
            app("all", default=True, rewrite_target="/r"),
            app("any", "/x", ""),
            app("wild", "/y", "*.test"),
            app("a", "/a"),
        ],
        {"/x": "404", "/y": "404", "b.test/x": "404", "b.test/y": "wild /y", "b/x": "any /x", "b/y": "all-default /y"},
    ),
    "a canary takes nothing over": (
        [app("new", "/ /b", default=True, tls=True, canary="true", canary_weight="0"), app("a", "/")],
        {"/": "a /", "/b": "a /b", "b.test/": "404"},
    ),
    "TLS belongs to the host": (
        [app("a", "/a /.well-known/acme-challenge", ssl_redirect="true"), app("b", "/b", tls=True, ssl_redirect="0")],
        {
            "/a": "308 https://a.test/a",
            "/x": "308 https://a.test/x",
            "/b": "b /b",
            "/.well-known/acme-challenge/x": "a /.well-known/acme-challenge/x",
        },
    ),
    "a URL comes before TLS": (
        [app("a", "/a", force_ssl_redirect="true", rewrite_target="https://b.test/b")],
        {"/a": "302 https://b.test/b", "/x": "302 https://b.test/b"},
    ),
}
BY_CLASS = [
    ([app("a", "=/", use_regex="true")], "/", "404", "a /"),
    ([app("a", "/", tls=True)], "/x", "308 https://a.test/x", "a /x"),
    ([app("a", "/a/")], "/a", "301 http://a.test/a/", "a /a"),
    ([app("a", "=/a/")], "/a", "301 http://a.test/a/", "404"),
    ([app("a", "/a", "", default=True)], "/x", "404", "a-default /x"),
    ([app("a", "/a"), app("b", "/b", default=True)], "/x", "404", "b-default /x"),
    ([app("a", "/", ""), app("b", default=True)], "/x", "b-default /x", "a /x"),
]


def request(ingresses: list[Any], class_name: str, url: str, seconds_apart: int = 1) -> str:
    for index, obj in enumerate(ingresses):
        obj.spec.ingressClassName = class_name
        obj.metadata.creationTimestamp.seconds = index * seconds_apart
    planned = plan(ingresses, {class_name: CLASSES["ours"]}, {}, Directory())
    host, _, path = url.partition("/")
    return outcome(planned, host or "a.test", f"/{path}").replace(":80", "")


@pytest.mark.parametrize("class_name", ["knarr", "nginx"])
@pytest.mark.parametrize("case", AS_NGINX)
def test_requests_are_routed_as_by_ingress_nginx(case: str, class_name: str) -> None:
    ingresses, expected = AS_NGINX[case]
    assert {url: request(ingresses, class_name, url) for url in expected} == expected


@pytest.mark.parametrize(("ingresses", "url", "with_nginx", "with_others"), BY_CLASS)
def test_only_nginx_classes_depart_from_kubernetes(ingresses: Any, url: str, with_nginx: str, with_others: str) -> None:
    assert request(ingresses, "nginx-internal", url) == with_nginx
    assert request(ingresses, "traefik", url) == with_others


def test_names_decide_between_ingresses_of_the_same_age() -> None:
    ingresses = [app("a", "/"), app("b", "/")]
    assert [request(ingresses, name, "/", seconds_apart=0) for name in ("knarr", "nginx")] == ["a /", "b /"]


def test_a_prefix_is_still_replaced_on_a_host_with_expressions() -> None:
    ingresses = [app("a", "/a"), app("b", "/b", use_regex="true")]
    ingresses[0].metadata.annotations["knarr.dev/rewrite-target"] = "/v1"
    assert [request(ingresses, "knarr", url) for url in ("/a/x", "/ab")] == ["a /v1/x", "404"]


@pytest.mark.parametrize("path", ["/admin", "/admin(", "/$metadata", "/a+b"])
async def test_another_ingress_does_not_lift_a_restriction(path: str) -> None:
    closed = app("closed", f"~{path}", allowlist_source_range="192.0.2.0/24")
    by_default = app("default", "/a", "b.test", default=True, allowlist_source_range="192.0.2.0/24")
    planned = ingress_plan([closed, by_default, app("open", "/", use_regex="true")])
    async with raw_backend() as pod, knarr_proxy(planned, pod) as port:
        assert (await get_http1(port, b"/"))[0] == 200
        assert (await get_http1(port, path.encode()))[0] == 403
        assert (await get_http1(port, b"/", b"b.test"))[0] == 403


def test_a_canary_alone_gets_status_404() -> None:
    assert request([app("new", "/", canary="true")], "nginx", "/") == "404"
