"""The HTTP/2 server, tested with raw frames: what it rejects, how, and that it keeps serving other clients."""

import asyncio
import struct
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path
from typing import ClassVar

import grpc
import hpack
import pytest
from support.waiting import until_async

from knarr.rpc.http2 import Server, UnaryCall, connection, core, fast_path, frames
from knarr.rpc.http2.frames import ErrorCode, frame
from knarr.rpc.http2.headers import HeadReader, literal, trailers

_RECEIVE_MAX = 100_000


async def _echo(request: bytes, context: grpc.aio.ServicerContext) -> bytes:
    if request == b"refuse":
        await context.abort(grpc.StatusCode.NOT_FOUND, "not 100% så")
    if request == b"break":
        raise RuntimeError("a mistake")
    if request == b"wait":
        await asyncio.get_running_loop().create_future()
    if request == b"large":
        return b"x" * 300_000
    return request


class _FastPathHandler:
    """A handler whose fast path responds immediately, responds later, or falls back to the async handler."""

    def _attempt(self, request: bytes, encoded: bytes, call: UnaryCall) -> bool:
        if request == b"later":
            asyncio.get_running_loop().call_soon(call.reply, b"now")
        elif request == b"broken":
            raise ValueError("broken")
        elif not request.isdigit():
            return False
        else:
            call.reply(encoded)
        return True

    @fast_path(_attempt)
    async def answer(self, request: bytes, context: grpc.aio.ServicerContext) -> bytes:
        return await _echo(request, context)


async def _echo_stream(requests: AsyncIterator[bytes], context: grpc.aio.ServicerContext) -> AsyncIterator[bytes]:
    async for request in requests:
        yield request


@pytest.fixture
async def server() -> AsyncIterator[Server]:
    instance = Server(_RECEIVE_MAX, keepalive_interval_s=60, keepalive_timeout_s=20)
    methods = {
        "Echo": grpc.unary_unary_rpc_method_handler(_echo, bytes, bytes),
        "Prompt": grpc.unary_unary_rpc_method_handler(_FastPathHandler().answer, bytes, bytes),
        "Each": grpc.stream_stream_rpc_method_handler(_echo_stream, bytes, bytes),
    }
    instance.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("test", methods)])
    instance.port = instance.add_insecure_port("127.0.0.1:0")  # type: ignore[attr-defined]
    await instance.start()
    yield instance
    await instance.stop(0)
    assert not instance.connections


@pytest.fixture(autouse=True)
async def close_clients() -> AsyncIterator[None]:
    yield
    while Client.opened:
        Client.opened.pop().writer.close()


class Client:
    """One raw connection."""

    opened: ClassVar[list[Client]] = []

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer
        self.decoder = hpack.Decoder()
        self.opened.append(self)

    @classmethod
    async def open(cls, server: Server, hello: bytes = frames.PREFACE + frames.settings_frame({})) -> Client:
        client = cls(*await asyncio.open_connection("127.0.0.1", server.port))  # type: ignore[attr-defined]
        client.writer.write(hello)
        return client

    def send(self, *parts: bytes) -> None:
        self.writer.write(b"".join(parts))

    async def frame(self) -> tuple[int, int, int, bytes]:
        """The next frame other than SETTINGS and WINDOW_UPDATE."""
        while True:
            upper, lower, kind, flags, stream = frames.HEAD.unpack(await self.reader.readexactly(9))
            payload = await self.reader.readexactly(upper << 8 | lower)
            if kind not in (frames.SETTINGS, frames.WINDOW_UPDATE):
                return kind, flags, stream, payload

    async def expect_goaway(self, code: ErrorCode) -> None:
        while True:
            kind, _, _, payload = await self.frame()
            if kind == frames.GOAWAY:
                break
        assert struct.unpack(">I", payload[4:8])[0] == code
        with suppress(ConnectionResetError):  # data in flight to a closed socket causes a TCP reset
            assert await self.reader.read() == b""

    async def expect_reset(self, stream: int, code: ErrorCode) -> None:
        assert await self.frame() == (frames.RST_STREAM, 0, stream, struct.pack(">I", code))

    async def headers(self, stream: int) -> dict[str, str]:
        kind, _, at, payload = await self.frame()
        assert (kind, at) == (frames.HEADERS, stream)
        return dict(self.decoder.decode(payload))

    async def answer(self, stream: int) -> tuple[bytes, dict[str, str]]:
        """The message and the trailers of a unary response."""
        assert (await self.headers(stream))[":status"] == "200"
        message = b""
        while True:
            kind, flags, at, payload = await self.frame()
            assert at == stream
            if kind == frames.HEADERS:
                assert flags & frames.END_STREAM
                return message[5:], dict(self.decoder.decode(payload))
            message += payload

    async def expect_alive(self, stream: int) -> None:
        self.send(call(stream, "Echo", b"still there"))
        assert await self.answer(stream) == (b"still there", {"grpc-status": "0"})


