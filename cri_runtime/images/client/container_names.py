"""Finds a registry that runs in a Docker container by the container's name, as the nodes of kind do."""

import asyncio
import logging
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

log = logging.getLogger(__name__)

NETWORK = "kind"
TIMEOUT_S = 30.0
"""The daemon may have to start first."""


async def find_container(docker_socket: Path, name: str, port: int) -> str:
    """The address at which this host reaches a port of the container; empty if the daemon has none with this name."""
    import aiohttp

    try:
        async with (
            asyncio.timeout(TIMEOUT_S),
            aiohttp.ClientSession(connector=aiohttp.UnixConnector(str(docker_socket))) as docker,
            docker.get("http://docker/containers/json", raise_for_status=True) as response,
        ):
            return address_of(await response.json(), name, port)
    except (aiohttp.ClientError, OSError, ValueError) as err:
        log.info("cannot list Docker's containers", extra={"socket": str(docker_socket), "cause": str(err)})
        return ""


def address_of(containers: Sequence[Mapping[str, Any]], name: str, port: int) -> str:
    """A published port is preferred, because the host cannot reach the networks of a rootless daemon. Pure."""
    container = next((entry for entry in containers if f"/{name}" in entry["Names"]), {})
    for mapping in container.get("Ports") or ():
        address = mapping.get("IP", "")
        if (mapping["PrivatePort"], mapping["Type"]) == (port, "tcp") and "." in address:
            return f"{'127.0.0.1' if address == '0.0.0.0' else address}:{mapping['PublicPort']}"
    networks = container.get("NetworkSettings", {}).get("Networks") or {}
    address = networks.get(NETWORK, {}).get("IPAddress")
    return f"{address}:{port}" if address else ""
