"""Enforces network policies in the kernel: writes the nftables table, and terminates forbidden connections."""

import errno
import logging
from collections import defaultdict
from collections.abc import Sequence
from ipaddress import IPv4Network

from knarr.control.api.networking.isolation import Isolation
from knarr.linux import bridges, conntrack, nft
from knarr.linux.conntrack import Connection
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink, NetlinkError
from knarr.network import ranges
from knarr.proxy.policy.detour import Detour
from knarr.proxy.policy.ruleset import ANY, PROTOCOLS, Closed, cut_mark, describe_table
from knarr.proxy.policy.table import Table

log = logging.getLogger(__name__)

MISSING = frozenset({errno.ENOENT})
NAMES = {number: name for name, number in PROTOCOLS.items()}


class PacketFilter:
    """Writes and removes the nftables tables that enforce one cluster's network policies.

    ``detour_table`` is the name of a second table, which is needed only if br_netfilter cannot be loaded. That table
    forces the traffic between pods through the node (see ``detour.py``).
    """

    def __init__(self, table: str, detour_table: str) -> None:
        self.table = table
        self._rules = Table(table)
        self._is_written: bool | None = None  # None: unknown
        self._checked: tuple[Isolation, int] | None = None
        self._detour = Detour(detour_table)
        self._may_have_detour = True  # an earlier proxy process may have left a detour table behind
        self._bridge_error = ""
        self._table_error = ""

    @property
    def error(self) -> str:
        """The reason why the last attempt to enforce the policies failed, or an empty string if it succeeded."""
        return self._table_error or self._bridge_error

    def filter_bridges(self, isolation: Isolation, local_pods: Sequence[str]) -> None:
        """Make the packet filter see packets between pods of one node. ``local_pods`` are this host's pod CIDRs."""
        pods = [IPv4Network(pod, strict=False) for pod in (*local_pods, *isolation.ingress, *isolation.egress)]
        try:
            if bridges.load_module():
                bridges.enable_filtering(pods)
                self._remove_detour()
            else:
                self._may_have_detour = True
                self._detour.keep(pods, isolation)
        except OSError as err:
            self._bridge_error = f"cannot filter the traffic between pods ({err}): run 'sudo modprobe br_netfilter'"
        else:
            self._bridge_error = ""

    def _remove_detour(self) -> None:
        if self._may_have_detour:
            _delete_table(self._detour.table, nft.NFPROTO_BRIDGE)
            self._detour.release()
            self._may_have_detour = False

    def keep(self, isolation: Isolation, closed: Sequence[Closed]) -> bool:
        """Update the rules and cut off forbidden connections. If that fails, log the error and return False."""
        try:
            with Netlink(NETLINK_NETFILTER) as kernel:
                self._is_written = True
                self._rules.write(kernel, lambda table: describe_table(table, isolation, closed))
                # Listing the connections is slow, and needless if a Service has only got other backends.
                if self._checked != (isolation, len(closed)):
                    self._terminate_forbidden(kernel, isolation, closed)
                    self._checked = isolation, len(closed)
        except NetlinkError as err:
            log.error("network policies are not enforced", extra={"cause": f"cannot {err.filename}: {err.strerror}"})
            self._table_error = f"cannot {err.filename}: {err.strerror}"
            return False
        self._table_error = ""
        return True

    def _terminate_forbidden(self, kernel: Netlink, isolation: Isolation, closed: Sequence[Closed]) -> None:
        """Mark forbidden connections in conntrack so they are dropped, and clear entries that are allowed again."""
        mark = cut_mark(self.table)
        by_address = defaultdict(list)
        for listener in closed:
            by_address[ranges.number(listener.address)].append(listener)
        changed = []
        for connection in conntrack.connections(kernel):
            candidates = [*by_address.get(connection.server, ()), *by_address.get(ranges.number(ANY), ())]
            if (is_cut := connection.mark == mark) != is_forbidden(connection, isolation, candidates):
                changed.append((connection, is_cut))
        conntrack.mark(kernel, (connection for connection, is_cut in changed if not is_cut), mark)
        conntrack.forget(kernel, (connection for connection, is_cut in changed if is_cut))

    def forget(self) -> bool:
        """Record that another program deleted the table. Return whether it must be written again."""
        self._rules.forget()
        self._checked = None
        return bool(self._is_written)

    def remove(self) -> None:
        """Remove the nftables tables that enforce the network policies."""
        self._remove_detour()
        if self._is_written is not False:
            _delete_table(self.table, nft.NFPROTO_INET)
        self.forget()
        self._is_written = False
        self._bridge_error = ""
        self._table_error = ""


def _delete_table(name: str, family: int) -> None:
    try:
        with Netlink(NETLINK_NETFILTER) as kernel:
            kernel.request(*nft.transaction([nft.delete_table(name, MISSING, family)]))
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
