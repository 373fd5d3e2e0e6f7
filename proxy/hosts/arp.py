"""Announces Service addresses on the LAN, and responds to ARP requests for them (RFC 826, RFC 5227).

Normally the kernel responds for every local address. If the ``arp_ignore`` sysctl is set, the kernel ignores requests
for Service addresses, so this module responds instead.
"""

import asyncio
import logging
import socket
import struct
from collections.abc import Callable, Iterable
from contextlib import suppress
from ipaddress import IPv4Network, ip_address

from knarr.linux import procfs
from knarr.linux.constants import AF_PACKET, PACKET_BROADCAST, PACKET_HOST
from knarr.linux.firewall.kernel import DEVICES

log = logging.getLogger(__name__)

BROADCAST = b"\xff" * 6
ETH_P_ARP, ETH_P_IP, ETHERNET, REQUEST, REPLY = 0x0806, 0x0800, 1, 1, 2
PACKET = struct.Struct("!HHBBH6s4s6s4s")
"""The layout of an ARP packet: address types and lengths, operation, sender MAC and IP, target MAC and IP."""


def devices_of(address: str) -> list[str]:
    """The devices whose directly connected network contains the address."""
    return [
        route.device
        for route in procfs.routes()
        if route.is_connected and ip_address(address) in IPv4Network((route.destination, route.prefix_length))
    ]


def announce(address: str) -> None:
    """Send a gratuitous ARP, so that the hosts on the link update their caches.

    Some systems honor only requests, others only replies.
    """
    for device in devices_of(address):
        for operation in (REQUEST, REPLY):
            _send(device, operation, address)


def claim(device: str, addresses: Iterable[str]) -> None:
    """Broadcast gratuitous ARP replies that map each of ``addresses`` to ``device``'s MAC address. Raises OSError."""
    with socket.socket(AF_PACKET, socket.SOCK_DGRAM) as link:
        link.bind((device, 0))
        for address in addresses:
            sender = link.getsockname()[4], socket.inet_aton(address)
            packet = PACKET.pack(ETHERNET, ETH_P_IP, 6, 4, REPLY, *sender, *sender)
            link.sendto(packet, (device, ETH_P_ARP, 0, 0, BROADCAST))


async def respond(is_local: Callable[[str, bytes], bool]) -> None:
    """Respond to the ARP requests that the kernel ignores, until canceled.

    ``is_local(address, mac)`` must return whether this host owns the requested address. ``mac`` is the sender's MAC
    address if the request was a broadcast, and is empty otherwise.
    """
    loop = asyncio.get_running_loop()
    with socket.socket(AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK, socket.htons(ETH_P_ARP)) as link:
        loop.add_reader(link, _handle_request, link, is_local)
        try:
            await asyncio.Event().wait()
        finally:
            loop.remove_reader(link)


def _handle_request(link: socket.socket, is_local: Callable[[str, bytes], bool]) -> None:
    try:
        packet, (device, _, kind, *_) = link.recvfrom(PACKET.size)
        *_, operation, mac, sender, _, target = PACKET.unpack(packet)
    except OSError, struct.error:
        return
    if operation != REQUEST or sender == target or kind not in (PACKET_HOST, PACKET_BROADCAST):
        return
    address = socket.inet_ntoa(target)
    requester = mac if kind == PACKET_BROADCAST else b""
    if is_local(address, requester) and _is_ignored(device) and device in devices_of(address):
        _send(device, REPLY, address, (mac, sender))


def _is_ignored(device: str) -> bool:
    with suppress(OSError):
        return any((DEVICES / name / "arp_ignore").read_text().strip() != "0" for name in ("all", device))
    return False


def _send(device: str, operation: int, address: str, target: tuple[bytes, bytes] | None = None) -> None:
    """Send an ARP packet for ``address`` to ``target``, or broadcast it if there is no target.

    A broadcast repeats the sender's addresses in the target fields. Without that, Linux ignores the packet if it
    arrives within a second of an earlier reply.
    """
    try:
        with socket.socket(AF_PACKET, socket.SOCK_DGRAM) as link:
            link.bind((device, ETH_P_ARP))
            sender = link.getsockname()[4], socket.inet_aton(address)
            packet = PACKET.pack(ETHERNET, ETH_P_IP, 6, 4, operation, *sender, *(target or sender))
            link.sendto(packet, (device, ETH_P_ARP, 0, 0, target[0] if target else BROADCAST))
    except OSError as err:
        log.info("cannot announce an address", extra={"address": address, "device": device, "cause": str(err)})
