"""Hooks for localhost use the node's host network, and are aborted when their caller is canceled."""

import asyncio
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from knarr.control.kubelet.probing.hooks import run_hook
from knarr.control.kubelet.probing.http import Http
from knarr.cri_runtime.linux.namespace import loopback_up
from knarr.linux import netns
from knarr.protos.k8s import core_v1_pb2 as core

pytestmark = pytest.mark.root


@pytest.fixture
def server(tmp_path: Path) -> Iterator[socket.socket]:
    """A socket that listens on 127.0.0.1 in the namespace ``tmp_path/netns``."""
    netns.ensure(tmp_path / "netns")
    with netns.opened(tmp_path / "netns") as namespace, netns.entered(namespace):
        loopback_up()
        listener = socket.create_server(("127.0.0.1", 0))
    with listener:
        listener.setblocking(False)
        yield listener
    netns.remove(tmp_path / "netns")


@pytest.mark.slow
@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_a_hook_reaches_the_nodes_localhost(server: socket.socket, tmp_path: Path, is_cancelled: bool) -> None:
    loop = asyncio.get_running_loop()
    handler = core.LifecycleHandler(httpGet={"host": "127.0.0.1", "port": {"intVal": server.getsockname()[1]}})
    async with asyncio.timeout(60), Http(tmp_path / "netns") as http:
        hook = asyncio.create_task(run_hook(handler, core.Container(), "id", "", None, http))  # type: ignore[arg-type]
        connection, _ = await loop.sock_accept(server)
        with connection:
            assert (await loop.sock_recv(connection, 4096)).startswith(b"GET / ")
            if is_cancelled:
                hook.cancel()
                assert await loop.sock_recv(connection, 4096) == b"", "the client has closed the connection"
            else:
                await loop.sock_sendall(connection, b"HTTP/1.1 503 Unavailable\r\nContent-Length: 0\r\n\r\n")
                await hook  # as in Kubernetes, the status does not matter
