"""Waiting for a starting component to report that it is healthy."""

import asyncio
import socket
import tempfile
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from grpc_health.v1.health_pb2 import HealthCheckResponse
from support.waiting import until_async

from knarr.concurrency.tasks import background, race
from knarr.control.api import errors
from knarr.control.client import informer
from knarr.ctl.local.host import converge, health
from knarr.ctl.local.state.components import Component, Probe
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.protos.k8s.core_v1_pb2 import Service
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


@pytest.mark.parametrize("error", [errors.Forbidden, errors.Unauthorized])
async def test_the_wait_ends_with_the_reason_if_the_api_server_keeps_refusing_a_component(
    socket_path: Path, monkeypatch: pytest.MonkeyPatch, error: type[errors.ApiError]
) -> None:
    monkeypatch.setattr(health, "REFUSAL_POLL_S", 0)
    component = Component("proxy", [], f"unix://{socket_path}", Probe.GRPC)
    layout = Layout(socket_path.parent)
    services = informer.Informer(SimpleNamespace(list=AsyncMock(side_effect=error("no rôle"))), Service)
    async with asyncio.timeout(30), running(new_server(), [component.address]) as status, background(services.run()):
        await status.set("", HealthCheckResponse.NOT_SERVING)
        status.refusal = informer.current_refusal
        with pytest.raises(LocalClusterError, match="the API server refuses proxy: no rôle"):
            await converge._wait_healthy(component, layout, layout.log("proxy"), 0)
    assert informer.current_refusal() == ""


async def test_a_refusal_that_passes_does_not_end_the_wait(socket_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(health, "REFUSAL_POLL_S", 0)
    component = Component("proxy", [], f"unix://{socket_path}", Probe.GRPC)
    reasons = ["", *["no"] * (health.REFUSALS_MAX - 1)] * 2
    async with running(new_server(), [component.address]) as status:
        status.refusal = lambda: reasons.pop() if reasons else ""
        watching = health.fail_if_refused(component, Layout(socket_path.parent))
        await race(watching, until_async(lambda: not reasons, "all checks"))
