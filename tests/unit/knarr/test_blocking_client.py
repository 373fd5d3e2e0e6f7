"""gRPC calls without an event loop."""

import asyncio
import hashlib
import itertools
import random
import socket
import tracemalloc
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import grpc
import pytest

from knarr.control.client.grpc_errors import NotGrpcServer, to_api_error
from knarr.protos.knarr import images_pb2 as pb
from knarr.protos.knarr import images_pb2_grpc
from knarr.rpc import blocking_connection
from knarr.rpc.blocking_client import CallFailed, Service, methods_of, run_blocking
from knarr.rpc.serving import new_server

BIG = "x" * 300_000


class Images(images_pb2_grpc.ImagesServicer):
    """A service with edge-case responses."""

    async def Inspect(self, request: pb.InspectRequest, context: Any) -> pb.InspectResponse:
        """Echo the requested name; fail for an empty one, and never respond for "late"."""
        if request.image == "late":
            await asyncio.Event().wait()
        if request.image == "":
            context.set_trailing_metadata((("knarr-error", "1"),))
            await context.abort(grpc.StatusCode.NOT_FOUND, "no image “”: 100 %")
        return pb.InspectResponse(image=pb.Image(id=request.image), config=BIG.encode())

    async def Pull(self, request: pb.PullRequest, context: Any) -> AsyncIterator[pb.Progress]:
        """Stream many small, large and empty messages; then fail if the image is "broken"."""
        for number in range(100):
            yield pb.Progress(text=BIG if number == 50 else "", current_bytes=number)
        if request.image == "broken":
            await context.abort(grpc.StatusCode.UNAVAILABLE, "gone")

    async def Save(self, request: pb.SaveRequest, context: Any) -> AsyncIterator[pb.Chunk]:
        """Stream 32 MiB without ever waiting, in messages of the size that the request names."""
        size = int(request.images[0])
        for _ in range((32 << 20) // size):
            yield pb.Chunk(data=bytes(size))

    async def Load(self, requests: AsyncIterator[pb.Chunk], context: Any) -> pb.LoadResponse:
        """Respond with the digest of the received data; abort as soon as a chunk begins with "no"."""
        digest = hashlib.sha256()
        async for chunk in requests:
            digest.update(chunk.data)
            if chunk.data.startswith(b"no"):
                await context.abort(grpc.StatusCode.INVALID_ARGUMENT, "enough")
        return pb.LoadResponse(images=[digest.hexdigest()])


def images_at(endpoint: str) -> Any:
    return Service(endpoint, methods_of(pb.DESCRIPTOR.services_by_name["Images"]))


Ask = Callable[[Callable[[Any], Awaitable[Any]]], Awaitable[Any]]


@pytest.fixture
async def ask(tmp_path: Path) -> AsyncIterator[Ask]:
    """Runs a coroutine function with the service's stub, without a loop."""
    server = new_server()
    endpoint = f"unix://{tmp_path}/socket"
    images_pb2_grpc.add_ImagesServicer_to_server(Images(), server)  # type: ignore[no-untyped-call]
    server.add_insecure_port(endpoint)
    await server.start()

    def run(function: Callable[[Any], Any]) -> Any:
        with images_at(endpoint) as images:
            return run_blocking(function(images))

    yield lambda function: asyncio.to_thread(run, function)
    await server.stop(None)


async def test_sequential_calls_share_a_client(ask: Ask) -> None:
    async def work(images: Any) -> list[Any]:
        first = await images.Inspect(pb.InspectRequest(image="one" * 10_000))
        reports = [progress async for progress in images.Pull(pb.PullRequest())]
        return [first, reports, await images.Inspect(pb.InspectRequest(image="two"))]

    first, reports, second = await ask(work)
    assert first.image.id == "one" * 10_000 and first.config == BIG.encode()
    assert [progress.current_bytes for progress in reports] == [*range(100)] and reports[50].text == BIG
    assert second.image.id == "two"


@pytest.mark.parametrize("sizes", [[], [0, 1, 70_000], [300_000] * 30, [8_000_000]])
async def test_client_streams_of_any_size_arrive_intact(ask: Ask, sizes: list[int]) -> None:
    data = random.Random(1).randbytes(sum(sizes))
    cuts = [*itertools.accumulate(sizes, initial=0)]

    async def work(images: Any) -> list[str]:
        chunks = (pb.Chunk(data=data[start:end]) for start, end in itertools.pairwise(cuts))
        return [*(await images.Load(chunks)).images]

    assert await ask(work) == [hashlib.sha256(data).hexdigest()]


async def test_a_stream_may_be_refused_in_the_middle(ask: Ask) -> None:
    async def work(images: Any) -> str:
        with pytest.raises(CallFailed, match="INVALID_ARGUMENT: enough"):
            await images.Load(pb.Chunk(data=b"no" + bytes(300_000)) for _ in itertools.count())
        return (await images.Inspect(pb.InspectRequest(image="next"))).image.id

    assert await ask(work) == "next"


async def test_the_receive_window_is_replenished(ask: Ask, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(blocking_connection, "RECEIVE_WINDOW_BYTES", 100_000)

    async def work(images: Any) -> int:
        return sum([len((await images.Inspect(pb.InspectRequest(image="x"))).config) for _ in range(5)])

    assert await ask(work) == 5 * len(BIG)


async def test_an_error_has_its_code_details_and_metadata(ask: Ask) -> None:
    async def work(images: Any) -> tuple[CallFailed, str]:
        with pytest.raises(CallFailed) as refused:
            await images.Inspect(pb.InspectRequest())
        return refused.value, (await images.Inspect(pb.InspectRequest(image="next"))).image.id

    failure, after = await ask(work)
    assert (failure.code, failure.details) == ("NOT_FOUND", "no image “”: 100 %")
    assert failure.metadata["knarr-error"] == "1" and after == "next"


async def test_a_broken_stream_raises_instead_of_ending_normally(ask: Ask) -> None:
    async def work(images: Any) -> int:
        count = 0
        with pytest.raises(CallFailed, match="gone"):
            async for _ in images.Pull(pb.PullRequest(image="broken")):
                count += 1
        return count

    assert await ask(work) == 100


async def test_a_call_times_out_and_the_next_one_succeeds(ask: Ask) -> None:
    async def work(images: Any) -> str:
        with pytest.raises(CallFailed, match="DEADLINE_EXCEEDED"):
            await images.Inspect(pb.InspectRequest(image="late"), timeout=0.05)
        return (await images.Inspect(pb.InspectRequest(image="next"), timeout=60)).image.id

    assert await ask(work) == "next"


async def inspect(images: Any, timeout: float | None = None) -> Any:
    return await images.Inspect(pb.InspectRequest(image="x"), timeout=timeout)


@pytest.mark.slow
@pytest.mark.parametrize("size", [8 << 10, 32 << 10])
async def test_the_server_does_not_buffer_a_whole_stream_for_a_large_window(ask: Ask, size: int) -> None:
    async def count(images: Any) -> int:
        return sum([len(chunk.data) async for chunk in images.Save(pb.SaveRequest(images=[str(size)]))])

    tracemalloc.start()
    try:
        assert await ask(count) == 32 << 20
        assert tracemalloc.get_traced_memory()[1] < 12 << 20
    finally:
        tracemalloc.stop()


async def test_a_client_that_is_not_closed_warns_at_once(ask: Ask, tmp_path: Path) -> None:
    def forget() -> None:
        run_blocking(inspect(images_at(f"unix://{tmp_path}/socket")))

    with pytest.warns(ResourceWarning, match="unclosed gRPC client of unix:"):
        await asyncio.to_thread(forget)


def test_a_missing_socket_is_reported(tmp_path: Path) -> None:
    with pytest.raises(CallFailed, match="UNAVAILABLE: No such file or directory"):
        run_blocking(inspect(images_at(f"unix://{tmp_path}/x")))


@pytest.mark.parametrize(
    ("response", "message"),
    [
        (None, "DEADLINE_EXCEEDED: timed out waiting for a response"),
        (b"", "UNAVAILABLE: the connection was lost"),
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", "UNAVAILABLE: the endpoint does not speak gRPC"),
        (bytes.fromhex("000000010400000001 000002000100000001 7b7d"), "UNAVAILABLE: the endpoint does not speak"),
        (bytes.fromhex("000010070000000000 0000000000000000") + b"too busy", "UNAVAILABLE: too busy"),
    ],
    ids=["none", "end", "HTTP/1", "HTTP/2 without gRPC", "farewell"],
)
def test_a_server_that_does_not_speak_grpc_is_reported(response: bytes | None, message: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        images = images_at(f"127.0.0.1:{listener.getsockname()[1]}")

        def serve() -> None:
            connection, _ = listener.accept()
            with connection:
                connection.recv(1000)
                if response is None:
                    connection.recv(1000)  # until the client gives up
                connection.sendall(response or b"")

        with ThreadPoolExecutor() as threads:
            served = threads.submit(serve)
            with pytest.raises(CallFailed, match=message) as caught:
                run_blocking(inspect(images, timeout=0.1 if response is None else 60))
            served.result()
    assert isinstance(to_api_error(caught.value, "server"), NotGrpcServer) == ("does not speak" in message)


def test_a_coroutine_that_needs_a_loop_is_refused() -> None:
    with pytest.raises(RuntimeError, match="needs an event loop"):
        run_blocking(asyncio.sleep(0))


def test_ctrl_c_while_a_client_closes_is_not_reported_as_a_leak(recwarn: pytest.WarningsRecorder) -> None:
    service = Service("unix:///nowhere", {})
    service._idle = connection = Mock(**{"close.side_effect": [KeyboardInterrupt, None]})
    with pytest.raises(KeyboardInterrupt):
        service.close()
    service.__del__()
    assert not [warning for warning in recwarn if "nowhere" in str(warning.message)]
    connection.close.assert_called_once()
