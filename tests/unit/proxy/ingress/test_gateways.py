"""Gateways and routes, from their manifests to the responses of the HTTP server on loopback."""

import asyncio
import contextlib
import copy
import json
import random
import socket
import ssl
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from typing import Any

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from support.clocks import stopped_clock
from support.gateway_api import backend, gateway, listener, route, tls_secret
from support.http_proxies import GatewayCluster
from support.reservations import free_port
from support.routing import certificate
from support.waiting import until_async

from knarr.proxy.ingress.headers import RequestHeaders, header
from knarr.proxy.ingress.messages import Request
from knarr.proxy.ingress.routes import Router
from knarr.proxy.ingress.server import serve
from knarr.proxy.ingress.state import ServerState


def to(name: str, *matches: Any, **rule: Any) -> Any:
    return {"matches": [*matches], "backendRefs": [backend(name)], **rule}


def path(value: str, kind: str = "PathPrefix", **more: Any) -> Any:
    return {"path": {"type": kind, "value": value}, **more}


def equal(**values: str) -> list[Any]:
    return [{"name": name, "value": value} for name, value in values.items()]


def chosen(cluster: GatewayCluster, target: str = "/", host: str = "any", method: str = "GET", **headers: str) -> str:
    """The name of the Service that gets a request, or the status of the proxy's own response."""
    request = Request(
        method.encode(), target.encode(), RequestHeaders.of([header(name, value) for name, value in headers.items()])
    )
    router = Router(cluster.plan()["routers"]["default/main-knarr:80"]["hosts"])
    matched = router.route(host, target.partition("?")[0], request)
    return "404" if matched is None else matched.pick().target.removeprefix("default/").partition(":")[0] or "500"


def test_matches_have_the_specified_precedence_in_any_order() -> None:
    rules = [
        to("a", path("/x/y", "Exact")),
        to("b", path("/x/y")),
        to("c", path("/x", method="POST")),
        to("d", path("/x/", headers=equal(V="1", W="2"))),
        to("e", path("/x", headers=equal(V="1"))),
        to("web", path("/x", queryParams=equal(q="a b"))),
    ]
    for seed in range(5):
        random.Random(seed).shuffle(rules)
        cluster = GatewayCluster(gateway(), route("one", *rules[:3]), route("two", *rules[3:]))
        everything = {"method": "POST", "v": "1", "w": "2"}
        assert [chosen(cluster, target, **everything) for target in ("/x/y", "/x/y/z", "/x/yz")] == ["a", "b", "c"]
        assert chosen(cluster, "/x?q=a+b", v="1", w="2") == "d"
        assert chosen(cluster, "/x?q=a+b", v="1", w="3") == "e"
        assert [chosen(cluster, f"/x?{query}") for query in ("q=a%20b&q=c", "q=c&q=a+b", "Q=a+b")] == [
            "web",
            "404",
            "404",
        ]


def test_ties_go_to_the_older_route_and_the_earlier_rule() -> None:
    assert chosen(GatewayCluster(gateway(), route("z", to("a"), to("b")), route("y", to("c")))) == "a"


def test_regular_expressions_match_whole_values() -> None:
    version = [{"type": "RegularExpression", "name": "v", "value": "[0-9]+"}]
    cluster = GatewayCluster(
        gateway(), route("r", to("a", path("/v[0-9]", "RegularExpression")), to("b", {"headers": version}))
    )
    assert [chosen(cluster, target) for target in ("/v1", "/v1/x", "/V1")] == ["a", "404", "404"]
    assert [chosen(cluster, v=value) for value in ("12", "12a")] == ["b", "404"]


