"""The same requests, responses, rewrites and expressions go through nginx and through knarr, with the same results."""

import asyncio
import contextlib
import http.client
import io
import random
from typing import Any
from urllib.parse import unquote_to_bytes

import pytest
from support.http_proxies import get_http1, get_http2, ingress, ingress_plan, knarr_proxy, nginx, raw_backend, talk
from support.reservations import free_port
from support.routing import http_plan, route

from knarr.control.api.networking.ingress_annotations import ignored_annotations
from knarr.proxy.ingress.filters import Redirect
from knarr.proxy.ingress.headers import RequestHeaders, header
from knarr.proxy.ingress.messages import Request
from knarr.proxy.ingress.state import Listener

HEADERS = b"Host: a.test\r\nConnection: close\r\n"
REQUESTS = [
    *(b"%b /a HTTP/1.1\r\n%b\r\n" % (method, HEADERS) for method in b"LIST PURGE M-SEARCH MY_OWN GETS P".split()),
    b"LIST /a HTTP/1.1\r\n%bContent-Length: 2 \r\n\r\nab" % HEADERS,
    b"LIST /a HTTP/1.0\r\n\r\n",
    b"\r\nLIST /a HTTP/1.1\r\n%b\r\n" % HEADERS,
    b"GET  /a  HTTP/1.1\r\n%b\r\n" % HEADERS,
    b"GET /\xc3\xa4?q=\xc3\xa4\xff&r={|}%%zz HTTP/1.1\r\n%b\r\n" % HEADERS,
    b"GET / HTTP/1.1\r\nHost: a.test \r\nConnection: close \r\nX-Own:  a b  \r\n\r\n",
    b"GET / HTTP/1.1\r\n%bX-Own: \xc3\xa4\xff\r\n\r\n" % HEADERS,
    b"POST / HTTP/1.1\r\n%bTransfer-Encoding: Chunked \r\n\r\n1;a=b\r\nx\r\n0\r\n\r\n" % HEADERS,
    # These are refused.
    b"GET /a b HTTP/1.1\r\n%b\r\n" % HEADERS,
    b"GET /a\x01 HTTP/1.1\r\n%b\r\n" % HEADERS,
    b"G(T / HTTP/1.1\r\n%b\r\n" % HEADERS,
    b"LIST / HTTP/1.1\r\n%bContent-Length : 2\r\n\r\nab" % HEADERS,
    b"LIST / HTTP/1.1\r\n%bContent-Length: 1\r\nContent-Length: 2\r\n\r\nab" % HEADERS,
    b"LIST / HTTP/1.1\r\n%bContent-Length: +2\r\n\r\nab" % HEADERS,
    b"LIST / HTTP/1.1\r\n%bContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n" % HEADERS,
    b"LIST / HTTP/1.1\r\n%bTransfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n" % HEADERS,
    b"LIST / HTTP/1.1\r\n%bX-Own: a\r\n b\r\n\r\n" % HEADERS,
    b"LIST / HTTP/1.1\r\n%bHost: b.test\r\n\r\n" % HEADERS,
]
RESPONSES = [
    b"HTTP/1.1 200 OK\r\nX-Own: a\n\nhello\r\n\r\nworld",
    b"HTTP/1.0 200 OK\nX-Own: a\nContent-Length: 5\n\nhello",
    b"HTTP/1.1 200 OK\r\nContent-Length: 5 \r\nX-Own: a b  \r\n\r\nhello",
    b"HTTP/1.1 200\r\nContent-Length: 5\r\n\r\nhello",
    b"HTTP/1.1 299 Own\r\nX-Own: \xc3\xa4\xff\r\n\r\nhello",
    b"HTTP/1.1 200 OK\nTransfer-Encoding: chunked \n\n5\r\nhello\r\n0\r\n\r\n",
    # These are refused.
    b"HTTP/1.1 200 OK\r\nX Own: a\r\n\r\nhello",
]
REWRITES = [
    ("/wiki/(.*)", "/index.php?page=$1", ["/wiki/home", "/wiki/home?z=1", "/wiki/a%26b%20c%2Bd?z=%26", "/WIKI/"]),
    ("/wiki/(.*)", "/index.php?page=$1?", ["/wiki/home?z=1"]),
    ("/plain/(.*)", "/$1?", ["/plain/a?z=1"]),
    ("/old/(.*)", "https://new.test/$1", ["/old/a", "/old/a%20b?z=1"]),
    ("/old/(.*)", "http://new.test:8080/?from=$1", ["/old/a?z=1"]),
    ("/shop(/|$)(.*)", "/$2", ["/shop", "/shop/a%3Fb?c", "/shop//a/../b", "/shop/%C3%A4%FF", "/shopping"]),
    ("/id/([[:digit:]]+)$", "/$1", ["/id/42", "/id/d]", "/id/4a"]),
    (r"/\Qa.b\E/(\w+)\z", "/$1", ["/a.b/c", "/axb/c", "/a.b/%C3%A4"]),
    ("/(?!api)(.*)", "/app/$1", ["/api/a", "/apple"]),
    (r"/(\w)(a)?/\1", "/$2$1", ["/b/b", "/ba/b", "/b/c"]),
]


