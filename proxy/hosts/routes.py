"""Manages AnyIP routes, which make a whole range of Service addresses local without assigning them to a device.

The effect is that of ``ip route add local 10.96.0.0/16 dev lo``. Packets for any address in the range are delivered to
this host, where a listener accepts them or the kernel refuses them. The routes carry knarr's own protocol number, so
the proxy never removes another program's routes.

Routes can disappear when another program deletes them or a link goes down. ``follow`` detects both cases.

Source: rtnetlink(7), linux/rtnetlink.h.
"""

import asyncio
import errno
import logging
import os
import socket
import struct
from collections.abc import Callable, Iterable
from contextlib import suppress
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import NamedTuple

from knarr.concurrency.clock import until_tick
from knarr.linux.constants import AF_NETLINK
from knarr.linux.netlink import NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL, Netlink, NetlinkError, Request, attr, parse_attrs

log = logging.getLogger(__name__)

Network = IPv4Network | IPv6Network

RTPROT_KNARR = 75
"""The routing protocol number that identifies the proxy's routes. No routing daemon in rt_protos uses it."""

RTM_NEWROUTE, RTM_DELROUTE, RTM_GETROUTE = 24, 25, 26
RTPROT_KERNEL, RTMGRP_IPV4_ROUTE = 2, 0x40
RT_TABLE_LOCAL, RT_SCOPE_HOST, RTN_LOCAL = 255, 254, 2
RTA_DST, RTA_OIF = 1, 4

POLL_S = 3.0
"""The polling interval, in seconds, for changes that the kernel does not announce, such as to sysctls."""
DEBOUNCE_S = 0.05
"""The delay after a route notification, in seconds, so that a burst of changes is handled once."""


class Route(NamedTuple):
    """An IPv4 route in the kernel. ``protocol`` identifies its creator, and a local route delivers to this host."""

    network: str
    protocol: int
    is_local: bool


class RouteError(OSError):
    """Raised when a route cannot be created. The message identifies the route and suggests a fix."""


class AnyIPRoutes:
    """A context manager that adds local routes for the Service CIDRs on entry, and removes them on exit."""

    def __init__(self, networks: Iterable[str]) -> None:
        """``networks`` lists the CIDRs to route locally. Raises ValueError for an invalid CIDR."""
        self._networks = {ip_network(network) for network in networks}
        self._created: set[Network] = set()

    def __enter__(self) -> AnyIPRoutes:
        """Create the routes, or take them over if they already exist. Raises RouteError."""
        try:
            for network in sorted(self._networks, key=str):
                self._make(network)
        except RouteError:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        """Remove the routes, ignoring any that are already gone."""
        for network in list(self._created):
            self._remove(network)

    def cover(self, address: str, in_use: bool) -> None:
        """Add or remove the local route for a Service address outside the Service CIDRs, such as an external IP.

        A failure is only logged, because it affects a single Service.
        """
        network = ip_network(address)
        if not in_use and network in self._created:
            self._remove(network)
        elif in_use and self._needs_route(address):
            try:
                self._make(network)
            except RouteError as err:
                log.warning("service address is not reachable", extra={"cause": str(err)})

    def renew(self) -> None:
        """Recreate the routes that another program has removed."""
        try:
            for network in list(self._created):
                self._make(network)
        except RouteError as err:
            log.warning("service address is not reachable", extra={"cause": str(err)})

    def make(self, address: str) -> None:
        """Add a local route for a single IP address. Raises RouteError."""
        self._make(ip_network(address))

    def remove(self, address: str) -> None:
        """Remove the local route for a single IP address."""
        self._remove(ip_network(address))

    def _needs_route(self, address: str) -> bool:
        ip = ip_address(address)
        return not (ip.is_unspecified or ip.is_loopback or any(ip in network for network in self._networks))

    def _make(self, network: Network) -> None:
        code = _request(RTM_NEWROUTE, NLM_F_CREATE | NLM_F_EXCL, network)
        if code not in (0, errno.EEXIST):
            hint = {
                errno.EPERM: "the proxy needs root (CAP_NET_ADMIN)",
                errno.ENETDOWN: "set the interface lo up",
            }.get(code, os.strerror(code))
            raise RouteError(code, f"cannot make {network} local (ip route add local {network} dev lo): {hint}")
        self._created.add(network)

    def _remove(self, network: Network) -> None:
        self._created.discard(network)
        _request(RTM_DELROUTE, 0, network)


def read() -> list[Route]:
    """Return the IPv4 routes of all tables."""
    routes = []
    for message in _dump():
        address = socket.inet_ntoa(parse_attrs(message[12:]).get(RTA_DST, bytes(4)))
        routes.append(Route(f"{address}/{message[1]}", message[5], message[7] == RTN_LOCAL))
    return routes


def own_addresses() -> list[str]:
    """Return the IPv4 addresses of this host's devices."""
    own = (route.network for route in read() if route.is_local and route.protocol == RTPROT_KERNEL)
    return sorted({network.removesuffix("/32") for network in own if network.endswith("/32")})


async def follow(*changed: Callable[[], None]) -> None:
    """Call the ``changed`` callbacks whenever the kernel's IPv4 routes change, until canceled."""
    loop = asyncio.get_running_loop()
    seen = _dump()
    with socket.socket(AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK) as notifications:
        notifications.bind((0, RTMGRP_IPV4_ROUTE))
        while True:
            with suppress(OSError):  # TimeoutError, or ENOBUFS after too many notifications
                async with asyncio.timeout(until_tick(POLL_S)):
                    await loop.sock_recv(notifications, 1)
                seen = []
                await asyncio.sleep(DEBOUNCE_S)
                while True:  # drain the socket until it raises BlockingIOError
                    notifications.recv(1)
            before, seen = seen, _dump()
            if seen != before:
                for call in changed:
                    call()


def _dump() -> list[bytes]:
    request = Request(RTM_GETROUTE, NLM_F_DUMP, bytes([socket.AF_INET, *bytes(11)]), "read routes")
    with Netlink() as kernel:
        return [message.payload for message in kernel.request(request)]


def _request(kind: int, flags: int, network: Network) -> int:
    """Send a netlink request to add or delete a local route. Return the errno, or 0 on success."""
    family = socket.AF_INET if network.version == 4 else socket.AF_INET6
    body = struct.pack(
        "=BBBBBBBBI",
        *(family, network.prefixlen, 0, 0, RT_TABLE_LOCAL, RTPROT_KNARR, RT_SCOPE_HOST, RTN_LOCAL, 0),
    )
    body += attr(RTA_DST, network.network_address.packed) + attr(RTA_OIF, socket.if_nametoindex("lo"))
    with Netlink() as kernel:
        try:
            kernel.request(Request(kind, flags, body, f"route {network}"))
        except NetlinkError as err:
            return err.errno or errno.EPROTO
    return 0