def test_the_most_specific_listener_gets_a_request_even_without_a_matching_route() -> None:
    listeners = [listener("any"), listener("wild", hostname="*.test"), listener("shop", hostname="shop.test")]
    cluster = GatewayCluster(
        gateway(*listeners),
        route("any", to("a"), parent={"sectionName": "any"}),
        route("wild", to("b"), parent={"sectionName": "wild"}),
        route("named", to("c", path("/c")), parent={"sectionName": "wild"}, hostnames=["*.x.test", "other.example"]),
        route("shop", to("d", path("/d")), parent={"sectionName": "shop"}),
    )
    hosts = ("other.example", "test", "x.test", "a.b.x.test", "SHOP.test:80")
    assert [chosen(cluster, "/c", host) for host in hosts] == ["a", "a", "b", "c", "404"]


def test_grpc_calls_match_by_service_method_and_headers() -> None:
    rules = [
        to("a", {"headers": equal(v="1")}),
        to("b", {"method": {"method": "Get"}}),
        to("c", {"method": {"service": "shop.Cart"}}),
        to("d", {"method": {"service": "shop.Cart", "method": "Add"}}),
    ]
    cluster = GatewayCluster(gateway(), route("r", *rules, kind="GRPCRoute"))
    calls = ("/x.Y/Put", "/x.Y/Get", "/shop.Cart/Get", "/shop.Cart/Add", "/shop.Carts/Add")
    assert [chosen(cluster, call, v="1") for call in calls] == ["a", "b", "c", "d", "a"]
    assert {target["protocol"] for target in cluster.plan()["targets"].values()} == {"h2c"}


def test_a_route_with_an_unsupported_filter_does_not_fall_through() -> None:
    guarded = route("admin", to("a", path("/admin"), filters=[{"type": "ExtensionRef"}]), to("a", path("/login")))
    cluster = GatewayCluster(gateway(), route("all", to("a")), guarded)
    assert [chosen(cluster, target) for target in ("/admin", "/login", "/")] == ["500", "500", "a"]


def test_a_service_that_the_gateway_does_not_own_is_not_served() -> None:
    cluster = GatewayCluster(gateway(), route("r"))
    cluster.own.metadata.ownerReferences[0].uid = "another"
    assert cluster.plan() == {}


def variants(value: Any) -> Iterator[Any]:
    """Variants of ``value`` with one part omitted or replaced by a value of another type."""
    yield from (None, 7, "x", [], {}, [7])
    for key in value if isinstance(value, dict) else range(len(value)) if isinstance(value, list) else ():
        without = copy.copy(value)
        del without[key]
        yield without
        for variant in variants(value[key]):
            changed = copy.copy(value)
            changed[key] = variant
            yield changed


@pytest.mark.slow
def test_no_spec_crashes_the_proxy_regardless_of_the_crd_schema() -> None:
    filters = [modifier("Request", set=equal(a="b"), remove=["c"]), rewrite(hostname="h", prefix="/v1")]
    rule = to("a", path("/x", headers=equal(v="1")), filters=filters, timeouts={"request": "1s"})
    selector = {"matchLabels": {"a": "b"}, "matchExpressions": [{"key": "a", "operator": "In", "values": ["b"]}]}
    selecting = listener("x", 81, "cert", allowedRoutes={"namespaces": {"from": "Selector", "selector": selector}})
    manifests = [gateway(listener(), selecting), route("r", rule, hostnames=["a.test"])]
    namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "default"}}
    served = 0
    for index, original in enumerate(manifests):
        for spec in variants(original["spec"]):
            changed = [*manifests[:index], {**original, "spec": spec}, *manifests[index + 1 :]]
            if plan := GatewayCluster(*changed, namespace).plan():
                ServerState().follow(json.loads(json.dumps(plan)))
                served += 1
    assert served > 100


# -- through the server ----------------------------------------------------------------------------------------------


def modifier(side: str, **actions: Any) -> Any:
    return {"type": f"{side}HeaderModifier", f"{side.lower()}HeaderModifier": actions}


def rewrite(prefix: str, **more: Any) -> Any:
    return {
        "type": "URLRewrite",
        "urlRewrite": {"path": {"type": "ReplacePrefixMatch", "replacePrefixMatch": prefix}, **more},
    }


