"""HTTP/2 to clients and to backends, tested with real clients and servers: gRPC and curl."""

import asyncio
import contextlib
import json
import socket
from collections.abc import AsyncIterator
from typing import Any

import grpc
import hpack
import pytest
from aiohttp import web
from support.http_proxies import raw_backend
from support.reservations import free_port
from support.routing import http_plan
from support.waiting import until_async, until_stalled

from knarr.proxy.ingress import http2_upstream
from knarr.proxy.ingress.http2 import session
from knarr.proxy.ingress.server import serve
from knarr.rpc.http2 import frames


class Echo(grpc.GenericRpcHandler):
    """Methods of all four kinds, for bytes."""

    def __init__(self) -> None:
        self.cancelled = asyncio.Event()
        self.deadline_s: asyncio.Future[float] = asyncio.get_running_loop().create_future()

    def service(self, details: Any) -> Any:
        kind = {
            "/echo/One": grpc.unary_unary_rpc_method_handler(self.one),
            "/echo/Both": grpc.stream_stream_rpc_method_handler(self.both),
            "/echo/Hang": grpc.unary_unary_rpc_method_handler(self.hang),
            "/echo/Many": grpc.unary_stream_rpc_method_handler(self.many),
        }
        return kind.get(details.method)

    async def one(self, request: bytes, context: Any) -> bytes:
        metadata = dict(context.invocation_metadata())
        await context.send_initial_metadata([("first", "1")])
        context.set_trailing_metadata([("last", metadata.get("mine", ""))])
        if request == b"wrong":
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, "not this: ü")
        return request[::-1]

    async def both(self, requests: Any, context: Any) -> Any:
        async for request in requests:
            yield request.upper()

    async def hang(self, request: bytes, context: Any) -> bytes:
        try:
            self.deadline_s.set_result(context.time_remaining())
            await asyncio.sleep(60)
        finally:
            self.cancelled.set()
        return request

    async def many(self, request: bytes, context: Any) -> Any:
        for _ in range(int(request)):
            yield bytes(100_000)


@contextlib.asynccontextmanager
async def ingress(port: int, protocol: str = "") -> AsyncIterator[int]:
    """An ingress for all hosts, whose backend is at ``port``. Yields its port."""
    ours, theirs = socket.socketpair()
    running = asyncio.create_task(serve(theirs))
    _, writer = await asyncio.open_connection(sock=ours)
    listen_port = free_port()
    plan = http_plan(listen_port, [port] * bool(port), protocol=protocol)
    writer.write(json.dumps(plan).encode() + b"\n")
    _, probe = await until_async(
        lambda: asyncio.open_connection("127.0.0.1", listen_port), retry_on=ConnectionRefusedError
    )
    probe.close()
    yield listen_port
    writer.close()
    await running


@contextlib.asynccontextmanager
async def grpc_server() -> AsyncIterator[tuple[int, Echo]]:
    server = grpc.aio.server()
    echo = Echo()
    server.add_generic_rpc_handlers((echo,))
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    yield port, echo
    await server.stop(0)


