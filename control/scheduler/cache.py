"""The scheduler's cache of each node's capacity and usage. It is updated incrementally.

While a pod is being bound, the cache *assumes* that the pod is already on its node. The next scheduling decision
therefore counts the pod's resources as used, even before the watch confirms the binding.
"""

from collections.abc import Container, Hashable, Iterable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, TypeVar

from knarr.control.api.pods.resources import Amounts, amounts, pod_requests, scoring_requests
from knarr.control.api.storage import claims
from knarr.control.scheduler.pod_affinity import NO_NEIGHBORS, Neighbors, has_anti_affinity
from knarr.control.scheduler.storage import NO_STORAGE, Storage
from knarr.protos.k8s import core_v1_pb2 as core

if TYPE_CHECKING:
    from knarr.control.scheduler.devices.claims import PodClaims

K = TypeVar("K")
SHAPES_MAX = 64
"""The maximum number of cached filter results per node. Pods with the same placement constraints share a result."""
Port = tuple[str, str, int]
"""A host port, as a tuple of (host IP, protocol, port number)."""


@dataclass(frozen=True, slots=True)
class PodRecord:
    """A summary of one pod's resource requests and scheduling constraints."""

    key: str
    node: str
    requests: Amounts
    expected: tuple[int, int]
    ports: tuple[Port, ...]
    group: str
    """The uid of the pod's controller, or "". Pods of one controller are spread over the nodes."""
    priority: int = 0
    has_anti_affinity: bool = False
    """Whether the pod has required anti-affinity."""
    storage: Storage = NO_STORAGE
    neighbors: Neighbors = NO_NEIGHBORS
    selector: tuple[tuple[str, str], ...] = ()
    """The pod's nodeSelector."""
    volume_claims: tuple[str, ...] = ()
    """The keys of the pod's persistent volume claims."""
    claimed: "PodClaims | None" = None
    """The pod's resource claims, if it has any."""


def record_of(pod: core.Pod, node: str = "") -> PodRecord:
    """Build a PodRecord for ``pod``. ``node`` defaults to the pod's ``spec.nodeName``."""
    return PodRecord(
        key=f"{pod.metadata.namespace}/{pod.metadata.name}",
        node=node or pod.spec.nodeName,
        requests=pod_requests(pod),
        expected=scoring_requests(pod),
        ports=host_ports(pod),
        group=next((owner.uid for owner in pod.metadata.ownerReferences if owner.controller), ""),
        priority=pod.spec.priority,
        has_anti_affinity=has_anti_affinity(pod),
        selector=tuple(pod.spec.nodeSelector.items()),
        volume_claims=tuple(f"{pod.metadata.namespace}/{name}" for name in claims.used_by(pod)),
    )


def host_ports(pod: core.Pod) -> tuple[Port, ...]:
    """Return the host ports that the pod uses. With hostNetwork, every container port counts as a host port."""
    ports = []
    for spec in pod.spec.containers:
        for port in spec.ports:
            number = port.hostPort or (port.containerPort if pod.spec.hostNetwork else 0)
            if number:
                ports.append((port.hostIP or "0.0.0.0", port.protocol or "TCP", number))
    return tuple(ports)


@dataclass
class NodeInfo:
    """A node, its pods, and running totals of the resources that those pods use."""

    name: str
    node: core.Node | None = None
    # The fields of the node that filters and scores need, read once when the node changes.
    allocatable: Amounts = field(default_factory=dict)
    labels: dict[str, str] = field(default_factory=dict)
    ready: str = "Unknown"
    unschedulable: bool = False
    taints: tuple[core.Taint, ...] = ()
    pods: dict[str, PodRecord] = field(default_factory=dict)
    requested: Amounts = field(default_factory=dict)
    expected_cpu: int = 0
    expected_memory: int = 0
    ports: dict[Port, int] = field(default_factory=dict)
    groups: dict[str, int] = field(default_factory=dict)
    anti_affinity_pods: set[str] = field(default_factory=set)
    refusals: dict[Hashable, Any] = field(default_factory=dict)
    """Cached filter results, keyed by a pod's placement constraints. The cache is cleared when the node changes."""
    is_avoided: bool = False
    """Whether the node has a PreferNoSchedule taint."""
    _shares: dict[tuple[int, int], tuple[float, float]] = field(default_factory=dict)

    def share(self, expected: tuple[int, int]) -> tuple[float, float]:
        """Return the CPU and memory utilization, from 0 to 1, after adding a pod with the ``expected`` requests."""
        # The result is cached, because many pods have the same requests.
        share = self._shares.get(expected)
        if share is None:
            cpu = self.allocatable.get("cpu", 0)
            memory = self.allocatable.get("memory", 0)
            share = self._shares[expected] = (
                min(1.0, (self.expected_cpu + expected[0]) / cpu) if cpu else 1.0,
                min(1.0, (self.expected_memory + expected[1]) / memory) if memory else 1.0,
            )
        return share

    def set_node(self, node: core.Node) -> None:
        """Read the fields of a new or changed node."""
        self.node = node
        self.allocatable = amounts(node.status.allocatable or node.status.capacity)
        self.labels = dict(node.metadata.labels)
        self.ready = next((c.status for c in node.status.conditions if c.type == "Ready"), "Unknown")
        self.unschedulable = node.spec.unschedulable
        self.taints = tuple(node.spec.taints)
        self.is_avoided = any(taint.effect == "PreferNoSchedule" for taint in self.taints)
        self._shares.clear()
        self.refusals.clear()

    def remember(self, shape: Hashable, refusal: object) -> None:
        """Cache a filter result for later pods with the same placement constraints (``shape``)."""
        if len(self.refusals) >= SHAPES_MAX:
            self.refusals.clear()
        self.refusals[shape] = refusal

    def add(self, pod: PodRecord) -> None:
        """Add ``pod``, which must not be on this node yet."""
        self.pods[pod.key] = pod
        if pod.has_anti_affinity:
            self.anti_affinity_pods.add(pod.key)
        self._count(pod, 1)

    def remove(self, key: str) -> None:
        """Remove the pod ``key``, which must be on this node."""
        self.anti_affinity_pods.discard(key)
        self._count(self.pods.pop(key), -1)

    def copy_with(self, without: Container[str] = (), more: Iterable[PodRecord] = ()) -> "NodeInfo":
        """Return a copy of the node, with the pods in ``without`` removed and the pods in ``more`` added."""
        other = NodeInfo(self.name)
        if self.node is not None:
            other.set_node(self.node)
        for pod in (*(pod for pod in self.pods.values() if pod.key not in without), *more):
            other.add(pod)
        return other

    def _count(self, pod: PodRecord, sign: int) -> None:
        self._shares.clear()
        for name, value in pod.requests.items():
            self.requested[name] = self.requested.get(name, 0) + sign * value
        self.expected_cpu += sign * pod.expected[0]
        self.expected_memory += sign * pod.expected[1]
        for port in pod.ports:
            _tally(self.ports, port, sign)
        if pod.group:
            _tally(self.groups, pod.group, sign)


