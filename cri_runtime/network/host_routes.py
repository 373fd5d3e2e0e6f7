"""Lists the routes that a Docker network must not overlap.

A rootless engine cannot see the host's routes, because it runs in the cluster's network namespace. It asks the port
forwarder, which runs in the host's namespace.
"""

import asyncio
import json
import logging
import socket
from contextlib import suppress
from functools import lru_cache
from ipaddress import IPv4Network, IPv6Network, ip_network

from knarr.cri_runtime.linux import links
from knarr.linux import host_access
from knarr.linux.netlink import Netlink
from knarr.streams.transport import send

log = logging.getLogger(__name__)

ADDRESS = "\0knarr-host-routes"
"""The forwarder's abstract Unix socket, which exists only in the cluster's network namespace."""
TIMEOUT_S = 5.0
SHORTEST_PREFIX = 8
"""Routes with a shorter prefix count as default routes, because a VPN may split the default route into two /1s."""
_parse = lru_cache(4096)(links.parse_route)
"""Each Docker network adds three routes, which are read again for every new network."""


def read() -> list[links.Route]:
    """Return the routes in all tables of this thread's network namespace, except for default routes. Raises OSError."""
    with Netlink() as kernel:
        routes = filter(None, (_parse(message.payload) for message in kernel.request(links.dump_routes())))
    return [route for route in routes if route.is_connected or route.destination.prefixlen >= SHORTEST_PREFIX]


async def respond(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Send the destinations of the host's routes to a client of the forwarder's socket."""
    with suppress(ConnectionError):
        await send(writer, json.dumps([str(route.destination) for route in read()]).encode())


async def ask_forwarder() -> list[IPv4Network | IPv6Network]:
    """Return the destinations of the host's routes. The list is empty with root, or if the forwarder is down."""
    if not host_access.is_forwarded():
        return []
    try:
        response = await asyncio.to_thread(_receive)
        return [ip_network(destination) for destination in json.loads(response)]
    except (OSError, ValueError) as err:
        log.warning("cannot get the host's routes from the port forwarder", extra={"cause": repr(err)})
        return []


def _receive() -> bytes:
    """Read the forwarder's response with a blocking socket, because uvloop cannot connect to an abstract address."""
    with socket.socket(socket.AF_UNIX) as connection, connection.makefile("rb") as response:
        connection.settimeout(TIMEOUT_S)
        connection.connect(ADDRESS)
        return response.read()
