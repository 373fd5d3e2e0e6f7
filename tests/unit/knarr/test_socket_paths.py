"""Every gRPC client reaches a Unix socket whose path is too long, or has characters that are special in a URI."""

import gc
import os
import tempfile
from pathlib import Path

import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc

from knarr.rpc.blocking_connection import _connect
from knarr.rpc.http2 import Channel
from knarr.rpc.serving import new_server, open_channel, running


def descriptors_of(directory):
    return [fd for fd in Path("/proc/self/fd").iterdir() if os.path.realpath(fd) == str(directory)]


@pytest.mark.parametrize("name", ["a,b", "a?b", "a#b", "a%41", "x" * 120])
async def test_clients_reach_a_socket_with_an_unusual_path(name):
    with tempfile.TemporaryDirectory(dir="/tmp") as top:
        directory = Path(top, name).resolve()
        directory.mkdir()
        Path(top, "link").symlink_to(directory)
        endpoint = f"unix://{directory}/a.sock"
        async with running(new_server(), [f"unix://{top}/link/a.sock"]):
            _connect(endpoint, None, 60).close()
            for connect in (open_channel, Channel):
                async with connect(endpoint) as channel:
                    response = await health_pb2_grpc.HealthStub(channel).Check(health_pb2.HealthCheckRequest())
                assert response.status == health_pb2.HealthCheckResponse.SERVING
        gc.collect()
        assert descriptors_of(directory) == []
