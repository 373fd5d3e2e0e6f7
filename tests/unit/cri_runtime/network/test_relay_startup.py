"""A relay whose server does not listen yet."""

import asyncio
import select
import socket
from contextlib import ExitStack, closing

import pytest
import uvloop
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


def test_an_early_udp_client_gets_answers_once_the_server_is_up() -> None:
    async def talk(server: socket.socket, blocker: socket.socket, client: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        server.bind(("127.0.0.1", 0))
        server.connect(blocker.getsockname())  # the kernel now refuses the datagrams of all other senders
        side = CountingSide()
        hop = Hop(side, server.getsockname())
        with closing(Relay(Side(), socket.IPPROTO_UDP, ("127.0.0.1", 0), lambda *_: hop)) as relay:
            client.sendto(b"early", relay.endpoint)
            await until_async(lambda: side.attempts)
            await asyncio.sleep(0.01)  # one turn of the loop, in which it sees the error
            server.close()
            with socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as restarted:
                restarted.bind(hop.server)
                client.sendto(b"question", relay.endpoint)
                await until_async(lambda: select.select([restarted], [], [], 0)[0])
                restarted.sendto(b"answer", restarted.recvfrom(99)[1])
                async with asyncio.timeout(10):
                    assert await loop.sock_recv(client, 99) == b"answer"

    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)) for _ in range(3)]
        sockets[1].bind(("127.0.0.1", 0))
        uvloop.run(talk(*sockets))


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
