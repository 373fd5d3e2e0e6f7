"""Our gRPC client against our server and grpcio's: responses, errors, limits and server restarts."""

import asyncio
import gc
import socket
from collections.abc import AsyncIterator
from contextlib import closing
from types import SimpleNamespace
from typing import Any

import grpc
import pytest
from support.reservations import free_port
from support.waiting import until_async

from knarr.concurrency.tasks import cancel_and_wait, gather
from knarr.protos.cri.runtime_pb2 import VersionResponse
from knarr.rpc.blocking_client import Service, run_blocking
from knarr.rpc.blocking_connection import Connection as BlockingConnection
from knarr.rpc.http2 import Channel, Server, connection
from knarr.rpc.http2.frames import ErrorCode, H2StreamError
from knarr.rpc.http2.receiver import Receiver
from knarr.rpc.lite_protobuf import Method
from knarr.rpc.serving import open_channel
from knarr.rpc.targets import NOT_CONNECTED

SIZES = [0, 1, 16_379, 16_380, 65_531, 300_000]


class Echo:
    """Echoes its requests."""

    async def one(self, request: bytes, context: Any) -> bytes:
        if request == b"refuse":
            context.set_trailing_metadata((("grpc-status-details-bin", b"\0\xff"), ("more", "x")))
            await context.abort(grpc.StatusCode.ABORTED, "100% wrong: ä")
        if request == b"sleep":
            await asyncio.sleep(60)
        return request

    async def many(self, request: bytes, context: Any) -> AsyncIterator[bytes]:
        for size in SIZES:
            yield request * size

    async def both(self, requests: AsyncIterator[bytes], context: Any) -> AsyncIterator[bytes]:
        async for request in requests:
            yield request

    async def join(self, requests: AsyncIterator[bytes], context: Any) -> bytes:
        return b"".join([request async for request in requests])


def serve(server: Any, port: int = 0) -> int:
    echo = Echo()
    handlers = {
        "One": grpc.unary_unary_rpc_method_handler(echo.one, bytes, bytes),
        "Many": grpc.unary_stream_rpc_method_handler(echo.many, bytes, bytes),
        "Both": grpc.stream_stream_rpc_method_handler(echo.both, bytes, bytes),
        "Join": grpc.stream_unary_rpc_method_handler(echo.join, bytes, bytes),
    }
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("test", handlers)])
    return int(server.add_insecure_port(f"127.0.0.1:{port}"))


@pytest.fixture(params=["ours", "grpcio"])
async def channel(request: pytest.FixtureRequest) -> AsyncIterator[Channel]:
    server: Any = Server(1 << 20, 60, 20) if request.param == "ours" else grpc.aio.server()
    port = serve(server)
    await server.start()
    async with Channel(f"127.0.0.1:{port}") as instance:
        yield instance
    await server.stop(0)


async def test_messages_of_all_sizes_are_echoed(channel: Channel) -> None:
    one, many, both = (make(f"/test/{name}", bytes, bytes) for make, name in (
        (channel.unary_unary, "One"), (channel.unary_stream, "Many"), (channel.stream_stream, "Both")
    ))  # fmt: skip
    sent = [b"x" * size for size in SIZES]
    assert await asyncio.gather(*(one(message, timeout=60) for message in sent * 3)) == sent * 3
    assert [message async for message in many(b"x")] == sent
    call = both(metadata=(("a", "b"),))
    for message in sent:
        await call.write(message)
        assert await call.read() == message
    await call.done_writing()
    assert await call.read() is grpc.aio.EOF


@pytest.mark.parametrize("connect", [Channel, lambda address: open_channel(address, backoff=False)])
async def test_a_channel_that_is_not_closed_warns(connect: Any) -> None:
    server = Server(1 << 20, 60, 20)
    channel = connect(f"127.0.0.1:{serve(server)}")
    await server.start()
    assert await channel.unary_unary("/test/One", bytes, bytes)(b"x") == b"x"
    with pytest.warns(ResourceWarning, match="unclosed gRPC channel"):
        del channel
        gc.collect()
    await server.stop(0)


async def test_a_fast_writer_waits_for_a_slow_handler(monkeypatch: pytest.MonkeyPatch) -> None:
    async def count(requests: AsyncIterator[bytes], context: Any) -> AsyncIterator[bytes]:
        yield b"%d" % len([await asyncio.sleep(0.002) async for _ in requests])

    monkeypatch.setattr(connection, "HELD_BYTES_MAX", 1 << 20)
    server = Server(200_000, 60, 20)
    handlers = {"Count": grpc.stream_stream_rpc_method_handler(count, bytes, bytes)}
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("test", handlers)])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    async with Channel(f"127.0.0.1:{port}") as channel:
        call = channel.stream_stream("/test/Count", bytes, bytes)()
        for _ in range(100):
            await call.write(bytes(50_000))
        await call.done_writing()
        assert await call.read() == b"100"
    await server.stop(0)


