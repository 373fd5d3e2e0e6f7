"""The settings that a pod network reads and changes on the node itself: packet forwarding, and whether its table is
there."""

import errno
import fcntl
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from knarr.linux import nft
from knarr.linux.firewall import ruleset
from knarr.linux.firewall.kernel import pod_bridges
from knarr.linux.netlink import Netlink, NetlinkError

FORWARDING = Path("/proc/sys/net/ipv4/ip_forward")
DEVICES = Path("/proc/sys/net/ipv4/conf")
WITNESS = "knarr_turned_on_forwarding"
"""An empty nftables table. It records that forwarding was off before the first pod network of this node."""


def table_exists(tables: Netlink, name: str) -> bool:
    """Whether there is an nftables table ``name`` of ours."""
    return any(table.name == name for table in ruleset.tables(tables.request(nft.dump(nft.GETTABLE))))


@contextmanager
def _lock() -> Iterator[None]:
    """Keep the other runtimes of this network namespace from reading or changing the forwarding meanwhile.

    Otherwise a runtime that ends could turn it off just after one that starts has found it on.
    """
    with FORWARDING.open() as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


def forward_packets(bridge: str, tables: Netlink) -> bool:
    """Let the node route between the bridge and its other devices, and let its own localhost reach host ports.

    Returns whether forwarding was off.
    """
    with _lock():
        if was_off := FORWARDING.read_text().strip() == "0":
            # Before the change, so that a crash in between loses nothing.
            tables.request(*nft.transaction([nft.add_table(WITNESS)]))
            FORWARDING.write_text("1")
        # route_localnet is harmless only together with the table's guard chain, which keeps pods from 127.0.0.0/8.
        for setting in (DEVICES / bridge / "forwarding", DEVICES / bridge / "route_localnet"):
            if setting.read_text().strip() == "0":
                setting.write_text("1")
    return was_off


def stop_forwarding(tables: Netlink) -> None:
    """Turn forwarding off again, if it was off before the first pod network, and this was the last one."""
    with _lock():
        if any(pod_bridges()):
            return
        try:
            tables.request(*nft.transaction([nft.delete_table(WITNESS)]))
        except NetlinkError as err:
            if err.errno != errno.ENOENT:
                raise
        else:
            FORWARDING.write_text("0")
