"""Waiting for a starting component to report that it is healthy."""

import asyncio
import socket
import tempfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from grpc_health.v1.health_pb2 import HealthCheckResponse
from support.reservations import free_port
from support.waiting import until_async

from knarr.concurrency.tasks import background, race
from knarr.control.api import errors
from knarr.control.client import informer
from knarr.ctl.local.host import converge, health
from knarr.ctl.local.state import pki
from knarr.ctl.local.state.components import Component, Probe
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.settings import Settings
from knarr.protos.k8s.core_v1_pb2 import Service
from knarr.rpc.serving import TLS, new_server, running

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


@pytest.fixture
def layouts(tmp_path: Path) -> tuple[Layout, Layout]:
    """The files of two clusters with different CAs."""
    pair = Layout(tmp_path / "ours"), Layout(tmp_path / "other")
    for layout in pair:
        pki.ensure_pki(layout.pki, Settings(node_name="node", node_ip="127.0.0.1"))
    return pair


def client_of(server: str, tls: TLS, socket_path: Path) -> Component:
    files = [f"--client-certificate={tls.cert}", f"--client-key={tls.key}", f"--certificate-authority={tls.ca}"]
    return Component("proxy", [f"--server={server}", *files], f"unix://{socket_path}", Probe.GRPC)


@pytest.mark.parametrize("case", ["client's certificate", "server's certificate", "ctl's certificate"])
async def test_the_wait_ends_with_the_reason_if_a_certificate_is_rejected_in_the_handshake(
    layouts: tuple[Layout, Layout], socket_path: Path, monkeypatch: pytest.MonkeyPatch, case: str
) -> None:
    monkeypatch.setattr(health, "REFUSAL_POLL_S", 0)
    ours, other = layouts
    address = f"127.0.0.1:{free_port()}"
    served = ours.tls("apiserver")
    if case == "client's certificate":
        component = client_of(address, replace(other.tls("proxy"), ca=served.ca), socket_path)
        cause = "proxy cannot connect to the API server .* rejected the client certificate"
    elif case == "server's certificate":
        component = client_of(address, other.tls("proxy"), socket_path)
        cause = "proxy cannot connect to the API server .* the server's certificate is not trusted"
    else:
        served = replace(served, ca=other.tls("apiserver").ca)
        component = Component("apiserver", [], address, Probe.GRPC_TLS)
        cause = "ctl cannot connect to apiserver .* rejected the client certificate"
    async with asyncio.timeout(30), running(new_server(), [address], served):
        with pytest.raises(LocalClusterError, match=f"(?s){cause}.*'ctl up'"):
            await converge._wait_healthy(component, ours, ours.log(component.name), 0)


async def test_no_certificate_is_blamed_if_the_server_accepts_it_or_is_down(
    layouts: tuple[Layout, Layout], socket_path: Path
) -> None:
    ours, _ = layouts
    address = f"127.0.0.1:{free_port()}"
    component = client_of(address, ours.tls("proxy"), socket_path)
    assert await health._certificate_problem(component, ours) == ""
    async with running(new_server(), [address], ours.tls("apiserver")):
        assert await health._certificate_problem(component, ours) == ""