def _tally(counts: dict[K, int], key: K, sign: int) -> None:
    count = counts.get(key, 0) + sign
    if count:
        counts[key] = count
    else:
        del counts[key]


class Cache:
    """Tracks all nodes and the pods that are assigned to them."""

    def __init__(self) -> None:
        self._infos: dict[str, NodeInfo] = {}
        self._node_by_pod: dict[str, str] = {}
        self._assumed: set[str] = set()
        self.anti_affinity_pods: set[str] = set()
        """The pods on all nodes that have required anti-affinity."""
        self._claim_users: dict[str, dict[str, int]] = {}
        """For each persistent volume claim in use: how many pods on each node use it."""
        self._nodes: list[NodeInfo] | None = None
        """The cached result of ``nodes``, until a node is added or removed."""

    def nodes(self) -> list[NodeInfo]:
        """Return the nodes that currently exist, in the order in which they were added."""
        if self._nodes is None:
            self._nodes = [info for info in self._infos.values() if info.node is not None]
        return self._nodes

    def pods_on(self, node: str) -> list[str]:
        """The keys of a node's pods."""
        return [*self._infos[node].pods] if node in self._infos else []

    def nodes_using(self, claim: str) -> Iterable[str]:
        """The nodes with a pod that uses the persistent volume claim with this key."""
        return self._claim_users.get(claim, ())

    def set_node(self, node: core.Node) -> None:
        """Add or update a node."""
        info = self._info(node.metadata.name)
        if info.node is None:
            self._nodes = None
        info.set_node(node)

    def remove_node(self, name: str) -> None:
        """Remove a node. Its pods remain until they are removed too, in case the node comes back."""
        info = self._info(name)
        info.node = None
        self._nodes = None
        self._drop_if_empty(info)

    def set_pod(self, pod: core.Pod) -> None:
        """Add or update a pod that the API server reports as assigned to a node."""
        record = record_of(pod)
        self._assumed.discard(record.key)
        here = self._node_by_pod.get(record.key)
        if here == record.node and self._infos[here].pods[record.key] == record:
            return
        self._forget(record.key)
        if record.node and not is_finished(pod):
            self._place(record)

    def remove_pod(self, key: str) -> None:
        """Remove a pod that is deleted or finished."""
        self._assumed.discard(key)
        self._forget(key)

    def assume(self, record: PodRecord) -> None:
        """Add a pod to the node that it is being bound to."""
        self._forget(record.key)
        self._place(record)
        self._assumed.add(record.key)

    def unassume(self, key: str) -> None:
        """Undo ``assume`` after a failed binding. Does nothing if the watch has confirmed the pod meanwhile."""
        if key in self._assumed:
            self.remove_pod(key)

    def _info(self, name: str) -> NodeInfo:
        return self._infos.setdefault(name, NodeInfo(name))

    def _place(self, record: PodRecord) -> None:
        self._info(record.node).add(record)
        self._node_by_pod[record.key] = record.node
        self._count_claims(record, 1)
        if record.has_anti_affinity:
            self.anti_affinity_pods.add(record.key)

    def _forget(self, key: str) -> None:
        name = self._node_by_pod.pop(key, None)
        self.anti_affinity_pods.discard(key)
        if name is not None:
            self._count_claims(self._infos[name].pods[key], -1)
            self._infos[name].remove(key)
            self._drop_if_empty(self._infos[name])

    def _count_claims(self, record: PodRecord, sign: int) -> None:
        for claim in record.volume_claims:
            _tally(self._claim_users.setdefault(claim, {}), record.node, sign)
            if not self._claim_users[claim]:
                del self._claim_users[claim]

    def _drop_if_empty(self, info: NodeInfo) -> None:
        if info.node is None and not info.pods:
            self._infos.pop(info.name, None)


def is_finished(pod: core.Pod) -> bool:
    """Whether the pod has succeeded or failed, and so uses no resources any more."""
    return pod.status.phase in ("Succeeded", "Failed")
