"""The address of a registry in a container, from an item of Docker's ``GET /containers/json``."""

import pytest

from knarr.cri_runtime.images.client.container_names import address_of, find_container

CONTAINER = {
    "Names": ["/registry"],
    "Ports": [
        {"IP": "::", "PrivatePort": 5000, "PublicPort": 5001, "Type": "tcp"},
        {"IP": "0.0.0.0", "PrivatePort": 5000, "PublicPort": 5001, "Type": "tcp"},
        {"IP": "0.0.0.0", "PrivatePort": 443, "PublicPort": 8443, "Type": "udp"},
        {"PrivatePort": 443, "Type": "tcp"},
    ],
    "NetworkSettings": {"Networks": {"bridge": {"IPAddress": "172.17.0.2"}, "kind": {"IPAddress": "172.18.0.2"}}},
}


@pytest.mark.parametrize(
    ("name", "port", "address"),
    [("registry", 5000, "127.0.0.1:5001"), ("registry", 443, "172.18.0.2:443"), ("reg", 5000, "")],
)
def test_a_published_port_precedes_the_address_in_the_network_kind(name, port, address):
    assert address_of([CONTAINER], name, port) == address


async def test_without_a_daemon_the_name_is_left_to_dns(tmp_path):
    assert await find_container(tmp_path / "docker.sock", "registry", 5000) == ""


def test_a_name_with_a_dot_matches_only_in_the_network_kind():
    member = {**CONTAINER, "Names": ["/Store.test"]}
    outsider = {**member, "NetworkSettings": {"Networks": {"bridge": {"IPAddress": "172.17.0.2"}}}}
    assert address_of([member], "store.test", 5000) == "127.0.0.1:5001"
    assert address_of([member], "store.test.kind", 443) == "172.18.0.2:443"
    assert address_of([outsider], "store.test", 5000) == ""