async def test_errors_have_their_code_text_and_metadata(channel: Channel) -> None:
    one = channel.unary_unary("/test/One", bytes, bytes)
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await one(b"refuse")
    assert (caught.value.code(), caught.value.details()) == (grpc.StatusCode.ABORTED, "100% wrong: ä")
    assert dict(iter(caught.value.trailing_metadata())) == {"grpc-status-details-bin": b"\0\xff", "more": "x"}
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await one(b"sleep", timeout=0.2)
    assert caught.value.code() is grpc.StatusCode.DEADLINE_EXCEEDED
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.2):
            await one(b"sleep")
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await channel.unary_unary("/test/None", bytes, bytes)(b"")
    assert caught.value.code() is grpc.StatusCode.UNIMPLEMENTED
    assert await one(b"still there") == b"still there"


async def test_the_channel_reconnects_after_a_server_restart() -> None:
    server = Server(1 << 20, 60, 20)
    port = serve(server, free_port())
    await server.start()
    async with Channel(f"127.0.0.1:{port}") as channel:
        one = channel.unary_unary("/test/One", bytes, bytes)
        both = channel.stream_stream("/test/Both", bytes, bytes)
        assert await one(b"a") == b"a"
        open_call = both()
        await open_call.write(b"a")
        assert await open_call.read() == b"a"
        await server.stop(0)
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await open_call.read()
        assert caught.value.code() is grpc.StatusCode.UNAVAILABLE
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await one(b"b")
        assert caught.value.code() is grpc.StatusCode.UNAVAILABLE
        assert caught.value.details().startswith(NOT_CONNECTED), "the caller may repeat a write that was never sent"
        waiting = asyncio.create_task(one(b"c", timeout=60, wait_for_ready=True))
        await asyncio.sleep(0)
        with pytest.raises(grpc.aio.AioRpcError):
            await one(b"b")  # it shares the failed connection attempt of the waiting call
        assert not waiting.done()
        server = Server(1 << 20, 60, 20)
        serve(server, port)
        await server.start()
        assert await waiting == b"c"
    await server.stop(0)


async def test_a_waiting_call_uses_the_connection_that_another_has_opened_meanwhile() -> None:
    server = Server(1 << 20, 60, 20)
    port = free_port()
    async with Channel(f"127.0.0.1:{port}") as channel:
        one = channel.unary_unary("/test/One", bytes, bytes)
        waiting = asyncio.create_task(one(b"a", timeout=60, wait_for_ready=True))
        with pytest.raises(grpc.aio.AioRpcError):
            await one(b"b")  # it shares the failed connection attempt of the waiting call
        serve(server, port)
        await server.start()
        assert (await one(b"c", wait_for_ready=True), await waiting) == (b"c", b"a")
        assert len(server.connections) == 1
    await server.stop(0)


@pytest.mark.parametrize("iterations", range(12))
async def test_closing_at_any_step_of_a_connection_attempt_leaves_nothing_open(iterations: int) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        async with Channel(f"127.0.0.1:{listener.getsockname()[1]}") as channel:
            call = asyncio.create_task(channel.unary_unary("/test/One", bytes, bytes)(b"a"))
            for _ in range(iterations):
                await asyncio.sleep(0)
        await until_async(call.done, "the call to fail", 10)
        await cancel_and_wait(call)
        assert channel._caller is None or not channel._caller.is_open


@pytest.mark.parametrize("timeout_s", [100_000, 999_999_999, 2**63 - 1])
async def test_a_timeout_may_have_any_length(channel: Channel, timeout_s: int) -> None:
    assert await channel.unary_unary("/test/One", bytes, bytes)(b"a", timeout=timeout_s) == b"a"


@pytest.mark.parametrize("timeout_s", [100_000, 999_999_999, 2**63 - 1])
async def test_a_blocking_call_may_have_any_timeout(channel: Channel, timeout_s: int) -> None:
    def call() -> list[bytes]:
        with closing(BlockingConnection(channel._target, None)) as blocking:
            return list(blocking.run("/test/One", [b"a"], (), timeout_s))

    assert await asyncio.to_thread(call) == [b"a"]


@pytest.mark.parametrize(
    "option", [("max_concurrent_streams", 2), ("http2.hpack_table_size.decoder", 0), ("http2.lookahead_bytes", 1000)]
)
async def test_calls_keep_to_the_settings_of_the_server(option: tuple[str, int]) -> None:
    # With its overload protection, grpcio also counts the closed streams that its threads have not freed yet, so a busy
    # server refuses a client that keeps to the limit. Without it, the server counts open streams, as RFC 9113 does.
    options = [option, ("http2.bdp_probe", 0), ("http.overload_protection", 0)]
    server = grpc.aio.server(options=[(f"grpc.{name}", value) for name, value in options])
    port = serve(server)
    await server.start()
    try:
        async with Channel(f"127.0.0.1:{port}") as channel:

            async def echo(message: bytes) -> list[bytes]:
                call = channel.stream_stream("/test/Both", bytes, bytes)()
                await call.write(message)
                await call.done_writing()
                return [response async for response in call]

            sent = [b"%d" % number * 5000 for number in range(20)]
            assert await asyncio.gather(*map(echo, sent)) == [[message] for message in sent]
    finally:
        await server.stop(0)


