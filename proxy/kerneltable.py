"""The kernel as an executor of listeners: keeps the table of ``kernelpath.py`` up to date.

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
from ipaddress import IPv4Address
from pathlib import Path

from knarr.linux import conntrack, nft
from knarr.linux.conntrack import End
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink, NetlinkError, Request
from knarr.linux.packetlog import PacketLog
from proxy.kernelnews import First, Silence, read
from proxy.kernelpath import COUNTS, FRESH, Counts, Part, add, counted, create, log_group, remove
from proxy.services import Listener

log = logging.getLogger(__name__)

SEARCHES_MAX = 4
"""Up to so many pods are searched for in the kernel's table of connections, 10 ms each. Otherwise we read the table."""

BRIDGED = Path("/proc/sys/net/bridge/bridge-nf-call-iptables")
"""Whether packets between the ports of a bridge pass the packet filter, and so between two pods of one node."""

FORWARDING = Path("/proc/sys/net/ipv4/ip_forward")


class KernelTable:
    """The table of one cluster. It exists while it has work. It outlives the proxy; the next one replaces it
    atomically.

    Without ``serves_pods`` it is for clients from outside only. ``near``: see ``kernelpath.create``.
    """

    def __init__(self, name: str, serves_pods: bool, near: Sequence[str] = ()) -> None:
        self.name, self.serves_pods, self._near = name, serves_pods, near
        self.clients: tuple[str, ...] = ()
        self._sees_bridges = False
        self._socket: Netlink | None = None
        self._numbers = itertools.count(random.randrange(1 << 16))
        self._wanted: dict[str, list[Part]] = {}
        self._written: dict[str, list[Part]] | None = None  # None: unknown, so write everything
        self._changed: set[str] = set()

    def place(self, clients: Iterable[str]) -> None:
        """Set the ranges of this machine's pods."""
        before, self.clients = self.clients, tuple(sorted(each for each in clients if ":" not in each))
        if self.clients != before:
            self._written = None

    def replace(self, service: str, listeners: Iterable[Listener]) -> None:
        """Set the listeners of the service ``namespace/name``. No other service may have their addresses here."""
        before = {part.listener: part for part in self._wanted.pop(service, ())}
        if parts := [before.get(each) or Part(each, next(self._numbers)) for each in listeners]:
            self._wanted[service] = parts
        self._changed.add(service)

    def keep(self) -> None:
        """Update the kernel's table. Raises NetlinkError if the kernel refuses; the table is gone then."""
        sees_bridges = bridge_filtering() == "1"
        if sees_bridges != self._sees_bridges:
            self._sees_bridges, self._written = sees_bridges, None
        try:
            self._write()
        except NetlinkError:
            self._remove()  # it may lead to pods that are gone
            raise

    def keep_forwarding(self) -> None:
        """Turn ``net.ipv4.ip_forward`` on for the pods of another runtime. Our own runtime does that itself."""
        with suppress(OSError):
            if self._near and FORWARDING.read_text().strip() == "0":
                FORWARDING.write_text("1")

    @property
    def is_stale(self) -> bool:
        """Whether the last write failed, or somebody changed the sysctl that the table depends on."""
        return self._written is None or (bridge_filtering() == "1") != self._sees_bridges

    @property
    def _is_needed(self) -> bool:
        return bool(self._wanted or (self._near and self.clients))

    def forget(self) -> bool:
        """Record that the table is missing. Return whether :meth:`keep` has to write it again."""
        if is_lost := self._written is not None and self._is_needed:
            self._written = None
        return is_lost

    def counts(self) -> Counts:
        """Return how many connections each backend of a listener has got, and how many are open now. Blocks."""
        counts: Counts = {}
        if not self._written:
            return counts
        with suppress(NetlinkError), Netlink(NETLINK_NETFILTER) as kernel:
            for key, total in nft.counted(kernel.request(nft.dump_elements(self.name, COUNTS))):
                listener, backend = counted(key)
                counts.setdefault(listener, {})[backend] = (total, 0)
            for each in conntrack.connections(kernel) if counts else ():
                listener, backend = (each.protocol, each.asked, each.asked_port), (each.server, each.port)
                if each.is_open and backend in (backends := counts.get(listener, {})):
                    total, is_open = backends[backend]
                    backends[backend] = total, is_open + 1
        return counts

    async def listen(self, on_first: Callable[[str], None], on_silent: Callable[[End, End], None]) -> None:
        """React to what the kernel logs, if there is a table, until cancelled.

        ``on_first`` is called with the address of a backend that has got its first TCP connection, and ``on_silent``
        with a listener and its backend that does not answer.
        """
        if not self.serves_pods:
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
                ends = (news.protocol, news.client, news.server, news.is_translated)
                if lost := conntrack.forget_unanswered(self._kernel(), *ends):
                    on_silent((IPv4Address(lost.asked), lost.asked_port), (IPv4Address(lost.server), lost.port))

    def close(self) -> None:
        """Close the socket. The table needs no proxy, so it stays while that restarts. ``ctl down`` removes it."""
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def _write(self) -> None:
        written = self._written
        changed = self._changed if written is not None else self._wanted.keys()
        old = {part for service in changed for part in (written or {}).get(service, ())}
        new = {part for service in changed for part in self._wanted.get(service, ())}
        if not self._is_needed:
            if written != {}:
                self._remove()
        elif written is None or (new and not written):
            table = create(self.name, self.clients, self._near, self.serves_pods, self._sees_bridges)
            self._send([*self._removal(), *table, *self._add((), new)])
            self._end_stale_flows()
        elif old != new:
            self._send([*remove(self.name, [*(old - new)]), *self._add(old, new - old)])
        self._written = written or {}
        for service in changed:
            if service in self._wanted:
                self._written[service] = self._wanted[service]
            else:
                self._written.pop(service, None)
        self._changed.clear()
        self._end_flows(old, new)

    def _add(self, old: Iterable[Part], new: set[Part]) -> Iterable[Request]:
        known = {backend.address for part in old for backend in part.listener.backends}
        fresh = {backend.address for part in new for backend in part.listener.backends} - known
        return add(self.name, [*new], fresh)

    def _end_flows(self, old: set[Part], new: set[Part]) -> None:
        """Forget what leads to backends that are gone: UDP flows, and TCP connections that were not answered yet. Their
        clients repeat the packet, and get another backend."""
        for _, _, port in _udp_ports_for_outside(old) ^ _udp_ports_for_outside(new):  # from or to the proxy
            conntrack.forget_port(self._kernel(), port)
        left = {(part.entry, backend.address) for part in new for backend in part.listener.backends}
        gone = {
            (part.listener.protocol, backend.address)
            for part in old - new
            for backend in part.listener.backends
            if (part.entry, backend.address) not in left
        }
        if len(gone) > SEARCHES_MAX:
            return self._end_stale_flows()
        for protocol, address in gone:
            conntrack.forget_pod(self._kernel(), IPv4Address(address), protocol)
        return None

    def _end_stale_flows(self) -> None:
        """Do the same when it is not known where the kernel led clients before: a predecessor was killed."""
        wanted: dict[tuple[int, int, int], set[tuple[int, int]]] = {}
        for part in itertools.chain(*self._wanted.values()):
            wanted.setdefault(part.asked, set()).update(part.targets)

        def is_stale(each: conntrack.Connection) -> bool:
            at_node_port = wanted.get((each.protocol, 0, each.asked_port))
            targets = wanted.get((each.protocol, each.asked, each.asked_port), at_node_port)
            is_movable = each.server != each.asked and (each.protocol == conntrack.UDP or not each.is_open)
            return targets is not None and is_movable and (each.server, each.port) not in targets

        conntrack.forget(self._kernel(), filter(is_stale, conntrack.connections(self._kernel())))

    def _remove(self) -> None:
        self._written = None
        with suppress(NetlinkError):
            self._send(self._removal())

    def _removal(self) -> list[Request]:
        """Delete the table if it exists, and the one that a killed older proxy had for clients from outside."""
        names = (self.name, self.name.replace("_pods_", "_outside_"))
        return [request for name in names for request in (nft.add_table(name), nft.delete_table(name))]

    def _send(self, requests: list[Request]) -> None:
        self._kernel().request(*nft.transaction(requests))

    def _kernel(self) -> Netlink:
        """The socket, which stays open: closing one takes the kernel some 10 ms."""
        if self._socket is None:
            self._socket = Netlink(NETLINK_NETFILTER)
        return self._socket


def _udp_ports_for_outside(parts: Iterable[Part]) -> set[tuple[int, int, int]]:
    return {part.asked for part in parts if part.listener.from_outside and part.listener.protocol == "UDP"}


def bridge_filtering() -> str:
    """The value of ``BRIDGED``; empty if the kernel has not loaded br_netfilter."""
    with suppress(OSError):
        return BRIDGED.read_text().strip()
    return ""
