"""Misbehaving clients and backends: no client gets another's response, and no state is leaked."""

import asyncio
import contextlib
import http.client
import io
import random
import socket
import struct
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import pytest
from support.routing import http_plan, route
from support.waiting import run_ready_tasks, until_async, until_stalled

from knarr.proxy.ingress.client import ClientConnection
from knarr.proxy.ingress.state import Listener, ServerState

Respond = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
GET = b"GET / HTTP/1.1\r\nHost: a.test\r\n\r\n"
LAST_GET = b"GET / HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\n\r\n"
SWITCHING_GET = b"GET / HTTP/1.1\r\nHost: a.test\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n"
SWITCH = b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n"
MEGABYTE = 1 << 20
SMALL = struct.pack("i", 4096)
"""A small socket buffer, so that little data is in flight and the proxy has to wait."""


class Site:
    """A server for ``a.test`` with one backend, implemented by ``respond``."""

    def __init__(self, state: ServerState, port: int) -> None:
        self.state = state
        self.port = port

    async def open(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        sock = socket.socket()
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, SMALL)
        sock.connect(("127.0.0.1", self.port))
        return await asyncio.open_connection(sock=sock, limit=1 << 12)

    async def talk(self, payload: bytes) -> bytes:
        """Send a raw request and return everything received until the connection closes."""
        reader, writer = await self.open()
        writer.write(payload)
        response = await reader.read()
        writer.close()
        return response


@contextlib.asynccontextmanager
async def site(respond: Respond) -> AsyncIterator[Site]:
    async def behave(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(asyncio.IncompleteReadError, ConnectionError):
            await respond(reader, writer)
        writer.close()

    state = ServerState()
    loop = asyncio.get_running_loop()
    # Since Python 3.12, "async with" would wait for the connections of a backend that never reads.
    with contextlib.closing(await asyncio.start_server(behave, "127.0.0.1", 0)) as backend:
        state.follow(http_plan(0, [backend.sockets[0].getsockname()[1]], [route("a.test")]))
        listening = socket.create_server(("127.0.0.1", 0))
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SMALL)
        async with await loop.create_server(lambda: ClientConnection(state, Listener("test")), sock=listening):
            yield Site(state, listening.getsockname()[1])
            await state.drain(0)
            for _ in range(3):  # the transports report closing in the next loop iterations
                await asyncio.sleep(0)
            assert not state.clients
            assert [slot.open for balancer in state.balancers.values() for slot in balancer.slots()] == [0]


def replying(*responses: bytes, asked: list[bytes] | None = None) -> Respond:
    """Reply to each request with the next response, and append the request heads to ``asked``."""
    remaining = iter(responses)

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            head = await reader.readuntil(b"\r\n\r\n")
            if asked is not None:
                asked.append(head)
            writer.write(next(remaining))

    return respond


async def test_the_connection_header_cannot_remove_the_framing_of_a_body() -> None:
    requests: list[bytes] = []
    async with site(replying(OK, asked=requests)) as proxy:
        request = (
            b"POST / HTTP/1.1\r\nHost: a.test\r\nContent-Length: 2\r\nConnection: close, content-length, host\r\n\r\nab"
        )
        assert (await proxy.talk(request)).endswith(b"ok")
    assert b"Content-Length: 2\r\n" in requests[0] and b"Host: a.test\r\n" in requests[0]


@pytest.mark.parametrize(("method", "status"), [(b"GET", 204), (b"GET", 304), (b"HEAD", 200)])
async def test_a_body_that_must_not_be_sent_reaches_no_other_client(method: bytes, status: int) -> None:
    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if b"/none" in await reader.readuntil(b"\r\n\r\n"):
            writer.write(b"HTTP/1.1 %d None\r\nContent-Length: 5\r\n\r\n" % status)
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b"body\n")  # as late as it can be
        writer.write(OK)

    async with site(respond) as proxy:
        first = await proxy.talk(LAST_GET.replace(b"GET /", method + b" /none"))
        assert first.startswith(b"HTTP/1.1 %d" % status) and (b"Content-Length" in first) == (status != 204)
        assert (await proxy.talk(LAST_GET)).endswith(b"ok")


async def test_a_response_has_one_framing_header() -> None:
    chunked = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n"
    counted = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: content-length\r\n\r\nok"
    async with site(replying(chunked, chunked, counted)) as proxy:
        request = b"GET / HTTP/1.%d\r\nHost: a.test\r\nConnection: close\r\n\r\n"
        assert (await proxy.talk(request % 1)).lower().count(b"transfer-encoding") == 1
        assert (await proxy.talk(request % 0)).lower().count(b"transfer-encoding") == 0
        assert b"Content-Length: 2" in await proxy.talk(request % 1)


