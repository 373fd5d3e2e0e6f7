"""aiohttp's clients accept the response headers that Go's net/http accepts, which is up to 10 MiB in total."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import aiohttp
import pytest
from aiohttp import web

from knarr.control.kubelet.probing.http import Http
from knarr.network import http_client
from knarr.network.http_client import create_session

OK = b"HTTP/1.1 200 OK\r\n"
CHUNKED = OK + b"Transfer-Encoding: chunked\r\n\r\n"


def headers(count: int, size: int) -> bytes:
    return b"".join(b"X-%d: %s\r\n" % (number, b"x" * size) for number in range(count))


@asynccontextmanager
async def serving(response: bytes) -> AsyncIterator[str]:
    """Yield the URL of a server that sends these bytes after each request."""

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, asyncio.IncompleteReadError):
            try:
                while await reader.readuntil(b"\r\n\r\n"):
                    writer.write(response)
                    await writer.drain()
            finally:
                writer.transport.abort()

    async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
        yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"


@pytest.fixture
def small_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http_client, "RESPONSE_HEAD_BYTES_MAX", 100_000)


@pytest.mark.parametrize("client", [create_session, Http])
@pytest.mark.parametrize(("count", "size"), [(1, 9000), (1, 9_000_000), (5000, 10)])
async def test_large_headers_are_accepted(client: type, count: int, size: int) -> None:
    async with serving(OK + headers(count, size) + b"Content-Length: 2\r\n\r\nok") as url, client() as session:
        for _ in range(2):  # the limit applies to each response of a connection
            async with session.get(url) as response:
                assert (len(response.headers), await response.read()) == (count + 1, b"ok")


@pytest.mark.usefixtures("small_limit")
@pytest.mark.parametrize(
    "head",
    [OK + headers(100, 9000), b"HTTP/1.1 103 Early\r\n%s\r\n" % headers(1, 9000) * 100],
    ids=["final", "informational"],
)
async def test_the_total_size_of_headers_is_limited(head: bytes) -> None:
    async with serving(head) as url, create_session() as session:
        with pytest.raises(aiohttp.ClientResponseError, match="the headers exceed 100000 bytes"):
            await session.get(url)


@pytest.mark.usefixtures("small_limit")
async def test_trailers_have_the_same_limit() -> None:
    async with serving(CHUNKED + b"0\r\n" + headers(100, 9000)) as url, create_session() as session:
        with pytest.raises(aiohttp.ClientError):
            async with session.get(url) as response:
                await response.read()


@pytest.mark.usefixtures("small_limit")
async def test_a_body_does_not_count() -> None:
    body = b"3e8\r\n%s\r\n" % (b"x" * 1000) * 2000 + b"0\r\n\r\n"
    async with serving(CHUNKED + body) as url, create_session() as session, session.get(url) as response:
        assert len(await response.read()) == 2_000_000


@pytest.mark.usefixtures("small_limit")
async def test_the_messages_of_a_websocket_do_not_count() -> None:
    async def send(request: web.BaseRequest) -> web.WebSocketResponse:
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        await socket.send_bytes(b"x" * 2_000_000)
        await socket.close()
        return socket

    async with await asyncio.get_running_loop().create_server(web.Server(send), "127.0.0.1", 0) as server:
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
        async with create_session() as session, session.ws_connect(url) as socket:
            assert [len(message.data) async for message in socket] == [2_000_000]
