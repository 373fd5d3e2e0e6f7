"""A disk that simulates power loss, and fake cluster members."""

from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import grpc
import pytest
from support.memory_fs import MemoryFS

from knarr.protos.knarr import raft_pb2_grpc as rpc


@pytest.fixture
def memory_fs() -> MemoryFS:
    return MemoryFS()


@pytest.fixture
async def serve_raft() -> AsyncIterator[Callable[[Any], Awaitable[str]]]:
    """Serves a test's Raft servicer as another member, and returns its peer URL."""
    servers = []

    async def serve(servicer: Any) -> str:
        server = grpc.aio.server()
        rpc.add_RaftServicer_to_server(servicer, server)
        port = server.add_insecure_port("127.0.0.1:0")
        await server.start()
        servers.append(server)
        return f"http://127.0.0.1:{port}"

    yield serve
    for server in servers:
        await server.stop(None)
