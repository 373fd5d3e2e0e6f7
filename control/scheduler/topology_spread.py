"""Evaluate topology spread constraints, like kube-scheduler's PodTopologySpread plugin.

A constraint counts the matching pods in each topology domain, which is a group of nodes with the same value of a label.
DoNotSchedule constraints filter the nodes, and ScheduleAnyway constraints score them. A pod without constraints is
spread over hosts and zones together with the other pods of its Services and its controller.

This module is pure (it does no I/O).
"""

import math
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from itertools import repeat
from operator import add
from typing import Any, NamedTuple, Protocol

from knarr.control.api import meta
from knarr.control.api.formats.selectors import NOTHING, Selector, from_labels
from knarr.control.scheduler.affinity import required_fits
from knarr.control.scheduler.pod_index import Changes, PodIndex, Profile, parse_selector
from knarr.control.scheduler.taints import untolerated
from knarr.protos.k8s import core_v1_pb2 as core

HOSTNAME = "kubernetes.io/hostname"
DEFAULT_MAX_SKEWS = {HOSTNAME: 3, "topology.kubernetes.io/zone": 5}
SPREAD_CONTROLLERS = {
    ("v1", "ReplicationController"): "replicationcontrollers",
    ("apps/v1", "ReplicaSet"): "replicasets",
    ("apps/v1", "StatefulSet"): "statefulsets",
}
"""The controllers whose pods are spread by default, with their resource names."""
GROUPINGS_MAX = 64
"""The maximum number of cached results in ``Domains``."""
TOO_SKEWED = "node(s) didn't match pod topology spread constraints"


class Node(Protocol):
    """The fields of ``cache.NodeInfo`` that this module reads."""

    name: str
    labels: dict[str, str]
    taints: tuple[core.Taint, ...]


class Constraint(NamedTuple):
    """A parsed topology spread constraint."""

    key: str
    max_skew: int
    selector: Selector
    min_domains: int = 1
    honors_affinity: bool = True
    honors_taints: bool = False
    required_keys: frozenset[str] = frozenset()
    """The labels without which a node belongs to no domain of this constraint."""


def default_selector(pod: core.Pod, services: Iterable[core.Service], lookup: Callable[[str, str], Any]) -> Selector:
    """Return the selector for the pods that share all of this pod's Services and its controller.

    ``services`` must be in the pod's namespace. ``lookup`` returns an object, or None, by resource name and key.
    """
    candidates = (from_labels(service.spec.selector) for service in services)
    parts = [selector for selector in candidates if selector.matches(pod.metadata.labels)]
    reference = meta.controller_of(pod)
    if reference is not None and (plural := SPREAD_CONTROLLERS.get((reference.apiVersion, reference.kind))):
        owner = lookup(plural, f"{pod.metadata.namespace}/{reference.name}")
        if isinstance(owner, core.ReplicationController):
            parts.append(from_labels(owner.spec.selector))
        elif owner is not None:
            parts.append(parse_selector(owner.spec.selector))
    requirements = tuple(requirement for part in parts for requirement in part.requirements)
    return Selector(requirements) if requirements else NOTHING


def _parse_constraints(pod: core.Pod, action: str) -> list[Constraint]:
    specs = [spec for spec in pod.spec.topologySpreadConstraints if spec.whenUnsatisfiable == action]
    return [
        Constraint(
            spec.topologyKey,
            spec.maxSkew,
            _selector_of(spec, pod),
            spec.minDomains,
            honors_affinity=spec.nodeAffinityPolicy != "Ignore",
            honors_taints=spec.nodeTaintsPolicy == "Honor",
            required_keys=frozenset(other.topologyKey for other in specs),
        )
        for spec in specs
    ]


def _selector_of(spec: core.TopologySpreadConstraint, pod: core.Pod) -> Selector:
    selector = parse_selector(spec.labelSelector) if spec.HasField("labelSelector") else NOTHING
    labels = pod.metadata.labels
    same_values = from_labels({key: labels[key] for key in spec.matchLabelKeys if key in labels})
    return Selector(selector.requirements + same_values.requirements, selector.nothing)


class Domains:
    """Groups the nodes into topology domains, and caches the results."""

    def __init__(self, nodes: Mapping[str, Node]) -> None:
        self._nodes = nodes
        self._groupings: dict[Hashable, dict[str, list[str]]] = {}

    def clear(self) -> None:
        """Discard the cached results. Call this when a node comes or goes, or its labels or taints change."""
        self._groupings.clear()

    def of(self, constraint: Constraint, pod: core.Pod) -> Mapping[str, Sequence[str]]:
        """Return the names of the nodes that take part in a pod's constraint, by their value of the topology key."""
        spec = pod.spec
        tolerations = [item.SerializeToString() for item in spec.tolerations] if constraint.honors_taints else []
        node_affinity = spec.affinity.nodeAffinity.SerializeToString()
        inputs = (constraint._replace(selector=NOTHING), node_affinity, *spec.nodeSelector.items(), *tolerations)
        if inputs not in self._groupings:
            if len(self._groupings) >= GROUPINGS_MAX:
                self.clear()
            domains = self._groupings[inputs] = {}
            for node in self._nodes.values():
                if _takes_part(node, constraint, pod):
                    domains.setdefault(node.labels[constraint.key], []).append(node.name)
        return self._groupings[inputs]


