"""The choice of the proxy's own ports, and the reports about ports that remain in conflict."""

import socket

import pytest

from knarr.proxy.forwarded import find_blocked
from knarr.proxy.userspace.conflicts import IN_USE, explain
from knarr.proxy.userspace.redirects import OWN_PORTS, Redirects, candidates


@pytest.mark.parametrize(("port", "first"), [(80, 64080), (8080, 64080), (53, 64053), (64080, 64081)])
def test_own_ports_resemble_the_service_port_but_never_equal_it(port: int, first: int) -> None:
    ports = list(candidates(port))
    assert ports[0] == first
    assert sorted(ports) == [own for own in OWN_PORTS if own != port]


def test_without_a_table_the_service_port_itself_is_used() -> None:
    assert Redirects().claim("owner", "10.96.0.7", 80) == 80


def test_a_conflict_names_the_holder_and_the_field_to_change() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        message = explain(("TCP", "0.0.0.0", server.getsockname()[1]), IN_USE)
    assert "(pid " in message and "another nodePort" in message
    assert explain(("TCP", "0.0.0.0", 1), "Too many open files") == "Too many open files"


def test_a_forwarded_port_is_blocked_only_if_no_port_of_the_host_leads_to_it() -> None:
    ports = [
        ("127.0.0.1:8080", "10.98.0.1:8080", IN_USE),
        ("127.98.0.1:8080", "10.98.0.1:8080", ""),
        ("127.98.0.2:20053/udp", "10.98.0.2:53/udp", IN_USE),
        ("127.0.0.1:20053/udp", "10.98.0.2:53/udp", IN_USE),
    ]
    blocked = find_blocked(dict(zip(("machine", "cluster", "problem"), port, strict=True)) for port in ports)
    assert list(blocked) == [("UDP", "10.98.0.2", 53)]
    assert blocked["UDP", "10.98.0.2", 53].startswith(f"{IN_USE} on the host, at 127.98.0.2:20053/udp")
