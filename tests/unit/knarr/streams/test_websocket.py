"""Our WebSocket client against aiohttp's server."""

import asyncio
from collections.abc import AsyncIterator
from unittest.mock import AsyncMock, Mock

import pytest
from aiohttp import WSMsgType, web
from support.waiting import run_ready_tasks

from knarr.concurrency.tasks import race
from knarr.streams.websocket.connection import ConnectionBroken, WebSocket
from knarr.streams.websocket.frames import BINARY, ZERO_KEY, encode_frame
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
async def server() -> AsyncIterator[tuple[str, asyncio.Future[int]]]:
    """The address of a server, and a future for the close code of its connection."""
    app = web.Application()
    close_code = app[CLOSE_CODE] = asyncio.get_running_loop().create_future()
    app.router.add_get("/echo", echo)
    runner = web.AppRunner(app, shutdown_timeout=0.1)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    yield f"http://127.0.0.1:{runner.addresses[0][1]}", close_code
    await runner.cleanup()


async def test_messages_of_every_size_go_both_ways(server: tuple[str, asyncio.Future[int]]) -> None:
    async with connect(f"{server[0]}/echo?a=b", ("first", "second")) as socket:
        assert socket.protocol == "second"
        for size in SIZES:
            await socket.send(bytes(range(256)) * (size // 256) + bytes(size % 256))
        await socket.send(b"end")
        assert tuple([len(message) async for message in socket]) == SIZES


async def test_the_server_receives_a_normal_close(server: tuple[str, asyncio.Future[int]]) -> None:
    async with connect(f"{server[0]}/echo", ("second",)):
        pass
    assert await server[1] == 1000


async def test_a_rejected_upgrade_reports_its_status(server: tuple[str, asyncio.Future[int]]) -> None:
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


@pytest.mark.parametrize("is_direct", [False, True])
async def test_only_a_direct_client_leaves_its_data_unchanged(is_direct: bool) -> None:
    writer = Mock(is_closing=lambda: False, get_extra_info=lambda _: None, drain=AsyncMock())
    await WebSocket(asyncio.StreamReader(), writer, is_client=True, is_direct=is_direct).send(b"payload")
    assert writer.write.call_args.args[0].endswith(b"payload") == is_direct


@pytest.mark.parametrize("key", [ZERO_KEY, b"abcd"])
@pytest.mark.parametrize("size", [20, 200, 70_000])
async def test_a_receive_that_is_canceled_within_a_frame_loses_nothing(size: int, key: bytes) -> None:
    reader = asyncio.StreamReader()
    socket = WebSocket(reader, Mock())
    frame = encode_frame(BINARY, b"x" * size, key)
    for byte in frame[:16]:
        reader.feed_data(bytes([byte]))
        await race(socket.receive(), run_ready_tasks())
    reader.feed_data(frame[16:])
    assert await socket.receive() == b"x" * size
