"""Addresses of services on the machines' own network: one machine answers for each, another when that one fails.

Every proxy listens on such an address, but only the machine whose turn it is has a route that makes it local, and
answers ARP requests for it. All machines decide alike, from the list of nodes and from whom they hear on the link:
nobody has to be elected.

A machine that hears nobody cannot know whether it is the last one. If several others fell silent at once, it takes an
address only when a client asks for it in vain. If it had one neighbour, it takes over at once; a neighbour that is
alive and hears it then keeps announcing the addresses, so that clients stay there.
"""

import asyncio
import logging
import time
import zlib
from collections.abc import Callable, Collection, Iterable, Mapping
from ipaddress import ip_address, ip_network

from proxy import arp
from proxy.neighbours import INTERVAL_S, SILENCE_S, Neighbours
from proxy.routes import AnyIPRoutes, RouteError

log = logging.getLogger(__name__)

ANNOUNCE_AGAIN_S = 2.0
"""How long to repeat an announcement, seconds, since frames get lost (RFC 5227)."""


def machine_for(address: str, machines: Iterable[str]) -> str:
    """The machine that answers for an address; empty without machines. When one is lost, only its addresses move."""
    return max(machines, key=lambda machine: (zlib.crc32(f"{address} {machine}".encode()), machine), default="")


class LanAddresses:
    """The addresses of ``network`` that services have. ``mine`` tells whether an address of a machine is our own.

    The machines hear each other even without a ``network``. ``cluster`` then tells several clusters on a link apart.
    """

    def __init__(self, network: str, routes: AnyIPRoutes, mine: Callable[[str], bool], cluster: str = "") -> None:
        self._network = ip_network(network) if network else None
        self._routes, self._mine = routes, mine
        self._wanted: set[str] = set()
        self._here: set[str] = set()
        self._machines: list[str] = []
        self._homes: Mapping[str, str] = {}  # node -> machine
        self._holders: dict[str, dict[str, Collection[str]]] = {}  # service -> address -> nodes with its pods
        self._neighbours = Neighbours(network or cluster, self._devices, self._meet)
        self._lost: frozenset[str] = frozenset()
        self._requests: dict[str, tuple[bytes, float]] = {}  # address -> who asked for it last, and when
        self._announce_until = 0.0
        self._has_company = asyncio.Event()
        self.silent: frozenset[str] = frozenset()
        """The addresses of the machines that are silent, and the names of their nodes."""
        self.on_silent: Callable[[Collection[str]], None] = lambda silent: None
        """Called when ``silent`` has changed."""

    def cover(self, address: str, wanted: bool) -> None:
        """Make a service's address reachable, or undo that. Addresses outside of the network are local everywhere."""
        if not self._is_ours(address):
            self._routes.cover(address, wanted)
        elif wanted:
            self._wanted.add(address)
            self._settle()
        else:
            self._wanted.discard(address)
            self._settle()

    def confine(self, service: str, addresses: Mapping[str, Collection[str]]) -> None:
        """Let only the machines of these nodes answer for a service's ``addresses``. Without addresses, all may."""
        ours = {address: nodes for address, nodes in addresses.items() if self._is_ours(address)}
        if ours != self._holders.get(service, {}):
            self._holders[service] = ours
            self._settle()
        if not ours:
            self._holders.pop(service, None)

    def follow(self, machines: Iterable[str], homes: Mapping[str, str] | None = None) -> None:
        """Take the addresses of the machines that are ready. ``homes``: the machine of each node."""
        self._machines, self._homes = sorted(set(machines)), homes or {}
        if not (self._neighbours.mine and self._mine(self._neighbours.mine)):
            self._neighbours.mine = next(filter(self._mine, sorted(set(self._homes.values()))), "")
        if len(set(self._homes.values()) - {""}) > 1:
            self._has_company.set()
        self._neighbours.expect(self._machines)
        self._meet()

    async def run(self) -> None:
        """Notice within seconds when other machines are lost. Until cancelled; then others take our addresses."""
        if self._network is None:
            await self._has_company.wait()
            return await self._neighbours.run()
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._announce_again(), name="announcements")
                tasks.create_task(arp.answer(self._is_asked), name="ARP")
                return await self._neighbours.run()
        finally:
            self._machines = []
            self._settle()

    async def _announce_again(self) -> None:
        while True:
            await asyncio.sleep(INTERVAL_S)
            if self._neighbours.view.deaf or time.monotonic() < self._announce_until:
                for address in sorted(self._here):
                    arp.announce(address)

    def _is_asked(self, address: str, asker: bytes) -> bool:
        """Whether we answer for an address. A client that asks everybody a second time has got no answer."""
        if asker and self._neighbours.view.is_cut_off and address in self._wanted - self._here:
            before, at = self._requests.get(address, (b"", 0.0))
            self._requests[address] = asker, time.monotonic()
            if before == asker and time.monotonic() - at < SILENCE_S:
                self._settle(abandoned=[address])
        return address in self._here

    def _is_ours(self, address: str) -> bool:
        return self._network is not None and ip_address(address) in self._network

    def _devices(self) -> list[str]:
        address = str(self._network[0]) if self._network is not None else self._neighbours.mine
        return arp.devices_of(address) if address else []

    def _meet(self) -> None:
        """Settle with the machines that are there now. One that was cut off has not heard our announcements."""
        view = self._neighbours.view
        came, self._lost = self._lost - view.lost, view.lost
        before = set(self._here)
        self._settle()
        for address in before & self._here if came else ():
            arp.announce(address)
        silent = frozenset(name for node, home in self._homes.items() if home in view.silent for name in (node, home))
        if silent != self.silent:
            self.silent = silent
            self.on_silent(silent)

    def _candidates(self, address: str) -> list[str]:
        """The machines that may answer for an address."""
        candidates = [machine for machine in self._machines if machine not in self._lost]
        for holders in self._holders.values():
            if address in holders:
                having = {self._homes.get(node) for node in holders[address]}
                candidates = [machine for machine in candidates if machine in having]
        return candidates

    def _settle(self, abandoned: Collection[str] = ()) -> None:
        """Take the addresses for which it is our turn, and let go of the others. Nobody answers for ``abandoned``."""
        turns = {address: machine_for(address, self._candidates(address)) for address in self._wanted}
        ours = {address for address, machine in turns.items() if machine and self._mine(machine)}
        if self._neighbours.view.is_cut_off:
            ours &= {*self._here, *abandoned}
        for address in self._here - ours:
            self._routes.remove(address)
        for address in sorted(ours - self._here):
            try:
                self._routes.make(address)
            except RouteError as err:
                log.warning("cannot answer for the address of a service", extra={"cause": str(err)})
                ours.discard(address)
                continue
            arp.announce(address)
            self._announce_until = time.monotonic() + ANNOUNCE_AGAIN_S
            log.info("this machine answers for the address of a service", extra={"address": address})
        self._here = ours
