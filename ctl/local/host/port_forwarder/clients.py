"""Identifies the local user who connects to a rootless cluster's port on localhost, and decides how to treat them.

The user is looked up with sock_diag(7), which, unlike /proc/net/tcp, stays fast on a host with many connections.
"""

import os
import socket
import struct
from typing import NamedTuple

from knarr.cri_runtime.network.relay import Endpoint
from knarr.ctl.local.host.port_forwarder.sockets import MISSING, NETLINK_SOCK_DIAG, SOCK_DIAG_BY_FAMILY
from knarr.linux.host_access import is_localhost_exported
from knarr.linux.netlink import Netlink, Request
from knarr.linux.socket_owner import GUEST_ADDRESS, OTHER_USER_ADDRESS

ALL_STATES = 0xFFFFFFFF
NO_COOKIE = b"\xff" * 8


def mark_for(user: int | None, owner: int, has_relay: bool) -> str:
    """Return the source address that tells servers in the cluster what kind of local user has connected.

    The result is "" for the cluster's ``owner``, ``GUEST_ADDRESS`` for root, and ``OTHER_USER_ADDRESS`` for any other
    or unknown (None) user. Root does not get the owner's permissions, because a proxy that runs as root may relay
    connections from anyone.

    The exception is Lima and WSL, where ``has_relay`` is true. There, a root process relays the connections from the
    owner's macOS or Windows programs, so root is treated as the owner.
    """
    if user == owner or (has_relay and user == 0):
        return ""
    return GUEST_ADDRESS if user == 0 else OTHER_USER_ADDRESS


class _Socket(NamedTuple):
    user: int
    inode: int
    """The socket's inode number, or 0 if the socket is closed. A closed socket's ``user`` may wrongly be root."""


class LocalClients:
    """Looks up which user owns a TCP connection on the host.

    Create this object before entering the cluster's user namespace, because the kernel reports user IDs as they appear
    in the namespace that opened the netlink socket. Inside the cluster's namespace, the host's root could not be
    distinguished from other users.
    """

    def __init__(self) -> None:
        self._kernel = Netlink(NETLINK_SOCK_DIAG)
        self._owner = os.geteuid()
        self._has_relay = is_localhost_exported()

    def mark(self, client: Endpoint, server: Endpoint) -> str:
        """Return the source address that :func:`mark_for` chooses for an IPv4 connection's user. Raises OSError."""
        found = self._find(client, server)
        if found is None and self._has_relay and self._find(server, client):
            return GUEST_ADDRESS  # WSL's mirrored networking delivers connections from Windows without a relay
        return mark_for(found.user if found and found.inode else None, self._owner, self._has_relay)

    def _find(self, local: Endpoint, remote: Endpoint) -> _Socket | None:
        """Return the TCP socket with these two ends. This also finds IPv6 sockets with an IPv4 connection."""
        ports = struct.pack("!HH", local[1], remote[1])
        addresses = struct.pack("16s16s4x", socket.inet_aton(local[0]), socket.inet_aton(remote[0]))
        body = struct.pack("=BBxxI", socket.AF_INET, socket.IPPROTO_TCP, ALL_STATES) + ports + addresses + NO_COOKIE
        for message in self._kernel.request(Request(SOCK_DIAG_BY_FAMILY, 0, body, "look up a socket", MISSING)):
            # Compare the ports, because the kernel may return a listening socket if the connection does not exist.
            if message.payload[4:8] == ports:
                return _Socket(*struct.unpack_from("=II", message.payload, 64))
        return None
