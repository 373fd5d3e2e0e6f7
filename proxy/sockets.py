"""Socket options and helpers that all parts of the proxy use."""

import socket
from contextlib import suppress
from ipaddress import IPv4Network, IPv6Network, ip_address
from typing import Any

from knarr.linux.firewall.marks import MARK

# linux/in.h; the socket module of Python 3.11 has no names for them.
IP_PKTINFO = 8
IP_FREEBIND = 15

KEEPALIVE_IDLE_S = 60
"""How long a peer may be silent before the kernel probes it, seconds. A deleted pod does not close its connections."""

Networks = tuple[IPv4Network | IPv6Network, ...]


def admits(sources: Networks, client: str) -> bool:
    """Whether the address ``client`` may use a listener that is open to the networks ``sources``; empty: to all."""
    return not sources or any(ip_address(client) in network for network in sources)


def family_of(address: str) -> socket.AddressFamily:
    """AF_INET6 for an address with a colon in it."""
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def mark_for_firewall(sock: Any) -> None:
    """Let packets for this listening socket pass the firewalls of other programs, see ``firewall.py``."""
    with suppress(PermissionError):  # without the permission to change firewalls
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, MARK)


def keep_alive(sock: socket.socket) -> None:
    """Enable TCP keepalive, which finds peers that have vanished."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE_IDLE_S)


def is_host_local(host: str) -> bool:
    """Whether ``host`` is a loopback, link-local or unspecified address. Servers on such addresses trust local clients,
    so a service must not forward other clients to them."""
    try:
        address = ip_address(host)
    except ValueError:
        return False
    address = getattr(address, "ipv4_mapped", None) or address
    return address.is_loopback or address.is_link_local or address.is_unspecified
