"""Lets packets for the proxy's listeners pass the firewalls of other programs.

Each socket that listens for a service has a mark, and one rule copies it to the packets for that socket. So no other
process of the node becomes reachable. In nft's own language::

    table inet knarr_services_10_96_0_0 {
        chain entered { type filter hook input priority -140
                        ct state established,related accept
                        socket mark and MARK == MARK meta mark set meta mark or MARK }
        chain entered_clear { type filter hook input priority 290; ... clear the mark }
    }

:mod:`knarr.linux.firewall` makes the chains of other programs accept the mark.
"""

import errno
import logging
from collections.abc import Callable, Sequence
from typing import Self

from knarr.concurrency.tasks import in_thread
from knarr.linux import nft
from knarr.linux.firewall import kernel, marks, packets, ruleset
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink, NetlinkError, Request

log = logging.getLogger(__name__)

SAMPLE_POD_IP = "10.244.0.2"
"""An example pod address, used to check whether the host's firewall would let pod traffic through."""


def table_of(services: Sequence[str], kind: str) -> str:
    """Return the name of one of the proxy's nftables tables, such as ``knarr_services_10_96_0_0``.

    The name includes the first Service CIDR, because several clusters may share a host.
    """
    name = services[0].partition("/")[0] if services else "0"
    return f"knarr_{kind}_{name.replace('.', '_').replace(':', '_')}"


def replace_table(name: str, matches_sockets: bool = True) -> list[Request]:
    """Return the netlink requests that create or replace the proxy's nftables firewall table.

    Without ``matches_sockets``, the table is empty, because its rules need the kernel module nft_socket.
    """
    fresh = [nft.add_table(name), nft.delete_table(name), nft.add_table(name)]
    rules = [
        [*nft.match_established(), nft.verdict(nft.ACCEPT)],
        [*nft.match_socket_mark(marks.MARK), *marks.set_mark()],
    ]
    chain = [
        nft.add_base_chain(name, "entered", "filter", nft.INPUT, marks.BEFORE),
        *(nft.add_rule(name, "entered", *rule) for rule in rules),
        *marks.clear(name, "entered_clear", nft.INPUT),
    ]
    return nft.transaction([*fresh, *chain] if matches_sockets else fresh)


def remove(services: Sequence[str]) -> None:
    """Remove the proxy's firewall table and rules, even if an earlier process added them. Raises NetlinkError."""
    with Netlink(NETLINK_NETFILTER) as socket:
        _remove(socket, services)


def _remove(socket: Netlink, services: Sequence[str]) -> None:
    kernel.Firewall(_owner(services), socket).close()
    missing = frozenset({errno.ENOENT})
    socket.request(*nft.transaction([nft.delete_table(table_of(services, "services"), missing)]))


def _owner(services: Sequence[str]) -> str:
    return f"services of {services[0] if services else 'this node'}"


class ServiceFilter:
    """A context manager that maintains the rules that let Service traffic through the host's firewalls.

    It takes over any rules that a killed proxy left behind.
    """

    def __init__(self, services: Sequence[str]) -> None:
        """``services`` lists the CIDRs that contain the Service addresses."""
        self._services = services
        self._table = table_of(services, "services")
        self._socket = Netlink(NETLINK_NETFILTER)
        self._firewall = kernel.Firewall(_owner(services), self._socket)
        self.others: dict[str, Callable[[], None]] = {}
        """The proxy's other tables, each with a function that restores it after another program has flushed it."""

    def __enter__(self) -> Self:
        self._check_logged()
        return self

    def __exit__(self, *_: object) -> None:
        try:
            _remove(self._socket, self._services)
        except NetlinkError as err:
            log.warning("cannot remove the firewall rules", extra={"cause": f"cannot {err.filename}: {err.strerror}"})
        self._socket.close()

    async def keep(self) -> None:
        """Restore the table and the rules whenever another program changes the packet filter. Runs until canceled."""
        await kernel.follow([self._table, *self.others], self._keep)

    async def _keep(self) -> None:
        # in_thread waits for the thread even if canceled, so the thread cannot restore rules after __exit__.
        existing = await in_thread(self._check_logged)
        for table, renew in self.others.items():
            if table not in existing:
                renew()

    def _check_logged(self) -> set[str]:
        """Restore any missing firewall rules, and return the names of the existing tables. Errors are logged."""
        try:
            return self._check()
        except NetlinkError as err:
            remedy = "run 'ctl doctor'"
            cause = f"cannot {err.filename}: {err.strerror}"
            log.error("firewalls of other programs may block services", extra={"cause": cause, "remedy": remedy})
            return set(self.others)

    def _create_table(self) -> None:
        try:
            self._socket.request(*replace_table(self._table))
        except NetlinkError as err:
            if err.errno != errno.ENOENT:
                raise
            # WSL's kernel is an example. Services still work there, unless a firewall drops incoming packets.
            log.info("the kernel has no nft_socket, so firewalls of other programs may block services")
            self._socket.request(*replace_table(self._table, matches_sockets=False))

    def _check(self) -> set[str]:
        existing = {table.name for table in ruleset.tables(self._socket.request(nft.dump(nft.GETTABLE)))}
        if self._table not in existing:
            self._create_table()
        services = [network.partition("/")[0] for network in self._services] or [packets.EXTERNAL]
        bridges = kernel.pod_bridges()
        uplink = kernel.uplink()
        samples = (
            packets.service_packets(bridge, SAMPLE_POD_IP, address, uplink)
            for bridge in bridges
            for address in services
        )
        self._firewall.open([packet for group in samples for packet in group])
        return existing
