"""The HTTP server against real clients and backends, on loopback."""

import asyncio
import contextlib
import json
import re
import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import aiohttp
import pytest
from aiohttp import web
from support.reservations import free_port
from support.routing import certificate, http_plan, route
from support.waiting import until_async, until_stalled
from yarl import URL

from knarr.proxy.ingress.server import serve

SendPlan = Callable[..., Awaitable[None]]
REDIRECT_TO_TLS = {"type": "RequestRedirect", "requestRedirect": {"scheme": "https", "statusCode": 308}}
PREFIX = {"type": "URLRewrite", "urlRewrite": {"path": {"type": "ReplacePrefixMatch", "replacePrefixMatch": "/v1"}}}
GROUPS = {"type": "URLRewrite", "urlRewrite": {"path": {"type": "ReplaceWithGroups", "template": "/$2"}}}


@asynccontextmanager
async def backend(handler: Any) -> AsyncIterator[int]:
    """Run a backend server on a free port."""
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", handler)
    runner = web.AppRunner(app)
    await runner.setup()
    port = free_port()
    await web.TCPSite(runner, "127.0.0.1", port).start()
    yield port
    await runner.cleanup()


async def echo(request: web.Request) -> web.StreamResponse:
    """Respond with the request as JSON, and with its reversed body in a header."""
    fields = {"path": request.raw_path, "method": request.method, "headers": dict(request.headers)}
    headers = {"X-Body": (await request.read())[::-1].decode(), "Connection": "X-Hop", "X-Hop": "1"}
    response = web.json_response(fields, status=203, headers=headers)
    response.headers.add("Set-Cookie", "a=1")
    response.headers.add("Set-Cookie", "b=2")
    return response


async def wait_until_listening(port: int) -> None:
    """Wait until the port accepts connections."""
    _, probe = await until_async(lambda: asyncio.open_connection("127.0.0.1", port), retry_on=ConnectionRefusedError)
    probe.close()


@pytest.fixture
async def server() -> AsyncIterator[tuple[int, SendPlan]]:
    """A server's port, and a function that sends the server a plan with the given backend ports."""
    ours, theirs = socket.socketpair()
    running = asyncio.create_task(serve(theirs))
    _, writer = await asyncio.open_connection(sock=ours)
    port = free_port()

    async def send_plan(*backends: int, tls: int = 0, certificates: Any = ()) -> None:
        routes = [route("a.test"), route("*.b.test")]
        routes.append(route("d.test", "/shop(/|$)(.*)", GROUPS, path_type="RegularExpressionPrefix"))
        plan = http_plan(port, backends, [*routes, route("c.test", "/shop", REDIRECT_TO_TLS)])
        if tls:
            pairs = [[name, pem] for names, pem in certificates for name in names or [""]]
            secure = http_plan(tls, backends, [*routes, route("c.test", "/shop", PREFIX)], certificates=pairs)
            plan["routers"]["secure"] = secure["routers"]["test"]
            plan["listeners"].append({**secure["listeners"][0], "router": "secure"})
        writer.write(json.dumps(plan).encode() + b"\n")
        await wait_until_listening(tls or port)

    yield port, send_plan
    writer.close()
    await running


async def test_a_request_is_forwarded_unchanged_except_for_proxy_headers(server: tuple[int, SendPlan]) -> None:
    port, send_plan = server
    async with backend(echo) as at, aiohttp.ClientSession() as client:
        await send_plan(at)
        url = f"http://127.0.0.1:{port}/x%2Fy/z?q=%20a/../b"
        sent = {"Host": "a.test", "X-Forwarded-For": "1.2.3.4", "Connection": "X-Mine", "X-Mine": "1", "Cookie": "c=1"}
        async with client.post(URL(url, encoded=True), data=b"abc", headers=sent) as response:
            received = await response.json()
            assert (response.status, response.headers["X-Body"], "X-Hop" in response.headers) == (203, "cba", False)
            assert response.headers.getall("Set-Cookie") == ["a=1", "b=2"]
    headers = received["headers"]
    assert (received["method"], received["path"], headers["Host"]) == ("POST", "/x%2Fy/z?q=%20a/../b", "a.test")
    assert (headers["X-Forwarded-For"], headers["X-Forwarded-Proto"], headers["Cookie"]) == ("127.0.0.1", "http", "c=1")
    assert "X-Mine" not in headers


