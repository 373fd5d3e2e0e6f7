"""Makes Service addresses reachable on the LAN. One host owns each address, and another takes over if it fails.

Every proxy listens on the address, but only the owner adds a local route for it and responds to ARP requests. All hosts
compute the same owner from the node list and the heartbeats, so no election is needed.

A host that stops receiving heartbeats cannot tell whether its peers have failed or it has been disconnected. If it lost
several peers at once, it takes over an address only after a client's ARP requests go unanswered. If it had a single
peer, it takes over immediately. Should that peer still be alive and receiving heartbeats, the peer repeats its
announcements so that clients stay with it.
"""

import asyncio
import logging
import time
import zlib
from collections.abc import Callable, Collection, Iterable, Mapping
from ipaddress import ip_address, ip_network

from knarr.concurrency.tasks import TaskGroup
from knarr.proxy.hosts import arp
from knarr.proxy.hosts.heartbeats import INTERVAL_S, SILENCE_S, Heartbeats
from knarr.proxy.hosts.routes import AnyIPRoutes, RouteError

log = logging.getLogger(__name__)

ANNOUNCE_REPEAT_S = 2.0
"""How many seconds to keep repeating a gratuitous ARP announcement, in case frames are lost (RFC 5227)."""


def owner_of(address: str, machines: Iterable[str]) -> str:
    """Choose the host that owns an address, or return "" if there are no hosts.

    Rendezvous hashing ensures that when a host fails, only that host's addresses move.
    """
    return max(machines, key=lambda machine: (zlib.crc32(f"{address} {machine}".encode()), machine), default="")


