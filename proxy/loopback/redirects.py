"""Redirects the ports of Services to the proxy's sockets through the address table, instead of through nftables.

The proxy binds each port on the loopback alias of its address, where only the cluster's own clients are admitted. That
includes node ports. ``publisher.py`` then opens those ports on the host that users must reach.
"""

import asyncio
import errno
import os
import socket
from collections.abc import Callable, Collection, Hashable, Mapping, Sequence
from pathlib import Path
from typing import Self

from knarr.linux.addresses import can_bind
from knarr.linux.port_holder import is_free
from knarr.linux.redirects import ANY, Endpoint
from knarr.network.loopback import addresses, backends
from knarr.network.loopback.addresses import ALIAS, LOCALHOST, NOWHERE
from knarr.network.loopback.cluster import REFUSED, Cluster, Port
from knarr.proxy.planning.balancer import Policy
from knarr.proxy.planning.services import Listener
from knarr.proxy.userspace.redirects import PROTOCOLS, Claim, Redirects, candidates
from knarr.proxy.userspace.sockets import is_host_local

KINDS: dict[int, int] = {socket.IPPROTO_TCP: socket.SOCK_STREAM, socket.IPPROTO_UDP: socket.SOCK_DGRAM}


def is_borrowed(port: Port, target: addresses.Endpoint) -> bool:
    """Return whether a redirect gives another server of the host an optional port, such as the registry's 5000."""
    return port[1] == target[0] == LOCALHOST


class TableRedirects(Redirects):
    """The proxy's redirects in a cluster's address table. ``on_change`` is called after they have been written.

    They stay when the proxy is killed. The next proxy binds the same ports, and removes the outdated redirects.
    """

    def __init__(self, cluster: Cluster, networks: Sequence[str], on_change: Callable[[], None]) -> None:
        super().__init__("", networks)
        self._cluster = cluster
        self._on_change = on_change
        self._table: dict[Port, addresses.Endpoint] = {}

    def __enter__(self) -> Self:
        for link in Path(self._cluster.table).glob(f"*{backends.SUFFIX}"):
            link.unlink()
        existing = self._cluster.redirects()
        self._table = {
            port: target
            for port, target in existing.items()
            if addresses.scope_of(target) in (ALIAS, NOWHERE) or is_borrowed(port, target)
        }
        return self

    def to_bind(self, address: str) -> str:
        return self._cluster.alias_of(address) if self._is_translated(address) else address

    def _is_translated(self, address: str) -> bool:
        return address in (ANY, LOCALHOST) or self._can_redirect(address)

    def _can_redirect(self, address: str) -> bool:
        return ":" not in address and (self._cluster.contains(address) or not can_bind(address))

    def claim(
        self, owner: Hashable, address: str, port: int, protocols: Collection[str] = ("TCP",), borrow: bool = False
    ) -> int:
        if owner in self._claims:
            return self._claims[owner].target
        if not self._is_translated(address):
            return port
        endpoints = tuple(Endpoint(PROTOCOLS[name], address, port) for name in protocols)
        alias = self._cluster.alias_of(address)
        # Two addresses may have the same alias, and the port of a claim is not bound at once.
        taken = {claim.target for claim in self._claims.values() if self._alias_of(claim) == alias}
        free = (
            target
            for target in candidates(port)
            if target not in taken and all(is_free(end.protocol, alias, target) for end in endpoints)
        )
        if not self._claimed.isdisjoint(endpoints) or (target := next(free, None)) is None:
            raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
        self._claims[owner] = Claim(endpoints, target, is_borrowed=False)
        self._targets.update(end._replace(port=target) for end in endpoints)
        self._claimed.update(endpoints)
        self._changed.set()
        return target

    def describe(self, owner: Hashable, listener: Listener) -> None:
        if (claim := self._claims.get(owner)) is None or listener.protocol != "TCP":
            return
        servers = [backend[:2] for backend in listener.backends]
        is_open = not (listener.sources or any(backend.closed_to for backend in listener.backends))
        is_stateless = not listener.affinity_s and listener.policy in (Policy.ROUND_ROBIN, Policy.RANDOM)
        allows_direct = (
            is_open and (is_stateless or len(servers) == 1) and not any(is_host_local(ip) for ip, _ in servers)
        )
        backends.write_backends(self._cluster.table, (self._alias_of(claim), claim.target), servers, allows_direct)

    def release(self, owner: Hashable) -> None:
        if (claim := self._claims.get(owner)) and claim.endpoints[0].protocol == socket.IPPROTO_TCP:
            backends.write_backends(self._cluster.table, (self._alias_of(claim), claim.target), ())
        super().release(owner)

    def _alias_of(self, claim: Claim) -> str:
        return self._cluster.alias_of(claim.endpoints[0].address)

    def borrow_for_others(self, targets: Mapping[Endpoint, int]) -> None:
        if targets != self._borrowed_for_others:
            self._borrowed_for_others = targets
            self._changed.set()

    async def keep(self) -> None:
        while True:
            self._changed.clear()
            self._write()
            self._on_change()
            await self._changed.wait()
            await asyncio.sleep(0)  # let the changes of one pass over the Services accumulate

    def _write(self) -> None:
        # An unclaimed address in the cluster's ranges refuses connections even without a redirect.
        external = (end for ends in self._reserved.values() for end in ends if not self._cluster.contains(end.address))
        targets = dict.fromkeys(external, REFUSED)
        targets |= {end: (LOCALHOST, port) for end, port in self._borrowed_for_others.items()}
        targets |= {
            end: (self._alias_of(claim), claim.target) for claim in self._claims.values() for end in claim.endpoints
        }
        desired = {
            (KINDS[end.protocol], address, end.port): target
            for end, target in targets.items()
            for address in self._addresses_for(end.address)
        }
        for port in {port for port, _ in self._table.items() ^ desired.items()}:
            self._cluster.redirect(port, desired.get(port))
        self._table = desired

    def _addresses_for(self, address: str) -> list[str]:
        """Return the addresses to redirect for a listener. One on a node's gateway serves that node's own address."""
        is_gateway = self._cluster.is_gateway(address)
        return [address, f"{address.removesuffix('.1')}.254"] if is_gateway else [address]