async def echo(request: web.BaseRequest) -> web.StreamResponse:
    if request.path == "/silent":
        await asyncio.Event().wait()
    if request.path == "/socket":
        websocket = web.WebSocketResponse()
        await websocket.prepare(request)
        await websocket.send_str(await websocket.receive_str())
        return websocket
    headers = {name.lower(): request.headers.getall(name) for name in request.headers}
    body = {"path": request.raw_path, "headers": headers, "body": await request.text()}
    return web.json_response(body, headers={"X-Old": "1", "X-Kept": "1"})


@contextlib.asynccontextmanager
async def serving(*manifests: Any, sources: Any = ()) -> AsyncIterator[tuple[aiohttp.ClientSession, int]]:
    """Serve the Gateway's port 80 on a free port. All Services route to ``echo``."""
    plan = GatewayCluster(*manifests).plan()
    port = free_port()
    (ours, theirs) = socket.socketpair()
    async with RawTestServer(echo) as upstream, aiohttp.ClientSession(f"http://127.0.0.1:{port}") as session:
        for target in plan["targets"].values():
            target["backends"] = [["127.0.0.1", upstream.port]]
        plan["listeners"][0] |= {"port": port, "sources": sources}
        running = asyncio.create_task(serve(theirs))
        ours.sendall(json.dumps(plan).encode() + b"\n")
        (
            await until_async(lambda: socket.create_connection(("127.0.0.1", port)), retry_on=ConnectionRefusedError)
        ).close()
        try:
            yield session, port
        finally:
            await session.close()
            ours.close()
            await running


async def test_filters_change_requests_and_responses() -> None:
    filters = [
        modifier("Request", set=equal(A="new", **{"X-Forwarded-Proto": "https"}), add=equal(B="2"), remove=["c"]),
        modifier("Response", set=equal(D="1"), remove=["x-old"]),
        rewrite("/v1", hostname="inner.test"),
    ]

    async def chunks() -> AsyncIterator[bytes]:
        yield b"one "
        yield b"two"

    async with serving(gateway(), route("r", to("a", path("/shop"), filters=filters), to("a"))) as (session, _):
        sent = {"Host": "shop.test", "a": "old", "b": "1", "C": "secret", "Connection": "a"}
        for data in (chunks(), *["one two"] * 4):  # also on reused connections
            async with session.post("/shop/cart?x=1", headers=sent, data=data) as response:
                received = await response.json()
                assert [response.headers.get(name) for name in ("D", "X-Old", "X-Kept")] == ["1", None, "1"]
            assert (received["path"], received["body"]) == ("/v1/cart?x=1", "one two")
            headers = received["headers"]
            assert (headers["a"], headers["b"], "c" in headers) == (["new"], ["1", "2"], False)
            assert (headers["host"], headers["x-forwarded-host"]) == (["inner.test"], ["shop.test"])
            assert headers["x-forwarded-proto"] == ["https"]
        async with session.post("/plain", headers=sent, data="one two") as response:
            assert "D" not in response.headers and (await response.json())["headers"]["c"] == ["secret"]


@pytest.mark.parametrize(
    ("redirect", "host", "expected"),
    [
        ({"hostname": "new.test"}, "old.test", (302, "http://new.test/a/b?q")),
        ({"scheme": "https", "statusCode": 301}, "old.test:20080", (301, "https://old.test:20443/a/b?q")),
        ({"scheme": "https", "statusCode": 301}, "old.test:8080", (301, "https://old.test/a/b?q")),
        ({"scheme": "https", "port": 8443}, "old.test", (302, "https://old.test:8443/a/b?q")),
        ({"path": {"type": "ReplaceFullPath", "replaceFullPath": "/c"}}, "x:20080", (302, "http://x:20080/c?q")),
        ({"path": {"type": "ReplacePrefixMatch", "replacePrefixMatch": "/"}}, "x:80", (302, "http://x/b?q")),
    ],
)
async def test_redirects(redirect: Any, host: str, expected: Any) -> None:
    filters = [{"type": "RequestRedirect", "requestRedirect": redirect}, modifier("Response", add=equal(D="1"))]
    async with serving(gateway(), route("r", {"matches": [path("/a")], "filters": filters})) as (session, _):
        response = await session.get("/a/b?q", headers={"Host": host}, allow_redirects=False)
        assert (response.status, response.headers["Location"], response.headers["D"]) == (*expected, "1")


