"""The virtual switch that connects the lab's machines. It can drop packets to simulate network partitions."""

import os
from collections.abc import Collection
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Interface

from knarr.cri_runtime.linux import links
from knarr.ctl.lab.machine import Machine
from knarr.linux import nft
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink, NetlinkError, Request

BRIDGE = "bridge"
TABLE = "cuts"
MTU = 1500
HOST_PORT = "to-host"

Cut = tuple[str, str]
"""A (sender, receiver) pair of machines between which packets are dropped."""


def set_up(switch: Machine) -> None:
    """Create the bridge, and assign the switch's address to it."""
    address = IPv4Interface(f"{switch.address}/24")
    with switch.network() as namespace, links.netlink_in(namespace) as kernel:
        kernel.request(
            links.set_link_up(links.LOOPBACK_INDEX), links.add_bridge(BRIDGE, MTU, _hardware_address(address, 2))
        )
        kernel.request(links.add_address(_index(kernel, BRIDGE), address))


def plug(switch: Machine, machine: Machine) -> None:
    """Connect a machine to the switch with a veth pair, which appears as ``eth0`` in the machine."""
    with switch.network() as switch_ns, machine.network() as machine_ns, links.netlink_in(machine_ns) as kernel:
        unplug(switch, machine.name)  # the kernel may still have the port of one that was killed
        _connect(switch_ns, machine_ns, f"to-{machine.name}", "eth0", IPv4Interface(f"{machine.address}/24"))
        kernel.request(links.set_link_up(links.LOOPBACK_INDEX), links.add_route(IPv4Address(switch.address)))


def plug_host(switch: Machine, device: str, address: str) -> None:
    """Connect the host to the switch through a new interface called ``device``, with the given IP address."""
    host_ns = os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)
    try:
        with switch.network() as switch_ns:
            _connect(switch_ns, host_ns, HOST_PORT, device, IPv4Interface(f"{address}/24"))
    finally:
        os.close(host_ns)


def unplug(switch: Machine, name: str) -> None:
    """Disconnect a machine, if it is connected."""
    with switch.network() as switch_ns, links.netlink_in(switch_ns) as kernel, suppress(NetlinkError):
        kernel.request(links.delete_link(f"to-{name}"))


def apply_cuts(switch: Machine, cuts: Collection[Cut]) -> None:
    """Replace the switch's filter rules, so that it drops packets for exactly these (sender, receiver) pairs."""
    with switch.network() as switch_ns, links.netlink_in(switch_ns, NETLINK_NETFILTER) as kernel:
        kernel.request(*nft.transaction(rules(cuts)))


def rules(cuts: Collection[Cut]) -> list[Request]:
    """Return the nftables requests that drop packets for each (sender, receiver) pair in ``cuts``.

    If only one direction is blocked, ARP is still allowed, because the other direction needs ARP replies to work.
    """
    family = nft.NFPROTO_BRIDGE
    fresh = [nft.add_table(TABLE, family), nft.delete_table(TABLE, family=family), nft.add_table(TABLE, family)]
    chain = nft.add_base_chain(TABLE, "forward", "filter", nft.FORWARD, 0, family)
    drops = [
        [
            *nft.match_device("in", f"to-{sender}"),
            *nft.match_device("out", f"to-{receiver}"),
            *([] if (receiver, sender) in cuts else nft.match_arp(equal=False)),
            nft.verdict(nft.DROP),
        ]
        for sender, receiver in sorted(cuts)
    ]
    return [*fresh, chain, *(nft.insert_rule(family, TABLE, "forward", rule) for rule in drops)]


def _connect(switch_ns: int, peer_ns: int, port: str, device: str, address: IPv4Interface) -> None:
    """Connect a port in the namespace ``switch_ns`` to a device in the namespace ``peer_ns``."""
    with links.netlink_in(switch_ns) as kernel, links.netlink_in(peer_ns) as other:
        veth = links.add_veth(port, _index(kernel, BRIDGE), MTU, device, _hardware_address(address, 6), peer_ns)
        kernel.request(veth)
        kernel.request(links.set_link_up(port))
        index = _index(other, device)
        other.request(links.add_address(index, address), links.set_link_up(index))


def _index(kernel: Netlink, device: str) -> int:
    (link,) = kernel.request(links.get_link(device))
    return links.parse_link(link).index


def _hardware_address(address: IPv4Interface, kind: int) -> bytes:
    """A locally administered MAC address, derived from the IP address."""
    return bytes([kind, 0]) + address.ip.packed
