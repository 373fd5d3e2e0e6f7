"""Keeps the kernel's nftables rules for Services up to date. ``rules.py`` describes the rules.

``replace`` records the desired listeners of a Service, and ``keep`` writes all changes together. Anything
missing from the table is handled by the userspace proxy. So after an error here, connections still work, but they are
slower and lose their source address.
"""

import asyncio
import itertools
import logging
import random
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Network
from typing import Protocol

from knarr.linux import bridges, conntrack, forwarding, nft, nft_batches
from knarr.linux.conntrack import End
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink, NetlinkError, Request
from knarr.linux.packetlog import PacketLog
from knarr.proxy.kernel.nflog import Accepted, NoResponse, Refused, parse_packet
from knarr.proxy.kernel.rules import Counts, ListenerRules, add, create, decode_count_key, edit, log_group, remove
from knarr.proxy.kernel.sets import COUNTS, FRESH
from knarr.proxy.planning.services import Listener

log = logging.getLogger(__name__)

SEARCHES_MAX = 4
"""The maximum number of pods to look up individually in conntrack, which takes 10 ms per pod.

For more pods, the whole conntrack table is read instead.
"""


class Observer(Protocol):
    """Receives reports about the connections that the kernel forwards."""

    def note_first(self, address: str) -> None:
        """A pod has accepted its first connection."""

    def note_retry(self, listener: End) -> bool:
        """A retried connection was accepted. Return False if no listener has this address."""

    def note_refused(self, listener: End, client: str) -> None:
        """A client's connection was refused."""

    def avoid(self, listener: End, backend: End) -> None:
        """A backend did not respond."""


