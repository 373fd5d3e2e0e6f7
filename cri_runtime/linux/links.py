"""Builds and parses netlink messages for network devices, addresses and routes.

Most functions only return a request, which the caller sends with :class:`~knarr.linux.netlink.Netlink`. See
rtnetlink(7), veth(4), linux/rtnetlink.h and linux/if_link.h.
"""

import errno
import socket
import struct
import sys
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Address, IPv6Interface, IPv6Network, ip_network

from knarr.linux.netlink import (
    NETLINK_ROUTE,
    NLM_F_CREATE,
    NLM_F_DUMP,
    NLM_F_EXCL,
    NLM_F_REPLACE,
    Message,
    Netlink,
    Request,
    attr,
    nested,
    parse_attrs,
    text,
)
from knarr.linux.netns import entered

RTM_NEWLINK, RTM_DELLINK, RTM_GETLINK, RTM_SETLINK = 16, 17, 18, 19
RTM_NEWADDR, RTM_NEWROUTE, RTM_GETROUTE = 20, 24, 26
RTM_NEWNEIGH = 28

IFF_UP = 0x1
IFLA_ADDRESS, IFLA_IFNAME, IFLA_MTU, IFLA_MASTER, IFLA_LINKINFO, IFLA_NET_NS_FD = 1, 3, 4, 10, 18, 28
IFLA_LINK, IFLA_GROUP = 5, 27
IFLA_AF_SPEC, IFLA_INET6_ADDR_GEN_MODE, IN6_ADDR_GEN_MODE_NONE = 26, 8, 1
IFLA_NUM_TX_QUEUES, IFLA_NUM_RX_QUEUES = 31, 32
IFLA_INFO_KIND, IFLA_INFO_DATA, VETH_INFO_PEER = 1, 2, 1
IFLA_INFO_SLAVE_KIND, IFLA_INFO_SLAVE_DATA, IFLA_BRPORT_MODE, IFLA_BRPORT_ISOLATED = 4, 5, 4, 33
IFA_ADDRESS, IFA_LOCAL, IFA_BROADCAST, IFA_F_NODAD = 1, 2, 4, 0x2
RTA_DST, RTA_OIF, RTA_GATEWAY, RTA_PREFSRC, RTA_METRICS, RTAX_MTU = 1, 4, 5, 7, 8, 2
RTPROT_KERNEL, RT_SCOPE_LINK = 2, 253
RT_TABLE_MAIN, RTPROT_STATIC, RT_SCOPE_UNIVERSE, RTN_UNICAST = 254, 4, 0, 1
NDA_DST, NTF_PROXY, NUD_PERMANENT = 1, 0x08, 0x80

LOOPBACK_INDEX = 1
"""The kernel gives the loopback device of every network namespace this index."""

Address = IPv4Address | IPv6Address
Interface = IPv4Interface | IPv6Interface
Prefix = IPv4Network | IPv6Network
FAMILIES = {4: socket.AF_INET, 6: socket.AF_INET6}


def netlink_in(netns: int, family: int = NETLINK_ROUTE) -> Netlink:
    """Open a netlink socket in another network namespace. Raises OSError."""
    with entered(netns):
        return Netlink(family)


def _device(device: int | str, flags: int = 0) -> bytes:
    """Encode the header of a link request, which selects a device by index or name and sets ``flags``."""
    if isinstance(device, int):
        return _ifinfomsg(device, flags, flags)
    return _ifinfomsg(0, flags, flags) + attr(IFLA_IFNAME, device)


def _ifinfomsg(index: int = 0, flags: int = 0, change: int = 0) -> bytes:
    return struct.pack("=BxHiII", socket.AF_UNSPEC, 0, index, flags, change)


def add_bridge(name: str, mtu: int, mac: bytes) -> Request:
    """Return a request that creates a bridge and brings it up. The request fails with EEXIST if the name is taken.

    A fixed MAC address is required, because otherwise the bridge's address could change whenever a port is added.
    """
    body = _ifinfomsg(0, IFF_UP, IFF_UP) + attr(IFLA_IFNAME, name) + attr(IFLA_MTU, mtu) + attr(IFLA_ADDRESS, mac)
    body += nested(IFLA_LINKINFO, attr(IFLA_INFO_KIND, "bridge"))
    return Request(RTM_NEWLINK, NLM_F_CREATE | NLM_F_EXCL, body, f"create bridge {name}")