async def test_requests_are_redirected_to_tls_and_their_paths_replaced(server: tuple[int, SendPlan]) -> None:
    port, send_plan = server
    tls = free_port()
    pem = certificate("c.test")
    async with backend(echo) as at, aiohttp.ClientSession() as client:
        await send_plan(at, tls=tls, certificates=[[["c.test"], pem]])
        plain = f"http://127.0.0.1:{port}/shop/a%20b?c=d"
        async with client.get(
            URL(plain, encoded=True), headers={"Host": f"c.test:{port}"}, allow_redirects=False
        ) as response:
            assert (response.status, response.headers["Location"]) == (308, "https://c.test/shop/a%20b?c=d")
        secure_url = URL(f"https://127.0.0.1:{tls}/shop/a%20b?c=d", encoded=True)
        async with client.get(
            secure_url, headers={"Host": "c.test"}, ssl=trusting(pem), server_hostname="c.test"
        ) as response:
            assert (await response.json())["path"] == "/v1/a%20b?c=d"
        for _ in range(3):  # also on reused connections
            async with client.get(URL(plain, encoded=True), headers={"Host": "d.test"}) as response:
                assert (await response.json())["path"] == "/a%20b?c=d"


@pytest.mark.parametrize(
    ("sent", "expected"),
    [
        (b"POST /a/?b=%20 HTTP/1.1\r\nHost: a.test:8443\r\n\r\n", rb" 307 .*location: https://a.test:8443/a/\?b=%20\r"),
        (b"GET / HTTP/1.0\r\n\r\n", rb" 400 "),
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", rb" 400 "),
    ],
)
async def test_plain_http_on_the_https_port_gets_a_reply(server: Any, sent: bytes, expected: bytes) -> None:
    _, send_plan = server
    tls = free_port()
    await send_plan(tls=tls, certificates=[[["a.test"], certificate("a.test")]])
    reader, writer = await asyncio.open_connection("127.0.0.1", tls)
    with contextlib.closing(writer):
        writer.write(sent)
        assert re.match(b"HTTP/1.1" + expected, await reader.readuntil(b"\r\n\r\n"), re.DOTALL)


async def test_bodies_are_streamed_both_ways(server: tuple[int, SendPlan]) -> None:
    async def mirror(request: web.Request) -> web.StreamResponse:
        response = web.StreamResponse()
        await response.prepare(request)
        async for chunk in request.content.iter_any():
            await response.write(chunk.upper())
        return response

    port, send_plan = server
    received = asyncio.Event()

    async def parts() -> AsyncIterator[bytes]:
        yield b"first"
        await received.wait()  # the response begins before the request has ended
        yield b"last"

    async with backend(mirror) as at, aiohttp.ClientSession(headers={"Host": "x.b.test"}) as client:
        await send_plan(at)
        async with client.post(f"http://127.0.0.1:{port}/", data=parts()) as response:
            assert await response.content.readany() == b"FIRST"
            received.set()
            assert await response.content.read() == b"LAST"


async def test_a_refusing_backend_is_skipped_and_errors_give_the_reason(server: tuple[int, SendPlan]) -> None:
    port, send_plan = server

    async def get(host: str = "a.test") -> tuple[int, str]:
        async with client.get(f"http://127.0.0.1:{port}/", headers={"Host": host}) as response:
            return response.status, await response.text()

    async def wait_for_status(status: int) -> str:
        """A new plan may take a moment to apply."""

        async def matches() -> list[str]:
            actual, text = await get()
            return [text] if actual == status else []

        return str((await until_async(matches, f"status {status}"))[0])

    async with backend(echo) as at, aiohttp.ClientSession() as client:
        await send_plan(free_port(), at)
        assert [(await get())[0] for _ in range(4)] == [203] * 4
        assert await get("c.test") == (404, "no route matches c.test/\n")
        await send_plan(free_port())
        assert await wait_for_status(502) == "no backend of web responds\n"
        await send_plan()
        assert await wait_for_status(503) == "web has no ready endpoints\n"


