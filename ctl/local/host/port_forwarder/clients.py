"""Decides how to treat each of the host's users when they connect to a rootless cluster's port on localhost.

Source: sock_diag(7). Unlike reading /proc/net/tcp, its lookups do not slow down as the host gets more connections.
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
    """Return the source address that marks a connection from ``user``, or "" if it counts as the owner's.

    ``user`` is None if it is unknown. ``has_relay`` is true under Lima and WSL, where root relays the connections of
    the owner's Mac or Windows programs. Elsewhere, root is only a guest, because a proxy that runs as root may relay
    connections from anyone.
    """
    if user == owner or (has_relay and user == 0):
        return ""
    return GUEST_ADDRESS if user == 0 else OTHER_USER_ADDRESS


class _Socket(NamedTuple):
    user: int
    inode: int
    """This is 0 once the socket's program has closed it. The kernel may then report root as its user."""


class LocalClients:
    """Looks up the users of the host's TCP connections.

    Create this object before entering the cluster's user namespace. The kernel translates user IDs for the namespace
    that opened the netlink socket. In the cluster's namespace, the host's root would look like any other user.
    """

    def __init__(self) -> None:
        self._kernel = Netlink(NETLINK_SOCK_DIAG)
        self._owner = os.geteuid()
        self._has_relay = is_localhost_exported()

    def mark(self, client: Endpoint, server: Endpoint) -> str:
        """Return the result of :func:`mark_for` for an IPv4 connection. Raises OSError."""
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
            if message.payload[4:8] == ports:  # otherwise the kernel has fallen back to a listener on the local port
                return _Socket(*struct.unpack_from("=II", message.payload, 64))
        return None