def add_veth(
    name: str, bridge_index: int, mtu: int, peer_name: str, peer_mac: bytes, peer_netns: int | None = None
) -> Request:
    """Return a request that creates a veth pair, with both ends down.

    The local end joins the bridge, unless ``bridge_index`` is 0. The peer is created in the namespace ``peer_netns``.
    The kernel replaces ``%d`` in ``peer_name`` with the first free number.
    """
    # The default of one queue per possible CPU would waste memory for every pod.
    queues = attr(IFLA_NUM_TX_QUEUES, 1) + attr(IFLA_NUM_RX_QUEUES, 1)
    peer = _ifinfomsg() + attr(IFLA_IFNAME, peer_name) + attr(IFLA_MTU, mtu)
    peer += attr(IFLA_ADDRESS, peer_mac) + queues
    if peer_netns is not None:
        peer += attr(IFLA_NET_NS_FD, peer_netns)
    body = _ifinfomsg() + attr(IFLA_IFNAME, name) + attr(IFLA_MTU, mtu) + queues
    body += attr(IFLA_MASTER, bridge_index)
    body += nested(IFLA_LINKINFO, attr(IFLA_INFO_KIND, "veth"), nested(IFLA_INFO_DATA, nested(VETH_INFO_PEER, peer)))
    return Request(RTM_NEWLINK, NLM_F_CREATE | NLM_F_EXCL, body, f"create veth pair {name}")


def set_link_up(device: int | str) -> Request:
    """Bring a device up, by index or name."""
    return Request(RTM_NEWLINK, 0, _device(device, IFF_UP), f"bring up device {device}")


def mac_of(address: Address) -> bytes:
    """Derive a locally administered MAC address from an IP address.

    This keeps neighbor cache entries valid when the IP address is reused by another pod.
    """
    return b"\x0a\x58" + address.packed


def set_mac(device: int | str, mac: bytes) -> Request:
    """Change the MAC address of a device."""
    return Request(RTM_SETLINK, 0, _device(device) + attr(IFLA_ADDRESS, mac), f"set the MAC address {mac.hex(':')}")


def without_link_local(name: int | str) -> Request:
    """Return a request that disables automatic IPv6 link-local addresses on a device that is still down.

    This avoids several multicast packets, which the bridge would forward to every port.
    """
    mode = attr(IFLA_INET6_ADDR_GEN_MODE, bytes([IN6_ADDR_GEN_MODE_NONE]))
    body = _device(name) + nested(IFLA_AF_SPEC, nested(socket.AF_INET6, mode))
    no_ipv6 = frozenset({errno.EAFNOSUPPORT})
    return Request(RTM_SETLINK, 0, body, f"disable IPv6 address generation on device {name}", no_ipv6)


def delete_link(name: str, tolerated: frozenset[int] = frozenset()) -> Request:
    """Return a request that deletes a device by name. Deleting one end of a veth pair deletes both ends."""
    return Request(RTM_DELLINK, 0, _ifinfomsg() + attr(IFLA_IFNAME, name), f"delete device {name}", tolerated)


def set_master(name: str, bridge_index: int) -> Request:
    """Make a device a port of a bridge, and bring it up."""
    body = _ifinfomsg(0, IFF_UP, IFF_UP) + attr(IFLA_IFNAME, name) + attr(IFLA_MASTER, bridge_index)
    return Request(RTM_SETLINK, 0, body, f"add device {name} to its bridge")


def set_hairpin(name: str) -> Request:
    """Let a bridge port send a frame back to where it came from."""
    return _set_port_flag(name, IFLA_BRPORT_MODE, f"set hairpin mode of {name}")


def set_isolated(name: str) -> Request:
    """Keep a bridge port from reaching the other isolated ports."""
    return _set_port_flag(name, IFLA_BRPORT_ISOLATED, f"isolate {name}")


def _set_port_flag(name: str, flag: int, what: str) -> Request:
    port = nested(IFLA_INFO_SLAVE_DATA, attr(flag, b"\x01"))
    body = _device(name) + nested(IFLA_LINKINFO, attr(IFLA_INFO_SLAVE_KIND, "bridge"), port)
    return Request(RTM_NEWLINK, 0, body, what)


def retire_link(name: str, group: int, tolerated: frozenset[int] = frozenset()) -> Request:
    """Return a request that disconnects a device and moves it to a device group for later deletion.

    Disconnecting takes microseconds. Deleting takes tens of milliseconds, whether for one device or for a whole group.
    """
    body = _ifinfomsg(0, 0, IFF_UP) + attr(IFLA_IFNAME, name) + attr(IFLA_MASTER, 0) + attr(IFLA_GROUP, group)
    return Request(RTM_SETLINK, 0, body, f"disconnect device {name}", tolerated)


def delete_group(group: int, tolerated: frozenset[int] = frozenset()) -> Request:
    """Return a request that deletes all devices in a group. The request fails with ENODEV if the group is empty."""
    return Request(
        RTM_DELLINK, 0, _ifinfomsg() + attr(IFLA_GROUP, group), f"delete devices of group {group}", tolerated
    )


def get_link(name: int | str) -> Request:
    """Return a request that queries one device. Decode the response with :func:`parse_link`."""
    return Request(RTM_GETLINK, 0, _device(name), f"find device {name}")


def dump_ports(bridge_index: int) -> Request:
    """List all devices that are ports of a bridge."""
    body = _ifinfomsg() + attr(IFLA_MASTER, bridge_index)
    return Request(RTM_GETLINK, NLM_F_DUMP, body, f"list the ports of bridge {bridge_index}")


