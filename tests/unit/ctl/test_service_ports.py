"""The ports that the port forwarder opens for cluster IPs on request."""

import socket
from pathlib import Path

import pytest

from knarr.network import service_ports
from knarr.network.forwarded_ports import ANY, LOCALHOST, Port
from knarr.network.service_ports import DIRECTORY, ServicePorts, request, requested, withdraw

WEB = Port(socket.IPPROTO_TCP, "10.96.0.7", 80)
DB = Port(socket.IPPROTO_TCP, "10.96.0.8", 5432)


def test_only_requested_ports_that_the_cluster_serves_are_opened(tmp_path: Path) -> None:
    ports = ServicePorts(tmp_path)
    assert not ports.plan({WEB, DB}, ())
    request(tmp_path, WEB)
    plan = ports.plan({WEB, DB}, ())
    assert [(host.address, target) for host, target in plan.items()] == [(LOCALHOST, WEB)]
    assert not ports.plan({DB}, ())
    assert ports.plan({WEB, DB}, ()) == plan
    withdraw(tmp_path, WEB)
    assert not ports.plan({WEB, DB}, ())


def test_a_port_survives_another_request_and_a_restart(tmp_path: Path) -> None:
    request(tmp_path, WEB)
    plan = ServicePorts(tmp_path).plan({WEB}, ())
    request(tmp_path, WEB)
    assert ServicePorts(tmp_path).plan({WEB}, ()) == plan


@pytest.mark.parametrize(("content", "address"), [("8080", LOCALHOST), ("8080", ANY), ("text", ANY), ("99999", ANY)])
def test_a_taken_or_invalid_port_is_replaced(tmp_path: Path, content: str, address: str) -> None:
    request(tmp_path, WEB)
    (file := tmp_path / DIRECTORY / str(WEB)).write_text(content)
    (host,) = ServicePorts(tmp_path).plan({WEB}, {Port(socket.IPPROTO_TCP, address, 8080)})
    assert file.read_text() == str(host.number) != content


def test_the_requests_are_bounded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service_ports, "REQUESTS_MAX", 1)
    assert [request(tmp_path, port) for port in (WEB, DB, WEB)] == [True, False, True]
    assert requested(tmp_path) == [WEB]
