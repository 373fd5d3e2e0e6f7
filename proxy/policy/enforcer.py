"""Watches NetworkPolicies, and applies them to the proxy's backends and to the kernel's packet filter.

Pods, namespaces and nodes are watched only while at least one policy exists. A change to a pod is applied to the
existing evaluation. A change to a policy, or to the labels of a namespace or the addresses of a node, starts a new one.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from knarr.concurrency.tasks import TaskGroup, background
from knarr.control.api.cluster.nodes import ALLOW_UNENFORCED
from knarr.control.api.networking.isolation import Evaluation, Isolation
from knarr.control.api.networking.pod_index import address_of, claim_rank
from knarr.control.api.pods.annotations import INTERNAL, NETWORK
from knarr.control.client import Client, Informer
from knarr.control.client.events import EventRecorder
from knarr.network import ranges
from knarr.network.policy_holders import Holders
from knarr.protos.k8s.core_v1_pb2 import Namespace, Node, Pod
from knarr.protos.k8s.networking_v1_pb2 import NetworkPolicy
from knarr.protos.knarr.proxy_pb2 import AwaitPoliciesRequest
from knarr.proxy.planning.services import Listener
from knarr.proxy.policy.admission import Admissions, is_covered
from knarr.proxy.policy.guards import Guards
from knarr.proxy.policy.packetfilter import PacketFilter
from knarr.proxy.policy.ruleset import Closed

log = logging.getLogger(__name__)

LOOPBACK = "127.0.0.0/8"
ADDRESS_WAIT_S = 1.0
"""How many seconds a DNS query from an unknown address waits for an internal pod to report its address."""
LINGER_S = 10.0
"""How many seconds the policies still apply to a pod that was deleted without a grace period, and may still run."""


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

    On each update, call ``refresh`` to learn which Services the policies affect, then ``close`` for each changed
    Service, then ``enforce``, and finally ``admit``.
    """

    def __init__(
        self,
        client: Client,
        services: Sequence[str],
        packet_filter: PacketFilter,
        deny: Callable[[dict[int, ranges.Ranges]], None] = lambda _: None,
        admissions: Admissions | None = None,
        holders: Path | None = None,
    ) -> None:
        """``services`` lists the Service CIDRs, and ``deny`` passes the denied clients of guards to the data plane.

        ``holders`` is the directory that ``knarr/network/policy_holders.py`` describes.
        """
        self._guards = Guards(deny)
        self._admissions = Admissions() if admissions is None else admissions
        self._holders = None if holders is None else Holders(holders)
        self._filter = packet_filter
        # The source addresses of a node's connections to its own services.
        self._own = ranges.union(span for cidr in (*services, LOOPBACK) for span in ranges.network(cidr))
        self._client = client
        self._policies = Informer(client, NetworkPolicy)
        self._others: Sequence[Informer[Any]] = ()
        self._isolation: Isolation | None = None
        self._evaluation: Evaluation | None = None
        self._changed_addresses: set[str] = set()
        self._lingering: dict[str, Pod] = {}  # by address
        self._wake: Callable[[], None] = lambda: None
        self._is_enforced = False
        self._builtin_ports: dict[str, list[BuiltinPort]] = {}
        self._is_stale = False
        self._error = ""
        self._has_failed = asyncio.Event()
        self._has_changed = asyncio.Event()

    async def run(self, ready: asyncio.Event, wake: Callable[[], None]) -> None:
        """Watch the policies until canceled. Call ``wake`` when their effect may have changed. Set ``ready`` when all
        objects are known."""
        changed = asyncio.Event()
        self._wake = self._admissions.wake = wake
        self._policies.add_handler(lambda _old, _new: self._note_stale())
        self._policies.add_handler(lambda _old, _new: changed.set())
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
                    following = tasks.create_task(self._watch_selected(ready), name="policies' objects")
                await changed.wait()
                changed.clear()

    async def _watch_selected(self, ready: asyncio.Event) -> None:
        """Watch the pods, namespaces and nodes that policies select, until canceled."""
        others: list[Informer[Any]] = [Informer(self._client, kind) for kind in (Pod, Namespace, Node)]
        others[0].add_index("address", _address_keys)
        others[0].add_index("claim", lambda pod: [address_of(pod)])
        others[0].add_index("internal", lambda pod: _address_keys(pod) if _is_internal(pod) else [])
        async with TaskGroup() as tasks:
            for informer in others:
                tasks.create_task(informer.run(), name="policies' objects")
            for informer in others:
                await informer.synced()
                informer.add_handler(self._note_pod if informer is others[0] else self._note_other)
            self._others = others
            self._note_stale()
            ready.set()

    def _note_stale(self) -> None:
        self._is_stale = True
        self._has_changed.set()
        self._wake()

    def _note_other(self, old: Namespace | Node | None, new: Namespace | Node | None) -> None:
        if _policy_fields(old) != _policy_fields(new):
            self._note_stale()

    def _note_pod(self, old: Pod | None, new: Pod | None) -> None:
        self._has_changed.set()
        if _policy_fields(old) == _policy_fields(new):
            return
        self._changed_addresses.update(filter(None, (address_of(pod) for pod in (old, new) if pod is not None)))
        self._wake()
        if old is not None and new is None and address_of(old):
            self._lingering[address_of(old)] = old
            asyncio.get_running_loop().call_later(LINGER_S, self._stop_lingering, old)
        elif new is not None:
            self._lingering.pop(address_of(new), None)

    def _stop_lingering(self, pod: Pod) -> None:
        address = address_of(pod)
        if self._lingering.get(address) is pod:
            del self._lingering[address]
            self._changed_addresses.add(address)
            self._wake()

    def _holder_of(self, address: str) -> Pod | None:
        return max(self._pods_at("claim", address), key=claim_rank, default=self._lingering.get(address))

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

    def refresh(self, local_pods: Sequence[str], services: Callable[[], Iterable[str]]) -> set[str]:
        """Evaluate the changes to objects, and return the keys of the Services that must be planned again.

        ``local_pods`` are this host's pod CIDRs, and ``services`` returns the keys of all Services.
        """
        before = self._isolation
        if not self._evaluate():
            return set()
        self._isolation = None if self._evaluation is None else self._evaluation.result()
        if self._isolation == before:
            return set()
        self._is_enforced = False
        self.filter_bridges(local_pods)
        if before is None or self._isolation is None:
            return set(services())
        return self._guards.update(self._isolation)

    def _evaluate(self) -> bool:
        """Bring the evaluation up to date, and return whether its result may have changed."""
        if not self._others and self._policies.list():
            return False
        changed = {ranges.number(address): self._holder_of(address) for address in self._changed_addresses}
        self._changed_addresses.clear()
        if not self._is_stale:
            return self._evaluation is not None and self._evaluation.update(changed)
        self._is_stale = False
        self._evaluation = None
        if policies := self._policies.list():
            pods, namespaces, nodes = (informer.list() for informer in self._others)
            pods += [pod for address, pod in self._lingering.items() if self._holder_of(address) is pod]
            self._evaluation = Evaluation(policies, pods, namespaces, nodes, self._own)
        return True

    def close(self, service: str, listeners: list[Listener]) -> list[Listener]:
        """Return a Service's listeners, restricted to the clients that network policies allow."""
        self._is_enforced = False
        return self._guards.apply(service, listeners, self._isolation)

    def set_builtin_ports(self, owner: str, ports: Iterable[BuiltinPort]) -> bool:
        """Replace the ports of one built-in server. Return whether they have changed, so that ``enforce`` is due."""
        before = self._builtin_ports.get(owner, [])
        self._builtin_ports[owner] = sorted(ports)
        is_changed = self._builtin_ports[owner] != before
        self._is_enforced &= not is_changed
        return is_changed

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
        self._is_enforced = False
        return self._filter.forget()

    def filter_bridges(self, local_pods: Sequence[str]) -> None:
        """Enable packet filtering on pod bridges if there are policies. Call this periodically to cover new bridges."""
        if self._isolation is not None:
            self._filter.filter_bridges(self._isolation, local_pods)
        self._note_error()

    def enforce(self) -> bool:
        """Update the packet filter. Returns False if the kernel rejects the update; the caller must retry."""
        if self._is_enforced:
            return True
        self._guards.drop_unused()
        holders = {} if self._isolation is None else self._isolation.holders
        is_recorded = self._record(Holders.add, holders)
        is_recorded &= self._record(Holders.write_egress, self._isolation.outside_ports() if self._isolation else {})
        self._is_enforced = self._write_rules() and self._record(Holders.replace, holders) and is_recorded
        return self._is_enforced

    def _record[T](self, write: Callable[[Holders, T], None], entries: T) -> bool:
        try:
            if self._holders is not None:
                write(self._holders, entries)
        except OSError as err:
            log.error("cannot record the addresses that network policies use", extra={"cause": str(err)})
            return False
        return True

    def admit(self, local_pods: Sequence[str]) -> None:
        """Let the waiting pods start whose policies are now in force. ``local_pods`` are this host's pod CIDRs."""
        if any(map(self._is_covered, self._admissions)):
            self.filter_bridges(local_pods)  # a node's bridge may be as new as its first pod
            self._admissions.release(self._may_start)

    def _is_covered(self, request: AwaitPoliciesRequest) -> bool:
        return is_covered(request, self._evaluation)

    def _may_start(self, request: AwaitPoliciesRequest) -> bool:
        if self._is_enforced and not self._filter.error:
            return self._is_covered(request)
        node = self._others[2].get(request.node) if self._others else None
        return node is not None and node.metadata.annotations.get(ALLOW_UNENFORCED) == "true"

    def _write_rules(self) -> bool:
        if self._isolation is None:
            self._filter.remove()
            return True
        closed = list(self._guards.closed())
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


def _policy_fields(obj: Pod | Namespace | Node | None) -> object:
    """Return the fields of an object that policies depend on and that can change, or None if they ignore the object."""
    if obj is None:
        return None
    if isinstance(obj, Node):
        return obj.spec.podCIDR, list(obj.status.addresses)
    if isinstance(obj, Namespace):
        return dict(obj.metadata.labels)
    return (address_of(obj), dict(obj.metadata.labels), claim_rank(obj)) if address_of(obj) else None
