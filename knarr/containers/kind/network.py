"""Finds the members of the Docker network ``kind``, which are containers and the nodes of named clusters.

A node is not a container, and its address is not in the network's subnet. The host routes between the two instead. So
that they can also resolve each other's names, each running cluster describes its nodes in a :class:`ClusterRecord`.
The engine finds these records through *pointers*, which are files in its directory that contain the path of a record.
A record disappears when its cluster stops, so a pointer that is left behind has no effect.
"""

import asyncio
import json
import logging
import os
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

lazy import aiohttp

from knarr.containers.kind import NETWORK
from knarr.storage.stored_records import from_stored

log = logging.getLogger(__name__)

RECORD = "run/kind-nodes.json"
"""The file that lists a running cluster's nodes, relative to the cluster's state directory."""
POINTER_SUFFIX = ".nodes"
VERSION = 1

Container = Mapping[str, Any]
"""An item of Docker's response to ``GET /containers/json``."""


@dataclass(frozen=True)
class ClusterRecord:
    """The nodes of one running cluster."""

    addresses: dict[str, str]
    """The IP address of each node, by the node's name."""
    is_routed: bool
    """Whether the host has routes to the nodes. It has none if the cluster runs without root."""
    docker_socket: str = ""
    """The socket of the Docker daemon that was in use when the cluster was created."""
    version: int = VERSION

    def render(self) -> str:
        """Return the text of the record's file."""
        return json.dumps(asdict(self)) + "\n"


def read_records(paths: Iterable[Path]) -> list[ClusterRecord]:
    """Read the records at ``paths``, and skip those that are missing, damaged or of a newer version."""
    records = []
    for path in paths:
        with suppress(OSError, ValueError, TypeError):
            records.append(from_stored(ClusterRecord, json.loads(path.read_bytes())))
    return [record for record in records if record.version <= VERSION]


def follow_pointers(directory: Path) -> list[ClusterRecord]:
    """Return the node lists of the running clusters that have registered in the engine's ``directory``."""
    paths = []
    for pointer in sorted(directory.glob(f"*{POINTER_SUFFIX}")):
        with suppress(OSError):  # the cluster is being deleted
            paths.append(Path(os.fsdecode(pointer.read_bytes())))
    return read_records(paths)


async def list_containers(docker_socket: Path, timeout_s: float) -> list[Container]:
    """Return the running containers of a Docker daemon, or an empty list if the daemon does not respond."""
    try:
        async with (
            asyncio.timeout(timeout_s),
            aiohttp.ClientSession(connector=aiohttp.UnixConnector(str(docker_socket))) as docker,
            docker.get("http://docker/containers/json", raise_for_status=True) as response,
        ):
            return list(await response.json())
    except (aiohttp.ClientError, OSError, ValueError) as err:
        log.debug("cannot list Docker's containers", extra={"socket": str(docker_socket), "cause": str(err)})
        return []


def address_in_network(container: Container) -> str:
    """Return a container's IPv4 address on the ``kind`` network, or "" if it is not connected."""
    networks = container.get("NetworkSettings", {}).get("Networks") or {}
    return str(networks.get(NETWORK, {}).get("IPAddress") or "")


def find_member(containers: Iterable[Container], name: str) -> Container | None:
    """Find the container on the ``kind`` network with the DNS name ``NAME`` or ``NAME.kind``."""
    wanted = {name.lower(), name.lower().removesuffix(f".{NETWORK}")}
    for container in filter(address_in_network, containers):
        if any(known.removeprefix("/").lower() in wanted for known in container["Names"]):
            return container
    return None
