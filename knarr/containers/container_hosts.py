"""Hostnames by which an ExternalName Service leads the cluster's HTTP server to a container of the engine.

A container's address may change whenever it starts, so the server asks the engine for the address when it connects.
"""

from hashlib import sha256
from pathlib import Path

from knarr.containers.kind.network import list_containers

SUFFIX = ".container.knarr.internal"
TIMEOUT_S = 4.0


def host_of(container_name: str) -> str:
    """Return the hostname of a container. It contains a hash, because not every container name is a DNS label."""
    return sha256(container_name.encode()).hexdigest()[:32] + SUFFIX


async def resolve_container(engine_socket: Path, host: str) -> str:
    """Return the current address of the container with this hostname. Raises OSError if it is not running."""
    for container in await list_containers(engine_socket, TIMEOUT_S):
        if any(host_of(name.removeprefix("/")) == host for name in container["Names"]):
            for network in (container["NetworkSettings"]["Networks"] or {}).values():
                if network["IPAddress"] and network["Gateway"]:  # an internal network has no gateway
                    return str(network["IPAddress"])
    raise OSError("the container is not running")