def parse(response: bytes) -> Any:
    class Socket:
        def makefile(self, _: str) -> io.BytesIO:
            return io.BytesIO(response)

    parsed = http.client.HTTPResponse(Socket())  # type: ignore[arg-type]
    parsed.begin()
    return parsed


def forward_to(backend: int) -> str:
    return f"proxy_http_version 1.1; proxy_pass http://127.0.0.1:{backend};"


@pytest.mark.needs("nginx")
async def test_requests() -> None:
    def outcome(response: bytes) -> Any:
        parsed = parse(response)
        lines = parsed.read().split(b"\r\n") if parsed.status == 200 else [b""]
        return parsed.status >= 400, lines[0], [line for line in lines if line.startswith(b"X-Own")]

    plan = http_plan(0, [], [route("a.test"), route("", "/a")])
    async with raw_backend() as backend, knarr_proxy(plan, backend) as port:
        with nginx(f"location / {{ {forward_to(backend)} }}") as reference:
            for request in REQUESTS:
                assert outcome(await talk(port, request)) == outcome(await talk(reference, request)), request


@pytest.mark.needs("nginx")
async def test_responses() -> None:
    def outcome(response: bytes) -> Any:
        parsed = parse(response)
        assert not (parsed.getheader("Content-Length") and parsed.getheader("Transfer-Encoding"))
        return parsed.status, parsed.getheader("X-Own"), parsed.read() if parsed.status < 400 else b""

    request = b"GET / HTTP/1.1\r\n%b\r\n" % HEADERS
    backend = free_port()
    with nginx(f"location / {{ {forward_to(backend)} }}") as reference:
        for response in RESPONSES:
            async with raw_backend(response, backend), knarr_proxy(http_plan(0, []), backend) as port:
                expected = outcome(await talk(reference, request))
                for _ in range(3):  # also on reused connections
                    assert outcome(await talk(port, request)) == expected, response
                status, body = await get_http2(port, b"/")
                assert status == expected[0] and (status >= 400 or body == expected[2]), response


@pytest.mark.needs("nginx")
async def test_rewrites_and_expressions() -> None:
    def outcome(response: bytes) -> Any:
        parsed = parse(response)
        target = parsed.read().split()[1] if parsed.status == 200 else parsed.getheader("Location", "").encode()
        path, _, query = target.partition(b"?")
        return parsed.status, unquote_to_bytes(path), [unquote_to_bytes(pair) for pair in query.split(b"&")]

    async with raw_backend() as backend:
        for pattern, template, targets in REWRITES:
            rule = ingress({"rewrite-target": template}, pattern)
            assert not list(ignored_annotations(rule))
            # The directives that ingress-nginx generates.
            directives = (
                f'location ~* "^{pattern}" {{ rewrite "(?i){pattern}" {template} break; {forward_to(backend)} }}'
            )
            with nginx(f"location / {{ return 404; }} {directives}") as reference:
                async with knarr_proxy(ingress_plan([rule]), backend) as port:
                    for request in (b"GET %b HTTP/1.1\r\n%b\r\n" % (target.encode(), HEADERS) for target in targets):
                        assert outcome(await talk(port, request)) == outcome(await talk(reference, request)), request


