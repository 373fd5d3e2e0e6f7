"""Redirects Service ports to spare high ports, so that Services do not conflict with programs on the host.

For example, the proxy binds 10.96.0.5:64080, and an nftables rule (``knarr/linux/redirects.py``) redirects 10.96.0.5:80
to it. Another program can then still bind 0.0.0.0:80. Each Service address and port is in one of these states:

- *Reserved:* connections are refused, so that they do not reach a program that listens on 0.0.0.0.
- *Claimed:* connections are redirected to a port in ``OWN_PORTS``, on which the caller listens.
- *Borrowed:* a port on one of the host's own addresses is redirected, but only while no program binds it.

``borrow_for_others`` borrows a port for another process, such as the registry. Such ports are polled less often,
because that process itself forwards connections to a program that has just bound the port.

Node ports, IPv6 addresses, and external IPs that belong to this host are bound directly, and can conflict. If another
cluster on this host serves the same external IP and port, claiming it fails and reserving it has no effect.

The nftables table survives if the proxy is killed. The next proxy replaces it atomically once it has loaded all
Services. The table keeps the proxy's traffic from any other program that binds one of its ports. That includes a node
port that the proxy has once bound, for as long as a Service has that port.
"""

import asyncio
import errno
import logging
import os
import socket
from collections.abc import Collection, Hashable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import cache
from ipaddress import ip_address, ip_network
from typing import NamedTuple, Self

from knarr.concurrency.tasks import TaskGroup
from knarr.linux import conntrack, nft, nft_batches
from knarr.linux import redirects as table
from knarr.linux.firewall import kernel
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink, NetlinkError, Request
from knarr.linux.port_holder import is_free
from knarr.linux.redirects import ANY, OWN_PORTS, REFUSE, Content, Endpoint
from knarr.proxy.hosts import routes
from knarr.proxy.planning.services import Listener
from knarr.proxy.userspace.sockets import is_host_local

log = logging.getLogger(__name__)

PROTOCOLS: dict[str, int] = {"TCP": socket.IPPROTO_TCP, "UDP": socket.IPPROTO_UDP}

POLL_S = 0.25
"""How often, in seconds, to check whether another program has bound a host port that the proxy redirects."""
RETRY_S = 5.0


class Claim(NamedTuple):
    """A redirect from one address and port to the port ``target``. ``endpoints`` has one entry per protocol."""

    endpoints: tuple[Endpoint, ...]
    target: int
    is_borrowed: bool


def candidates(port: int) -> Iterable[int]:
    """Return the ports to try binding in place of a Service port, such as 64080, 64081, ... for port 80.

    The order is deterministic, so that UDP conntrack entries stay valid when the proxy restarts.
    """
    first = OWN_PORTS.index(64_000 + port % 1000)
    ordered = (OWN_PORTS[(first + step) % len(OWN_PORTS)] for step in range(len(OWN_PORTS)))
    return (candidate for candidate in ordered if candidate != port)


