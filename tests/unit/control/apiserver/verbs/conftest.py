"""Each test runs over gRPC, on stock etcd and on raftstore, and over Kubernetes' HTTP API."""

from collections.abc import AsyncIterator
from typing import Any

import pytest

from knarr.control.client import Client
from knarr.control.client.http.login import Login


@pytest.fixture(params=[pytest.param("etcd", marks=pytest.mark.long), "raftstore", "HTTP"])
def transport(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def store_kind(transport: str) -> str:
    return "raftstore" if transport == "HTTP" else transport


@pytest.fixture
async def client(transport: str, store: Any, make_server: Any, free_port: int) -> AsyncIterator[Client]:
    is_http = transport == "HTTP"
    server = make_server(store.url, rest_listen=f"127.0.0.1:{free_port}" if is_http else "")
    await server.start()
    login = Login(f"http://127.0.0.1:{free_port}") if is_http else None
    async with Client(server.address, login=login) as connected:
        yield connected
    await server.stop()
