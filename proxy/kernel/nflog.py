"""Parses the packets that the kernel's service table logs through NFLOG (``rules.py``).

This module is pure (it does no I/O).
"""

from dataclasses import dataclass, replace
from ipaddress import IPv4Address

from knarr.linux.conntrack import End
from knarr.linux.nft import TCP_ACK

ICMP, TCP = 1, 6
ICMP_HEADER_BYTES = 8


@dataclass(frozen=True)
class FirstConnection:
    """A report that a pod has accepted its first connection."""

    pod: IPv4Address


@dataclass(frozen=True)
class NoResponse:
    """A report that a pod did not respond to a client, or that its port is closed.

    ``protocol`` is the IP protocol number. ``server`` is the pod's address if ``is_translated`` is true, and the
    Service's address otherwise.
    """

    protocol: int
    client: End
    server: End
    is_translated: bool = False


def parse_packet(packet: bytes) -> FirstConnection | NoResponse | None:
    """Return the event that a logged packet indicates. The packet begins with its IP header."""
    if len(packet) < 20 or packet[0] >> 4 != 4:
        return None
    protocol = packet[9]
    source = IPv4Address(packet[12:16])
    content = packet[(packet[0] & 0xF) * 4 :]
    if protocol == ICMP:  # it contains the beginning of the packet that caused it
        original = parse_packet(content[ICMP_HEADER_BYTES:])
        return replace(original, is_translated=True) if isinstance(original, NoResponse) else None
    if len(content) < 8:
        return None
    if protocol == TCP and len(content) > 13 and content[13] & TCP_ACK:
        return FirstConnection(source)
    client, server = (source, int.from_bytes(content[:2])), (IPv4Address(packet[16:20]), int.from_bytes(content[2:4]))
    return NoResponse(protocol, client, server)
