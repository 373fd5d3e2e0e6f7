"""Find the local user who opened a loopback connection, using the kernel's socket table."""

import os
import socket
import struct
from collections.abc import Iterable, Iterator
from contextlib import suppress
from ipaddress import IPv6Address
from pathlib import Path

from knarr.linux.constants import SO_ORIGINAL_DST, SOL_IP
from knarr.linux.host_access import is_forwarded, is_localhost_exported

TABLES = Path("/proc/self/net/tcp"), Path("/proc/self/net/tcp6")
"""The kernel's lists of TCP sockets. The second includes IPv6 sockets with IPv4 connections, which Java uses."""
MAPPED = "::ffff:"
"""The prefix with which an IPv6 socket reports an IPv4 address."""
OTHER_USER_ADDRESS = "127.255.255.254"
"""The source address that marks connections from other local users to a rootless cluster.

Their sockets are not visible in the cluster's network namespace.
"""
GUEST_ADDRESS = "127.255.255.252"
"""The source address of connections from clients that may use a rootless cluster, although they do not own it.

These clients are the host's root user, and Windows programs under WSL. The port forwarder relays their connections into
the cluster from this address.
"""
BYPASS_ADDRESS = "127.255.255.253"
"""The source address for connections that must bypass knarr's redirects of host ports.

It is used to relay a connection to another program that has bound a port which knarr was serving. The user behind such
a connection is unknown.
"""
DOCKER_GROUP = "docker"
"""The group whose members may use root's Docker socket, and pull from root's registry."""


def original_destination(connection: socket.socket) -> tuple[str, int]:
    """Return the address to which the client of an accepted connection has connected, before any redirect."""
    with suppress(OSError):  # the kernel does not track the connection, or it does not use IPv4
        address = connection.getsockopt(SOL_IP, SO_ORIGINAL_DST, 16)
        return socket.inet_ntoa(address[4:8]), int.from_bytes(address[2:4])
    host, port = connection.getsockname()[:2]
    return host, port


def is_other_account(client: tuple[str, int], server: tuple[str, int]) -> bool:
    """Return whether a server that runs without root must refuse a TCP connection, because another user opened it.

    Only connections to an IPv4 loopback address are checked, because a server on any other address is meant to be
    shared. The result is always false for a server that runs as the host's root, and on systems other than Linux.
    """
    if not os.geteuid():  # in a rootless cluster, the port forwarder has already looked up the user
        return client[0] == OTHER_USER_ADDRESS and is_forwarded()
    if not server[0].startswith("127.") or not TABLES[0].exists():
        return False
    if (user := owner_of(client, server)) is not None:
        return user not in (0, os.geteuid())
    return not is_from_outside(client, server)


def is_from_outside(client: tuple[str, int], server: tuple[str, int]) -> bool:
    """Return whether a loopback connection comes from Windows, under WSL's mirrored networking.

    For such a connection, the kernel lists the server's socket but not the client's.
    """
    return is_localhost_exported() and not _is_listed(client, server) and _is_listed(server, client)


def _read_tables() -> Iterator[str]:
    """Yield the lines of the kernel's TCP socket tables. The IPv6 table is skipped if it does not exist."""
    for table in filter(Path.exists, TABLES):
        with table.open() as lines:
            yield from lines


def _is_listed(local: tuple[str, int], remote: tuple[str, int]) -> bool:
    return any(_matching(_read_tables(), local, remote))


def owner_of(client: tuple[str, int], server: tuple[str, int]) -> int | None:
    """Return the user ID that owns the client's socket, or None if it is unknown. See :func:`find_owner`."""
    return find_owner(_read_tables(), client, server)


def find_owner(lines: Iterable[str], client: tuple[str, int], server: tuple[str, int]) -> int | None:
    """Find the user ID that owns the client's socket in the lines of ``TABLES``.

    Return None if the client is remote, or if its connection may be relayed for another user. That includes connections
    from ``::1``, because IPv6 has no second loopback address with which a relay could mark them.

    Closed sockets, which have no inode, are ignored because the kernel may report root as their owner.
    """
    source = client[0].removeprefix(MAPPED)
    if ":" in source or source in (OTHER_USER_ADDRESS, GUEST_ADDRESS, BYPASS_ADDRESS):
        return None
    return next((int(fields[7]) for fields in _matching(lines, client, server) if fields[9] != "0"), None)


def _matching(lines: Iterable[str], local: tuple[str, int], remote: tuple[str, int]) -> Iterator[list[str]]:
    """Yield the fields of each socket table line that has the given local and remote address."""
    near = _spellings(local[0].removeprefix(MAPPED), local[1])
    far = _spellings(remote[0].removeprefix(MAPPED), remote[1])
    return (fields for fields in map(str.split, lines) if fields[1] in near and fields[2] in far)


def _spellings(host: str, port: int) -> tuple[str, str]:
    """Format an IPv4 address as /proc/net/tcp and /proc/net/tcp6 show it, in 32-bit words of host byte order."""
    words = struct.unpack("=4I", IPv6Address(MAPPED + host).packed)
    digits = "".join(f"{word:08X}" for word in words)
    return f"{digits[-8:]}:{port:04X}", f"{digits}:{port:04X}"
