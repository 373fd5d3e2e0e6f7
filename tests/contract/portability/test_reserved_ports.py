"""A test cluster's ports stay free until its servers listen, even where a bound socket cannot reserve them."""

import socket

import pytest

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.testkit import ports
from knarr.installation import portable

pytestmark = pytest.mark.quick

HOST = "127.0.0.1"
FIRST_EPHEMERAL_PORT = 32768
"""This is Linux's default, and that of macOS is higher."""


@pytest.fixture(autouse=True)
def macos(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(portable, "CAN_RESERVE_PORTS", False)


def test_a_connection_cannot_take_the_port_by_chance() -> None:
    with ports.reserve_port(HOST) as reservation:
        assert reservation.getsockname()[1] < FIRST_EPHEMERAL_PORT


def test_a_port_is_skipped_while_it_is_reserved_or_has_a_server(monkeypatch: pytest.MonkeyPatch) -> None:
    with ports.reserve_port(HOST) as reservation, socket.socket() as server:
        port = reservation.getsockname()[1]
        monkeypatch.setattr(ports, "NON_EPHEMERAL_PORTS", [port])
        with pytest.raises(CtlError, match="are in use"):
            ports.reserve_port(HOST)
        server.bind((HOST, port))
        server.listen()
        reservation.close()
        with pytest.raises(CtlError, match="are in use"):
            ports.reserve_port(HOST)