async def test_a_call_that_waits_for_a_free_stream_has_its_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "STREAMS_MAX", 1)
    server = Server(1 << 20, 60, 20)
    port = serve(server)
    await server.start()
    async with Channel(f"127.0.0.1:{port}") as channel:
        one = channel.unary_unary("/test/One", bytes, bytes)
        first = channel.stream_stream("/test/Both", bytes, bytes)()
        await first.write(b"a")
        with pytest.raises(grpc.aio.AioRpcError) as late:
            await one(b"b", timeout=0.02)
        assert late.value.code() is grpc.StatusCode.DEADLINE_EXCEEDED
        first.cancel()
        assert await one(b"b") == b"b"
    await server.stop(0)


async def test_a_response_may_have_strings_that_are_not_utf8(channel: Channel) -> None:
    one = channel.unary_unary("/test/One", bytes, VersionResponse.FromString)
    assert (await one(b"\x0a\x04caf\xe9")).version == "caf\ufffd"
    with pytest.raises(grpc.aio.AioRpcError) as corrupt:
        await one(b"\x0a\x09caf\xe9")
    assert corrupt.value.code() is grpc.StatusCode.INTERNAL


@pytest.fixture
async def refusing(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[SimpleNamespace]:
    """A ``channel`` to a server that refuses the next ``left`` streaming calls."""
    on_open = Receiver.on_open

    def refuse(self: Receiver, id: int, block: bytes, ends: bool) -> None:
        if state.left and b"/test/One" not in block:
            state.left -= 1
            raise H2StreamError(ErrorCode.REFUSED_STREAM, "no more calls")
        on_open(self, id, block, ends)

    monkeypatch.setattr(Receiver, "on_open", refuse)
    server = Server(1 << 20, 60, 20)
    port = serve(server)
    await server.start()
    async with Channel(f"127.0.0.1:{port}") as channel:
        state = SimpleNamespace(channel=channel, address=f"127.0.0.1:{port}", left=0)
        yield state
    await server.stop(0)


async def test_the_blocking_client_repeats_a_call_that_its_old_connection_refuses(refusing: Any) -> None:
    async def call() -> None:
        request = SimpleNamespace(SerializeToString=lambda: b"x")
        with Service(refusing.address, {"Many": Method("/test/Many", len, False)}) as service:
            for refusing.left in (0, 1):
                assert [size async for size in service.Many(request)] == SIZES

    await asyncio.to_thread(run_blocking, call())
    assert refusing.left == 0


async def test_a_refused_call_is_not_repeated_with_a_part_of_its_requests(refusing: Any) -> None:
    refusing.left = 1
    stream = refusing.channel.stream_stream("/test/Both", bytes, bytes)()
    with pytest.raises(grpc.aio.AioRpcError, match="HTTP/2 error 7"), pytest.MonkeyPatch.context() as patch:
        patch.setattr("knarr.rpc.http2.channel.REPLAY_BYTES_MAX", 1)
        await stream.write(b"ab")
        await stream.write(b"c")
        await stream.read()


@pytest.mark.parametrize("refusals", [1, 2, 3])
@pytest.mark.parametrize("kind", ["unary_stream", "stream_unary", "stream_stream"])
async def test_a_refused_streaming_call_is_repeated_twice(refusing: Any, kind: str, refusals: int) -> None:
    async def parts() -> AsyncIterator[bytes]:
        for part in (b"a", b"b", b"c"):
            yield part
            await until_async(lambda: refusing.left < refusals, "a refusal")
            await refusing.channel.unary_unary("/test/One", bytes, bytes)(b"")  # the refusal has arrived after this

    async def call() -> None:
        if kind == "unary_stream":
            responses = refusing.channel.unary_stream("/test/Many", bytes, bytes)(b"x")
            assert [len(response) async for response in responses] == SIZES
        elif kind == "stream_unary":
            assert await refusing.channel.stream_unary("/test/Join", bytes, bytes)(parts()) == b"abc"
        else:
            stream = refusing.channel.stream_stream("/test/Both", bytes, bytes)()

            async def write() -> None:
                async for part in parts():
                    await stream.write(part)
                await stream.done_writing()

            async def read() -> list[bytes]:
                return [response async for response in stream]

            assert (await gather([write(), read()]))[1] == [b"a", b"b", b"c"]

    refusing.left = refusals
    if refusals < 3:
        await call()
    else:
        with pytest.raises(grpc.aio.AioRpcError, match="HTTP/2 error 7"):
            await call()
    assert refusing.left == 0
