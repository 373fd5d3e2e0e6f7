"""Port-forward over WebSocket channels with aiohttp's client, as the Kubernetes Python clients do it."""

import asyncio
import socket
import struct
from typing import Any

import aiohttp
import pytest

from knarr.cri_runtime.service.streaming import StreamingServer

V4 = "v4.channel.k8s.io"


async def collect(ws: aiohttp.ClientWebSocketResponse) -> dict[int, bytes]:
    received: dict[int, bytes] = {}
    async for message in ws:
        received[message.data[0]] = received.get(message.data[0], b"") + message.data[1:]
    return received


@pytest.mark.parametrize("protocols", [(V4,), ("v5.channel.k8s.io", V4), ()], ids=["v4", "v5 first", "none"])
async def test_each_port_has_a_data_and_an_error_channel(
    http: aiohttp.ClientSession, server: StreamingServer, dial: Any, echo: int, protocols: tuple[str, ...]
) -> None:
    async with http.ws_connect(server.port_forward_url(dial, [echo, 1]), protocols=protocols) as ws:
        await ws.send_bytes(b"\x00hello")
        received: dict[int, bytes] = {}
        while not (received.get(0, b"").endswith(b"hello") and len(received.get(3, b"")) > 2):
            message = await ws.receive_bytes()
            received[message[0]] = received.get(message[0], b"") + message[1:]
        await ws.close()
    assert received[0] == struct.pack("<H", echo) + b"hello"
    assert received[1] == struct.pack("<H", echo)
    assert received[3].startswith(struct.pack("<H", 1) + b"error forwarding port 1 to pod")


async def test_the_websocket_closes_when_every_connection_has_closed(
    http: aiohttp.ClientSession, server: StreamingServer, dial: Any
) -> None:
    async with http.ws_connect(server.port_forward_url(dial, [1, 2]), protocols=[V4]) as ws:
        received = await collect(ws)
        assert ws.close_code == 1000
    assert b"error forwarding port" in received[1]
    assert b"error forwarding port" in received[3]


async def test_channels_without_ports_in_the_rpc_are_refused(
    http: aiohttp.ClientSession, server: StreamingServer, dial: Any
) -> None:
    with pytest.raises(aiohttp.WSServerHandshakeError) as refused:
        await http.ws_connect(server.port_forward_url(dial), protocols=[V4])
    assert refused.value.status == 400


async def test_v5_half_closes_one_direction(http: aiohttp.ClientSession, server: StreamingServer) -> None:
    """The port responds once it has received everything; data sent after the half-close is dropped."""

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"heard %d" % len(await reader.read()))
        writer.close()

    async with await asyncio.start_server(respond, "127.0.0.1", 0) as listening:
        port = listening.sockets[0].getsockname()[1]

        async def dial(port: int) -> socket.socket:
            return socket.create_connection(("127.0.0.1", port))

        url = server.port_forward_url(dial, [port])
        async with http.ws_connect(url, protocols=["v5.channel.k8s.io", V4]) as ws:
            await ws.send_bytes(b"\x00hello")
            await ws.send_bytes(bytes([255, 0]))
            for _ in range(20):
                await ws.send_bytes(b"\x00more")
            received = await collect(ws)
    assert received[0] == struct.pack("<H", port) + b"heard 5"