@pytest.mark.parametrize(
    "payload",
    [
        b"GET / HTTP/1.1\r\nHost: a.test\r\nHost: b.test\r\n\r\n",
        GET + b"GET / HTTP/1.1\r\n\r\n" + GET,
        b"POST / HTTP/1.0\r\nHost: a.test\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
    ],
)
async def test_ambiguous_requests_are_refused(payload: bytes) -> None:
    async with site(replying(OK)) as proxy:
        assert b"HTTP/1.1 400 " in await proxy.talk(payload)


@pytest.mark.parametrize("length", [b"Content-Length: 4", b"Content-Length:\t4 "])
async def test_a_request_is_forwarded_in_one_form_wherever_it_is_split(length: bytes) -> None:
    received: list[bytes] = []

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        received.append(await reader.readuntil(b"\r\nab"))
        writer.write(OK)

    request = b"\r\nPOST / HTTP/1.1\r\nHost: a.test\r\nX-Request-ID: 1\r\nProxy: x\r\n%b\r\n\r\n\r\nab" % length
    async with site(respond) as proxy:
        reader, writer = await proxy.open()
        await until_async(lambda: proxy.state.clients)
        (client,) = proxy.state.clients
        for split in range(1, len(request)):
            client.data_received(request[:split])  # a socket might join the two parts
            client.data_received(request[split:])
            assert await reader.readexactly(len(OK)) == OK
        writer.close()
    (forwarded,) = set(received)
    assert forwarded.startswith(
        b"POST / HTTP/1.1\r\nHost: a.test\r\nX-Request-ID: 1\r\nContent-Length: 4\r\nx-forwarded-for: "
    )


async def test_the_host_of_an_absolute_url_replaces_the_host_header() -> None:
    requests: list[bytes] = []
    async with site(replying(OK, asked=requests)) as proxy:
        tail = b" HTTP/1.1\r\nHost: b.test\r\nConnection: close\r\n\r\n"
        assert (await proxy.talk(b"GET http://a.test/x?y" + tail)).endswith(b"ok")
        assert b"404" in await proxy.talk(b"GET http://c.test/x" + tail.replace(b"b.test", b"a.test"))
    assert requests[0].startswith(b"GET /x?y HTTP/1.1\r\nHost: a.test\r\n")


async def test_the_body_of_an_upgrade_request_is_not_parsed_as_a_request() -> None:
    bodies: list[bytes] = []

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        bodies.append(await reader.readexactly(len(GET)))
        writer.write(OK)

    async with site(respond) as proxy:
        head = b"POST / HTTP/1.1\r\nHost: a.test\r\nConnection: Upgrade, close\r\nUpgrade: x\r\n"
        response = await proxy.talk(head + b"Content-Length: %d\r\n\r\n" % len(GET) + GET)
    assert response.endswith(b"ok") and bodies == [GET]


async def test_connect_opens_no_tunnel() -> None:
    async with site(replying(OK)) as proxy:
        assert b"HTTP/1.1 501 " in await proxy.talk(b"CONNECT a.test:80 HTTP/1.1\r\nHost: a.test\r\n\r\n" + GET)


async def test_an_unsolicited_protocol_switch_is_an_error() -> None:
    async with site(replying(SWITCH)) as proxy:
        assert b"HTTP/1.1 502 " in await proxy.talk(LAST_GET)


@pytest.mark.parametrize("method", [b"GET", b"HEAD"])
async def test_a_surplus_response_reaches_no_client(method: bytes) -> None:
    async with site(
        replying(OK.replace(b"ok", b"") * (method == b"HEAD") + OK + OK, OK.replace(b"ok", b"me"))
    ) as proxy:
        reader, writer = await proxy.open()
        writer.write(GET.replace(b"GET", method))
        head = await reader.readuntil(b"\r\n\r\n")
        body = b"" if method == b"HEAD" else await reader.readexactly(2)
        writer.write(LAST_GET)
        response = await reader.read()
        assert (head[:15], body) == (b"HTTP/1.1 200 OK", b"" if method == b"HEAD" else b"ok")
        assert (
            response.startswith(b"HTTP/1.1 200 OK")
            and response.count(b"HTTP/1.1") == 1
            and response.endswith(b"\r\n\r\nme")
        )
        writer.close()


async def test_the_error_response_to_a_head_request_has_no_body() -> None:
    async with site(replying(OK)) as proxy:
        wrong = b"HEAD / HTTP/1.1\r\nHost: b.test\r\n\r\n"
        response = await proxy.talk(wrong + LAST_GET)
    first, second, body = response.split(b"\r\n\r\n")
    assert (first[:12], second[:12], body) == (b"HTTP/1.1 404", b"HTTP/1.1 200", b"ok")


