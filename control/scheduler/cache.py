"""The scheduler's cache of each node's capacity and usage. It is updated incrementally.

While a pod is being bound, the cache *assumes* that the pod is already on its node. The next scheduling decision
therefore counts the pod's resources as used, even before the watch confirms the binding.
"""

import math
from collections.abc import Container, Hashable, Iterable
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any

from knarr.control.api.pods.resources import (
    Amounts,
    amounts,
    long_running_containers,
    pod_requests,
    scoring_requests,
    with_held_requests,
)
from knarr.control.api.storage import claims
from knarr.control.scheduler.pod_affinity import PodAffinity
from knarr.control.scheduler.pod_index import NO_PROFILE, Labels, PodIndex, Profile, profile_of, tally
from knarr.control.scheduler.storage import NO_STORAGE, Storage
from knarr.control.scheduler.topology_spread import Domains, TopologySpread
from knarr.control.scheduler.usage import NO_USAGE, Usage, cpu_and_memory, usage_of
from knarr.protos.k8s import core_v1_pb2 as core

if TYPE_CHECKING:
    from knarr.control.scheduler.devices.claims import PodClaims

SHAPES_MAX = 64
"""The maximum number of cached filter results per node. Pods with the same placement constraints share a result."""
Port = tuple[str, str, int]
"""A host port, as a tuple of (host IP, protocol, port number)."""


@dataclass(frozen=True, slots=True)
class PodRecord:
    """A summary of one pod's resource requests and scheduling constraints.

    The fields from ``storage`` onward depend on other objects, and are set only while the pod is being scheduled.
    """

    key: str
    node: str
    requests: Amounts
    expected: tuple[int, int]
    """The CPU and memory that count when nodes are scored. They include defaults for missing requests."""
    ports: tuple[Port, ...]
    profile: Profile = NO_PROFILE
    uid: str = ""
    priority: int = 0
    started: float = math.inf
    """The pod's start time. A pod that has not started counts as the youngest."""
    selector: tuple[tuple[str, str], ...] = ()
    """The pod's nodeSelector."""
    volume_claims: tuple[str, ...] = ()
    """The keys of the pod's persistent volume claims."""
    storage: Storage = NO_STORAGE
    affinity: PodAffinity | None = None
    spread: TopologySpread | None = None
    image_shares: tuple[tuple[str, float], ...] = ()
    """Each of the pod's images that some node has, with the fraction of the nodes that have it."""
    claimed: PodClaims | None = None
    """The pod's resource claims, if it has any."""


def record_of(pod: core.Pod, node: str = "") -> PodRecord:
    """Build a PodRecord for ``pod``. ``node`` defaults to the pod's ``spec.nodeName``."""
    return PodRecord(
        key=f"{pod.metadata.namespace}/{pod.metadata.name}",
        node=node or pod.spec.nodeName,
        requests=pod_requests(pod),
        expected=scoring_requests(pod),
        ports=host_ports(pod),
        profile=profile_of(pod),
        uid=pod.metadata.uid,
        priority=pod.spec.priority,
        started=pod.status.startTime.seconds or math.inf,
        selector=tuple(pod.spec.nodeSelector.items()),
        volume_claims=tuple(f"{pod.metadata.namespace}/{name}" for name in claims.used_by(pod)),
    )


def host_ports(pod: core.Pod) -> tuple[Port, ...]:
    """Return the host ports that the pod uses. With hostNetwork, every container port counts as a host port."""
    ports = []
    for spec in long_running_containers(pod):
        for port in spec.ports:
            number = port.hostPort or (port.containerPort if pod.spec.hostNetwork else 0)
            if number:
                ports.append((port.hostIP or "0.0.0.0", port.protocol or "TCP", number))
    return tuple(ports)


