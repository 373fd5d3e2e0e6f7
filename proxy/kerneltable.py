"""Keep the kernel's table for connections of this machine's pods to services (``kernelpath.py``) up to date.

Level-triggered: ``replace`` sets the listeners of a service, and ``keep`` writes what has changed since, in one
transaction. A listener that the kernel has no entry for is served by the proxy alone, so that every error here costs
speed and the clients' addresses, but no connection.
"""

import asyncio
import itertools
import logging
import random
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from ipaddress import IPv4Address
from pathlib import Path

from knarr.linux import conntrack, nft
from knarr.linux.conntrack import End
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink, NetlinkError, Request
from knarr.linux.packetlog import PacketLog
from proxy.kernelnews import First, Silence, read
from proxy.kernelpath import COUNTS, FRESH, Counts, Part, add, counted, create, is_for_kernel, log_group, remove
from proxy.policy import ranges
from proxy.policy.ranges import Ranges
from proxy.services import Listener

log = logging.getLogger(__name__)

SEARCHES_MAX = 4
"""Up to so many pods are searched for in the kernel's table of connections, 10 ms each. Otherwise we read the table."""

BRIDGED = Path("/proc/sys/net/bridge/bridge-nf-call-iptables")
"""Whether packets between the ports of a bridge pass the packet filter, and so between two pods of one node."""