async def test_requests_before_a_malformed_one_get_their_responses_first() -> None:
    async with site(replying(OK)) as proxy:
        response = await proxy.talk(GET + b"nonsense\r\n\r\n")
    assert [part[:3] for part in response.split(b"HTTP/1.1 ")] == [b"", b"200", b"400"]


async def test_requests_after_connection_close_reach_no_backend() -> None:
    requests: list[bytes] = []
    async with site(replying(OK, OK, asked=requests)) as proxy:
        assert (await proxy.talk(LAST_GET + GET)).endswith(b"ok")
    assert len(requests) == 1


async def test_a_pipelined_upgrade_waits_for_the_earlier_request() -> None:
    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = await reader.readuntil(b"\r\n\r\n")
        while b"Upgrade: x" not in head:
            writer.write(OK)
            head = await reader.readuntil(b"\r\n\r\n")
        writer.write(SWITCH)
        writer.write((await reader.readexactly(len(GET))).lower())

    async with site(respond) as proxy:
        assert (await proxy.talk(GET + SWITCHING_GET + GET)).endswith(b"\r\n\r\n" + GET.lower())


async def test_an_early_response_to_a_large_upload_closes_the_connection() -> None:
    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        await until_async(lambda: not writer.transport.is_reading(), "the buffer to fill")
        await run_ready_tasks()
        writer.write(OK)
        await asyncio.Event().wait()

    async with site(respond) as proxy:
        reader, writer = await proxy.open()
        writer.write(b"POST / HTTP/1.1\r\nHost: a.test\r\nContent-Length: %d\r\n\r\n" % (40 * MEGABYTE))
        writer.write(bytes(40 * MEGABYTE))
        response = await reader.readuntil(b"ok")
        assert b"connection: close\r\n" in response  # a client that awaits the response might never send the body
        await writer.drain()
        assert await reader.read() == b""
        writer.close()


async def test_a_backend_connection_is_reusable_after_a_slow_reader() -> None:
    size = 100_000  # more than is written without a pause, and less than is read at once
    response = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % size + bytes(size)
    async with site(replying(response, OK)) as proxy:
        _, slow = await proxy.open()
        slow.write(GET)
        slot = proxy.state.balancers["web"].slots()[0]
        await until_async(lambda: slot.total and not slot.open, "the backend to finish its response")
        assert (await proxy.talk(LAST_GET)).endswith(b"ok")
        slow.transport.abort()


async def test_a_pipelining_client_that_reads_nothing_does_not_fill_the_memory() -> None:
    sent = 0

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal sent
        if b"/first" in await reader.readuntil(b"\r\n\r\n"):  # the proxy buffers all of it
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 100000\r\nConnection: close\r\n\r\n" + bytes(100_000))
            return
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        while sent < 64 * MEGABYTE:
            writer.write(bytes(MEGABYTE))
            sent += MEGABYTE
            await writer.drain()

    async with site(respond) as proxy:
        _, writer = await proxy.open()
        writer.write(GET.replace(b"/", b"/first", 1) + GET)
        await until_async(lambda: sent)
        assert await until_stalled(lambda: sent) < 32 * MEGABYTE
        writer.transport.abort()


@pytest.mark.parametrize("first", [GET, SWITCHING_GET], ids=["get", "upgrade"])
async def test_pipelined_requests_are_not_buffered_without_limit(first: bytes) -> None:
    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        await asyncio.Event().wait()

    async with site(respond) as proxy:
        _, writer = await proxy.open()
        writer.write(first + b"POST / HTTP/1.1\r\nHost: a.test\r\nContent-Length: %d\r\n\r\n" % (40 * MEGABYTE))
        writer.write(bytes(40 * MEGABYTE))
        assert await until_stalled(writer.transport.get_write_buffer_size) > 30 * MEGABYTE
        writer.transport.abort()


@pytest.mark.parametrize("start", [b"GET / HTTP/1.1\r\nX: ", b"GET /", GET + b"GET /"])
async def test_an_endless_head_is_refused(start: bytes) -> None:
    async with site(replying(OK)) as proxy:
        reader, writer = await proxy.open()
        writer.write(start)
        for _ in range(64):
            writer.write(b"x" * (1 << 14))
            await asyncio.sleep(0)
        assert b"HTTP/1.1 431 " in await reader.read()
        writer.close()


async def test_connections_have_tcp_keepalive() -> None:
    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(SWITCH)
        await reader.read()

    async with site(respond) as proxy:
        reader, writer = await proxy.open()
        writer.write(SWITCHING_GET)
        await reader.readuntil(b"\r\n\r\n")
        (client,) = proxy.state.clients
        ends = (client.transport, client._tunnel)
        assert all(end.get_extra_info("socket").getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE) for end in ends)
        writer.close()