def block(
    method: str, *more: tuple[bytes, bytes], verb: bytes = b"POST", content: bytes = b"application/grpc"
) -> bytes:
    fields = [(b":method", verb), (b":scheme", b"http"), (b":path", f"/test/{method}".encode())]
    fields += [(b"content-type", content), (b"te", b"trailers"), *more]
    return b"".join(literal(*field) for field in fields)


def open_call(stream: int, method: str, *more: tuple[bytes, bytes]) -> bytes:
    return frame(frames.HEADERS, frames.END_HEADERS, stream, block(method, *more))


def data(stream: int, message: bytes, end: bool = True) -> bytes:
    prefixed = b"\0" + struct.pack(">I", len(message)) + message
    pieces = [prefixed[at : at + 16_000] for at in range(0, len(prefixed), 16_000)]
    flags = [0] * (len(pieces) - 1) + [frames.END_STREAM if end else 0]
    return b"".join(frame(frames.DATA, flag, stream, piece) for flag, piece in zip(flags, pieces, strict=True))


def call(stream: int, method: str, message: bytes, *more: tuple[bytes, bytes]) -> bytes:
    return open_call(stream, method, *more) + data(stream, message)


@pytest.mark.parametrize("method", ["Echo", "Prompt"])
async def test_a_call_that_arrives_byte_by_byte_gets_a_response(server: Server, method: str) -> None:
    client = await Client.open(server)
    for byte in call(1, method, b"hello"):
        client.send(bytes((byte,)))
        await client.writer.drain()
        await asyncio.sleep(0)
    assert await client.answer(1) == (b"hello", {"grpc-status": "0"})


async def test_many_calls_in_one_write_all_get_responses(server: Server) -> None:
    client = await Client.open(server)
    client.send(*(call(stream, "Prompt", b"%d" % stream) for stream in range(1, 401, 2)))
    for stream in range(1, 401, 2):
        assert await client.answer(stream) == (b"%d" % stream, {"grpc-status": "0"})


async def test_a_fast_path_handler_may_respond_later(server: Server) -> None:
    client = await Client.open(server)
    client.send(call(1, "Prompt", b"later"))
    assert await client.answer(1) == (b"now", {"grpc-status": "0"})


@pytest.mark.parametrize("method", ["Echo", "Prompt"])
async def test_an_error_carries_its_code_and_percent_encoded_text(server: Server, method: str) -> None:
    client = await Client.open(server)
    client.send(call(1, method, b"refuse"))
    assert await client.headers(1) == {
        ":status": "200",
        "content-type": "application/grpc",
        "grpc-status": "5",
        "grpc-message": "not 100%25 s%C3%A5",
    }


@pytest.mark.parametrize("method", ["Echo", "Prompt"])
async def test_a_broken_handler_ends_its_call_only(server: Server, method: str) -> None:
    client = await Client.open(server)
    client.send(call(1, method, b"break"))
    assert (await client.headers(1))["grpc-status"] == "2"
    await client.expect_alive(3)


@pytest.mark.parametrize("method", ["Echo", "Prompt"])
async def test_a_deadline_ends_a_call(server: Server, method: str) -> None:
    client = await Client.open(server)
    client.send(call(1, method, b"wait", (b"grpc-timeout", b"10m")))
    assert (await client.headers(1))["grpc-status"] == "4"
    await client.expect_alive(3)


