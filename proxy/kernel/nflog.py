"""Parses the packets that the kernel's service table logs through NFLOG (``rules.py``).

This module is pure (it does no I/O).
"""

from dataclasses import dataclass, replace
from ipaddress import IPv4Address

from knarr.linux.conntrack import End
from knarr.linux.nft import TCP_ACK, TCP_RST

ICMP, TCP = 1, 6
ICMP_HEADER_BYTES = 8


@dataclass(frozen=True)
class Accepted:
    """A report that a TCP connection was accepted.

    ``server`` is a pod's address for the pod's first connection, and a Service's address for a successful retry.
    """

    server: End


@dataclass(frozen=True)
class Refused:
    """A report that a TCP connection to the Service address ``server`` was refused, and will not be retried."""

    client: IPv4Address
    server: End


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


def parse_packet(packet: bytes) -> Accepted | Refused | NoResponse | None:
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
    sender = (source, int.from_bytes(content[:2]))
    receiver = (IPv4Address(packet[16:20]), int.from_bytes(content[2:4]))
    flags = content[13] if protocol == TCP and len(content) > 13 else 0
    if flags & TCP_RST:
        return Refused(receiver[0], sender)
    return Accepted(sender) if flags & TCP_ACK else NoResponse(protocol, sender, receiver)
