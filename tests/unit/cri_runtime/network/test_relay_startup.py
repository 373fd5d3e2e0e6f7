"""A relay whose server does not listen yet."""

import asyncio
import socket
from contextlib import closing

import pytest
from support.waiting import until_async

from knarr.cri_runtime.network.relay import Hop, Relay, Side


class CountingSide(Side):
    attempts = 0

    def open(self, protocol: int, address: str = "") -> socket.socket:
        self.attempts += 1
        return super().open(protocol, address)


def relay_to(server: socket.socket, side: Side, startup_s: float, resets: bool = True) -> closing[Relay]:
    server.bind(("127.0.0.1", 0))
    server.setblocking(False)
    hop = Hop(side, server.getsockname())
    return closing(Relay(Side(), socket.IPPROTO_TCP, ("127.0.0.1", 0), lambda *_: hop, startup_s, resets))


async def test_a_request_waits_for_a_server_that_is_starting() -> None:
    loop = asyncio.get_running_loop()
    side = CountingSide()
    with (
        socket.socket() as server,
        relay_to(server, side, 600) as relay,
        socket.create_connection(relay.endpoint) as client,
    ):
        client.sendall(b"request")
        await until_async(lambda: side.attempts > 1)
        server.listen()
        with (await loop.sock_accept(server))[0] as connection:
            assert await loop.sock_recv(connection, 100) == b"request"


@pytest.mark.parametrize(("startup_s", "sent"), [(600, b""), (0, b"request"), (0.1, b"request")])
async def test_a_port_probe_and_a_later_request_are_reset(startup_s: float, sent: bytes) -> None:
    with (
        socket.socket() as server,
        relay_to(server, Side(), startup_s) as relay,
        socket.create_connection(relay.endpoint) as client,
    ):
        client.sendall(sent)
        client.setblocking(False)
        with pytest.raises(ConnectionResetError):
            await asyncio.get_running_loop().sock_recv(client, 1)


@pytest.mark.parametrize("sent", [b"", b"request"])
async def test_a_published_port_closes_an_early_connection_in_order(sent: bytes) -> None:
    with (
        socket.socket() as server,
        relay_to(server, Side(), 0, resets=False) as relay,
        socket.create_connection(relay.endpoint) as client,
    ):
        client.sendall(sent)
        client.setblocking(False)
        assert await asyncio.get_running_loop().sock_recv(client, 1) == b""
        assert sent or client.getpeername() == relay.endpoint  # pika calls this, and it fails after a reset


async def test_a_half_closed_probe_can_tell_that_no_server_listens() -> None:
    with (
        socket.socket() as server,
        relay_to(server, Side(), 0, resets=False) as relay,
        socket.create_connection(relay.endpoint) as client,
    ):
        client.shutdown(socket.SHUT_WR)
        client.setblocking(False)
        with pytest.raises(ConnectionResetError):
            await asyncio.get_running_loop().sock_recv(client, 1)
