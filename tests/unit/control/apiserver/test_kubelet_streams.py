"""Streams to a kubelet: one that ends while the client is sending input, and one with a slow reader."""

from collections.abc import AsyncIterator
from typing import Any

import grpc
import pytest

from knarr.control.api import errors
from knarr.control.apiserver.kubelets import GrpcKubelet
from knarr.protos.knarr import node_pb2_grpc
from knarr.protos.knarr import stream_pb2 as stream
from knarr.protos.knarr.node_pb2 import StatsResponse


class ExitedContainer(node_pb2_grpc.NodeServicer):
    async def Attach(self, requests: Any, context: Any) -> None:
        await context.read()
        assert (await context.read()).stdin == b"input"
        await context.abort(grpc.StatusCode.FAILED_PRECONDITION, "the container is not running")


async def endless_input() -> AsyncIterator[stream.AttachRequest]:
    while True:
        yield stream.AttachRequest(stdin=b"input")


BOTH_CLIENTS = pytest.mark.parametrize("host", ["127.0.0.1", "localhost"], ids=["knarr", "grpcio"])


@BOTH_CLIENTS
async def test_a_write_does_not_replace_the_kubelets_error(host: str) -> None:
    server = grpc.aio.server()
    node_pb2_grpc.add_NodeServicer_to_server(ExitedContainer(), server)
    kubelet = GrpcKubelet(f"{host}:{server.add_insecure_port('127.0.0.1:0')}", None)
    await server.start()
    try:
        for _ in range(30):  # with call.write, most attempts lose the race
            with pytest.raises(errors.BadRequest, match="not running"):
                await anext(kubelet.attach(stream.AttachRequest(start={"stdin": True}), endless_input()))
    finally:
        await kubelet.aclose()
        await server.stop(None)


class LongLog(node_pb2_grpc.NodeServicer):
    sent = 0

    async def Log(self, request: Any, context: Any) -> AsyncIterator[stream.LogChunk]:
        for number in range(40):
            self.sent += 1
            yield stream.LogChunk(data=bytes([number]) * 300_000)  # larger than the window

    async def Stats(self, request: Any, context: Any) -> StatsResponse:
        return StatsResponse()


@BOTH_CLIENTS
async def test_a_slow_reader_makes_the_kubelet_wait(host: str) -> None:
    server = grpc.aio.server()
    log = LongLog()
    node_pb2_grpc.add_NodeServicer_to_server(log, server)
    kubelet = GrpcKubelet(f"{host}:{server.add_insecure_port('127.0.0.1:0')}", None)
    await server.start()
    try:
        read = 0
        async for chunk in kubelet.log(stream.LogRequest()):
            assert chunk.data == bytes([read]) * 300_000
            read += 1
            for _ in range(3):  # the kubelet could send more meanwhile
                await kubelet.stats(30)
            assert log.sent <= read + 5
        assert read == 40
    finally:
        await kubelet.aclose()
        await server.stop(None)
