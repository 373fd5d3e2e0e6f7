"""Watches NetworkPolicies, and applies them to the proxy's backends and to the kernel's packet filter.

Pods, namespaces and nodes are watched only while at least one policy exists.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import reduce
from typing import Any, NamedTuple

from knarr.concurrency.tasks import TaskGroup, background
from knarr.control.api.networking.isolation import Isolation, isolate
from knarr.control.api.pods.annotations import INTERNAL, NETWORK
from knarr.control.client import Client, Informer
from knarr.control.client.events import EventRecorder
from knarr.network import ranges
from knarr.protos.k8s.core_v1_pb2 import Namespace, Node, Pod
from knarr.protos.k8s.networking_v1_pb2 import NetworkPolicy
from knarr.proxy.planning.balancer import Backend
from knarr.proxy.planning.services import Listener
from knarr.proxy.policy.packetfilter import PacketFilter
from knarr.proxy.policy.ruleset import Closed

LOOPBACK = "127.0.0.0/8"
ADDRESS_WAIT_S = 1.0
"""How many seconds a DNS query from an unknown address waits for an internal pod to report its address."""


class BuiltinPort(NamedTuple):
    """An address and port on which the node serves DNS or HTTP routes. ``server`` is a name from ``builtin_peers``.

    ``service_port`` is the port that an egress rule must allow.
    """

    server: str
    protocol: str
    address: str
    port: int
    service_port: int


class Enforcer:
    """Enforces NetworkPolicies. Its nftables rules stay in effect while the proxy restarts.

    On each update, call ``refresh`` to learn whether the policies have changed, then ``close`` for each affected
    Service, and finally ``enforce``.
    """

    def __init__(self, client: Client, services: Sequence[str], packet_filter: PacketFilter) -> None:
        """``services`` lists the Service CIDRs."""
        self._filter = packet_filter
        # The source addresses of a node's connections to its own services.
        self._own = ranges.union(span for cidr in (*services, LOOPBACK) for span in ranges.network(cidr))
        self._client = client
        self._policies = Informer(client, NetworkPolicy)
        self._others: Sequence[Informer[Any]] = ()
        self._isolation: Isolation | None = None
        self._blocked_clients: dict[str, list[Closed]] = {}
        self._builtin_ports: dict[str, list[BuiltinPort]] = {}
        self._is_stale = False
        self._error = ""
        self._has_failed = asyncio.Event()
        self._has_changed = asyncio.Event()

    async def run(self, ready: asyncio.Event, wake: Callable[[], None]) -> None:
        """Watch the policies until canceled. Call ``wake`` when their effect may have changed. Set ``ready`` when all
        objects are known."""
        changed = asyncio.Event()

        def note(_old: object, _new: object) -> None:
            self._is_stale = True
            changed.set()
            self._has_changed.set()
            wake()

        self._policies.add_handler(note)
        async with TaskGroup() as tasks:
            tasks.create_task(self._policies.run(), name="policies")
            await self._policies.synced()
            following: asyncio.Task[None] | None = None
            while True:
                if not self._policies.list():
                    ready.set()
                    if following is not None:  # a node may read all pods only while there are policies
                        following.cancel()
                    following = None
                    self._others = ()
                elif following is None:
                    following = tasks.create_task(self._watch_selected(ready, note), name="policies' objects")
                await changed.wait()
                changed.clear()

    async def _watch_selected(self, ready: asyncio.Event, note: Callable[[Any, Any], None]) -> None:
        """Watch the pods, namespaces and nodes that policies select, until canceled."""
        others: list[Informer[Any]] = [Informer(self._client, kind) for kind in (Pod, Namespace, Node)]
        others[0].add_index("address", _address_keys)
        others[0].add_index("internal", lambda pod: _address_keys(pod) if _is_internal(pod) else [])
        async with TaskGroup() as tasks:
            for informer in others:
                tasks.create_task(informer.run(), name="policies' objects")
            for informer in others:
                await informer.synced()
                informer.add_handler(note)
            self._others = others
            note(None, None)
            ready.set()

    async def report(self, node: str) -> None:
        """Record a warning event on every policy whenever enforcement fails on this host. Runs until canceled."""
        events = EventRecorder(self._client, "proxy", node)
        async with background(events.run()):
            while True:
                await self._has_failed.wait()
                self._has_failed.clear()
                for policy in self._policies.list() if self._error else ():
                    events.warning(policy, "NotEnforced", f"The policy is not enforced on node {node}: {self._error}")

    def _note_error(self) -> None:
        if self._filter.error != self._error:
            self._error = self._filter.error
            self._has_failed.set()

    def refresh(self) -> bool:
        """Evaluate the policies again if objects have changed. Return whether the result is different."""
        if not self._is_stale or ((policies := self._policies.list()) and not self._others):
            return False
        self._is_stale = False
        before, self._isolation = self._isolation, None
        if policies:
            pods, namespaces, nodes = (informer.list() for informer in self._others)
            self._isolation = isolate(policies, pods, namespaces, nodes, self._own)
        return self._isolation != before

    def close(self, service: str, listeners: list[Listener]) -> list[Listener]:
        """Return a Service's listeners, with each backend annotated with the clients that network policies deny."""
        self._blocked_clients.pop(service, None)
        if self._isolation is None:
            return listeners
        guarded = [_apply_policies(listener, self._isolation) for listener in listeners]
        if closed := [entry for listener in guarded for entry in _blocked_clients(listener)]:
            self._blocked_clients[service] = closed
        return guarded

    def set_builtin_ports(self, owner: str, ports: Iterable[BuiltinPort]) -> bool:
        """Replace the ports of one built-in server. Return whether they have changed, so that ``enforce`` is due."""
        before = self._builtin_ports.get(owner, [])
        self._builtin_ports[owner] = sorted(ports)
        return self._builtin_ports[owner] != before

    def denied_clients(self, address: str, port: int) -> ranges.Ranges:
        """Return the client IP ranges that network policies block from this pod address and TCP port."""
        if self._isolation is None:
            return ranges.EMPTY
        try:
            return self._isolation.denied_clients(ranges.number(address), "TCP", port)
        except OSError:  # a name, or an IPv6 address
            return ranges.EMPTY

    async def is_internal(self, address: str) -> bool:
        """Return whether an address belongs to an internal pod. Such pods are known only while there are policies."""
        with suppress(TimeoutError):
            async with asyncio.timeout(ADDRESS_WAIT_S):
                # A pod may send its first query before the API server has its address.
                while self._pods_at("internal", "") and not self._pods_at("address", address):
                    self._has_changed.clear()
                    await self._has_changed.wait()
        return bool(self._pods_at("internal", address))

    def _pods_at(self, index: str, address: str) -> list[Pod]:
        return self._others[0].by_index(index, address) if self._others else []

    @property
    def table(self) -> str:
        """The name of the packet filter's table."""
        return self._filter.table

    def forget(self) -> bool:
        """Record that the table is gone. Return whether :meth:`enforce` has to write it again."""
        return self._filter.forget()

    def filter_bridges(self, local_pods: Sequence[str]) -> None:
        """Enable packet filtering on pod bridges if there are policies. Call this periodically to cover new bridges."""
        if self._isolation is not None:
            self._filter.filter_bridges(self._isolation, local_pods)
        self._note_error()

    def enforce(self) -> bool:
        """Update the packet filter. Returns False if the kernel rejects the update; the caller must retry."""
        if self._isolation is None:
            self._filter.remove()
            return True
        closed = [entry for service in sorted(self._blocked_clients) for entry in self._blocked_clients[service]]
        closed += [
            Closed(port.address, port.protocol, port.port, clients)
            for ports in self._builtin_ports.values()
            for port in ports
            if (clients := self._isolation.denied_by_egress(port.server, port.protocol, port.service_port))
        ]
        is_done = self._filter.keep(self._isolation, closed)
        self._note_error()
        return is_done