def add_address(index: int, address: Interface, tolerated: frozenset[int] = frozenset()) -> Request:
    """Return a request that adds an IP address to a device.

    IPv6 duplicate address detection is disabled, which saves a second.
    """
    flags = IFA_F_NODAD if address.version == 6 else 0
    body = struct.pack("=BBBBi", FAMILIES[address.version], address.network.prefixlen, flags, RT_SCOPE_UNIVERSE, index)
    body += attr(IFA_LOCAL, address.packed) + attr(IFA_ADDRESS, address.packed)
    if address.version == 4:
        body += attr(IFA_BROADCAST, address.network.broadcast_address.packed)
    return Request(RTM_NEWADDR, NLM_F_CREATE | NLM_F_EXCL, body, f"add address {address}", tolerated)


def add_network_route(
    index: int, address: Interface, tolerated: frozenset[int] = frozenset(), network: Prefix | None = None
) -> Request:
    """Return a request that adds a directly connected route to ``network``, which defaults to the address's subnet."""
    network = network or address.network
    body = _rtmsg(network, RTPROT_KERNEL, RT_SCOPE_LINK) + attr(RTA_OIF, index) + attr(RTA_PREFSRC, address.packed)
    return Request(RTM_NEWROUTE, NLM_F_CREATE | NLM_F_EXCL, body, f"add route to {network}", tolerated)


def add_arp_proxy(index: int, address: IPv4Address) -> Request:
    """Answer ARP requests on a device for an address that is routed through another device."""
    body = struct.pack("=BxxxiHBB", socket.AF_INET, index, NUD_PERMANENT, NTF_PROXY, 0) + attr(NDA_DST, address.packed)
    return Request(RTM_NEWNEIGH, NLM_F_CREATE | NLM_F_REPLACE, body, f"add an ARP proxy entry for {address}")


def add_route(gateway: Address, mtu: int = 0, destination: Prefix | None = None, replaces: bool = True) -> Request:
    """Return a request that adds a route through ``gateway``. Without a destination, this is the default route.

    An ``mtu`` of 0 uses the device's MTU. An existing route is replaced only if ``replaces`` is true.
    """
    destination = destination or ip_network((bytes(len(gateway.packed)), 0))
    body = _rtmsg(destination, RTPROT_STATIC, RT_SCOPE_UNIVERSE) + attr(RTA_GATEWAY, gateway.packed)
    body += nested(RTA_METRICS, attr(RTAX_MTU, mtu)) if mtu else b""
    flags = NLM_F_CREATE | (NLM_F_REPLACE if replaces else NLM_F_EXCL)
    return Request(RTM_NEWROUTE, flags, body, f"add route via {gateway}", frozenset({errno.EEXIST}))


def dump_routes() -> Request:
    """Return a request that lists the routes in all tables. Decode the responses with :func:`parse_route`."""
    return Request(RTM_GETROUTE, NLM_F_DUMP, bytes(12), "list the routes")


def _rtmsg(destination: Prefix, protocol: int, scope: int) -> bytes:
    family = FAMILIES[destination.version]
    length = destination.prefixlen
    head = struct.pack("=BBBBBBBBI", family, length, 0, 0, RT_TABLE_MAIN, protocol, scope, RTN_UNICAST, 0)
    return head + attr(RTA_DST, destination.network_address.packed)


@dataclass(frozen=True)
class Route:
    """A route to ``destination`` over the device with the index ``device``."""

    destination: Prefix
    device: int
    is_connected: bool
    """Whether the kernel created the route for an address of the device."""


def parse_route(payload: bytes) -> Route | None:
    """Decode the payload of an RTM_NEWROUTE. Return None for default routes and non-IP routes."""
    family, length, _, _, _, protocol = payload[:6]
    attrs = parse_attrs(payload[12:])
    if family not in FAMILIES.values() or RTA_DST not in attrs:
        return None
    device = int.from_bytes(attrs.get(RTA_OIF, b""), sys.byteorder)
    return Route(ip_network((attrs[RTA_DST], length), strict=False), device, protocol == RTPROT_KERNEL)


@dataclass(frozen=True)
class Link:
    """A network device as the kernel describes it."""

    index: int
    name: str
    mac: str
    mtu: int
    kind: str
    master: int  # the index of the bridge it is a port of; 0 = none
    peer: int  # the index of the other end of a veth pair, in that end's namespace


def parse_link(message: Message) -> Link:
    """Decode an RTM_NEWLINK."""
    index = struct.unpack_from("=i", message.payload, 4)[0]
    attrs = parse_attrs(message.payload[16:])
    info = parse_attrs(attrs.get(IFLA_LINKINFO, b""))
    return Link(
        index=index,
        name=text(attrs[IFLA_IFNAME]),
        mac=attrs.get(IFLA_ADDRESS, b"").hex(":"),
        mtu=int.from_bytes(attrs.get(IFLA_MTU, b""), sys.byteorder),
        kind=text(info.get(IFLA_INFO_KIND, b"")),
        master=int.from_bytes(attrs.get(IFLA_MASTER, b""), sys.byteorder),
        peer=int.from_bytes(attrs.get(IFLA_LINK, b""), sys.byteorder),
    )
