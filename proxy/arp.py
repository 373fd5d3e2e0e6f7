"""Tell the link that service addresses are on this machine: announce them, and answer who asks (RFC 826, RFC 5227).

The kernel answers for every local address, unless ``arp_ignore`` is set. Then it answers only for those of the device.
"""

import asyncio
import logging
import socket
import struct
from collections.abc import Callable
from contextlib import suppress
from ipaddress import IPv4Network, ip_address

from knarr.linux.firewall.kernel import DEVICES, ROUTES

log = logging.getLogger(__name__)

EVERYBODY = b"\xff" * 6
ETH_P_ARP, ETH_P_IP, ETHERNET, REQUEST, REPLY = 0x0806, 0x0800, 1, 1, 2
PACKET = struct.Struct("!HHBBH6s4s6s4s")
"""Kinds and lengths of the addresses, operation, hardware and IP address of the sender, those of the target."""


def devices_of(address: str) -> list[str]:
    """The devices whose own network has the address."""
    devices = []
    for line in ROUTES.read_text().splitlines()[1:]:
        device, destination, gateway, _, _, _, _, mask, *_ = line.split()
        if gateway != "00000000" or mask == "00000000":
            continue
        network, bits = (socket.inet_ntoa(struct.pack("=I", int(text, 16))) for text in (destination, mask))
        if ip_address(address) in IPv4Network(f"{network}/{bits}"):
            devices.append(device)
    return devices


def announce(address: str) -> None:
    """Tell the machines on the link that an address is now here, so that they forget where it was.

    Some systems heed requests only, others replies.
    """
    for device in devices_of(address):
        for operation in (REQUEST, REPLY):
            _send(device, operation, address)


async def answer(is_here: Callable[[str, bytes], bool]) -> None:
    """Answer requests that the kernel ignores, until cancelled.

    ``is_here`` gets the wanted address of each request, and the hardware address of the sender if that asks everybody.
    """
    loop = asyncio.get_running_loop()
    with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK, socket.htons(ETH_P_ARP)) as link:
        loop.add_reader(link, _answer_one, link, is_here)
        try:
            await asyncio.Event().wait()
        finally:
            loop.remove_reader(link)


def _answer_one(link: socket.socket, is_here: Callable[[str, bytes], bool]) -> None:
    try:
        packet, (device, _, kind, *_) = link.recvfrom(PACKET.size)
        *_, operation, mac, sender, _, target = PACKET.unpack(packet)
    except (OSError, struct.error):
        return
    if operation != REQUEST or sender == target or kind not in (socket.PACKET_HOST, socket.PACKET_BROADCAST):
        return
    address, asker = socket.inet_ntoa(target), mac if kind == socket.PACKET_BROADCAST else b""
    if is_here(address, asker) and _is_ignored(device) and device in devices_of(address):
        _send(device, REPLY, address, (mac, sender))


def _is_ignored(device: str) -> bool:
    with suppress(OSError):
        return any((DEVICES / each / "arp_ignore").read_text().strip() != "0" for each in ("all", device))
    return False


def _send(device: str, operation: int, address: str, target: tuple[bytes, bytes] | None = None) -> None:
    """Say that ``address`` is here: to ``target``, or to everybody.

    In an announcement the target is the sender itself. Otherwise Linux drops it in the second after an earlier answer.
    """
    try:
        with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM) as link:
            link.bind((device, ETH_P_ARP))
            itself = link.getsockname()[4], socket.inet_aton(address)
            packet = PACKET.pack(ETHERNET, ETH_P_IP, 6, 4, operation, *itself, *(target or itself))
            link.sendto(packet, (device, ETH_P_ARP, 0, 0, target[0] if target else EVERYBODY))
    except OSError as err:
        log.info("cannot announce an address", extra={"address": address, "device": device, "cause": str(err)})
