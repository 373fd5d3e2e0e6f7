"""Waiting for a starting component to report that it is healthy."""

import asyncio
import socket
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from knarr.ctl.local.host import health
from knarr.ctl.local.state.components import Component, Probe
from knarr.ctl.local.state.layout import Layout
from knarr.rpc.serving import new_server, running

pytestmark = pytest.mark.slow


@pytest.fixture
def socket_path() -> Iterator[Path]:
    with tempfile.TemporaryDirectory() as directory:  # tmp_path may be too long for a socket
        yield Path(directory, "a.sock")


@pytest.mark.parametrize("listen_wait_s", [0.0, 600.0], ids=["slow start", "fast start"])
@pytest.mark.parametrize("is_stale", [False, True], ids=["no socket", "stale socket"])
async def test_a_component_is_healthy_only_once_it_serves(
    socket_path: Path, monkeypatch: pytest.MonkeyPatch, listen_wait_s: float, is_stale: bool
) -> None:
    monkeypatch.setattr(health, "LISTEN_WAIT_S", listen_wait_s)
    if is_stale:
        with socket.socket(socket.AF_UNIX) as stale:
            stale.bind(str(socket_path))
    component = Component("a", [], f"unix://{socket_path}", Probe.GRPC)
    healthy = asyncio.create_task(health.wait_until_healthy(component, Layout(socket_path.parent)))
    done, _ = await asyncio.wait([healthy], timeout=0.05)
    assert not done
    async with running(new_server(), [component.address]):
        await healthy