class KernelTable:
    """The table of one cluster. It outlives a killed proxy, whose successor replaces it. Without ``is_on`` there is no
    table, and the proxy serves all connections."""

    def __init__(self, name: str, is_on: bool) -> None:
        self.name = name
        self._is_on = is_on
        self._clients: tuple[str, ...] = ()
        self._pods: Ranges = ()
        self._sees_bridges = False
        self._socket: Netlink | None = None
        self._numbers = itertools.count(random.randrange(1 << 16))
        self._owners: dict[tuple[str, str, int], str] = {}
        self._wanted: dict[str, list[Part]] = {}
        self._written: dict[str, list[Part]] | None = None  # None: unknown, so write everything
        self._changed: set[str] = set()

    def place(self, clients: Iterable[str], others: Iterable[str]) -> bool:
        """Set the ranges of this machine's pods, and of the others. Return whether to call ``replace`` for all
        services."""
        before = self._clients, self._pods
        self._clients = tuple(sorted(each for each in clients if ":" not in each))
        self._pods = ranges.union(each for cidr in (*self._clients, *others) for each in ranges.network(cidr))
        if self._clients != before[0]:
            self._written = None
        return (self._clients, self._pods) != before

    def replace(self, service: str, listeners: Sequence[Listener]) -> list[Listener]:
        """Set the listeners of a service. Return them, marked if the kernel serves them."""
        before = {part.listener: part for part in self._wanted.get(service, ())}
        for part in before.values():
            del self._owners[part.listener.endpoint]
        marked, parts = [], []
        for each in listeners:
            if self._serves(each):
                self._owners[each.endpoint] = service
                each = replace(each, by_kernel=True)
                parts.append(before.get(each) or Part(each, next(self._numbers)))
            marked.append(each)
        if parts:
            self._wanted[service] = parts
        else:
            self._wanted.pop(service, None)
        self._changed.add(service)
        return marked

    def _serves(self, listener: Listener) -> bool:
        is_possible = bool(self._clients) and self._is_on and listener.endpoint not in self._owners
        return is_possible and is_for_kernel(listener, self._pods)

    def keep(self) -> bool:
        """Update the kernel's table. If the kernel refuses, log it, remove the table for good, and return False: call
        ``replace`` for all services."""
        sees_bridges = bridge_filtering() == "1"
        if sees_bridges != self._sees_bridges:
            self._sees_bridges, self._written = sees_bridges, None
        try:
            if self._written is None:
                self._write_all()
            else:
                self._write_changes(self._written)
        except NetlinkError as err:
            cause = f"cannot {err.filename}: {err.strerror}"
            log.warning("the kernel cannot balance services: the proxy serves all connections", extra={"cause": cause})
            self._remove()  # it may lead to pods that are gone
            self._is_on = False
            return False
        return True

    @property
    def is_stale(self) -> bool:
        """Whether somebody has changed the sysctl that the table depends on: call :meth:`keep`."""
        return (bridge_filtering() == "1") != self._sees_bridges

    def renew(self) -> None:
        """Write the table again, after somebody flushed it."""
        if self._written:
            self._written = None
            self.keep()

    def counts(self) -> Counts:
        """Return how many connections each backend of a listener has got, and how many are open now. Blocks."""
        found: Counts = {}
        if not self._written:
            return found
        with suppress(NetlinkError), Netlink(NETLINK_NETFILTER) as kernel:
            for key, total in nft.counted(kernel.request(nft.dump_elements(self.name, COUNTS))):
                listener, backend = counted(key)
                found.setdefault(listener, {})[backend] = (total, 0)
            for each in conntrack.connections(kernel) if found else ():
                listener, backend = (each.protocol, each.asked, each.asked_port), (each.server, each.port)
                if each.is_open and backend in (backends := found.get(listener, {})):
                    total, is_open = backends[backend]
                    backends[backend] = total, is_open + 1
        return found

    async def listen(self, on_first: Callable[[str], None], on_silent: Callable[[End, End], None]) -> None:
        """React to what the kernel logs, if there is a table, until cancelled.

        ``on_first`` is called with the address of a backend that has got its first TCP connection, and ``on_silent``
        with a listener and its backend that does not answer.
        """
        if not self._is_on:
            return
        try:
            log_ = PacketLog(log_group(self.name))
        except NetlinkError as err:
            cause = f"cannot {err.filename}: {err.strerror}"
            log.warning("pods that do not answer are not passed over", extra={"cause": cause})
            return

        def hear() -> None:
            for packet in log_.read():
                self._react(read(packet), on_first, on_silent)

        loop = asyncio.get_running_loop()
        loop.add_reader(log_.fileno(), hear)
        try:
            await asyncio.Event().wait()
        finally:
            loop.remove_reader(log_.fileno())
            log_.close()

    def _react(
        self, news: First | Silence | None, on_first: Callable[[str], None], on_silent: Callable[[End, End], None]
    ) -> None:
        with suppress(NetlinkError):  # it is gone already
            if isinstance(news, First):
                on_first(str(news.pod))
                self._send(nft.delete_values(self.name, FRESH, [news.pod.packed]))
            elif news is not None:
                said = (news.protocol, news.client, news.server, news.is_translated)
                if found := conntrack.forget_unanswered(self._kernel(), *said):
                    on_silent((IPv4Address(found.asked), found.asked_port), (IPv4Address(found.server), found.port))

    def close(self) -> None:
        """Remove the table. Open connections continue."""
        self._remove()
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def _write_all(self) -> None:
        """Write the whole table; if there is nothing to serve, remove that of a predecessor."""
        if not self._wanted:
            self._remove()
        else:
            parts = [part for parts in self._wanted.values() for part in parts]
            self._send([*create(self.name, self._clients, self._sees_bridges), *self._add([], parts)])
            self._end_stale_flows(parts)
        self._written = dict(self._wanted)
        self._changed.clear()

    def _write_changes(self, written: dict[str, list[Part]]) -> None:
        if not written and self._wanted:
            return self._write_all()
        old = {part for service in self._changed for part in written.get(service, ())}
        new = {part for service in self._changed for part in self._wanted.get(service, ())}
        if old != new:
            self._send([*remove(self.name, [*(old - new)]), *self._add(old, new - old)])
        for service in self._changed:
            if service in self._wanted:
                written[service] = self._wanted[service]
            else:
                written.pop(service, None)
        self._changed.clear()
        self._end_flows(old - new, new)
        return None

    def _add(self, old: Iterable[Part], new: Iterable[Part]) -> list[Request]:
        known = {backend.address for part in old for backend in part.listener.backends}
        fresh = {backend.address for part in new for backend in part.listener.backends} - known
        return [*add(self.name, [*new], fresh)]

    def _end_flows(self, old: Iterable[Part], new: Iterable[Part]) -> None:
        """Forget what leads to backends that are gone: UDP flows, and TCP connections that were not answered yet. Their
        clients repeat the packet, and get another backend."""
        left = {(part.listener.endpoint, backend.address) for part in new for backend in part.listener.backends}
        gone = {
            (part.listener.protocol, backend.address)
            for part in old
            for backend in part.listener.backends
            if (part.listener.endpoint, backend.address) not in left
        }
        if len(gone) > SEARCHES_MAX:
            return self._end_stale_flows([part for parts in self._wanted.values() for part in parts])
        for protocol, address in gone:
            conntrack.forget_pod(self._kernel(), IPv4Address(address), protocol)
        return None

    def _end_stale_flows(self, parts: Iterable[Part]) -> None:
        """Do the same when it is not known where the kernel led clients before: a predecessor was killed."""
        wanted = {part.asked: part.targets for part in parts}
        stale = (
            each
            for each in conntrack.connections(self._kernel())
            if (targets := wanted.get((each.protocol, each.asked, each.asked_port)))
            and (each.protocol == conntrack.UDP or not each.is_open)
            and each.server != each.asked
            and (each.server, each.port) not in targets
        )
        conntrack.forget(self._kernel(), stale)

    def _remove(self) -> None:
        self._written = None
        with suppress(NetlinkError):
            self._send([nft.add_table(self.name), nft.delete_table(self.name)])

    def _send(self, requests: list[Request]) -> None:
        self._kernel().request(*nft.transaction(requests))

    def _kernel(self) -> Netlink:
        """The socket, which stays open: closing one takes the kernel some 10 ms."""
        if self._socket is None:
            self._socket = Netlink(NETLINK_NETFILTER)
        return self._socket


def bridge_filtering() -> str:
    """The value of ``BRIDGED``; empty if the kernel has not loaded br_netfilter."""
    with suppress(OSError):
        return BRIDGED.read_text().strip()
    return ""
