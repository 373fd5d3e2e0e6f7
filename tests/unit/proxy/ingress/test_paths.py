"""A request reaches only what its route and its restrictions allow, however its path, host and headers are spelled."""

import contextlib
import http.server
import random
import re
import threading
from collections import Counter
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import unquote_to_bytes

import pytest
from support import gateway_api
from support.http_proxies import (
    GatewayCluster,
    get_http1,
    get_http2,
    ingress,
    ingress_plan,
    knarr_proxy,
    nginx,
    raw_backend,
    traefik,
)
from support.routing import http_plan, route
from support.waiting import until_async

from knarr.protos.k8s.core_v1_pb2 import Secret
from knarr.proxy.ingress import paths

CLIENTS = pytest.mark.parametrize("get", [get_http1, get_http2])
SLASHES = [b"/"] * 12 + [b"//", b"%2F", b"%2f", b"\\", b"%5c", b"%252F"]
DETOURS = rb". .. .. .. %2e %2E%2e .%2e ... ..; ..;x %252e%252e x x x%23 x# x%3F x;y x%2Fy x%00 x%0A x% static".split()


def spell(dice: random.Random) -> bytes:
    """A path that may lead to /admin/a or /static/a."""
    first = dice.choice([[], [], [b"static"], [b"static.."], [b"static%2e%2e"]])
    detours = dice.choices(DETOURS, k=dice.randrange(3)) + [b".."] * dice.randrange(3)
    goal = dice.choice([b"admin", b"admin", b"%61dmin", b"admin;x", b"static"])
    segments = [*first, *detours, goal, b"a"] if dice.random() < 0.9 else [b"static", b"a", *detours]
    return b"".join(dice.choice(SLASHES) + segment for segment in segments) + dice.choice([b"", b"", b"?/../x"])


def spellings(seed: int, count: int) -> list[bytes]:
    dice = random.Random(seed)
    return [spell(dice) for _ in range(count)]


class QuietFiles(http.server.SimpleHTTPRequestHandler):
    def log_message(self, *_: Any) -> None:
        pass

    def send_head(self) -> Any:
        try:
            return super().send_head()
        except ValueError:  # a null byte
            return self.send_error(400)


