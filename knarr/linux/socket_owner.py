"""Find the local user who opened a loopback connection, using the kernel's socket table."""

import socket
import struct
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from knarr.linux.constants import SO_ORIGINAL_DST, SOL_IP

TABLE = Path("/proc/self/net/tcp")
OTHER_USER_ADDRESS = "127.255.255.254"
"""The source address that marks connections from other local users to a rootless cluster.

Their sockets are not visible in the cluster's network namespace.
"""
BYPASS_ADDRESS = "127.255.255.253"
"""The source address for connections that must bypass knarr's redirects of host ports.

It is used to relay a connection to another program that has bound a port which knarr was serving. The user behind such
a connection is unknown.
"""


def original_destination(connection: socket.socket) -> tuple[str, int]:
    """Return the address to which the client of an accepted connection has connected, before any redirect."""
    with suppress(OSError):  # the kernel does not track the connection, or it does not use IPv4
        address = connection.getsockopt(SOL_IP, SO_ORIGINAL_DST, 16)
        return socket.inet_ntoa(address[4:8]), int.from_bytes(address[2:4])
    host, port = connection.getsockname()[:2]
    return host, port


def owner_of(client: tuple[str, int], server: tuple[str, int]) -> int | None:
    """Return the user ID that owns the client's socket, or None if the client is remote or does not use IPv4."""
    if ":" in client[0] or client[0] in (OTHER_USER_ADDRESS, BYPASS_ADDRESS):
        return None
    with TABLE.open() as lines:
        return find_owner(lines, client, server)


def find_owner(lines: Iterable[str], client: tuple[str, int], server: tuple[str, int]) -> int | None:
    """Find the user ID that owns the client's socket in the lines of /proc/net/tcp.

    Closed sockets, which have no inode, are ignored because the kernel may report root as their owner.
    """
    expected = [_format_address(client), _format_address(server)]
    for line in lines:
        fields = line.split()
        if fields[1:3] == expected and fields[9] != "0":
            return int(fields[7])
    return None


def _format_address(address: tuple[str, int]) -> str:
    """Format an IPv4 address as the kernel does, in host byte order."""
    host, port = address
    (number,) = struct.unpack("=I", socket.inet_aton(host))
    return f"{number:08X}:{port:04X}"
