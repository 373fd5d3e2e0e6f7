"""Find the local user who opened a loopback connection, using the kernel's socket table."""

import socket
import struct
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from ipaddress import IPv6Address
from itertools import chain
from pathlib import Path
from typing import TextIO

from knarr.linux.constants import SO_ORIGINAL_DST, SOL_IP

TABLES = Path("/proc/self/net/tcp"), Path("/proc/self/net/tcp6")
"""The kernel's lists of TCP sockets. The second includes IPv6 sockets with IPv4 connections, which Java uses."""
MAPPED = "::ffff:"
"""The prefix with which an IPv6 socket reports an IPv4 address."""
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


@contextmanager
def open_tables() -> Iterator[list[TextIO]]:
    """Open the kernel's lists of TCP sockets. A kernel without IPv6 has only one."""
    with ExitStack() as stack:
        yield [stack.enter_context(table.open()) for table in TABLES if table.exists()]


def owner_of(client: tuple[str, int], server: tuple[str, int]) -> int | None:
    """Return the user ID that owns the client's socket, or None if it is unknown. See :func:`find_owner`."""
    with open_tables() as tables:
        return find_owner(chain(*tables), client, server)


def find_owner(lines: Iterable[str], client: tuple[str, int], server: tuple[str, int]) -> int | None:
    """Find the user ID that owns the client's socket in the lines of ``TABLES``.

    Return None if the client is remote, or if its connection may be relayed for another user. That includes connections
    from ``::1``, because IPv6 has no second loopback address with which a relay could mark them.

    Closed sockets, which have no inode, are ignored because the kernel may report root as their owner.
    """
    source = client[0].removeprefix(MAPPED)
    if ":" in source or source in (OTHER_USER_ADDRESS, BYPASS_ADDRESS):
        return None
    local = _spellings(source, client[1])
    remote = _spellings(server[0].removeprefix(MAPPED), server[1])
    for fields in map(str.split, lines):
        if fields[1] in local and fields[2] in remote and fields[9] != "0":
            return int(fields[7])
    return None


def _spellings(host: str, port: int) -> tuple[str, str]:
    """Format an IPv4 address as /proc/net/tcp and /proc/net/tcp6 show it, in 32-bit words of host byte order."""
    words = struct.unpack("=4I", IPv6Address(MAPPED + host).packed)
    digits = "".join(f"{word:08X}" for word in words)
    return f"{digits[-8:]}:{port:04X}", f"{digits}:{port:04X}"