@dataclass(slots=True)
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
    images: dict[str, int] = field(default_factory=dict)
    """The size of each image on the node, under each of its names."""
    pods: dict[str, PodRecord] = field(default_factory=dict)
    requested: Amounts = field(default_factory=dict)
    expected_cpu: int = 0
    expected_memory: int = 0
    ports: dict[Port, int] = field(default_factory=dict)
    changes: dict[Profile, int] = field(default_factory=dict)
    """How the pods of a copy from ``copy_with`` differ from those of the real node."""
    is_copy: bool = False
    refusals: dict[Hashable, Any] = field(default_factory=dict)
    """Cached filter results, keyed by a pod's placement constraints. The cache is cleared when the node changes."""
    is_avoided: bool = False
    """Whether the node has a PreferNoSchedule taint."""
    usage: Usage = NO_USAGE
    """A summary of the fields above for the resource scores. It is renewed on every change."""

    def set_node(self, node: core.Node) -> None:
        """Read the fields of a new or changed node."""
        self.node = node
        self.allocatable = amounts(node.status.allocatable or node.status.capacity)
        self.labels = dict(node.metadata.labels)
        self.ready = next((c.status for c in node.status.conditions if c.type == "Ready"), "Unknown")
        self.unschedulable = node.spec.unschedulable
        self.taints = tuple(node.spec.taints)
        self.images = {name: image.sizeBytes for image in node.status.images for name in image.names}
        self.is_avoided = any(taint.effect == "PreferNoSchedule" for taint in self.taints)
        self.refusals.clear()
        self._update_usage()

    def remember(self, shape: Hashable, refusal: object) -> None:
        """Cache a filter result for later pods with the same placement constraints (``shape``)."""
        if len(self.refusals) >= SHAPES_MAX:
            self.refusals.clear()
        self.refusals[shape] = refusal

    def add(self, pod: PodRecord) -> None:
        """Add ``pod``, which must not be on this node yet."""
        self.pods[pod.key] = pod
        self._count(pod, 1)

    def remove(self, key: str) -> None:
        """Remove the pod ``key``, which must be on this node."""
        self._count(self.pods.pop(key), -1)

    def copy_with(self, without: Container[str] = (), more: Iterable[PodRecord] = ()) -> NodeInfo:
        """Return a copy of the node, with the pods in ``without`` removed and the pods in ``more`` added."""
        other = replace(
            self,
            pods=dict(self.pods),
            requested=dict(self.requested),
            ports=dict(self.ports),
            changes=dict(self.changes),
            is_copy=True,
        )
        for key in self.pods:
            if key in without:
                other.remove(key)
        for pod in more:
            other.add(pod)
        return other

    def _count(self, pod: PodRecord, sign: int) -> None:
        for name, value in pod.requests.items():
            self.requested[name] = self.requested.get(name, 0) + sign * value
        self.expected_cpu += sign * pod.expected[0]
        self.expected_memory += sign * pod.expected[1]
        for port in pod.ports:
            tally(self.ports, port, sign)
        if self.is_copy:
            tally(self.changes, pod.profile, sign)
        self._update_usage()

    def _update_usage(self) -> None:
        expected = (self.expected_cpu, self.expected_memory)
        self.usage = usage_of(cpu_and_memory(self.allocatable), cpu_and_memory(self.requested), expected)


