"""The link between machines: a switch in a namespace of its own, which can lose what one machine sends another."""

import os
from collections.abc import Collection
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Interface

from cri_runtime.linux import links
from ctl.lab.machine import Machine
from knarr.linux import nft
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink, NetlinkError, Request

BRIDGE, TABLE, MTU = "bridge", "cuts", 1500
HOST_PORT = "to-host"

Cut = tuple[str, str]
"""Sender and receiver."""


def set_up(switch: Machine) -> None:
    """Make the bridge, which has the switch's own address, too."""
    address = IPv4Interface(f"{switch.address}/24")
    with switch.network() as namespace, links.inside(namespace) as kernel:
        kernel.request(
            links.set_link_up(links.LOOPBACK_INDEX), links.add_bridge(BRIDGE, MTU, _hardware_address(address, 2))
        )
        kernel.request(links.add_address(_index(kernel, BRIDGE), address))


def plug(switch: Machine, machine: Machine) -> None:
    """Connect a machine: ``eth0`` there, and a port with its name on the switch."""
    with switch.network() as here, machine.network() as there, links.inside(there) as kernel:
        unplug(switch, machine.name)  # the kernel may still have the port of one that was killed
        _connect(here, there, f"to-{machine.name}", "eth0", IPv4Interface(f"{machine.address}/24"))
        kernel.request(links.set_link_up(links.LOOPBACK_INDEX), links.add_route(IPv4Address(switch.address)))


def plug_host(switch: Machine, device: str, address: str) -> None:
    """Connect this computer, which gets ``device`` with ``address``."""
    home = os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)
    try:
        with switch.network() as here:
            _connect(here, home, HOST_PORT, device, IPv4Interface(f"{address}/24"))
    finally:
        os.close(home)


def unplug(switch: Machine, name: str) -> None:
    """Pull the cable of a machine, if there is one."""
    with switch.network() as here, links.inside(here) as kernel, suppress(NetlinkError):
        kernel.request(links.delete_link(f"to-{name}"))


def lose(switch: Machine, cuts: Collection[Cut]) -> None:
    """Lose all packets from the first to the second machine of each cut, and no others. Nobody is told."""
    with switch.network() as here, links.inside(here, NETLINK_NETFILTER) as kernel:
        kernel.request(*nft.transaction(rules(cuts)))


def rules(cuts: Collection[Cut]) -> list[Request]:
    """The packet filter of the switch. Pure.

    If only one direction is cut, ARP passes. Otherwise the other direction would end, too: nobody would answer who has
    an address.
    """
    family = nft.NFPROTO_BRIDGE
    fresh = [nft.add_table(TABLE, family), nft.delete_table(TABLE, family=family), nft.add_table(TABLE, family)]
    chain = nft.add_base_chain(TABLE, "forward", "filter", nft.FORWARD, 0, family)
    lost = [
        [
            *nft.match_device("in", f"to-{sender}"),
            *nft.match_device("out", f"to-{receiver}"),
            *([] if (receiver, sender) in cuts else nft.match_arp(equal=False)),
            nft.verdict(nft.DROP),
        ]
        for sender, receiver in sorted(cuts)
    ]
    return [*fresh, chain, *(nft.insert_rule(family, TABLE, "forward", rule) for rule in lost)]


def _connect(here: int, there: int, port: str, device: str, address: IPv4Interface) -> None:
    """Connect a port of the switch's namespace ``here`` with a device of the namespace ``there``."""
    with links.inside(here) as kernel, links.inside(there) as other:
        veth = links.add_veth(port, _index(kernel, BRIDGE), MTU, device, _hardware_address(address, 6), there)
        kernel.request(veth)
        kernel.request(links.set_link_up(port))
        index = _index(other, device)
        other.request(links.add_address(index, address), links.set_link_up(index))


def _index(kernel: Netlink, device: str) -> int:
    (link,) = kernel.request(links.get_link(device))
    return links.parse_link(link).index


def _hardware_address(address: IPv4Interface, kind: int) -> bytes:
    """A hardware address that is made locally, from the IP address."""
    return bytes([kind, 0]) + address.ip.packed