@pytest.mark.parametrize("method", ["Echo", "Prompt"])
async def test_a_reset_cancels_a_call_without_a_response(server: Server, method: str) -> None:
    client = await Client.open(server)
    client.send(call(1, method, b"wait"), frames.reset(1, ErrorCode.CANCEL))
    await client.expect_alive(3)
    assert not next(iter(server.connections)).calls


@pytest.mark.parametrize("method", ["Echo", "Prompt"])
async def test_every_call_is_counted_once_however_it_ends(server: Server, method: str) -> None:
    client = await Client.open(server)
    path = f"/test/{method}"
    client.send(call(1, method, b"fine"), call(3, method, b"large"), call(5, method, b"refuse"))
    client.send(call(7, method, b"break"), call(9, method, b"wait", (b"grpc-timeout", b"10m")))
    client.send(call(11, method, b"wait"), frames.reset(11, ErrorCode.CANCEL), call(13, method, b"wait"))
    ended = {grpc.StatusCode.OK: 2, grpc.StatusCode.CANCELLED: 1}  # a large response counts as OK while blocked
    ended |= {grpc.StatusCode[name]: 1 for name in ("UNKNOWN", "DEADLINE_EXCEEDED", "NOT_FOUND")}
    await until_async(lambda: server.handled[path] == [ended.get(code, 0) for code in grpc.StatusCode])
    assert server.in_flight() == {path: 1}
    client.writer.close()
    ended[grpc.StatusCode.CANCELLED] += 1
    await until_async(lambda: server.handled[path] == [ended.get(code, 0) for code in grpc.StatusCode])
    assert not server.in_flight()


async def test_traffic_is_counted_from_flow_control_windows(server: Server) -> None:
    client = await Client.open(server)
    for stream in range(1, 401, 2):  # several window updates in each direction
        client.send(call(stream, "Prompt", bytes(50_000)), frames.window_update(0, 50_005))
        client.send(frames.window_update(stream, 50_005))
        await client.answer(stream)
    assert server.traffic() == (200 * 50_005, 200 * 50_005)
    client.writer.close()
    await until_async(lambda: not server.connections)
    assert server.traffic() == (200 * 50_005, 200 * 50_005)


async def test_a_stream_echoes_until_the_client_half_closes(server: Server) -> None:
    client = await Client.open(server)
    client.send(open_call(1, "Each"))
    for number in range(3):
        client.send(data(1, b"%d" % number, end=False))
    client.send(frame(frames.DATA, frames.END_STREAM, 1, b""))
    message, trailing = await client.answer(1)
    assert message.endswith(b"2") and trailing == {"grpc-status": "0"}


async def test_an_unknown_method_is_named(server: Server) -> None:
    client = await Client.open(server)
    client.send(call(1, "Nothing", b""))
    fields = await client.headers(1)
    assert fields["grpc-status"] == "12" and fields["grpc-message"] == "unknown method Nothing for service test"


async def test_the_flow_control_window_bounds_what_is_sent(server: Server) -> None:
    client = await Client.open(server)
    client.send(call(1, "Echo", b"large"))
    await client.headers(1)
    sent = 0
    while sent < frames.WINDOW_DEFAULT:
        sent += len((await client.frame())[3])
    assert sent == frames.WINDOW_DEFAULT
    client.send(frame(frames.PING, 0, 0, b"nothing."))
    assert (await client.frame())[0] == frames.PING  # and no data before it
    client.send(frames.window_update(0, 1 << 20))
    client.send(frames.settings_frame({frames.SETTINGS_INITIAL_WINDOW_SIZE: 1 << 20}))
    while sent < 300_005:
        sent += len((await client.frame())[3])
    assert sent == 300_005
    assert (await client.headers(1)) == {"grpc-status": "0"}


async def test_an_oversized_message_is_rejected_by_its_length_prefix(server: Server) -> None:
    client = await Client.open(server)
    client.send(open_call(1, "Echo"), frame(frames.DATA, 0, 1, b"\0" + struct.pack(">I", _RECEIVE_MAX + 1)))
    fields = await client.headers(1)
    assert fields["grpc-status"] == "8" and "larger than max" in fields["grpc-message"]
    await client.expect_reset(1, ErrorCode.NO_ERROR)
    await client.expect_alive(3)