class Redirects:
    """A context manager for the nftables rules that redirect Service ports to the ports that the proxy binds.

    Outside the ``with`` block, or if the kernel lacks NAT support, nothing is redirected.
    """

    def __init__(self, name: str = "", networks: Sequence[str] = ()) -> None:
        """``name`` is the nftables table's name. ``networks`` lists the CIDRs that are used only for Services."""
        self._name = name
        parsed = [ip_network(network, strict=False) for network in networks]
        self._is_exclusive = cache(lambda address: any(ip_address(address) in network for network in parsed))
        self._socket: Netlink | None = None
        self._reserved: dict[Hashable, frozenset[Endpoint]] = {}
        self._claims: dict[Hashable, Claim] = {}
        self._claimed: set[Endpoint] = set()  # the endpoints of the claims that are not borrowed
        self._idle_external: set[Endpoint] = set()  # reserved, not claimed, and open to other clusters
        self._targets: set[Endpoint] = set()
        self._borrowed: dict[Endpoint, int] = {}
        self._borrowed_for_others: Mapping[Endpoint, int] = {}
        self._node_ports: dict[Hashable, frozenset[Endpoint]] = {}
        self._guarded: set[Endpoint] = set()  # the node ports that this proxy or its predecessor has bound
        self._written: Content | None = None  # None: unknown, so write everything
        self._changed = asyncio.Event()
        self.own_sockets: set[Endpoint] = set()
        """The host ports that the proxy itself has bound, which must not be mistaken for another program's."""

    def __enter__(self) -> Self:
        """Create the nftables table, unless it still exists from an earlier proxy run."""
        self._socket = Netlink(NETLINK_NETFILTER)
        try:
            if (content := table.read(self._socket, self._name)) is None:
                self._replace_table(Content())
            else:
                self._guarded = set(content.direct)
        except NetlinkError as err:
            details = {"cause": _format_error(err), "remedy": "load the kernel modules nft_nat and nft_fib_inet"}
            log.warning("service ports can conflict with the ports of this host", extra=details)
            self._socket.close()
            self._socket = None
        return self

    def __exit__(self, *_: object) -> None:
        """Remove the table."""
        if self._socket is not None:
            with suppress(NetlinkError):
                self._send([nft.delete_table(self._name)])
            self._socket.close()
            self._socket = None

    def reserve(self, owner: Hashable, endpoints: Iterable[tuple[str, str, int]]) -> None:
        """Make these (protocol, address, port) tuples refuse connections whenever the proxy is not listening.

        This replaces the earlier reservations of ``owner``.
        """
        before = self._reserved.pop(owner, frozenset())
        requested = [Endpoint(PROTOCOLS[name], ip, port) for name, ip, port in endpoints if name in PROTOCOLS]
        node_ports_before = self._node_ports.pop(owner, frozenset())
        if node_ports := frozenset(end for end in requested if end.address == ANY):
            self._node_ports[owner] = node_ports
        if after := frozenset(end for end in requested if end in before or self._can_redirect(end.address)):
            self._reserved[owner] = after
        if after != before or node_ports != node_ports_before:
            self._changed.set()

    def claim(
        self, owner: Hashable, address: str, port: int, protocols: Collection[str] = ("TCP",), borrow: bool = False
    ) -> int:
        """Set up a redirect for ``address`` and ``port``, and return the port that the caller must bind.

        Each ``owner`` holds one redirect until it calls ``release``. If the address cannot be redirected, ``port`` is
        returned. Raises OSError if another owner or cluster uses the port, or if no spare port is free.
        """
        if owner in self._claims:
            return self._claims[owner].target
        endpoints = tuple(Endpoint(PROTOCOLS[name], address, port) for name in protocols)
        if not (self._socket is not None if borrow else self._can_redirect(address)):
            if address == ANY and not self._guarded.issuperset(endpoints) and all(is_free(*end) for end in endpoints):
                self._guarded.update(endpoints)
                self._changed.set()
            return port
        if not borrow and not self._is_exclusive(address):
            for cluster in self._served_elsewhere(endpoints).values():
                holder = f"another cluster on this host, whose service range begins at {cluster}"
                remedy = "choose another external IP or port in one of them"
                raise OSError(errno.EADDRINUSE, f"{os.strerror(errno.EADDRINUSE)} by {holder}; {remedy}")
        if not borrow and not self._claimed.isdisjoint(endpoints):
            raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
        for target in candidates(port):
            own = [endpoint._replace(port=target) for endpoint in endpoints]
            if self._targets.isdisjoint(own) and all(is_free(*endpoint) for endpoint in own):
                self._claims[owner] = Claim(endpoints, target, borrow)
                self._targets.update(own)
                if borrow:
                    self._borrowed |= dict.fromkeys(endpoints, target)
                else:
                    self._claimed.update(endpoints)
                self._changed.set()
                return target
        raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))

    def describe(self, owner: Hashable, listener: Listener) -> None:
        """Learn the backends to which the redirect that ``owner`` holds currently leads."""

    def to_bind(self, address: str) -> str:
        """Return the IP address to bind with the port that :meth:`claim` has returned for ``address``."""
        return address

    def release(self, owner: Hashable) -> None:
        """Remove the redirect that ``owner`` holds, if any."""
        if (claim := self._claims.pop(owner, None)) is None:
            return
        for endpoint in claim.endpoints:
            self._targets.remove(endpoint._replace(port=claim.target))
            if claim.is_borrowed:
                self._borrowed.pop(endpoint, None)
            else:
                self._claimed.remove(endpoint)
        self._changed.set()

    @property
    def borrowed(self) -> Mapping[Endpoint, int]:
        """Maps each host address and port that is redirected to the proxy to the port on which the proxy listens.

        These ports are "borrowed": the proxy redirects them only while no other program binds them.
        """
        return self._borrowed

    def borrow_for_others(self, targets: Mapping[Endpoint, int]) -> None:
        """Redirect host ports to the ports of other knarr processes, as long as no program binds the host ports.

        Call this periodically, so that such a program is noticed.
        """
        self._borrowed_for_others = targets
        if self._written is not None and self._written.host != self._free_borrowed():
            self._changed.set()

    def _can_redirect(self, address: str) -> bool:
        """Return whether the ports of an address may be redirected.

        The host's own addresses are excluded, so that a Service cannot take over a port such as 22.
        """
        if self._socket is None or ":" in address or is_host_local(address):
            return False
        return self._is_exclusive(address) or address not in routes.own_addresses()

    def _served_elsewhere(self, endpoints: Collection[Endpoint]) -> dict[Endpoint, str]:
        """Return the endpoints that another cluster on this host serves, each with that cluster's Service network."""
        if not endpoints or not self._socket:
            return {}
        served = {}
        with suppress(NetlinkError):
            for name, targets in table.read_others(self._socket, self._name):
                for endpoint in endpoints:
                    target = targets.get(endpoint, REFUSE)
                    # a killed proxy's port is free
                    if target != REFUSE and not is_free(*endpoint._replace(port=target)):
                        served[endpoint] = name.removeprefix(table.PREFIX).replace("_", ".")
        return served

    async def keep(self) -> None:
        """Keep the table up to date, and restore it when another program changes it. Runs until canceled."""
        if self._socket is None:
            return
        async with TaskGroup() as tasks:
            self._write()
            tasks.create_task(kernel.follow([self._name], self._verify), name="check of redirects")
            while True:
                with suppress(TimeoutError):
                    is_settled = self._written and not self._idle_external
                    retry_s = None if is_settled else RETRY_S
                    async with asyncio.timeout(POLL_S if self._borrowed else retry_s):
                        await self._changed.wait()
                if self._changed.is_set() or self._is_outdated():
                    self._write()

    def _is_outdated(self) -> bool:
        """Return whether other programs or clusters have made the nftables table outdated."""
        if self._written is None or self._written.host != self._free_borrowed():
            return True
        omitted = {endpoint for endpoint in self._idle_external if endpoint not in self._written.services}
        return omitted != self._served_elsewhere(self._idle_external).keys()

    async def _verify(self) -> None:
        if self._socket is not None and table.read(self._socket, self._name) != self._written:
            self._written = None
            self._changed.set()

    def _free_borrowed(self) -> dict[Endpoint, int]:
        borrowed = {**self._borrowed_for_others, **self._borrowed}
        return {end: target for end, target in borrowed.items() if end in self.own_sockets or is_free(*end)}

    def _desired_content(self) -> Content:
        services = {endpoint: REFUSE for endpoints in self._reserved.values() for endpoint in endpoints}
        self._idle_external = {end for end in services.keys() - self._claimed if not self._is_exclusive(end.address)}
        for endpoint in self._served_elsewhere(self._idle_external):
            del services[endpoint]
        claims = (claim for claim in self._claims.values() if not claim.is_borrowed)
        services |= {endpoint: claim.target for claim in claims for endpoint in claim.endpoints}
        exclusive = filter(self._is_exclusive, {endpoint.address for endpoint in services})
        self._guarded &= {endpoint for endpoints in self._node_ports.values() for endpoint in endpoints}
        direct = {endpoint: endpoint.port for endpoint in self._guarded}
        return Content(services, self._free_borrowed(), frozenset(exclusive), direct)

    def _write(self) -> None:
        self._changed.clear()
        old, new, self._written = self._written, self._desired_content(), None
        try:
            if old is None:
                self._replace_table(new)
            elif requests := list(table.update(self._name, old, new)):
                self._send(requests)
            self._delete_stale_flows(old or Content(), new)
        except NetlinkError as err:
            if old is not None:  # another program changed the table
                return self._write()
            return log.error("services are unreachable: cannot redirect them", extra={"cause": _format_error(err)})
        self._written = new
        return None

    def _replace_table(self, content: Content) -> None:
        entries = list(table.update(self._name, Content(), content))
        try:
            self._send([*table.create(self._name), *entries])
        except NetlinkError as err:
            if err.errno != errno.ENOENT:
                raise
            self._send([*table.create(self._name, matches_sockets=False), *entries])  # as with WSL's kernel

    def _delete_stale_flows(self, old: Content, new: Content) -> None:
        """Delete UDP conntrack entries that point to an outdated port, since active flows would never expire."""
        changed = {endpoint for endpoint, _ in old.services.items() ^ new.services.items()}
        targets = {
            (int(ip_address(endpoint.address)), endpoint.port): new.services.get(endpoint)
            for endpoint in changed
            if endpoint.protocol == conntrack.UDP
        }
        if targets and self._socket is not None:
            flows = (
                flow
                for flow in conntrack.connections(self._socket, conntrack.UDP)
                if flow.server == flow.original_address
            )
            stale = [
                flow
                for flow in flows
                if targets.get((flow.original_address, flow.original_port), flow.port) != flow.port
            ]
            conntrack.forget(self._socket, stale)

    def _send(self, requests: list[Request]) -> None:
        if self._socket is not None:
            nft_batches.commit_each(self._socket, requests)


def _format_error(err: NetlinkError) -> str:
    return f"cannot {err.filename}: {err.strerror}"