def _takes_part(node: Node, constraint: Constraint, pod: core.Pod) -> bool:
    if constraint.key not in node.labels or not node.labels.keys() >= constraint.required_keys:
        return False
    if constraint.honors_taints and untolerated(node.taints, pod.spec.tolerations, ("NoSchedule", "NoExecute")):
        return False
    return not constraint.honors_affinity or required_fits(pod, node.labels, node.name)


class TopologySpread:
    """The spread constraints of one new pod. ``default`` is the result of ``default_selector``."""

    def __init__(self, pod: core.Pod, index: PodIndex, domains: Domains, default: Selector) -> None:
        self._pod = pod
        self._namespace = pod.metadata.namespace
        self._index = index
        self._domains = domains
        if pod.spec.topologySpreadConstraints:
            self.hard = _parse_constraints(pod, "DoNotSchedule")
            self.soft = _parse_constraints(pod, "ScheduleAnyway")
        else:
            self.hard = []
            self.soft = [Constraint(key, max_skew, default) for key, max_skew in DEFAULT_MAX_SKEWS.items()]
        self._counts = [self._count_by_domain(constraint) for constraint in self.hard]
        self._limits = list(map(self._limit, self.hard, self._counts, strict=False))

    def refusal(self, node: Node, changes: Changes) -> str:
        """Return the reason why a DoNotSchedule constraint rules out a node, or "" if the pod fits."""
        for constraint, _ in self.violated(node, changes):
            return TOO_SKEWED if constraint.key in node.labels else f"{TOO_SKEWED} (missing required label)"
        return ""

    def violated(self, node: Node, changes: Changes) -> Iterator[tuple[Constraint, Mapping[str, int]]]:
        """Yield each constraint that rules out a node, with the number of matching pods in each domain."""
        for constraint, counts, limit in zip(self.hard, self._counts, self._limits, strict=True):
            domain = node.labels.get(constraint.key)
            if domain is None:
                yield constraint, counts
                continue
            count = counts.get(domain, 0)
            for other, change in changes.items():
                if self._is_counted(constraint, other) and constraint.selector.matches(dict(other.labels)):
                    count += change
            if count > (self._limit(constraint, counts | {domain: count}) if changes else limit):
                yield constraint, counts

    def penalties(self, feasible: Sequence[Node]) -> list[float]:
        """Return how crowded the domains of each node are, for the ScheduleAnyway constraints.

        The penalty is infinite for a node that lacks a required label.
        """
        required_keys = self.soft[0].required_keys
        nodes = [node for node in feasible if node.labels.keys() >= required_keys] if required_keys else feasible
        totals = [0.0] * len(nodes)
        for constraint in self.soft:
            totals = list(map(add, totals, self._penalties_of(constraint, nodes), strict=False))
        if len(nodes) == len(feasible):
            return totals
        by_name = {node.name: total for node, total in zip(nodes, totals, strict=True)}
        return [by_name.get(node.name, math.inf) for node in feasible]

    def _penalties_of(self, constraint: Constraint, nodes: Sequence[Node]) -> list[float]:
        # A pod weighs more if there are many domains. The offset makes differences matter less if maxSkew is large.
        key = constraint.key
        offset = constraint.max_skew - 1.0
        if key == HOSTNAME:
            counts = self._count_by_node(constraint)
            weight = math.log(len(nodes) + 2)
            return [counts.get(node.name, 0.0) * weight + offset if key in node.labels else 0.0 for node in nodes]
        values = [node.labels.get(key) for node in nodes]
        domains = set(values)  # the nodes without the label count as one more domain
        if domains == {None}:
            return [0.0] * len(nodes)
        counts = self._count_by_domain(constraint)
        weight = math.log(len(domains) + 2)
        penalties = {domain: 0.0 if domain is None else counts.get(domain, 0) * weight + offset for domain in domains}
        return [penalties[value] for value in values]

    def _limit(self, constraint: Constraint, counts: Mapping[str, int]) -> int:
        """Return the most matching pods that a domain may have before the new pod joins them."""
        least = min(counts.values(), default=0) if len(counts) >= constraint.min_domains else 0
        return least + constraint.max_skew - constraint.selector.matches(self._pod.metadata.labels)

    def _count_by_domain(self, constraint: Constraint) -> dict[str, int]:
        by_node = self._count_by_node(constraint)
        domains = self._domains.of(constraint, self._pod)
        return {value: sum(map(by_node.get, names, repeat(0))) for value, names in domains.items()}

    def _count_by_node(self, constraint: Constraint) -> Mapping[str, int]:
        profiles = (other for other in self._index.matching(constraint.selector) if self._is_counted(constraint, other))
        parts = [self._index.nodes[other] for other in profiles]
        if len(parts) == 1:
            return parts[0]
        counts: Counter[str] = Counter()
        for part in parts:
            counts.update(part)
        return counts

    def _is_counted(self, constraint: Constraint, other: Profile) -> bool:
        """Whether a pod counts if its labels match. As in Kubernetes, an empty selector counts no pods."""
        return other.namespace == self._namespace and not other.is_terminating and not constraint.selector.everything