async def test_a_compressed_message_is_refused(server: Server) -> None:
    client = await Client.open(server)
    client.send(open_call(1, "Echo"), frame(frames.DATA, frames.END_STREAM, 1, b"\1\0\0\0\1x"))
    fields = await client.headers(1)
    assert fields["grpc-status"] == "12" and fields["grpc-accept-encoding"] == "identity"


async def test_a_request_that_is_not_grpc_gets_an_http_status(server: Server) -> None:
    client = await Client.open(server)
    ends = frames.END_HEADERS | frames.END_STREAM
    client.send(frame(frames.HEADERS, ends, 1, block("Echo", verb=b"GET")))
    assert await client.headers(1) == {":status": "405"}
    client.send(frame(frames.HEADERS, ends, 3, block("Echo", content=b"text/html")))
    assert await client.headers(3) == {":status": "415"}


@pytest.mark.parametrize(
    ("bytes_", "code"),
    [
        (frame(frames.DATA, 0, 0, b""), ErrorCode.PROTOCOL_ERROR),
        (frame(frames.DATA, 0, 1, b"x"), ErrorCode.PROTOCOL_ERROR),
        (frame(frames.HEADERS, frames.END_HEADERS, 2, block("Echo")), ErrorCode.PROTOCOL_ERROR),
        (frame(frames.HEADERS, frames.END_HEADERS, 1, b"\xff\xff\xff\xff\xff\xff"), ErrorCode.COMPRESSION_ERROR),
        (frame(frames.HEADERS, frames.PADDED, 1, b"\xffshort"), ErrorCode.PROTOCOL_ERROR),
        (frame(frames.HEADERS, 0, 1, block("Echo")) + frame(frames.PING, 0, 0, b"12345678"), ErrorCode.PROTOCOL_ERROR),
        (frame(frames.CONTINUATION, 0, 1, b""), ErrorCode.PROTOCOL_ERROR),
        (frame(frames.PING, 0, 0, b"short"), ErrorCode.FRAME_SIZE_ERROR),
        (frame(frames.SETTINGS, 0, 0, b"12345"), ErrorCode.FRAME_SIZE_ERROR),
        (frames.settings_frame({frames.SETTINGS_INITIAL_WINDOW_SIZE: 1 << 31}), ErrorCode.FLOW_CONTROL_ERROR),
        (frames.settings_frame({frames.SETTINGS_ENABLE_PUSH: 2}), ErrorCode.PROTOCOL_ERROR),
        (frames.window_update(0, 0), ErrorCode.PROTOCOL_ERROR),
        (frames.window_update(0, frames.WINDOW_MAX), ErrorCode.FLOW_CONTROL_ERROR),
        (frames.reset(1, ErrorCode.CANCEL), ErrorCode.PROTOCOL_ERROR),
        (frame(frames.PUSH_PROMISE, 0, 1, b""), ErrorCode.PROTOCOL_ERROR),
        (b"\xff\xff\xff\0\0\0\0\0\1", ErrorCode.FRAME_SIZE_ERROR),
    ],
)
async def test_a_connection_error_gets_a_goaway_and_closes_the_connection(
    server: Server, bytes_: bytes, code: ErrorCode
) -> None:
    healthy = await Client.open(server)
    client = await Client.open(server)
    client.send(bytes_)
    await client.expect_goaway(code)
    await healthy.expect_alive(1)


@pytest.mark.parametrize(
    "more",
    [(b"connection", b"close"), (b"Upper", b"x"), (b"te", b"gzip"), (b":late", b"x"), (b"grpc-timeout", b"soon")],
)
async def test_a_malformed_request_is_reset(server: Server, more: tuple[bytes, bytes]) -> None:
    client = await Client.open(server)
    client.send(open_call(1, "Echo", more))
    await client.expect_reset(1, ErrorCode.PROTOCOL_ERROR)
    await client.expect_alive(3)


async def test_endless_continuations_are_cut_off(server: Server) -> None:
    client = await Client.open(server)
    client.send(frame(frames.HEADERS, 0, 1, block("Echo")))
    client.send(*(frame(frames.CONTINUATION, 0, 1, b"") for _ in range(core.CONTINUATIONS_MAX)))
    await client.expect_goaway(ErrorCode.ENHANCE_YOUR_CALM)


