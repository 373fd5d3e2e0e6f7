"""The IPv4 addresses, network interfaces and routes of this host, and reachability checks for other hosts."""

import socket
import struct
import sys
from collections.abc import Iterable, Mapping
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, ip_address
from typing import NamedTuple
lazy from concurrent.futures import ThreadPoolExecutor

from knarr.linux.addresses import can_bind, source_address
from knarr.linux.constants import RTPROT_PODS
from knarr.linux.netlink import NLM_F_DUMP, Netlink, Request, parse_attrs

RTM_GETADDR, RTM_GETROUTE, RT_TABLE_MAIN = 22, 26, 254
IFA_LOCAL, RTA_DST, RTA_OIF, RTA_GATEWAY = 2, 1, 4, 5
IFADDRMSG = struct.Struct("=BBBBi")  # family, prefix length, flags, scope, index of the device
RTMSG = struct.Struct("=8BI")  # family, two prefix lengths, type of service, table, protocol, scope, type, flags
CONNECT_S = 5.0


class Route(NamedTuple):
    """A route. ``card`` is its interface, and ``gateway`` is None for a directly connected network."""

    network: IPv4Network
    card: str
    gateway: IPv4Address | None


class KernelRoute(NamedTuple):
    """An IPv4 route in any routing table.

    ``protocol`` is the number that identifies the route's creator. ``payload`` is the route as netlink encodes it.
    """

    network: IPv4Network
    table: int
    protocol: int
    payload: bytes


def interfaces() -> dict[IPv4Interface, str]:
    """Map this host's IPv4 addresses to interface names, omitting loopback, link-local and knarr's own addresses."""
    with Netlink() as kernel:
        dump = Request(RTM_GETADDR, NLM_F_DUMP, IFADDRMSG.pack(socket.AF_INET, 0, 0, 0, 0), "list the addresses")
        messages = kernel.request(dump)
    names = dict(socket.if_nameindex())
    addresses = {}
    for message in messages:
        family, length, _, _, index = IFADDRMSG.unpack_from(message.payload)
        if family != socket.AF_INET:  # gVisor ignores the family in the request
            continue
        address = IPv4Interface((parse_attrs(message.payload[IFADDRMSG.size :])[IFA_LOCAL], length))
        if index in names and not (address.is_loopback or address.is_link_local or names[index].startswith("knarr")):
            addresses[address] = names[index]
    return addresses


def interface_of(address: str) -> str:
    """Return the name of the network interface that has ``address``, or an empty string if there is none."""
    return next((name for candidate, name in interfaces().items() if str(candidate.ip) == address), "")


def kernel_routes() -> list[KernelRoute]:
    """Return the IPv4 routes in all of the kernel's routing tables."""
    with Netlink() as kernel:
        dump = Request(RTM_GETROUTE, NLM_F_DUMP, RTMSG.pack(socket.AF_INET, *[0] * 8), "list the routes")
        messages = kernel.request(dump)
    found = []
    for message in messages:
        family, length, _, _, table, protocol, *_ = RTMSG.unpack_from(message.payload)
        if family != socket.AF_INET:  # gVisor ignores the family in the request
            continue
        destination = parse_attrs(message.payload[RTMSG.size :]).get(RTA_DST, 0)
        found.append(KernelRoute(IPv4Network((destination, length)), table, protocol, message.payload))
    return found


def routes() -> list[Route]:
    """Return the routes in the main routing table, except for loopback routes and those that knarr created."""
    names = dict(socket.if_nameindex())
    other_routes = []
    for route in kernel_routes():
        parts = parse_attrs(route.payload[RTMSG.size :])
        interface = names.get(int.from_bytes(parts.get(RTA_OIF, b""), sys.byteorder), "*")
        if (
            route.table == RT_TABLE_MAIN
            and route.protocol != RTPROT_PODS
            and interface != "lo"
            and not interface.startswith("knarr")
        ):
            gateway = IPv4Address(parts[RTA_GATEWAY]) if RTA_GATEWAY in parts else None
            other_routes.append(Route(route.network, interface, gateway))
    return other_routes


def source_for(host: str) -> str:
    """Return the local source address for reaching ``host``, or 127.0.0.1 if there is no route."""
    return source_address(host) or "127.0.0.1"


def is_local(address: str) -> bool:
    """Whether this host has ``address``. Raises ValueError if that is not an IP address."""
    return can_bind(str(ip_address(address)))


def own_address(text: str) -> str:
    """Validate that ``text`` is an address of this host. Raises ValueError."""
    if not is_local(str(ip_address(text))):
        raise ValueError(f"{text} is not an address of this host: 'ip address' lists its addresses")
    return text


def reachable(endpoints: Iterable[str]) -> list[str]:
    """Return the ``HOST:PORT`` endpoints that accept a TCP connection. They are tried concurrently."""

    def accepts(endpoint: str) -> bool:
        host, _, port = endpoint.rpartition(":")
        try:
            socket.create_connection((host.strip("[]"), int(port)), CONNECT_S).close()
        except OSError:
            return False
        return True

    endpoints = list(endpoints)
    with ThreadPoolExecutor(max(len(endpoints), 1)) as pool:
        return [endpoint for endpoint, is_open in zip(endpoints, pool.map(accepts, endpoints), strict=True) if is_open]


def range_error(lan: IPv4Network, own: Iterable[IPv4Interface], taken: Mapping[IPv4Address, str]) -> str:
    """Return the reason why ``lan`` cannot be the load balancer range, or an empty string if it can.

    ``own`` lists this host's addresses. ``taken`` maps other addresses in use to a description of their owner.
    """
    networks = {address.network: None for address in own}
    for address, owner in {**{address.ip: "this host" for address in own}, **taken}.items():
        if address in lan:
            return f"contains {address}, the address of {owner}: choose a smaller range of unused addresses"
    if not any(lan.subnet_of(network) for network in networks):
        choice = " or ".join(map(str, networks)) or "its network, once it has one"
        return f"is not on any network of this host: choose free addresses of {choice}"
    return ""