# A backend's possible responses to request NUMBER, with its body: "END" closes the connection.
RESPONSES = {
    "counted": b"HTTP/1.1 200 OK\r\nX: NUMBER\r\nContent-Length: SIZE\r\n\r\nBODY",
    "last": b"HTTP/1.1 200 OK\r\nX: NUMBER\r\nConnection: close\r\nContent-Length: SIZE\r\n\r\nBODYEND",
    "closing": b"HTTP/1.1 200 OK\r\nX: NUMBER\r\nContent-Length: SIZE\r\n\r\nBODYEND",
    "endless": b"HTTP/1.1 200 OK\r\nX: NUMBER\r\n\r\nBODYEND",
    "chunked": b"HTTP/1.1 200 OK\r\nX: NUMBER\r\nTransfer-Encoding: chunked\r\n\r\nCHUNK\r\nBODY\r\n0\r\nY: 1\r\n\r\n",
    "interim": b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nX: NUMBER\r\nContent-Length: SIZE\r\n\r\nBODY",
    "doubled": b"HTTP/1.1 200 OK\r\nX: NUMBER\r\nContent-Length: SIZE\r\n\r\nBODYHTTP/1.1 200 OK\r\n\r\n",
    "silent": b"END",
    "nonsense": b"\0\r\n\r\n",
    "broken": b"HTTP/1.1 200 OK\r\nX: NUMBER\r\nContent-Length: SIZE0\r\n\r\nBODYEND",
}


def body_of(number: int) -> bytes:
    return b"%d," % number * (1, 50, 20_000)[number % 3]


async def send_in_pieces(rng: random.Random, writer: asyncio.StreamWriter, data: bytes) -> None:
    while data:
        size = rng.choice((1, 20, 1000, 70_000, len(data)))
        writer.write(data[:size])
        await writer.drain()
        data = data[size:]


class Stream(io.BytesIO):
    """Several responses, one after the other, for http.client."""

    def makefile(self, _: str) -> Any:
        return self

    def close(self) -> None:
        """A response closes what it is read from."""


def check_responses(asked: list[tuple[str, str]], responses: Stream) -> None:
    """Assert that each request got its own response or an error. A truncated response closes the connection."""
    for number, (method, kind) in enumerate(asked):
        response = http.client.HTTPResponse(responses, method=method)  # type: ignore[arg-type]
        response.begin()
        if kind in ("silent", "nonsense"):
            assert response.status == 502 and response.read().startswith(b"the backend of web" * (method != "HEAD"))
            continue
        assert (response.status, response.headers.get_all("X")) == (200, [str(number)])
        if kind == "broken" and method != "HEAD":
            with pytest.raises(http.client.IncompleteRead):
                response.read()
            break
        assert response.read() == body_of(number) * (method != "HEAD")
    assert responses.read() == b""


@pytest.mark.parametrize("seed", range(20))
async def test_every_request_gets_its_own_response(seed: int) -> None:
    rng = random.Random(seed)

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            head = await reader.readuntil(b"\r\n\r\n")
            method, target, _ = head.decode().split(maxsplit=2)
            if method == "POST":
                await reader.readexactly(1000)
            _, number, kind = target.split("/")
            body = body_of(int(number))
            response = RESPONSES[kind].replace(b"NUMBER", number.encode()).replace(b"SIZE", b"%d" % len(body))
            if method == "HEAD" and b"BODY" in response:
                response = response[
                    : response.index(b"\r\n\r\n", response.index(b"X:")) + 4
                ] + b"END" * response.endswith(b"END")
            response = response.replace(b"CHUNK", b"%x" % len(body)).replace(b"BODY", body)
            await send_in_pieces(rng, writer, response.removesuffix(b"END"))
            if response.endswith(b"END"):
                break

    async def converse(proxy: Site) -> None:
        requests = [(rng.choice(("GET", "HEAD", "POST")), rng.choice([*RESPONSES])) for _ in range(rng.randint(1, 8))]
        data = b""
        for number, (method, kind) in enumerate(requests):
            last = "Connection: close\r\n" * (number == len(requests) - 1)
            length = "Content-Length: 1000\r\n" * (method == "POST")
            data += f"{method} /{number}/{kind} HTTP/1.1\r\nHost: a.test\r\n{last}{length}\r\n".encode()
            data += bytes(1000) * (method == "POST")
        reader, writer = await proxy.open()
        sending = asyncio.create_task(send_in_pieces(rng, writer, data))
        if rng.random() < 0.2:  # some clients disconnect early
            await reader.read(rng.randrange(1000))
        else:
            check_responses(requests, Stream(await reader.read()))
        sending.cancel()
        writer.transport.abort()

    async with site(respond) as proxy:
        await asyncio.gather(*(converse(proxy) for _ in range(5)))