async def test_a_header_bomb_is_cut_off(server: Server) -> None:
    client = await Client.open(server)
    entry = b"\x40" + b"\x01a" + b"\x7f\x81\x1e" + b"x" * 4000  # goes into the table, then is repeated by one byte each
    client.send(frame(frames.HEADERS, frames.END_HEADERS, 1, entry + b"\xbe" * 10_000))
    await client.expect_goaway(ErrorCode.ENHANCE_YOUR_CALM)


async def test_rapid_resets_are_cut_off(server: Server) -> None:
    client = await Client.open(server)
    for stream in range(1, 4 * core.RESETS_BURST, 2):
        client.send(open_call(stream, "Echo"), frames.reset(stream, ErrorCode.CANCEL))
    await client.expect_goaway(ErrorCode.ENHANCE_YOUR_CALM)


async def test_unfinished_messages_are_bounded(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "HELD_BYTES_MAX", 40_000)
    client = await Client.open(server)
    for stream in (1, 3, 5):
        part = b"\0" + struct.pack(">I", 20_000) + b"x" * 15_000
        client.send(open_call(stream, "Echo"), frame(frames.DATA, 0, stream, part))
    kind, _, stream, payload = await client.frame()
    assert (kind, payload) == (frames.RST_STREAM, struct.pack(">I", ErrorCode.ENHANCE_YOUR_CALM))
    assert stream == 5


async def test_http_1_is_rejected(server: Server) -> None:
    client = await Client.open(server, b"GET / HTTP/1.1\r\nHost: store\r\n\r\n")
    received = await client.reader.read()
    assert len(received) < 100


async def test_graceful_stop_finishes_open_calls_and_refuses_new_ones(server: Server) -> None:
    client = await Client.open(server)
    client.send(open_call(1, "Echo"))
    await client.expect_alive(3)
    stopping = asyncio.create_task(server.stop(20))
    kind, _, _, payload = await client.frame()
    assert kind == frames.GOAWAY and payload[:8] == struct.pack(">II", 3, ErrorCode.NO_ERROR)
    client.send(call(5, "Echo", b"late"), data(1, b"early"))
    await client.expect_reset(5, ErrorCode.REFUSED_STREAM)
    # The late call's data may cause another reset before the early call's response.
    while (received := await client.frame())[0] == frames.RST_STREAM:
        pass
    assert received[0] == frames.HEADERS and received[2] == 1
    await stopping


def test_header_blocks_are_cached_only_while_the_dynamic_table_is_unchanged() -> None:
    reader = HeadReader()
    encoder = hpack.Encoder()

    def encoded(path: str) -> bytes:
        return encoder.encode([(":method", "POST"), (":scheme", "http"), (":path", path), ("user-agent", "x")])

    assert reader.read(encoded("/a/A")).path == "/a/A" and not reader.known
    again = encoded("/a/A")
    assert reader.read(again).path == "/a/A" and again in reader.known
    reader.read(encoded("/b/B"))  # the same indexes mean something else now
    assert not reader.known
    assert reader.read(encoded("/a/A")).path == "/a/A"


def test_long_trailers_survive_a_round_trip() -> None:
    text = "x" * 5_000 + " é%"
    fields = dict(hpack.Decoder().decode(trailers(3, text)))
    assert fields["grpc-message"] == "x" * 5_000 + " %C3%A9%25"


async def _with_trailers(request: bytes, context: grpc.aio.ServicerContext) -> bytes:
    context.set_trailing_metadata((("word", "yes"), ("bytes-bin", b"\0\xff\1")))
    if request == b"refuse":
        await context.abort(grpc.StatusCode.ABORTED, "no")
    return request


async def _stream_with_trailers(request: bytes, context: grpc.aio.ServicerContext) -> AsyncIterator[bytes]:
    yield await _with_trailers(request, context)