async def test_web_sockets_pass_through(server: tuple[int, SendPlan]) -> None:
    async def shout(request: web.Request) -> web.WebSocketResponse:
        socket = web.WebSocketResponse(protocols=("loud",))
        await socket.prepare(request)
        async for message in socket:
            if message.data == "end":
                await socket.close(code=4001)
            elif message.type is aiohttp.WSMsgType.TEXT:
                await socket.send_str(message.data.upper())
            else:
                await socket.send_bytes(message.data[::-1])
        return socket

    port, send_plan = server
    async with backend(shout) as at, aiohttp.ClientSession(headers={"Host": "a.test"}) as client:
        await send_plan(at)
        async with client.ws_connect(f"http://127.0.0.1:{port}/", protocols=("quiet", "loud")) as websocket:
            assert websocket.protocol == "loud"
            await websocket.send_str("hello")
            assert await websocket.receive_str() == "HELLO"
            await websocket.send_bytes(b"abc")
            assert await websocket.receive_bytes() == b"cba"
            await websocket.send_str("end")
            assert (await websocket.receive()).type is aiohttp.WSMsgType.CLOSE and websocket.close_code == 4001


def trusting(pem: str) -> ssl.SSLContext:
    return ssl.create_default_context(cadata=pem[: pem.index("-----BEGIN PRIVATE")])


async def test_each_host_has_its_certificate(server: tuple[int, SendPlan]) -> None:
    _, send_plan = server
    tls = free_port()
    one = certificate("a.test")
    other = certificate("x.b.test")
    rest = certificate("else.test")
    async with backend(echo) as at, aiohttp.ClientSession() as client:
        named = [[["a.test"], one], [["*.b.test"], other], [["bad.test"], "no PEM"]]
        await send_plan(at, tls=tls, certificates=[[[], rest], *named])
        for host, pem in (("a.test", one), ("x.b.test", other)):
            trust = trusting(pem)
            url = f"https://127.0.0.1:{tls}/"
            async with client.get(url, headers={"Host": host}, ssl=trust, server_hostname=host) as response:
                assert (await response.json())["headers"]["X-Forwarded-Proto"] == "https"
        with pytest.raises(aiohttp.ClientConnectorCertificateError, match=r"certificate is not valid for 'c.test'"):
            await client.get(f"https://127.0.0.1:{tls}/", ssl=trusting(rest), server_hostname="c.test")


@pytest.mark.needs("curl")
async def test_clients_with_tls_choose_the_version(server: tuple[int, SendPlan]) -> None:
    _, send_plan = server
    tls = free_port()
    async with backend(echo) as at:
        await send_plan(at, tls=tls, certificates=[[["a.test"], certificate("a.test")]])
        for flag, version in (("--http2", b"2"), ("--http1.1", b"1.1")):
            target = ("--connect-to", f"a.test:443:127.0.0.1:{tls}", "https://a.test/")
            command = (
                "curl",
                "-sSk",
                "-m",
                "20",
                flag,
                "-o",
                "/dev/null",
                "-w",
                "%{http_version} %{http_code}",
                *target,
            )
            program = await asyncio.create_subprocess_exec(*command, stdout=-1)
            assert (await program.communicate())[0] == version + b" 203"


