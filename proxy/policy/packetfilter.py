"""Enforces network policies in the kernel: writes the nftables table, and terminates forbidden connections."""

import errno
import logging
from collections.abc import Sequence
from ipaddress import IPv4Network

from knarr.control.api.networking.isolation import Isolation, isolate
from knarr.linux import bridges, conntrack, nft
from knarr.linux.conntrack import Connection
from knarr.linux.netlink import NETLINK_NETFILTER, Message, Netlink, NetlinkError, Request
from knarr.network import ranges
from knarr.proxy.policy import detour
from knarr.proxy.policy.ruleset import ANY, PROTOCOLS, Closed, cut_mark, replace_table

log = logging.getLogger(__name__)

MISSING = frozenset({errno.ENOENT})
NAMES = {number: name for name, number in PROTOCOLS.items()}
SAMPLE = bridges.Layout({IPv4Network("192.0.2.0/24"): bytes(6)}, [])
"""A made-up bridge, for a table that only tests whether the kernel accepts the rules."""


class PacketFilter:
    """Writes and removes the nftables tables that enforce one cluster's network policies.

    ``detour_table`` names the table of ``detour.py``, which exists only if br_netfilter cannot be loaded.
    """

    def __init__(self, table: str, detour_table: str) -> None:
        self.table = table
        self._detour_table = detour_table
        # The transactions that wrote the tables. They are empty if a table was removed, and None if that is unknown.
        self._written: list[Request] | None = None
        self._detour: list[Request] | None = None
        self._supports_detour: bool | None = None
        self._bridge_error = ""
        self._table_error = ""

    def find_obstacle(self) -> str:
        """Return the reason why this host cannot enforce policies, or an empty string if it can."""
        if not (bridges.has_module() or self._can_detour() or bridges.load_module()):
            return "its kernel cannot filter the traffic between pods until you run 'sudo modprobe br_netfilter' there"
        return self._table_error or self._bridge_error

    def _can_detour(self) -> bool:
        """Return whether the kernel accepts the detour's rules, by adding and deleting them in one transaction."""
        if self._supports_detour is None:
            name = f"{self._detour_table}_trial"
            _, *rules, _ = detour.replace_table(name, SAMPLE, isolate([], [], [], []))
            try:
                _request(nft.transaction([*rules, nft.delete_table(name, family=nft.NFPROTO_BRIDGE)]))
                self._supports_detour = True
            except OSError:
                self._supports_detour = False
        return self._supports_detour

    def filter_bridges(self, isolation: Isolation, local_pods: Sequence[str]) -> None:
        """Make the packet filter see packets between pods of one node. ``local_pods`` are this host's pod CIDRs."""
        pods = [IPv4Network(pod, strict=False) for pod in (*local_pods, *isolation.ingress, *isolation.egress)]
        try:
            if bridges.load_module():
                bridges.enable_filtering(pods)
                self._remove_detour()
            else:
                self._keep_detour(detour.replace_table(self._detour_table, bridges.layout_of(pods), isolation))
        except OSError as err:
            self._bridge_error = f"its kernel refuses to filter the traffic between pods ({err.strerror})"
        else:
            self._bridge_error = ""

    def _keep_detour(self, desired: list[Request]) -> None:
        lookup = nft.in_family(nft.NFPROTO_BRIDGE, nft.get_table(self._detour_table))
        if desired != self._detour or not _request([lookup]):  # another program may have flushed the ruleset
            self._detour = None
            _request(desired)
            self._detour = desired

    def _remove_detour(self) -> None:
        if self._detour != []:
            _delete_table(self._detour_table, nft.NFPROTO_BRIDGE)
            self._detour = []

    def keep(self, isolation: Isolation, closed: Sequence[Closed]) -> bool:
        """Update the rules and cut off forbidden connections. If that fails, log the error and return False."""
        desired = replace_table(self.table, isolation, closed)
        if desired == self._written:
            return True
        self._written = None
        try:
            with Netlink(NETLINK_NETFILTER) as kernel:
                kernel.request(*desired)
                self._terminate_forbidden(kernel, isolation, closed)
        except NetlinkError as err:
            log.error("network policies are not enforced", extra={"cause": f"cannot {err.filename}: {err.strerror}"})
            self._table_error = f"its kernel refuses the nftables rules ({err.strerror})"
            return False
        self._written = desired
        self._table_error = ""
        return True

    def _terminate_forbidden(self, kernel: Netlink, isolation: Isolation, closed: Sequence[Closed]) -> None:
        """Mark forbidden connections in conntrack so they are dropped, and clear entries that are allowed again."""
        mark = cut_mark(self.table)
        changed = [
            (connection, is_cut)
            for connection in conntrack.connections(kernel)
            if (is_cut := connection.mark == mark) != is_forbidden(connection, isolation, closed)
        ]
        conntrack.mark(kernel, (connection for connection, is_cut in changed if not is_cut), mark)
        conntrack.forget(kernel, (connection for connection, is_cut in changed if is_cut))

    def forget(self) -> bool:
        """Record that another program deleted the table. Return whether it must be written again."""
        is_needed = bool(self._written)
        self._written = None if is_needed else self._written
        return is_needed

    def remove(self) -> None:
        """Remove the tables."""
        self._remove_detour()
        if self._written != []:
            _delete_table(self.table, nft.NFPROTO_INET)
        self._written = []
        self._bridge_error = ""
        self._table_error = ""


def _request(requests: Sequence[Request]) -> list[Message]:
    with Netlink(NETLINK_NETFILTER) as kernel:
        return kernel.request(*requests)


def _delete_table(name: str, family: int) -> None:
    try:
        _request(nft.transaction([nft.delete_table(name, MISSING, family)]))
    except NetlinkError as err:
        log.debug("no table of network policies to remove", extra={"cause": str(err)})


def is_forbidden(connection: Connection, isolation: Isolation, closed: Sequence[Closed]) -> bool:
    """Return whether network policies forbid an existing connection.

    Such a connection was opened before the policy existed, or before the proxy knew about its pod.
    """
    client, server = connection.client, connection.server
    protocol = NAMES.get(connection.protocol, "")
    port = (
        connection.original_port if connection.original_address == server else connection.port
    )  # before the proxy's redirect
    is_isolated = client in isolation.egress or server in isolation.ingress
    if is_isolated and ranges.contains(isolation.denied_clients(server, protocol, port), client):
        return True
    of_node = ANY if ranges.contains(isolation.hosts, server) else None
    return any(
        (listener.protocol, listener.port) == (protocol, port)
        and (listener.address == of_node or ranges.number(listener.address) == server)
        and ranges.contains(listener.clients, client)
        for listener in closed
    )