async def test_a_handler_can_set_trailing_metadata(tmp_path: Path) -> None:
    instance = Server(_RECEIVE_MAX, keepalive_interval_s=60, keepalive_timeout_s=20)
    methods = {
        "One": grpc.unary_unary_rpc_method_handler(_with_trailers, bytes, bytes),
        "Each": grpc.unary_stream_rpc_method_handler(_stream_with_trailers, bytes, bytes),
    }
    instance.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("test", methods)])
    instance.add_insecure_port(f"unix://{tmp_path}/s")
    await instance.start()
    expected = {"word": "yes", "bytes-bin": b"\0\xff\1"}
    async with grpc.aio.insecure_channel(f"unix://{tmp_path}/s") as channel:
        one = channel.unary_unary("/test/One")(b"x")
        assert await one == b"x" and dict(await one.trailing_metadata()) == expected
        stream = channel.unary_stream("/test/Each")(b"x")
        assert [response async for response in stream] == [b"x"] and dict(await stream.trailing_metadata()) == expected
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await channel.unary_unary("/test/One")(b"refuse")
        assert dict(caught.value.trailing_metadata()) == expected
    await instance.stop(0)


async def test_any_number_of_answered_calls_may_be_canceled(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    """etcd keeps the connection of a client that cancels 1,500 watches at once."""
    monkeypatch.setattr(core, "RESETS_PER_S", 0)
    monkeypatch.setattr(core, "ESTABLISHED_S", 1e9)
    client = await Client.open(server)
    streams = range(1, 3000, 2)
    client.send(*(open_call(stream, "Each") + data(stream, b"watch", end=False) for stream in streams))
    for _ in range(2 * len(streams)):
        assert (await client.frame())[0] in (frames.HEADERS, frames.DATA)
    client.send(*(frames.reset(stream, ErrorCode.CANCEL) for stream in streams))
    await client.expect_alive(3001)


@pytest.mark.parametrize(("age_s", "is_kept"), [(0.5, False), (1.0, True)])
def test_unanswered_calls_may_be_canceled_after_a_second(age_s: float, is_kept: bool) -> None:
    class Silent(core.Events):
        def on_open(self, id: int, block: bytes, ends: bool) -> None:
            peer.streams[id] = core.Stream(id, 0)

    now = 100.0
    peer = core.Core(Silent(), is_client=False, clock=lambda: now)
    streams = range(1, 3000, 2)
    peer.receive(frames.PREFACE + frames.settings_frame({}) + b"".join(open_call(id, "Echo") for id in streams))
    now += age_s
    with suppress(frames.H2ConnectionError):
        peer.receive(b"".join(frames.reset(id, ErrorCode.CANCEL) for id in streams))
    assert (not peer.streams) == is_kept


@pytest.mark.parametrize(("size", "update"), [(0, "20"), (100, "3f45"), (4095, "3fe01f")])
@pytest.mark.parametrize(("method", "message"), [("Echo", b"a"), ("Echo", b"refuse"), ("Each", b"a"), ("None", b"")])
async def test_a_smaller_header_table_is_confirmed_once(
    server: Server, method: str, message: bytes, size: int, update: str
) -> None:
    """The updates are those of Go's hpack.Encoder."""
    client = await Client.open(server)
    await client.expect_alive(1)
    client.send(frames.settings_frame({frames.SETTINGS_HEADER_TABLE_SIZE: size}), call(3, method, message))
    _, flags, _, first = await client.frame()
    assert first.startswith(bytes.fromhex(update) + b"\x88")
    while not flags & frames.END_STREAM:
        _, flags, _, _ = await client.frame()
    client.send(call(5, "Echo", b"a"))
    assert (await client.frame())[3].startswith(b"\x88")


async def test_trailers_that_waited_for_the_window_confirm_a_smaller_table(server: Server) -> None:
    closed = frames.settings_frame({frames.SETTINGS_INITIAL_WINDOW_SIZE: 0})
    client = await Client.open(server, frames.PREFACE + closed)
    client.send(call(1, "Echo", b"a"))
    await client.headers(1)
    client.send(frames.settings_frame({frames.SETTINGS_HEADER_TABLE_SIZE: 0, frames.SETTINGS_INITIAL_WINDOW_SIZE: 6}))
    assert (await client.frame())[0] == frames.DATA
    assert (await client.frame())[3] == b"\x20" + trailers(0, "")