def _address_keys(pod: Pod) -> list[str]:
    """Return the address of a scheduled pod that has not finished. It is empty until the node has reported it."""
    return [pod.status.podIP] if pod.spec.nodeName and pod.status.phase not in ("Succeeded", "Failed") else []


def _is_internal(pod: Pod) -> bool:
    return bool(pod.metadata.annotations.get(NETWORK) == INTERNAL)


def _apply_policies(listener: Listener, isolation: Isolation) -> Listener:
    if ":" in listener.address:
        return listener

    def close(backend: Backend) -> Backend:
        denied = isolation.denied_clients(ranges.number(backend.address), listener.protocol, backend.port)
        return backend._replace(closed_to=ranges.union((*backend.closed_to, *denied)) if backend.closed_to else denied)

    return replace(listener, backends=tuple(map(close, listener.backends)))


def _blocked_clients(listener: Listener) -> list[Closed]:
    """Return the clients that every backend of this listener denies. Backend pods can always reach themselves."""
    if not any(backend.closed_to for backend in listener.backends):
        return []
    denied = reduce(ranges.common, (backend.closed_to for backend in listener.backends))
    clients = ranges.without(denied, ranges.addresses(backend.address for backend in listener.backends))
    return [Closed(listener.address, listener.protocol, listener.port, clients)] if clients else []