class LanAddresses:
    """Decides which Service addresses in the LAN range ``network`` this host owns, and announces them with ARP.

    ``is_local`` returns whether an IP address belongs to this host. If ``network`` is empty, the hosts still exchange
    heartbeats, which are then tagged with ``cluster``.
    """

    def __init__(self, network: str, routes: AnyIPRoutes, is_local: Callable[[str], bool], cluster: str = "") -> None:
        self._network = ip_network(network) if network else None
        self._routes = routes
        self._is_local = is_local
        self._desired: set[str] = set()
        self._owned: set[str] = set()
        self._machines: list[str] = []
        self._node_hosts: Mapping[str, str] = {}  # node -> host
        self._eligible_nodes: dict[str, dict[str, Collection[str]]] = {}  # service -> address -> nodes with its pods
        self._heartbeats = Heartbeats(network or cluster, self._devices, self._on_peers_changed)
        self._lost: frozenset[str] = frozenset()
        self._requests: dict[str, tuple[bytes, float]] = {}  # address -> its last requester, and the time
        self._announce_until = 0.0
        self._has_peers = asyncio.Event()
        self.silent: frozenset[str] = frozenset()
        """The addresses of the unresponsive hosts, and the names of their nodes."""
        self.on_silent: Callable[[Collection[str]], None] = lambda silent: None
        """Called when ``silent`` has changed."""

    def cover(self, address: str, in_use: bool) -> None:
        """Start or stop serving a Service address. An address outside the LAN range is served by every host."""
        if not self._is_in_range(address):
            self._routes.cover(address, in_use)
        elif in_use:
            self._desired.add(address)
            self._reconcile()
        else:
            self._desired.discard(address)
            self._reconcile()

    def confine(self, service: str, addresses: Mapping[str, Collection[str]]) -> None:
        """Restrict which hosts may own a Service's addresses.

        ``addresses`` maps each address to the eligible nodes. An empty mapping removes the restriction.
        """
        in_range = {address: nodes for address, nodes in addresses.items() if self._is_in_range(address)}
        if in_range != self._eligible_nodes.get(service, {}):
            self._eligible_nodes[service] = in_range
            self._reconcile()
        if not in_range:
            self._eligible_nodes.pop(service, None)

    def follow(self, machines: Iterable[str], node_hosts: Mapping[str, str] | None = None) -> None:
        """Set the addresses of the ready hosts. ``node_hosts`` maps each node's name to its host's address."""
        self._machines = sorted(set(machines))
        self._node_hosts = node_hosts or {}
        if not (self._heartbeats.local_host and self._is_local(self._heartbeats.local_host)):
            self._heartbeats.local_host = next(filter(self._is_local, sorted(set(self._node_hosts.values()))), "")
        if len(set(self._node_hosts.values()) - {""}) > 1:
            self._has_peers.set()
        self._heartbeats.expect(self._machines)
        self._on_peers_changed()

    async def run(self) -> None:
        """Exchange heartbeats and announce addresses. When canceled, release this host's addresses to its peers."""
        if self._network is None:
            await self._has_peers.wait()
            return await self._heartbeats.run()
        try:
            async with TaskGroup() as tasks:
                tasks.create_task(self._announce_again(), name="announcements")
                tasks.create_task(arp.respond(self._on_arp_request), name="ARP")
                return await self._heartbeats.run()
        finally:
            self._machines = []
            self._reconcile()

    async def _announce_again(self) -> None:
        while True:
            await asyncio.sleep(INTERVAL_S)
            if self._heartbeats.view.isolated or time.monotonic() < self._announce_until:
                for address in sorted(self._owned):
                    arp.announce(address)

    def _on_arp_request(self, address: str, requester: bytes) -> bool:
        """Return whether this host owns the address in an ARP request.

        If this host has lost all its peers and a client repeats a request, the previous owner is evidently gone. In
        that case, first try to take over the address.
        """
        if requester and self._heartbeats.view.is_cut_off and address in self._desired - self._owned:
            before, at = self._requests.get(address, (b"", 0.0))
            self._requests[address] = requester, time.monotonic()
            if before == requester and time.monotonic() - at < SILENCE_S:
                self._reconcile(abandoned=[address])
        return address in self._owned

    def _is_in_range(self, address: str) -> bool:
        return self._network is not None and ip_address(address) in self._network

    def _devices(self) -> list[str]:
        address = str(self._network[0]) if self._network is not None else self._heartbeats.local_host
        return arp.devices_of(address) if address else []

    def _on_peers_changed(self) -> None:
        """Reassign the Service addresses after the set of live hosts has changed."""
        view = self._heartbeats.view
        recovered = self._lost - view.lost
        self._lost = view.lost
        before = set(self._owned)
        self._reconcile()
        # A host that was partitioned has missed the earlier announcements.
        if recovered:
            for address in before & self._owned:
                arp.announce(address)
        silent = frozenset(
            name for node, home in self._node_hosts.items() if home in view.silent for name in (node, home)
        )
        if silent != self.silent:
            self.silent = silent
            self.on_silent(silent)

    def _candidates(self, address: str) -> list[str]:
        """The hosts that may own an address."""
        candidates = [machine for machine in self._machines if machine not in self._lost]
        for holders in self._eligible_nodes.values():
            if address in holders:
                hosts = {self._node_hosts.get(node) for node in holders[address]}
                candidates = [machine for machine in candidates if machine in hosts]
        return candidates

    def _reconcile(self, abandoned: Collection[str] = ()) -> None:
        """Acquire the addresses that this host should own, and release the others.

        ``abandoned`` lists addresses whose ARP requests went unanswered. They may be acquired even if this host appears
        to be disconnected from its peers.
        """
        owners = {address: owner_of(address, self._candidates(address)) for address in self._desired}
        owned = {address for address, machine in owners.items() if machine and self._is_local(machine)}
        if self._heartbeats.view.is_cut_off:
            owned &= {*self._owned, *abandoned}
        for address in self._owned - owned:
            self._routes.remove(address)
        for address in sorted(owned - self._owned):
            try:
                self._routes.make(address)
            except RouteError as err:
                log.warning("cannot take over a service address", extra={"cause": str(err)})
                owned.discard(address)
                continue
            arp.announce(address)
            self._announce_until = time.monotonic() + ANNOUNCE_REPEAT_S
            log.info("announcing a service address", extra={"address": address})
        self._owned = owned
