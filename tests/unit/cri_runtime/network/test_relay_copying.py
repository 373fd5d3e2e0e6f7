"""A relay passes on all data, and the way in which a connection ends."""

import asyncio
import random
import socket
import struct
from concurrent.futures import ThreadPoolExecutor

import pytest
import uvloop

from knarr.cri_runtime.network.relay import relay_connection

TIMEOUT_S = 30


def connected_pair() -> tuple[socket.socket, socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        outer = socket.create_connection(listener.getsockname(), TIMEOUT_S)
        inner = listener.accept()[0]
    inner.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 16384)
    return outer, inner


@pytest.fixture(params=[asyncio.SelectorEventLoop, uvloop.new_event_loop])
def relayed(request):
    """A client, its server, and a function that starts the relay between them in another thread."""
    (client, near), (server, remote) = connected_pair(), connected_pair()

    async def connect() -> socket.socket:
        return remote

    def relay() -> None:
        with asyncio.Runner(loop_factory=request.param) as runner:
            runner.run(asyncio.wait_for(relay_connection(near, connect), TIMEOUT_S))

    with ThreadPoolExecutor() as threads, client, server:
        yield client, server, lambda: threads.submit(relay)


def test_both_directions_arrive_intact_although_the_buffers_fill_up(relayed) -> None:
    client, server, start = relayed
    data = {client: random.Random(1).randbytes(2 << 20), server: random.Random(2).randbytes(2 << 20)}

    def send(sock: socket.socket) -> None:
        sock.sendall(data[sock])
        sock.shutdown(socket.SHUT_WR)

    relay = start()
    with ThreadPoolExecutor() as threads:
        senders = [threads.submit(send, sock) for sock in data]
        for receiver, sender in ((server, client), (client, server)):
            with receiver.makefile("rb") as stream:
                assert stream.read() == data[sender]
    assert [task.result() for task in (*senders, relay)] == [None] * 3


def test_a_reset_that_arrives_together_with_data_is_passed_on(relayed) -> None:
    client, server, start = relayed
    server.sendall(b"last words")
    server.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    server.close()
    start().result()
    assert client.recv(100) == b"last words"
    with pytest.raises(ConnectionResetError):
        client.recv(100)