async def test_grpc_goes_through_with_metadata_streams_and_deadlines() -> None:
    async with (
        grpc_server() as (port, echo),
        ingress(port, "h2c") as at,
        grpc.aio.insecure_channel(f"127.0.0.1:{at}") as channel,
    ):
        call = channel.unary_unary("/echo/One")(b"abc", metadata=[("mine", "x")])
        assert await call == b"cba"
        assert (dict(await call.initial_metadata())["first"], dict(await call.trailing_metadata())["last"]) == (
            "1",
            "x",
        )
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await channel.unary_unary("/echo/One")(b"wrong")
        assert (refused.value.code(), refused.value.details()) == (grpc.StatusCode.INVALID_ARGUMENT, "not this: ü")
        with pytest.raises(grpc.aio.AioRpcError) as unknown:
            await channel.unary_unary("/echo/None")(b"")
        assert unknown.value.code() is grpc.StatusCode.UNIMPLEMENTED

        both = channel.stream_stream("/echo/Both")()
        for word in (b"one", b"two" * 100_000):  # each response arrives before the next message is sent
            await both.write(word)
            assert await both.read() == word.upper()
        await both.done_writing()
        assert await both.read() is grpc.aio.EOF

        hanging = channel.unary_unary("/echo/Hang")(b"", timeout=50)
        async with asyncio.timeout(40):
            assert 0 < await echo.deadline_s < 51  # the deadline reaches the backend, and so does a cancellation
            hanging.cancel()
            await echo.cancelled.wait()

        sizes = [len(message) async for message in channel.unary_stream("/echo/Many")(b"30")]
        assert sizes == [100_000] * 30
        responses = await asyncio.gather(*(channel.unary_unary("/echo/One")(b"%d" % n) for n in range(300)))
        assert responses == [(b"%d" % n)[::-1] for n in range(300)]


async def test_a_grpc_client_gets_the_reason_when_there_is_no_backend() -> None:
    async with ingress(0, "h2c") as at, grpc.aio.insecure_channel(f"127.0.0.1:{at}") as channel:
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await channel.unary_unary("/echo/One")(b"")
    assert (refused.value.code(), refused.value.details()) == (
        grpc.StatusCode.UNAVAILABLE,
        "web has no ready endpoints",
    )


@contextlib.asynccontextmanager
async def web_server() -> AsyncIterator[int]:
    async def echo(request: web.Request) -> web.StreamResponse:
        body = await request.read()
        fields = {"path": request.raw_path, "host": request.host, "cookie": request.headers.get("Cookie", "")}
        return web.json_response({**fields, "size": len(body), "length": request.headers.get("Content-Length")})

    app = web.Application(client_max_size=1 << 30)
    app.router.add_route("*", "/{path:.*}", echo)
    runner = web.AppRunner(app)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0)
    await site.start()
    yield runner.addresses[0][1]
    await runner.cleanup()


async def curl(*arguments: str, payload: bytes = b"") -> bytes:
    program = await asyncio.create_subprocess_exec("curl", "-sS", "-m", "20", *arguments, stdin=-1, stdout=-1)
    return (await program.communicate(payload))[0]


@pytest.mark.needs("curl")
async def test_every_http_version_is_proxied_to_every_other() -> None:
    async with web_server() as port, ingress(port) as at:
        url = f"http://127.0.0.1:{at}/a%20b?c"
        version = ["-w", "%{http_version} %{http_code}"]
        for known, body in ((b"", b""), (b"--data-binary", bytes(3_000_000))):
            flags = [known.decode(), "@-"] if known else []
            output = await curl(url, "--http2-prior-knowledge", *flags, *version, payload=body)
            json_part, _, end = output.partition(b"}")
            assert (end, json.loads(json_part + b"}")["size"]) == (b"2 200", len(body))
        unsized = await curl(url, "--http2-prior-knowledge", "-T", "-", *version, payload=b"abc")
        assert json.loads(unsized.partition(b"}")[0] + b"}") == {
            "path": "/a%20b?c", "host": f"127.0.0.1:{at}", "cookie": "", "size": 3, "length": None,
        }  # fmt: skip
        # A backend that speaks HTTP/2 is another ingress.
        async with ingress(at, "h2c") as first:
            output = await curl(
                f"http://127.0.0.1:{first}/x", "--http1.1", "--data-binary", "@-", *version, payload=b"ab"
            )
            assert output.endswith(b"}1.1 200") and json.loads(output.partition(b"}")[0] + b"}")["size"] == 2
            assert (await curl(f"http://127.0.0.1:{first}/x", "--http1.1", "-I")).startswith(b"HTTP/1.1 200")
            assert (await curl(f"http://127.0.0.1:{first}/x", "--http2-prior-knowledge", "-I")).startswith(
                b"HTTP/2 200"
            )


