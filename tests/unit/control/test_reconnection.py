"""A command such as ``ctl exec`` works as soon as a restarted kubelet or runtime listens again."""

import pytest

from knarr.control.api import errors
from knarr.control.apiserver.kubelets import GrpcKubelet
from knarr.control.kubelet.cri.runtime import Runtime, RuntimeCallError, RuntimeCallUnimplemented
from knarr.protos.knarr.stream_pb2 import LogRequest
from knarr.rpc import serving


@pytest.fixture
def address(tmp_path, monkeypatch) -> str:
    """A socket to which grpcio itself would not connect a second time during the test."""
    backoff = [("grpc.initial_reconnect_backoff_ms", 600_000), ("grpc.max_reconnect_backoff_ms", 600_000)]
    monkeypatch.setattr(serving, "CHANNEL_OPTIONS", serving.CHANNEL_OPTIONS + backoff)
    return f"unix://{tmp_path}/s"


async def test_the_kubelet_reaches_a_runtime_that_has_just_started(address: str) -> None:
    runtime = Runtime(address)
    with pytest.raises(RuntimeCallError, match="failed to connect"):
        await runtime.version()
    async with serving.running(serving.new_server(), [address]):
        with pytest.raises(RuntimeCallUnimplemented):  # the response of a server without services
            await runtime.version()
        await runtime.aclose()


async def test_the_api_server_reaches_a_kubelet_that_has_just_started(address: str) -> None:
    kubelet = GrpcKubelet(address, None)
    with pytest.raises(errors.Unavailable):
        await anext(kubelet.log(LogRequest()))
    async with serving.running(serving.new_server(), [address]):
        with pytest.raises(errors.NotImplementedYet):
            await anext(kubelet.log(LogRequest()))
        await kubelet.aclose()
