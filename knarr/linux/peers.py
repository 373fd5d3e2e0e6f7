"""Which user of this machine has opened a connection over loopback, from the kernel's table of sockets."""

import socket
import struct
from collections.abc import Iterable
from pathlib import Path

TABLE = Path("/proc/self/net/tcp")
STRANGER = "127.255.255.254"
"""The address from which other users of the machine reach a cluster without root. Its table lacks their sockets."""


def owner_of(client: tuple[str, int], server: tuple[str, int]) -> int | None:
    """The user's number. None if the client's end of the connection is not on this machine, or not of IPv4."""
    if ":" in client[0] or client[0] == STRANGER:
        return None
    with TABLE.open() as lines:
        return find_owner(lines, client, server)


def find_owner(lines: Iterable[str], client: tuple[str, int], server: tuple[str, int]) -> int | None:
    """The same in the lines of the table (pure). The columns are ``number: local remote state ... uid timeout inode``.

    A socket that its process has closed has no inode any more, and the kernel may show it as root's.
    """
    wanted = [_written(client), _written(server)]
    for line in lines:
        fields = line.split()
        if fields[1:3] == wanted and fields[9] != "0":
            return int(fields[7])
    return None


def _written(address: tuple[str, int]) -> str:
    """An IPv4 address as the kernel writes it: the number in this machine's byte order."""
    host, port = address
    (number,) = struct.unpack("=I", socket.inet_aton(host))
    return f"{number:08X}:{port:04X}"