@pytest.mark.parametrize(
    ("pattern", "template", "warning"),
    [
        ("/a(", "/", "matches no request"),
        ("/(?!a)[[:digit:]]", "/", "[:digit:] needs RE2"),
        (r"/a\Kb", "/", "matches no request"),
        ("/a", "https://$host/b", "variable $host"),
    ],
)
def test_what_differs_from_nginx_causes_a_warning(pattern: str, template: str, warning: str) -> None:
    (text,) = ignored_annotations(ingress({"rewrite-target": template}, pattern))
    assert warning in text


@pytest.mark.parametrize(
    ("value", "status", "warnings"), [("True", 308, 0), ("1", 308, 0), ("False", 200, 0), ("yes", 200, 1)]
)
async def test_a_switch_is_read_as_in_go_or_causes_a_warning(value: str, status: int, warnings: int) -> None:
    switched = ingress({"force-ssl-redirect": value}, "/")
    assert len([*ignored_annotations(switched)]) == warnings
    async with raw_backend() as backend, knarr_proxy(ingress_plan([switched]), backend) as port:
        assert (await get_http1(port, b"/"))[0] == status


async def test_an_expression_that_takes_too_long_does_not_skip_its_restrictions() -> None:
    closed = ingress({"use-regex": "true", "allowlist-source-range": "192.0.2.0/24"}, "/(?!b)((a+)+c|a+b)")
    async with raw_backend() as backend, knarr_proxy(ingress_plan([closed, ingress({}, "/")]), backend) as port:
        assert [(await get_http1(port, b"/%bb" % (b"a" * count)))[0] for count in (2, 50)] == [403, 500]


@pytest.mark.parametrize(
    ("host", "location"), [("a:80", "https://a/"), ("a:20080", "https://a:20443/"), ("a:30080", "https://a:30443/")]
)
def test_a_redirect_to_tls_names_the_port_that_the_client_can_reach(host: str, location: str) -> None:
    redirect = Redirect({"scheme": "https", "nodePorts": {"30080": 30443}}, {})
    response = redirect.request(Request(b"GET", b"/", RequestHeaders.of([header("host", host)])), Listener("test"))
    assert response.headers[0][1] == location.encode()


@pytest.mark.parametrize("seed", range(10))
async def test_pipelined_requests_keep_their_methods_and_bodies_however_they_are_split(seed: int) -> None:
    dice = random.Random(seed)
    received = []
    sent = []
    stream = b""

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer):
            head = await reader.readuntil(b"\r\n\r\n")
            body = b""
            if b"chunked" in head:
                while size := int(await reader.readline(), 16):
                    body += (await reader.readexactly(size + 2))[:-2]
                await reader.readline()
            else:
                body = await reader.readexactly(int(head.partition(b"Length: ")[2].split()[0]))
            received.append((head.split()[0], body))
            writer.write(b"HTTP/1.1 204 OK\r\nConnection: close\r\n\r\n")

    for index in range(6):
        method = dice.choice([b"LIST", b"GET", b"P"])
        body = dice.choice([b"x", b"\r\n\r\nLIST / HTTP/1.1\r\n\r\n"])
        counted = b"Content-Length: %d\r\n\r\n%b" % (len(body), body)
        chunked = b"Transfer-Encoding: chunked\r\n\r\n%x\r\n%b\r\n0\r\n\r\n" % (len(body), body)
        connection = b"close" if index == 5 else dice.choice([b"keep-alive", b"upgrade\r\nUpgrade: h2c"])
        stream += b"%b / HTTP/1.1\r\nHost: a\r\nConnection: %b\r\n" % (method, connection)
        stream += dice.choice([counted, chunked]) + b"\r\n" * (index < 5 and dice.random() < 0.3)
        sent.append((method, body))
    async with (
        await asyncio.start_server(respond, "127.0.0.1", 0) as server,
        knarr_proxy(http_plan(0, []), server.sockets[0].getsockname()[1]) as port,
    ):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        while stream:
            size = dice.randint(1, 1 + seed**3)
            writer.write(stream[:size])
            stream = stream[size:]
            for _ in range(3):  # until the proxy has read it
                await asyncio.sleep(0)
        assert (await reader.read()).count(b" 204 ") == 6
        writer.close()
    assert received == sent