async def test_backends_may_speak_tls() -> None:
    """HTTP/1.1 and HTTP/2, served by a second server whose certificate names no address."""
    async with contextlib.AsyncExitStack() as stack:
        at = await stack.enter_async_context(backend(echo))
        tls = free_port()
        ports = {"https": free_port(), "h2": free_port()}

        async def start(port: int, is_tls: bool, to: int, protocol: str) -> None:
            ours, theirs = socket.socketpair()
            running = asyncio.create_task(serve(theirs))
            _, writer = await asyncio.open_connection(sock=ours)
            plan = http_plan(port, [to], protocol=protocol, certificates=[["", certificate("x")]] if is_tls else None)
            writer.write(json.dumps(plan).encode() + b"\n")
            stack.push_async_callback(asyncio.wait, [running])
            stack.callback(writer.close)

        await start(tls, True, at, "")
        for protocol, port in ports.items():
            await start(port, False, tls, protocol)
        for port in (tls, *ports.values()):
            await wait_until_listening(port)
        async with aiohttp.ClientSession() as client:
            for port in ports.values():
                async with client.post(f"http://127.0.0.1:{port}/x", data=b"abc") as response:
                    assert (response.status, response.headers["X-Body"]) == (203, "cba")


async def exchange(port: int, *parts: bytes, host: bytes = b"Host: a.test\r\n") -> bytes:
    """Send raw HTTP, with ``HOST`` replaced, and return everything received until the connection closes."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    for part in parts:
        writer.write(part.replace(b"HOST", host))
        await writer.drain()
    async with asyncio.timeout(60):
        response = await reader.read()
    writer.close()
    return response


@asynccontextmanager
async def raw_backend(*responses: bytes) -> AsyncIterator[tuple[int, list[bytes]]]:
    """Reply to each request with the next of ``responses``; one that ends in b"END" closes the connection.

    Yields the port and the received request heads.
    """
    requests: list[bytes] = []
    remaining = iter(responses)

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(asyncio.IncompleteReadError, ConnectionError):
            while True:
                requests.append(await reader.readuntil(b"\r\n\r\n"))
                response = next(remaining)
                writer.write(response.removesuffix(b"END"))
                if response.endswith(b"END"):
                    break
        writer.close()

    server = await asyncio.start_server(respond, "127.0.0.1", 0)
    with contextlib.closing(server):  # since Python 3.12, "async with" would wait for the proxy's idle connections
        yield server.sockets[0].getsockname()[1], requests


OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n"
CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"


async def test_pipelined_requests_get_responses_in_order(server: tuple[int, SendPlan]) -> None:
    port, send_plan = server
    async with raw_backend(OK + b"ab", OK + b"cd", OK + b"ef") as (at, requests):
        await send_plan(at)
        get = b"GET /%d HTTP/1.1\r\nHOST\r\n"
        last = b"GET /3 HTTP/1.1\r\nHOSTConnection: close\r\n\r\n"
        response = await exchange(port, get % 1 + get % 2 + last)
    assert [head.split()[1] for head in requests] == [b"/1", b"/2", b"/3"]
    assert [part[-2:] for part in response.split(b"HTTP/1.1 200 OK")[1:]] == [b"ab", b"cd", b"ef"]


@pytest.mark.parametrize(
    ("request_line", "reply", "expected"),
    [
        (b"HEAD / HTTP/1.1", b"HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\n", b": 99\r\nconnection: close\r\n\r\n"),
        (b"GET / HTTP/1.1", b"HTTP/1.1 204 No Content\r\n\r\n", b"204 No Content\r\nconnection: close\r\n\r\n"),
        (b"GET / HTTP/1.1", b"HTTP/1.1 103 Hint\r\nLink: x\r\n\r\n" + OK + b"ok", b"Link: x\r\n\r\nHTTP/1.1 200 OK"),
        (b"GET / HTTP/1.1", b"HTTP/1.0 200 OK\r\n\r\nuntil the endEND", b"\r\n\r\nd\r\nuntil the end\r\n0\r\n\r\n"),
        (b"GET / HTTP/1.0", CHUNKED + b"2\r\nok\r\n0\r\n\r\n", b"connection: close\r\n\r\nok"),
        (b"GET / HTTP/1.1", b"END", b"502 Bad Gateway"),
        (b"GET / HTTP/1.1", b"SSH-2.0\r\n\r\n", b"sent an invalid response"),
    ],
)
async def test_every_kind_of_response_ends_where_it_should(
    server: tuple[int, SendPlan], request_line: bytes, reply: bytes, expected: bytes
) -> None:
    port, send_plan = server
    async with raw_backend(reply) as (at, _):
        await send_plan(at)
        assert expected in await exchange(port, request_line + b"\r\nHOSTConnection: close\r\n\r\n")


async def test_the_client_notices_a_truncated_response(server: tuple[int, SendPlan]) -> None:
    port, send_plan = server
    async with raw_backend(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalfEND") as (at, _):
        await send_plan(at)
        response = await exchange(port, b"GET / HTTP/1.1\r\nHOST\r\n")  # closed, although the client keeps it alive
    assert response.endswith(b"\r\n\r\nhalf")


async def test_a_request_is_retried_if_the_backend_closed_the_idle_connection(server: tuple[int, SendPlan]) -> None:
    port, send_plan = server
    # The backend closes the reused connection on the second request, which is then retried on a new one.
    async with raw_backend(OK + b"ab", b"END", OK + b"cd") as (at, requests):
        await send_plan(at)
        request = b"GET / HTTP/1.1\r\nHOSTConnection: close\r\n\r\n"
        assert [(await exchange(port, request))[-2:] for _ in range(2)] == [b"ab", b"cd"]
        assert len(requests) == 3


@pytest.mark.parametrize(
    ("payload", "status"),
    [
        (b"nonsense\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\n\r\n", 400),
        (b"POST / HTTP/1.1\r\nHOSTContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", 400),
        (b"POST / HTTP/1.1\r\nHOSTContent-Length: 1\r\nContent-Length: 2\r\n\r\nab", 400),
        (b"GET / HTTP/1.1\r\nHOSTX: " + b"x" * 70_000 + b"\r\n\r\n", 431),
    ],
)
async def test_requests_that_backends_could_misread_are_refused(
    server: tuple[int, SendPlan], payload: bytes, status: int
) -> None:
    port, send_plan = server
    async with raw_backend() as (at, requests):
        await send_plan(at)
        assert (await exchange(port, payload)).startswith(b"HTTP/1.1 %d " % status)
        assert requests == []


@pytest.mark.slow
async def test_a_slow_reader_does_not_fill_the_memory(server: tuple[int, SendPlan]) -> None:
    size = 256 << 20

    async def pour(request: web.Request) -> web.StreamResponse:
        response = web.StreamResponse(headers={"Content-Length": str(size)})
        await response.prepare(request)
        for _ in range(size >> 20):
            await response.write(bytes(1 << 20))
            sent.append(1)
        return response

    port, send_plan = server
    sent: list[int] = []
    async with backend(pour) as at:
        await send_plan(at)
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"GET / HTTP/1.1\r\nHost: a.test\r\n\r\n")
        await reader.readuntil(b"\r\n\r\n")
        assert await until_stalled(lambda: len(sent)) < 100
        remaining = size
        while remaining:
            remaining -= len(await reader.read(1 << 20))
        writer.close()


async def test_a_running_request_outlives_a_killed_control_process() -> None:
    """The control process exits with unread messages, which resets the channel."""
    may_respond = asyncio.Event()

    async def slowly(request: web.Request) -> web.Response:
        await may_respond.wait()
        return web.Response(text="done")

    def is_draining() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) != 0

    ours, theirs = socket.socketpair()
    running = asyncio.create_task(serve(theirs))
    port = free_port()
    async with backend(slowly) as at:
        ours.sendall(json.dumps(http_plan(port, [at])).encode() + b"\n")
        await wait_until_listening(port)
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
        await asyncio.to_thread(ours.recv, 1, socket.MSG_PEEK)  # the server reports the backend's first connection
        ours.close()
        await until_async(is_draining)
        may_respond.set()
        assert (await reader.readuntil(b"done")).startswith(b"HTTP/1.1 200 ")
        writer.close()
        await running
