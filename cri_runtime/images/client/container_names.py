"""Finds a registry that runs in a Docker container by the container's name, as the nodes of kind do."""

from collections.abc import Sequence
from pathlib import Path

from knarr.containers.kind.network import Container, address_in_network, find_member, list_containers
from knarr.network.host_names import is_ip

TIMEOUT_S = 30.0
"""How long to wait for the Docker daemon, which may have to start first."""
DOTTED_TIMEOUT_S = 5.0
"""The timeout for looking up a dotted host name among the Docker containers.

It is short because most such names are public registries, and a hung Docker daemon must not block pulls from them.
"""


async def find_container(docker_socket: Path, name: str, port: int) -> str:
    """Return the address at which this host reaches a container's port, or "" if no container has this name."""
    if name == "localhost" or is_ip(name):
        return ""
    containers = await list_containers(docker_socket, DOTTED_TIMEOUT_S if "." in name else TIMEOUT_S)
    return address_of(containers, name, port)


def address_of(containers: Sequence[Container], name: str, port: int) -> str:
    """Return the ``host:port`` at which the named container's port is reachable, or an empty string.

    A published port is preferred, because the host cannot reach the networks of a rootless daemon. A name with a dot
    could be a public registry, so it only matches containers in the ``kind`` network.
    """
    container = find_member(containers, name) or {}
    if not container and "." not in name:
        container = next((entry for entry in containers if f"/{name}" in entry["Names"]), {})
    for mapping in container.get("Ports") or ():
        address = mapping.get("IP", "")
        if (mapping["PrivatePort"], mapping["Type"]) == (port, "tcp") and "." in address:
            return f"{'127.0.0.1' if address == '0.0.0.0' else address}:{mapping['PublicPort']}"
    address = address_in_network(container)
    return f"{address}:{port}" if address else ""