@pytest.fixture(params=[pytest.param("nginx", marks=pytest.mark.needs("nginx")), "http.server"])
def file_server(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[int]:
    """A real backend with the files /static/a and /admin/a."""
    for name, text in (("static", "public"), ("admin", "private")):
        (tmp_path / name).mkdir()
        (tmp_path / name / "a").write_text(text)
    if request.param == "nginx":
        with nginx(f"root {tmp_path};") as port:
            yield port
        return
    with http.server.HTTPServer(("127.0.0.1", 0), partial(QuietFiles, directory=tmp_path)) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server.server_port
        server.shutdown()


def guarded_plans() -> dict[str, Any]:
    """Ways to expose /static and to keep /admin closed."""
    secrets = {"default/users": Secret(type="Opaque", data={"auth": b"ann:{PLAIN}sesame"})}
    password = ingress({"auth-type": "basic", "auth-secret": "users"}, "/admin")
    rewrite = {"type": "URLRewrite", "urlRewrite": {"path": {"type": "ReplacePrefixMatch"}}}
    rewrite["urlRewrite"]["path"]["replacePrefixMatch"] = "/static"
    static, everything = (
        {"matches": [{"path": {"type": "PathPrefix", "value": prefix}}], "backendRefs": [gateway_api.backend("web")]}
        for prefix in ("/static", "/")
    )
    return {
        "password": ingress_plan([password, ingress({}, "/")], secrets),
        "source range": ingress_plan([ingress({"allowlist-source-range": "192.0.2.0/24"}, "/admin"), ingress({}, "/")]),
        "prefix": ingress_plan([ingress({}, "/static")]),
        "rewrite": ingress_plan([ingress({"rewrite-target": "/static/$1"}, "/static/?(.*)")]),
        "gateway": GatewayCluster(gateway_api.gateway(), gateway_api.route("web", static)).plan(),
        "gateway with a rewrite": GatewayCluster(
            gateway_api.gateway(), gateway_api.route("web", static, {**everything, "filters": [rewrite]})
        ).plan(),
    }


@pytest.mark.slow
@CLIENTS
async def test_no_spelling_of_a_path_reaches_a_protected_file(file_server: int, get: Any) -> None:
    targets = spellings(1, 500)
    dangerous = [target for target in targets if (await get_http1(file_server, target))[1] == b"private"]
    assert len(dangerous) > 30
    for name, plan in guarded_plans().items():
        async with knarr_proxy(plan, file_server) as port:
            bodies = {target: (await get(port, target))[1] for target in [*dangerous, *targets[:150]]}
            assert [target for target, body in bodies.items() if body == b"private"] == [], name
            assert await get(port, b"/x/..//%73tatic/./a") == (200, b"public"), name


def test_a_normalized_path_is_its_own_normal_form() -> None:
    for target in spellings(2, 5000):
        with contextlib.suppress(paths.InvalidPath):
            path = paths.normalize(target.partition(b"?")[0])
            assert paths.normalize(path) == path
            for reading in (paths.decode(path), *paths.other_readings(path)):
                assert not {".", ".."} & set(reading.split("/")), target


@pytest.mark.needs("nginx")
async def test_routes_match_the_path_that_nginx_matches() -> None:
    targets = [target.partition(b"?")[0] for target in spellings(3, 600)]
    targets += b"/ /a/ /a/. /a/b/.. /.a /a../.b /%7e%41 /%c3%a4%ff /a%20b /a|b{} /a%3bb /a%2F%2Fb /\xc3\xa4".split()
    outcomes: Counter[str] = Counter()
    with nginx("return 200 $uri;") as reference:
        for target in targets:
            status, uri = await get_http1(reference, target)
            try:
                ours = paths.decode(paths.normalize(target)).encode(errors="surrogateescape")
            except paths.InvalidPath as err:
                assert status == 400 or "ambiguous" in str(err) or b"#" in target or b"%2f" in target.lower(), target
                outcomes["refused"] += 1
                continue
            if b"%2f" not in target.lower() or b"%2e" not in target.lower().replace(b".", b"%2e"):
                assert (status, uri) == (200, ours), target  # else .. removes all of x%2Fy, as in Traefik
                outcomes["equal"] += 1
    assert min(outcomes["refused"], outcomes["equal"]) > 100


@pytest.mark.long
async def test_backends_get_the_path_that_traefik_sends() -> None:
    compared = 0
    async with raw_backend() as backend, knarr_proxy(http_plan(0, []), backend) as port:
        with traefik(backend) as reference:

            async def is_ready() -> bool:
                return (await get_http1(reference, b"/"))[0] == 200

            await until_async(is_ready)
            # After a raw backslash, Go decodes %2F.
            for target in (target.replace(b"\\", b"%5C") for target in spellings(4, 2000)):
                ours, theirs = [await get_http1(server, target) for server in (port, reference)]
                if ours[0] == 200:
                    assert theirs[0] == 200, target
                    # Traefik also drops the slash that a last dot segment leaves, unlike nginx and RFC 3986.
                    sent = [unquote_to_bytes(body.split()[1]).replace(b"/?", b"?") for _, body in (ours, theirs)]
                    assert sent[0].rstrip(b"/") == sent[1].rstrip(b"/"), target
                    compared += 1
    assert compared > 400


@CLIENTS
@pytest.mark.parametrize(
    ("target", "forwarded"),
    [
        (b"/a/../b//c/./%7ed?e=/../%2e", b"/b/c/~d?e=/../%2e"),
        (b"/api/queues/%2F/jobs", b"/api/queues/%2F/jobs"),
        (b"/@scope%2fname;v=1/a%20b%23", b"/@scope%2fname;v=1/a%20b%23"),
        (b"/a\\b", b"/a%5Cb"),
    ],
)
async def test_the_backend_gets_the_normalized_path(get: Any, target: bytes, forwarded: bytes) -> None:
    async with raw_backend() as backend, knarr_proxy(http_plan(0, []), backend) as port:
        for _ in range(3):  # also on reused connections
            assert (await get(port, target))[1].split()[1] == forwarded


@CLIENTS
async def test_no_spelling_of_a_host_skips_its_restrictions(get: Any) -> None:
    plan = http_plan(0, [], [route("a.test", access={"allow": ["192.0.2.0/24"]}), route()])
    async with raw_backend() as backend, knarr_proxy(plan, backend) as port:
        for host in (b"a.test", b"A.Test.", b"a.test:", b"a.test.:80"):
            assert (await get(port, b"/", host))[0] == 403, host
        for host in (b"a.test:x", b"a.test:000080", b"a.test:80:80", b"u@a.test", b"a.test/x", b"a.test x"):
            assert (await get(port, b"/", host))[0] == 400, host
        for host in (b"b.test", b"[::1]:80", b"my_service"):
            assert (await get(port, b"/", host))[0] == 200, host
        assert (await get_http1(port, b"http://u@a.test/", b"b.test"))[0] == 400


@CLIENTS
@pytest.mark.parametrize("filters", [[], [{"type": "RequestHeaderModifier"}]])
async def test_clients_set_no_forwarded_header(get: Any, filters: list[Any]) -> None:
    names = b"""Forwarded X-Forwarded X-Forwarded-For X-Forwarded-Host X-Forwarded-Port X-Forwarded-Prefix
        X-Forwarded-Proto X-Forwarded-Scheme X-Forwarded-Ssl X-Forwarded-Uri X-Forwarded-Tls-Client-Cert X_Forwarded_For
        X-Real-IP X_Real_IP X-Scheme X-Original-URL X-Original-URI X-Rewrite-URL X-Original-Forwarded-For Proxy"""
    headers = [*((name, b"forged") for name in names.split()), (b"x-forward", b"kept")]
    async with raw_backend() as backend, knarr_proxy(http_plan(0, [], [route("", "/", *filters)]), backend) as port:
        for host, expected in [(b"a.test:20080", b"20080"), (b"[::1]", b"80")] * 3:
            _, head = await get(port, b"/", host, headers)
            assert b"forged" not in head and b"x-forward: kept" in head
            assert b"x-forwarded-port: %b\r\n" % expected in head


@CLIENTS
@pytest.mark.parametrize("filters", [[], [{"type": "RequestHeaderModifier"}]])
async def test_backends_get_the_scheme_and_a_request_id(get: Any, filters: list[Any]) -> None:
    async with raw_backend() as backend, knarr_proxy(http_plan(0, [], [route("", "/", *filters)]), backend) as port:
        heads = [(await get(port, b"/", b"a.test", headers))[1] for headers in ([], [], [(b"X-Request-ID", b"own")])]
    (first,), (second,), (kept,) = (re.findall(rb"(?i)\nx-request-id: (.*)\r", head) for head in heads)
    assert re.fullmatch(rb"[0-9a-f]{32}", first) and first != second and kept == b"own"
    assert b"\nx-scheme: http\r" in heads[0] and b"\nx-forwarded-scheme: http\r" in heads[0]
