"""Our WebSocket client against aiohttp's server."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from aiohttp import WSMsgType, web

from knarr.streams.websocket.connection import ConnectionBroken
from knarr.streams.websocket.handshake import UpgradeRefused, connect

CLOSE_CODE = web.AppKey("ended", asyncio.Future[int])
SIZES = (0, 1, 125, 126, 65_535, 65_536, 300_000)


async def echo(request: web.Request) -> web.WebSocketResponse:
    """Ping, then echo every message until "end" arrives."""
    socket = web.WebSocketResponse(protocols=("second", "third"), max_msg_size=0)
    await socket.prepare(request)
    await socket.ping(b"there?")
    async for message in socket:
        assert message.type == WSMsgType.BINARY
        if message.data == b"end":
            break
        await socket.send_bytes(message.data)
    await socket.close()
    request.app[CLOSE_CODE].set_result(socket.close_code)
    return socket


@pytest.fixture
async def server() -> AsyncIterator[tuple[str, "asyncio.Future[int]"]]:
    """The address of a server, and a future for the close code of its connection."""
    app = web.Application()
    close_code = app[CLOSE_CODE] = asyncio.get_running_loop().create_future()
    app.router.add_get("/echo", echo)
    runner = web.AppRunner(app, shutdown_timeout=0.1)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    yield f"http://127.0.0.1:{runner.addresses[0][1]}", close_code
    await runner.cleanup()


async def test_messages_of_every_size_go_both_ways(server: tuple[str, "asyncio.Future[int]"]) -> None:
    async with connect(f"{server[0]}/echo?a=b", ("first", "second")) as socket:
        assert socket.protocol == "second"
        for size in SIZES:
            await socket.send(bytes(range(256)) * (size // 256) + bytes(size % 256))
        await socket.send(b"end")
        assert tuple([len(message) async for message in socket]) == SIZES


async def test_the_server_receives_a_normal_close(server: tuple[str, "asyncio.Future[int]"]) -> None:
    async with connect(f"{server[0]}/echo", ("second",)):
        pass
    assert await server[1] == 1000


async def test_a_rejected_upgrade_reports_its_status(server: tuple[str, "asyncio.Future[int]"]) -> None:
    with pytest.raises(UpgradeRefused, match="404 Not Found"):
        async with connect(f"{server[0]}/nosuch", ("x",)):
            pass


async def test_a_server_that_disconnects_or_is_unreachable_is_reported() -> None:
    async def disconnect(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.close()

    async with await asyncio.start_server(disconnect, "127.0.0.1", 0) as gone:
        address = f"http://127.0.0.1:{gone.sockets[0].getsockname()[1]}"
        with pytest.raises(ConnectionBroken, match="incomplete handshake response"):
            async with connect(address, ("x",)):
                pass
    with pytest.raises(ConnectionBroken, match="Connection refused"):
        async with connect(address, ("x",)):
            pass
