"""Node-wide network settings that a pod network reads and changes: packet forwarding, and its nftables table."""

import errno
import fcntl
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from cri_runtime.linux import links
from cri_runtime.network.ruleset import table_of
from knarr.linux import locks, nft
from knarr.linux.firewall.kernel import Firewall, pod_bridges
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink
from knarr.linux.trees import remove_tree

USER_BRIDGES = "bridges"
"""The directory in the runtime's ``--state`` with the records of the container engine's bridges."""
FORWARDING = Path("/proc/sys/net/ipv4/ip_forward")
DEVICES = Path("/proc/sys/net/ipv4/conf")
FORWARDING_MARKER = "knarr_turned_on_forwarding"
"""An empty nftables table. It records that forwarding was off before the first pod network of this node."""
DEVICES_IPV6 = Path("/proc/sys/net/ipv6/conf")
FORWARDING_IPV6, FORWARDING_MARKER_IPV6 = DEVICES_IPV6 / "all/forwarding", "knarr_turned_on_ipv6_forwarding"


def table_exists(tables: Netlink, name: str) -> bool:
    """Whether the nftables table ``name`` exists."""
    return bool(tables.request(nft.get_table(name)))


@contextmanager
def _lock() -> Iterator[None]:
    """Keep the other runtimes of this network namespace from reading or changing the forwarding meanwhile.

    Otherwise a runtime that exits could turn it off just after one that starts has found it on.
    """
    with locks.open_lock(locks.FORWARDING) as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


def forward_packets(bridge: str, tables: Netlink) -> bool:
    """Let the node route between the bridge and its other devices, and let its own localhost reach host ports.

    Returns whether forwarding was off.
    """
    with _lock():
        if was_off := FORWARDING.read_text().strip() == "0":
            # Before the change, so that a crash in between loses nothing.
            tables.request(*nft.transaction([nft.add_table(FORWARDING_MARKER)]))
            FORWARDING.write_text("1")
        # route_localnet is harmless only together with the table's guard chain, which keeps pods from 127.0.0.0/8.
        for setting in (DEVICES / bridge / "forwarding", DEVICES / bridge / "route_localnet"):
            if setting.read_text().strip() == "0":
                setting.write_text("1")
    return was_off


def forward_ipv6(tables: Netlink) -> None:
    """Let the node route IPv6. Its devices keep accepting router advertisements, or it would lose its default route."""
    with _lock():
        if FORWARDING_IPV6.read_text().strip() == "0":
            tables.request(*nft.transaction([nft.add_table(FORWARDING_MARKER_IPV6)]))
            for setting in DEVICES_IPV6.glob("*/accept_ra"):
                with suppress(FileNotFoundError):  # pods and their devices can disappear at any time
                    if setting.read_text().strip() == "1" and setting.parent.name != "default":
                        setting.write_text("2")
            FORWARDING_IPV6.write_text("1")


def remove_bridge(bridge: str, routes: Netlink, tables: Netlink) -> None:
    """Remove a bridge with its table and its rules in other firewalls. Idempotent. Raises OSError."""
    routes.request(links.delete_link(bridge, frozenset({errno.ENODEV})))
    try:
        tables.request(*nft.transaction([nft.delete_table(table_of(bridge), frozenset({errno.ENOENT}))]))
    finally:
        firewall_of(bridge, tables).close(bridge)
        stop_forwarding(tables)


def remove_user_bridge(directory: Path) -> None:
    """Remove a bridge of the container engine, given its directory in USER_BRIDGES. Raises OSError."""
    with Netlink() as routes, Netlink(NETLINK_NETFILTER) as tables:
        remove_bridge(directory.name, routes, tables)
    remove_tree(directory)


def firewall_of(bridge: str, tables: Netlink) -> Firewall:
    """The firewall adapter that lets the packets of a bridge pass other firewalls."""
    return Firewall(f"pods of {bridge}", tables)


def stop_forwarding(tables: Netlink) -> None:
    """Turn forwarding off again, if it was off before the first pod network, and this was the last one."""
    with _lock():
        if any(pod_bridges()):
            return
        for marker, setting in ((FORWARDING_MARKER, FORWARDING), (FORWARDING_MARKER_IPV6, FORWARDING_IPV6)):
            if table_exists(tables, marker):
                tables.request(*nft.transaction([nft.delete_table(marker)]))
                setting.write_text("0")
