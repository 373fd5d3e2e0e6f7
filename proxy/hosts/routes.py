"""AnyIP routes: they make whole networks of service addresses local to the node, without an address on any interface.

Like ``ip route add local 10.96.0.0/16 dev lo``: packets to any address of the network are delivered to this host, where
a listener accepts them or the kernel refuses them with RST. The routes have a protocol number of their own, so that the
proxy removes only routes that it (or a predecessor that was killed) created.

Other programs change routes, too, and the kernel drops those of a link that goes down. ``follow`` reports both.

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
"""``rtm_protocol`` of our routes: not registered, not used by the routing daemons of rt_protos."""

RTM_NEWROUTE, RTM_DELROUTE, RTM_GETROUTE = 24, 25, 26
RTPROT_KERNEL, RTMGRP_IPV4_ROUTE = 2, 0x40
RT_TABLE_LOCAL, RT_SCOPE_HOST, RTN_LOCAL = 255, 254, 2
RTA_DST, RTA_OIF = 1, 4

POLL_S = 3.0
"""How often to poll what changes without a notification, in seconds: sysctls, and the routes of a link that is down."""
DEBOUNCE_S = 0.05
"""How long to wait after a notification, seconds. A program that configures a link makes many changes."""


class Route(NamedTuple):
    """An IPv4 route of the kernel. ``protocol`` identifies its creator. ``is_local``: it delivers to this host."""

    network: str
    protocol: int
    is_local: bool


class RouteError(OSError):
    """A route could not be created; the message names it and gives a remedy."""


class AnyIPRoutes:
    """The networks that we make local to the node. A context manager: leaving it removes the routes."""

    def __init__(self, networks: Iterable[str]) -> None:
        """``networks``: made local on entering. Raises ValueError for one that is not a network."""
        self._networks = {ip_network(network) for network in networks}
        self._created: set[Network] = set()

    def __enter__(self) -> "AnyIPRoutes":
        """Create the routes; those that exist already are adopted. Raises RouteError."""
        try:
            for network in sorted(self._networks, key=str):
                self._make(network)
        except RouteError:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        """Remove the routes. It is not an error if one was already removed."""
        for network in list(self._created):
            self._remove(network)

    def cover(self, address: str, in_use: bool) -> None:
        """Make one service address local, or undo that. Only addresses outside of our networks need it: external IPs,
        or the address of another load balancer. A failure is logged, because it concerns one service only."""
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
        """Make one address local. Raises RouteError."""
        self._make(ip_network(address))

    def remove(self, address: str) -> None:
        """Undo :meth:`make`."""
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
    """Call each of ``changed`` when the routes have changed, as they do with addresses and links. Until canceled."""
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
                while True:  # BlockingIOError ends it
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
    """Send one route message; return the errno of the kernel's response, 0 for success."""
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