async def test_requests_are_split_by_weight_and_an_invalid_backend_gets_its_share() -> None:
    weights = {"a": 6, "b": 3, "c": 0, "missing": 1}
    backends = [
        backend(name, weight=weight, filters=[modifier("Response", set=equal(To=name))])
        for name, weight in weights.items()
    ]
    async with serving(gateway(), route("r", {"backendRefs": backends})) as (session, _):
        responses = [await session.get("/") for _ in range(20)]
    counts = Counter((response.status, response.headers["To"]) for response in responses)
    assert counts == {(200, "a"): 12, (200, "b"): 6, (500, "missing"): 2}


async def test_a_timeout_ends_a_request_but_not_a_websocket() -> None:
    rules = [
        to("a", path("/silent"), timeouts={"request": "1h", "backendRequest": "50ms"}),
        to("a", path("/socket"), timeouts={"request": "1s"}, filters=[modifier("Response", set=equal(D="1"))]),
        to("a", timeouts={"request": "0s"}),
    ]
    async with serving(gateway(), route("r", *rules)) as (session, _):
        assert [(await session.get(target)).status for target in ("/silent", "/")] == [504, 200]
        with stopped_clock() as advance:
            websocket = await session.ws_connect("/socket")
            advance(1.1)
            await websocket.send_str("still open")
            assert await websocket.receive_str() == "still open"


async def test_cors() -> None:
    cors = {"allowOrigins": ["https://*.shop.test"], "allowMethods": ["*"], "allowCredentials": True}
    async with serving(gateway(), route("r", to("a", filters=[{"type": "CORS", "cors": cors}]))) as (session, _):
        preflight = {"Origin": "https://a.shop.test:443", "Access-Control-Request-Method": "PUT"}
        response = await session.options("/", headers=preflight)
        assert await response.text() == ""
        assert response.headers["Access-Control-Allow-Methods"] == "PUT"
        assert response.headers["Access-Control-Allow-Credentials"] == "true"
        origins = ("https://a.b.shop.test", "http://a.shop.test", "https://a.shop.test:8443", "https://myshop.test")
        responses = [await session.get("/", headers={"Origin": origin}) for origin in origins]
        assert [response.headers.get("Access-Control-Allow-Origin") for response in responses] == [
            origins[0],
            *[None] * 3,
        ]


async def test_the_server_name_selects_the_certificate_and_the_listener() -> None:
    pems = {host: certificate(host) for host in ("a.test", "b.test", "c.test")}
    several = listener("rest", secret="b")
    several["tls"]["certificateRefs"].append({"name": "c"})
    listeners = [listener("a", secret="a", hostname="a.test"), several, listener("x", secret="no", hostname="x.test")]
    secrets = [tls_secret(host[0], pem=pem) for host, pem in pems.items()]

    async with serving(gateway(*listeners), route("r"), *secrets) as (_, port):

        async def get(server_name: str, host: str) -> int:
            context = ssl.create_default_context(cadata=pems[server_name].partition("-----BEGIN PRIVATE")[0])
            reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context, server_hostname=server_name)
            writer.write(f"GET / HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
            status = int((await reader.readline()).split()[1])
            writer.transport.abort()
            return status

        assert [await get(host, host) for host in pems] == [200, 200, 200]
        assert [await get("b.test", host) for host in ("c.test", "a.test", "x.test")] == [200, 421, 421]


async def test_source_ranges_keep_other_clients_out() -> None:
    async with serving(gateway(), route("r"), sources=["127.0.0.0/8"]) as (session, _):
        assert (await session.get("/")).status == 200
    async with serving(gateway(), route("r"), sources=["192.0.2.0/24"]) as (session, _):
        with pytest.raises(aiohttp.ClientError):
            await session.get("/")
