"""Helpers for a bridge's host routes, sysctls and firewall rules, and for removing a bridge."""

import errno
from ipaddress import IPv4Network
from pathlib import Path

from knarr.cri_runtime.linux import links
from knarr.cri_runtime.network.ruleset import table_of
from knarr.linux import forwarding, nft, procfs
from knarr.linux.directories import remove_tree
from knarr.linux.firewall.kernel import Firewall
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink

USER_BRIDGES = "bridges"
"""The directory in the runtime's ``--state`` with the records of the container engine's bridges."""
DEVICES = forwarding.IPV4.devices


def table_exists(tables: Netlink, name: str) -> bool:
    """Whether the nftables table ``name`` exists."""
    return bool(tables.request(nft.get_table(name)))


def route_conflict(bridge: str, pods: IPv4Network) -> str:
    """Return an error message if the host routes the pod CIDR to another device, or else an empty string."""
    destination = (int(pods.network_address), pods.prefixlen)
    # The kernel accepts several routes to one network without an error, and uses the one that it lists first.
    devices = (route.device for route in procfs.routes() if (route.destination, route.prefix_length) == destination)
    if (device := next(devices, bridge)) == bridge:
        return ""
    cause = f"the host routes {pods} to the device {device}, so pods and containers on {bridge} are unreachable"
    return f"{cause}: remove that device or its route, or choose another address range"


def route_localhost(bridge: str) -> None:
    """Enable ``route_localnet`` on the bridge, so that host ports are reachable on localhost.

    This is only safe once the nftables chain ``guard`` blocks pod traffic to 127.0.0.0/8.
    """
    setting = DEVICES / bridge / "route_localnet"
    if setting.read_text().strip() == "0":
        setting.write_text("1")


def remove_bridge(bridge: str, routes: Netlink, tables: Netlink) -> None:
    """Remove a bridge with its table and its rules in other firewalls. Idempotent. Raises OSError."""
    routes.request(links.delete_link(bridge, frozenset({errno.ENODEV})))
    try:
        tables.request(*nft.transaction([nft.delete_table(table_of(bridge), frozenset({errno.ENOENT}))]))
    finally:
        firewall_of(bridge, tables).close(bridge)
        forwarding.release(tables)


def remove_user_bridge(directory: Path) -> None:
    """Remove a bridge of the container engine, given its directory in USER_BRIDGES. Raises OSError."""
    with Netlink() as routes, Netlink(NETLINK_NETFILTER) as tables:
        remove_bridge(directory.name, routes, tables)
    remove_tree(directory)


def firewall_of(bridge: str, tables: Netlink) -> Firewall:
    """The firewall adapter that lets the packets of a bridge pass other firewalls."""
    return Firewall(f"pods of {bridge}", tables)