class Cache:
    """Tracks all nodes and the pods that are assigned to them."""

    def __init__(self) -> None:
        self._infos: dict[str, NodeInfo] = {}
        self._node_by_pod: dict[str, str] = {}
        self._assumed: set[str] = set()
        self.index = PodIndex()
        self.existing: dict[str, NodeInfo] = {}
        """The nodes that currently exist, by name."""
        self.domains = Domains(self.existing)
        self._image_counts: dict[str, int] = {}
        """The number of nodes that have each image."""
        self._claim_users: dict[str, dict[str, int]] = {}
        """For each persistent volume claim in use: how many pods on each node use it."""
        self._nodes: list[NodeInfo] | None = None
        """The cached result of ``nodes``, until a node is added or removed."""

    def nodes(self) -> list[NodeInfo]:
        """Return the nodes that currently exist, in the order in which they were added."""
        if self._nodes is None:
            self._nodes = list(self.existing.values())
        return self._nodes

    def record(self, key: str) -> PodRecord | None:
        """Return the record of a pod, or None if the pod occupies no node."""
        node = self._node_by_pod.get(key)
        return None if node is None else self._infos[node].pods[key]

    def node_labels(self, name: str) -> Labels:
        """Return the labels of a node. A node that does not exist has none."""
        return self.existing[name].labels if name in self.existing else {}

    def image_shares(self, pod: core.Pod) -> tuple[tuple[str, float], ...]:
        """Return the value of ``PodRecord.image_shares`` for a new pod."""
        counts = self._image_counts
        if not counts:
            return ()
        images = [spec.image for spec in (*pod.spec.initContainers, *pod.spec.containers)]
        images += filter(None, (volume.volumeSource.image.reference for volume in pod.spec.volumes))
        # Like kube-scheduler, add the default tag but not the default registry.
        tagged = (image if ":" in image.rpartition("/")[2] else f"{image}:latest" for image in images)
        return tuple((image, counts[image] / len(self.existing)) for image in tagged if image in counts)

    def nodes_using(self, claim: str) -> Iterable[str]:
        """The nodes with a pod that uses the persistent volume claim with this key."""
        return self._claim_users.get(claim, ())

    def set_node(self, node: core.Node) -> None:
        """Add or update a node."""
        info = self._info(node.metadata.name)
        if info.node is None:
            self._nodes = None
        if info.node is None or info.labels != dict(node.metadata.labels) or info.taints != tuple(node.spec.taints):
            self.domains.clear()
        self._count_images(info, -1)
        info.set_node(node)
        self._count_images(info, 1)
        self.existing[info.name] = info

    def remove_node(self, name: str) -> None:
        """Remove a node. Its pods remain until they are removed too, in case the node comes back."""
        info = self._info(name)
        info.node = None
        self._count_images(info, -1)
        info.images = {}
        self.existing.pop(name, None)
        self.domains.clear()
        self._nodes = None
        self._drop_if_empty(info)

    def set_pod(self, pod: core.Pod) -> None:
        """Add or update a pod that the API server reports as assigned to a node."""
        record = record_of(with_held_requests(pod))
        self._assumed.discard(record.key)
        if self.record(record.key) == record and not is_finished(pod):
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

    def is_assumed(self, key: str) -> bool:
        """Whether the pod has been given a node, and the watch has not confirmed that yet."""
        return key in self._assumed

    def unassume(self, key: str) -> None:
        """Undo ``assume`` after a failed binding. Does nothing if the watch has confirmed the pod meanwhile."""
        if key in self._assumed:
            self.remove_pod(key)

    def _info(self, name: str) -> NodeInfo:
        if name not in self._infos:
            self._infos[name] = NodeInfo(name)
        return self._infos[name]

    def _place(self, record: PodRecord) -> None:
        self._info(record.node).add(record)
        self._node_by_pod[record.key] = record.node
        self._count_claims(record, 1)
        self.index.add(record.profile, record.node)

    def _forget(self, key: str) -> None:
        name = self._node_by_pod.pop(key, None)
        if name is not None:
            record = self._infos[name].pods[key]
            self._count_claims(record, -1)
            self.index.remove(record.profile, name)
            self._infos[name].remove(key)
            self._drop_if_empty(self._infos[name])

    def _count_claims(self, record: PodRecord, sign: int) -> None:
        for claim in record.volume_claims:
            tally(self._claim_users.setdefault(claim, {}), record.node, sign)
            if not self._claim_users[claim]:
                del self._claim_users[claim]

    def _count_images(self, info: NodeInfo, sign: int) -> None:
        for image in info.images:
            tally(self._image_counts, image, sign)

    def _drop_if_empty(self, info: NodeInfo) -> None:
        if info.node is None and not info.pods:
            self._infos.pop(info.name, None)


def is_finished(pod: core.Pod) -> bool:
    """Whether the pod has succeeded or failed, and so uses no resources any more."""
    return pod.status.phase in ("Succeeded", "Failed")