@contextlib.asynccontextmanager
async def backend(respond: Any) -> AsyncIterator[int]:
    async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
        yield server.sockets[0].getsockname()[1]


class Raw:
    """A client that sends arbitrary frames."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer
        writer.write(frames.PREFACE + frames.settings_frame({}))

    def ask(self, stream: int, *more: tuple[str, str], end: bool = False, **pseudo: str) -> None:
        head = {"method": "POST", "scheme": "http", "path": "/", "authority": "a.test"} | pseudo
        block = hpack.Encoder().encode([*((f":{name}", value) for name, value in head.items()), *more], huffman=False)
        self.writer.write(frames.frame(frames.HEADERS, frames.END_HEADERS | end, stream, block))

    async def read_until(self, *kinds: int) -> tuple[int, int, bytes]:
        """The next frame of these kinds."""
        while True:
            upper, lower, kind, _, stream = frames.HEAD.unpack(await self.reader.readexactly(9))
            payload = await self.reader.readexactly(upper << 8 | lower)
            if kind in kinds:
                return kind, stream, payload


@pytest.mark.parametrize(
    "more",
    [
        [("x", "a\r\nb: c")],
        [("x", "a\0")],
        [("x y", "a")],
        [("transfer-encoding", "chunked")],
        [("content-length", "1"), ("content-length", "2")],
        [("content-length", "+1")],
        [("host", "other.test")],
        [("te", "gzip")],
    ],
)
async def test_requests_that_are_ambiguous_in_http1_reach_no_backend(more: list[tuple[str, str]]) -> None:
    async with web_server() as port, ingress(port) as at:
        client = Raw(*await asyncio.open_connection("127.0.0.1", at))
        client.ask(1, *more, end=True)
        kind, stream, code = await client.read_until(frames.RST_STREAM, frames.HEADERS)
        assert (kind, stream, code[-1]) == (frames.RST_STREAM, 1, frames.ErrorCode.PROTOCOL_ERROR)
        client.ask(3, end=True)  # the connection stays usable
        assert (await client.read_until(frames.HEADERS))[1] == 3
        client.writer.close()


@pytest.mark.parametrize("body", [b"abc", b"a"])
async def test_a_body_must_match_its_content_length(body: bytes) -> None:
    received = []

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        received.append(await reader.read())
        writer.close()

    async with backend(respond) as port, ingress(port) as at:
        client = Raw(*await asyncio.open_connection("127.0.0.1", at))
        client.ask(1, ("content-length", "2"))
        client.writer.write(frames.frame(frames.DATA, frames.END_STREAM, 1, body))
        assert (await client.read_until(frames.RST_STREAM, frames.HEADERS))[:2] == (frames.RST_STREAM, 1)
        client.writer.close()
    assert not received or body not in received[0]


REJECTION = b"HTTP/1.1 413 No\r\nContent-Length: 2\r\nConnection: close\r\n\r\nno"


@pytest.mark.needs("curl")
async def test_curl_gets_the_rejection_of_an_upload() -> None:
    """It gets the same from haproxy."""
    async with raw_backend(REJECTION) as port, ingress(port) as at:
        flags = "--http2-prior-knowledge", "--data-binary", "@-", "-w", " %{http_code} %{exitcode}"
        assert await curl(f"http://127.0.0.1:{at}/", *flags, payload=bytes(5_000_000)) == b"no 413 0"


@pytest.mark.parametrize("response", [REJECTION, REJECTION.removesuffix(b"no")], ids=["complete", "begun"])
async def test_a_client_may_abandon_an_upload_that_was_rejected(response: bytes) -> None:
    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            writer.write(response)
            await reader.read()

    async with backend(respond) as port, ingress(port) as at:
        client = Raw(*await asyncio.open_connection("127.0.0.1", at))
        client.ask(1, ("content-length", "9"))
        await client.read_until(frames.HEADERS)
        client.writer.write(frames.frame(frames.DATA, frames.END_STREAM, 1, b"a"))
        client.writer.write(frames.frame(frames.PING, 0, 0, bytes(8)))
        assert (await client.read_until(frames.RST_STREAM, frames.PING))[0] == frames.PING
        client.writer.close()


async def test_an_upload_that_stalls_after_its_response_is_reset(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(session, "LINGER_S", 0.01)
    async with raw_backend(REJECTION) as port, ingress(port) as at:
        client = Raw(*await asyncio.open_connection("127.0.0.1", at))
        client.ask(1)
        assert await client.read_until(frames.DATA) == (frames.DATA, 1, b"no")
        assert await client.read_until(frames.RST_STREAM) == (frames.RST_STREAM, 1, bytes(4))
        client.writer.close()


async def test_a_rejection_survives_the_reset_of_its_connection() -> None:
    loop = asyncio.get_running_loop()
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.setblocking(False)
        async with ingress(server.getsockname()[1]) as at:
            client = Raw(*await asyncio.open_connection("127.0.0.1", at))
            client.ask(1)
            connection, _ = await loop.sock_accept(server)
            with connection:
                await loop.sock_recv(connection, 1)  # the rest stays unread, so closing resets the connection
                # The proxy runs in this event loop. It finds the body first, and fails to forward it.
                client.writer.write(frames.frame(frames.DATA, 0, 1, b"body"))
                connection.send(REJECTION)
            assert await client.read_until(frames.DATA) == (frames.DATA, 1, b"no")
            client.writer.close()


async def test_a_client_that_violates_the_protocol_is_disconnected() -> None:
    async with web_server() as port, ingress(port) as at:
        for data in (frames.frame(frames.DATA, 0, 5, b"x"), frames.frame(frames.SETTINGS, 0, 1, b""), b"\xff" * 9):
            client = Raw(*await asyncio.open_connection("127.0.0.1", at))
            client.writer.write(data)
            assert (await client.read_until(frames.GOAWAY))[1] == 0
            assert await client.reader.read() == b""
            client.writer.close()
        client = Raw(*await asyncio.open_connection("127.0.0.1", at))
        for stream in range(1, 3001, 2):  # CVE-2023-44487
            client.ask(stream)
            client.writer.write(frames.reset(stream, frames.ErrorCode.CANCEL))
        assert (
            int.from_bytes((await client.read_until(frames.GOAWAY))[2][4:8], "big")
            == frames.ErrorCode.ENHANCE_YOUR_CALM
        )
        client.writer.close()


async def test_a_client_that_reads_nothing_does_not_fill_the_memory() -> None:
    sent = 0

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal sent
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        with contextlib.suppress(ConnectionError):
            while sent < 64 << 20:
                writer.write(bytes(1 << 16))
                sent += 1 << 16
                await writer.drain()
        writer.close()

    async with backend(respond) as port, ingress(port) as at:
        client = Raw(*await asyncio.open_connection("127.0.0.1", at))
        client.ask(1, end=True)
        await client.read_until(frames.HEADERS)
        assert await until_stalled(lambda: sent) < 16 << 20
        client.ask(3, end=True)  # other requests still work
        assert (await client.read_until(frames.HEADERS))[1] == 3
        client.writer.close()


async def test_a_burst_of_requests_keeps_to_a_backend_s_limit_on_streams(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http2_upstream, "SETTINGS_S", 60)
    count = 12
    everyone = asyncio.Barrier(count)

    async def meet(request: bytes, context: Any) -> bytes:
        await everyone.wait()
        return request

    server = grpc.aio.server(options=[("grpc.max_concurrent_streams", 1)])
    methods = {"Meet": grpc.unary_unary_rpc_method_handler(meet)}
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("echo", methods)])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        async with ingress(port, "h2c") as at, grpc.aio.insecure_channel(f"127.0.0.1:{at}") as channel:
            calls = [channel.unary_unary("/echo/Meet")(b"a", timeout=60) for _ in range(count)]
            assert await asyncio.gather(*calls) == [b"a"] * count
    finally:
        await server.stop(0)