class KernelTable:
    """Manages the nftables table that load balances one cluster's Services.

    The table stays when the proxy exits, and the next proxy replaces it atomically. If ``serves_pods`` is false, it
    handles only external clients. If ``near`` is given, pod traffic that leaves those CIDRs is masqueraded.
    """

    def __init__(self, name: str, serves_pods: bool, near: Sequence[str] = ()) -> None:
        self.name = name
        self.serves_pods = serves_pods
        self._near = near
        self.clients: tuple[str, ...] = ()
        self._filters_bridges = False
        self._socket: Netlink | None = None
        self._forwarding: forwarding.Forwarding | None = None
        self._numbers = itertools.count(random.randrange(1 << 16))
        self._desired: dict[str, list[ListenerRules]] = {}
        self._written: dict[str, list[ListenerRules]] | None = None  # None: unknown, so write everything
        self._changed: set[str] = set()

    def place(self, clients: Iterable[str]) -> None:
        """Set this host's pod CIDRs. IPv6 CIDRs are ignored."""
        before, self.clients = self.clients, tuple(sorted(cidr for cidr in clients if ":" not in cidr))
        if self.clients != before:
            self._written = None

    def replace(self, service: str, listeners: Iterable[Listener]) -> None:
        """Set the listeners of the Service ``namespace/name``. They must not conflict with another Service's."""
        before = {part.listener: part for part in self._desired.pop(service, ())}
        if parts := [before.get(listener) or self._rules_for(listener, before.values()) for listener in listeners]:
            self._desired[service] = parts
        self._changed.add(service)

    def _rules_for(self, listener: Listener, before: Iterable[ListenerRules]) -> ListenerRules:
        """Build a listener's rules, reusing the backend IDs in ``before`` so that session affinity is preserved."""
        if edited := next(filter(None, (part.edited(listener) for part in before)), None):
            return edited
        if listener.from_outside or not listener.affinity_s:
            return ListenerRules(listener, next(self._numbers))
        known = {
            (backend.address, backend.port): number
            for part in before
            if part.backend_ids and part.listener.endpoint == listener.endpoint
            for backend, number in zip(part.listener.backends, part.backend_ids, strict=True)
        }
        ids = (known.get((backend.address, backend.port)) or next(self._numbers) for backend in listener.backends)
        return ListenerRules(listener, next(self._numbers), tuple(ids))

    def keep(self) -> None:
        """Update the nftables table. If the kernel rejects the update, remove the table and raise NetlinkError."""
        filters_bridges = self._is_filtered()
        if filters_bridges != self._filters_bridges:
            self._filters_bridges = filters_bridges
            self._written = None
        try:
            self._write()
        except NetlinkError:
            self._remove()  # it may forward to pods that no longer exist
            raise

    def keep_forwarding(self) -> None:
        """Enable IP forwarding if the pods use an external container runtime. knarr's runtime enables it itself."""
        if not self._near:
            return
        try:
            self._forwarding = self._forwarding or forwarding.Forwarding(forwarding.IPV4, self._kernel())
            self._forwarding.keep_external(self.name.removeprefix("knarr_pods_"))
        except OSError as err:
            log.warning("cannot enable packet forwarding", extra={"cause": str(err)})

    def _is_filtered(self) -> bool:
        """Whether packets between two pods of one node pass the packet filter."""
        return bridges.is_filtered(IPv4Network(cidr, strict=False) for cidr in self.clients)

    @property
    def is_stale(self) -> bool:
        """Whether the table must be rewritten, for example after a failed write or a change to bridge filtering."""
        return self._written is None or self._is_filtered() != self._filters_bridges

    @property
    def _is_needed(self) -> bool:
        return bool(self._desired or (self._near and self.clients))

    def forget(self) -> bool:
        """Record that the table is missing. Return whether :meth:`keep` has to write it again."""
        if is_lost := self._written is not None and self._is_needed:
            self._written = None
        return is_lost

    def counts(self) -> Counts:
        """Read the total and open connection counts of each backend from the kernel. This call blocks."""
        counts: Counts = {}
        if not self._written:
            return counts
        with suppress(NetlinkError), Netlink(NETLINK_NETFILTER) as kernel:
            for key, total in nft.parse_counters(kernel.request(nft.dump_elements(self.name, COUNTS))):
                listener, backend = decode_count_key(key)
                counts.setdefault(listener, {})[backend] = (total, 0)
            if not counts:
                return counts
            for connection in conntrack.connections(kernel):
                listener = (connection.protocol, connection.original_address, connection.original_port)
                backend = (connection.server, connection.port)
                if connection.is_open and backend in (backends := counts.get(listener, {})):
                    total, is_open = backends[backend]
                    backends[backend] = total, is_open + 1
        return counts

    async def listen(self, observer: Observer) -> None:
        """Handle the packets that the nftables rules log, until canceled."""
        if not self.serves_pods:
            return
        try:
            log_ = PacketLog(log_group(self.name))
        except NetlinkError as err:
            cause = f"cannot {err.filename}: {err.strerror}"
            log.warning("unresponsive pods cannot be detected and skipped", extra={"cause": cause})
            return

        def read_events() -> None:
            for packet in log_.read():
                self._handle_event(parse_packet(packet), observer)

        loop = asyncio.get_running_loop()
        loop.add_reader(log_.fileno(), read_events)
        try:
            await asyncio.Event().wait()
        finally:
            loop.remove_reader(log_.fileno())
            log_.close()

    def _handle_event(self, event: Accepted | Refused | NoResponse | None, observer: Observer) -> None:
        with suppress(NetlinkError):  # the entry was already removed
            if isinstance(event, Accepted):
                if observer.note_retry(event.server):
                    return
                observer.note_first(str(event.server[0]))
                self._send(nft.delete_values(self.name, FRESH, [event.server[0].packed]))
            elif isinstance(event, Refused):
                observer.note_refused(event.server, str(event.client))
            elif event is not None:
                ends = (event.protocol, event.client, event.server, event.is_translated)
                if lost := conntrack.forget_unanswered(self._kernel(), *ends):
                    observer.avoid(
                        (IPv4Address(lost.original_address), lost.original_port), (IPv4Address(lost.server), lost.port)
                    )

    def close(self) -> None:
        """Close the netlink socket. The table stays, so that Services keep working while the proxy restarts."""
        if self._socket is not None:
            self._socket.close()
            self._socket = self._forwarding = None

    def _write(self) -> None:
        written = self._written
        changed = self._changed if written is not None else self._desired.keys()
        old = {part for service in changed for part in (written or {}).get(service, ())}
        new = {part for service in changed for part in self._desired.get(service, ())}
        if not self._is_needed:
            if written != {}:
                self._remove()
        elif written is None or (new and not written):
            table = create(self.name, self.clients, self._near, self.serves_pods, self._filters_bridges)
            self._send([*self._removal(), *table, *add(self.name, [*new], _addresses(new))])
            self._delete_stale_flows()
        elif old != new:
            self._send([*self._update(old, new)])
        self._written = written or {}
        for service in changed:
            if service in self._desired:
                self._written[service] = self._desired[service]
            else:
                self._written.pop(service, None)
        self._changed.clear()
        self._delete_flows(old, new)

    def _update(self, old: set[ListenerRules], new: set[ListenerRules]) -> Iterator[Request]:
        before, after = ({part.number: part for part in parts} for parts in (old - new, new - old))
        yield from remove(self.name, [part for number, part in before.items() if number not in after])
        added = [part for number, part in after.items() if number not in before]
        yield from add(self.name, added, _addresses(after.values()) - _addresses(old))
        for number in before.keys() & after.keys():
            yield from edit(self.name, before[number], after[number])

    def _delete_flows(self, old: set[ListenerRules], new: set[ListenerRules]) -> None:
        """Delete the conntrack entries that point to removed backends, so that their clients get another backend.

        This affects UDP flows, and TCP connections that have had no reply yet.
        """
        for _, _, port in _udp_ports_for_outside(old) ^ _udp_ports_for_outside(new):  # from or to the proxy
            conntrack.forget_port(self._kernel(), port)
        remaining: dict[tuple[str, bytes], set[str]] = {part.entry: _addresses([part]) for part in new}
        removed = {
            (part.listener.protocol, address)
            for part in old - new
            for address in _addresses([part]).difference(remaining.get(part.entry, ()))
        }
        if len(removed) > SEARCHES_MAX:
            return self._delete_stale_flows()
        for protocol, address in removed:
            conntrack.forget_pod(self._kernel(), IPv4Address(address), protocol)
        return None

    def _delete_stale_flows(self) -> None:
        """Scan all of conntrack, and delete the UDP flows and unopened TCP connections whose backend is gone."""
        desired: dict[tuple[int, int, int], set[tuple[int, int]]] = {}
        for part in itertools.chain(*self._desired.values()):
            if not part.listener.node_pods:  # other clients of that address have the backends of all local nodes
                desired.setdefault(part.destination_key, set()).update(part.targets)

        def is_stale(connection: conntrack.Connection) -> bool:
            at_node_port = desired.get((connection.protocol, 0, connection.original_port))
            targets = desired.get(
                (connection.protocol, connection.original_address, connection.original_port), at_node_port
            )
            is_movable = connection.server != connection.original_address and (
                connection.protocol == conntrack.UDP or not connection.is_open
            )
            return targets is not None and is_movable and (connection.server, connection.port) not in targets

        conntrack.forget(self._kernel(), filter(is_stale, conntrack.connections(self._kernel())))

    def _remove(self) -> None:
        self._written = None
        with suppress(NetlinkError):
            self._send(self._removal())

    def _removal(self) -> list[Request]:
        """Return the requests that delete this nftables table. They succeed even if the table does not exist."""
        # Adding a table first keeps the deletion from failing if it does not exist.
        return [nft.add_table(self.name), nft.delete_table(self.name)]

    def _send(self, requests: list[Request]) -> None:
        # If the update needs several transactions, the userspace proxy serves what is missing between them.
        nft_batches.commit_each(self._kernel(), requests)

    def _kernel(self) -> Netlink:
        """Return the netlink socket, which is kept open because closing one takes about 10 ms."""
        if self._socket is None:
            self._socket = Netlink(NETLINK_NETFILTER)
        return self._socket


def _addresses(parts: Iterable[ListenerRules]) -> set[str]:
    return {backend.address for part in parts for backend in part.listener.backends}


def _udp_ports_for_outside(parts: Iterable[ListenerRules]) -> set[tuple[int, int, int]]:
    return {part.destination_key for part in parts if part.listener.from_outside and part.listener.protocol == "UDP"}
