"""The one-way stream to another member: complete, ordered delivery under small windows, and how it terminates."""

import asyncio
import socket
from collections.abc import AsyncIterator

import grpc
import pytest

from knarr.rpc.http2 import Broken, Server, open_stream

_PATH = "/test/Take"
_SILENCE_S = 600.0


class Receiver:
    """A server that receives messages, and pauses while ``go`` is cleared."""

    def __init__(self, receive_bytes_max: int) -> None:
        self.taken: list[bytes] = []
        self.arrived = asyncio.Event()
        self.go = asyncio.Event()
        self.go.set()
        self.server = Server(receive_bytes_max, keepalive_interval_s=60, keepalive_timeout_s=20)
        handler = grpc.stream_unary_rpc_method_handler(self._take, bytes, bytes)
        self.server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("test", {"Take": handler})])
        self.url = f"http://127.0.0.1:{self.server.add_insecure_port('127.0.0.1:0')}"

    async def _take(self, requests: AsyncIterator[bytes], context: grpc.aio.ServicerContext) -> bytes:
        async for request in requests:
            await self.go.wait()
            if request == b"refuse":
                await context.abort(grpc.StatusCode.FAILED_PRECONDITION, "not 100% welcome")
            self.taken.append(request)
            self.arrived.set()
        return b""

    async def wait_for_messages(self, count: int) -> None:
        """Wait for ``count`` messages."""
        async with asyncio.timeout(60):
            while len(self.taken) < count:
                self.arrived.clear()
                await self.arrived.wait()


@pytest.fixture
async def taker() -> AsyncIterator[Receiver]:
    instance = Receiver(100_000)
    await instance.server.start()
    yield instance
    instance.go.set()
    await instance.server.stop(0)


async def test_messages_of_all_sizes_arrive_in_order(taker: Receiver) -> None:
    stream = await open_stream(taker.url, _PATH, None, _SILENCE_S, _SILENCE_S)
    sent = [bytes([index]) * size for index, size in enumerate([0, 1, 16_379, 16_380, 90_000, 3, 99_999, 50])] * 5
    for message in sent:
        stream.send(message)
    await taker.wait_for_messages(len(sent))
    assert taker.taken == sent
    assert not stream.waiting_bytes
    stream.close()


async def test_data_beyond_a_slow_readers_window_is_queued_and_then_arrives(taker: Receiver) -> None:
    stream = await open_stream(taker.url, _PATH, None, _SILENCE_S, _SILENCE_S)
    taker.go.clear()
    sent = [bytes([index]) * 20_000 for index in range(100)]
    for message in sent:
        stream.send(message)
    assert stream.waiting_bytes > 1_000_000
    taker.go.set()
    await taker.wait_for_messages(len(sent))
    assert taker.taken == sent
    stream.close()


async def test_a_message_larger_than_the_window_arrives() -> None:
    taker = Receiver(40 << 20)
    await taker.server.start()
    stream = await open_stream(taker.url, _PATH, None, _SILENCE_S, _SILENCE_S)
    stream.send(b"x" * (20 << 20))
    stream.send(b"y")
    await taker.wait_for_messages(2)
    assert [len(message) for message in taker.taken] == [20 << 20, 1]
    stream.close()
    await taker.server.stop(0)


async def test_the_message_of_an_error_status_is_returned(taker: Receiver) -> None:
    stream = await open_stream(taker.url, _PATH, None, _SILENCE_S, _SILENCE_S)
    stream.send(b"refuse")
    async with asyncio.timeout(60):
        assert await stream.wait_for_end() == "not 100% welcome"
    stream.send(b"unheard")
    stream.close()


async def test_a_server_that_stops_ends_the_call(taker: Receiver) -> None:
    stream = await open_stream(taker.url, _PATH, None, _SILENCE_S, _SILENCE_S)
    stream.send(b"one")
    await taker.wait_for_messages(1)
    await taker.server.stop(0)
    async with asyncio.timeout(60):
        with pytest.raises(Broken, match="GOAWAY"):
            await stream.wait_for_end()
    stream.close()


async def test_a_keepalive_timeout_ends_the_call() -> None:
    """The listener's backlog accepts the connection, but nothing ever reads from it."""
    with socket.socket() as listening:
        listening.bind(("127.0.0.1", 0))
        listening.listen()
        url = f"http://127.0.0.1:{listening.getsockname()[1]}"
        stream = await open_stream(url, _PATH, None, 0.01, 0.01)
        async with asyncio.timeout(60):
            with pytest.raises(Broken, match="keepalive timed out"):
                await stream.wait_for_end()
        stream.close()


async def test_a_message_is_sent_without_yielding_to_the_event_loop() -> None:
    """A member then writes to its disk on the event loop while its peers already process the message."""
    with socket.socket() as listening:
        listening.bind(("127.0.0.1", 0))
        listening.listen()
        url = f"http://127.0.0.1:{listening.getsockname()[1]}"
        stream = await open_stream(url, _PATH, None, _SILENCE_S, _SILENCE_S)
        accepted, _ = listening.accept()
        with accepted:
            accepted.settimeout(20)
            stream.send(b"at once")
            received = b""
            while b"at once" not in received:
                received += accepted.recv(1000)
        stream.close()


async def test_a_reply_that_is_not_http2_ends_the_call() -> None:
    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n")
        await reader.read()
        writer.close()

    async with await asyncio.start_server(respond, "127.0.0.1", 0) as listening:
        url = f"http://127.0.0.1:{listening.sockets[0].getsockname()[1]}"
        stream = await open_stream(url, _PATH, None, _SILENCE_S, _SILENCE_S)
        async with asyncio.timeout(60):
            with pytest.raises(Broken, match="HTTP/2"):
                await stream.wait_for_end()
        stream.close()


async def test_grpcio_receives_the_same_messages() -> None:
    """Use the reference implementation as the server."""
    received: list[bytes] = []

    async def take(requests: AsyncIterator[bytes], context: grpc.aio.ServicerContext) -> bytes:
        async for request in requests:
            received.append(request)
            if request == b"refuse":
                await context.abort(grpc.StatusCode.FAILED_PRECONDITION, "not 100% welcome")
        return b""

    server = grpc.aio.server()
    handler = grpc.stream_unary_rpc_method_handler(take, bytes, bytes)
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("test", {"Take": handler})])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    stream = await open_stream(f"http://127.0.0.1:{port}", _PATH, None, _SILENCE_S, _SILENCE_S)
    sent = [bytes([index]) * 30_000 for index in range(20)] + [b"refuse"]
    for message in sent:
        stream.send(message)
    async with asyncio.timeout(60):
        assert await stream.wait_for_end() == "not 100% welcome"
    assert received == sent
    stream.close()
    await server.stop(0)
