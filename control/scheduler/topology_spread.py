"""Evaluate topology spread constraints, like kube-scheduler's PodTopologySpread plugin.

A constraint counts the matching pods in each topology domain, which is a group of nodes with the same value of a label.
DoNotSchedule constraints filter the nodes, and ScheduleAnyway constraints score them. A pod without constraints is
spread over hosts and zones together with the other pods of its Services and its controller.

This module is pure (it does no I/O).
"""

import math
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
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


class TopologySpread:
    """The spread constraints of one new pod. ``default`` is the result of ``default_selector``."""

    def __init__(self, pod: core.Pod, index: PodIndex, nodes: Mapping[str, Node], default: Selector) -> None:
        self._pod = pod
        self._namespace = pod.metadata.namespace
        self._node_selector = dict(pod.spec.nodeSelector)
        self._has_node_affinity = pod.spec.affinity.HasField("nodeAffinity")
        self._index = index
        self._nodes = nodes
        self.hard = _parse_constraints(pod, "DoNotSchedule")
        self.soft = _parse_constraints(pod, "ScheduleAnyway")
        if not pod.spec.topologySpreadConstraints:
            self.soft = [Constraint(key, max_skew, default) for key, max_skew in DEFAULT_MAX_SKEWS.items()]
        self._counts = [self._count_by_domain(constraint, nodes) for constraint in self.hard]
        self._limits = list(map(self._limit, self.hard, self._counts))

    def refusal(self, node: Node, changes: Changes) -> str:
        """Return the reason why a DoNotSchedule constraint rules out a node, or "" if the pod fits."""
        for constraint, counts, limit in zip(self.hard, self._counts, self._limits, strict=True):
            domain = node.labels.get(constraint.key)
            if domain is None:
                return f"{TOO_SKEWED} (missing required label)"
            count = counts.get(domain, 0)
            if changes:
                count += sum(change for other, change in changes.items() if self._is_counted(constraint, other))
            if count > (self._limit(constraint, counts | {domain: count}) if changes else limit):
                return TOO_SKEWED
        return ""

    def penalties(self, feasible: Sequence[Node]) -> dict[str, int]:
        """Return how crowded the domains of each node are, for the ScheduleAnyway constraints.

        Nodes that lack a required label are omitted.
        """
        required_keys = self.soft[0].required_keys
        nodes = [node for node in feasible if node.labels.keys() >= required_keys] if required_keys else feasible
        penalties = {node.name: 0.0 for node in nodes}
        for constraint in self.soft:
            key = constraint.key
            if key == HOSTNAME:
                domains = {node.name: node.name for node in nodes if key in node.labels}
                counts = self._count_by_node(constraint)
                domain_count = len(nodes)
            else:
                domains = {node.name: node.labels[key] for node in nodes if key in node.labels}
                counts = self._count_by_domain(constraint) if domains else {}
                # The nodes without the label count as one more domain.
                domain_count = len(set(domains.values())) + (len(domains) < len(nodes))
            # A pod weighs more if there are many domains. The offset makes differences matter less if maxSkew is large.
            weight = math.log(domain_count + 2)
            offset = constraint.max_skew - 1
            for name, domain in domains.items():
                penalties[name] += counts.get(domain, 0) * weight + offset
        return {name: round(penalty) for name, penalty in penalties.items()}

    def _limit(self, constraint: Constraint, counts: Mapping[str, int]) -> int:
        """Return the most matching pods that a domain may have before the new pod joins them."""
        least = min(counts.values(), default=0) if len(counts) >= constraint.min_domains else 0
        return least + constraint.max_skew - constraint.selector.matches(self._pod.metadata.labels)

    def _count_by_domain(self, constraint: Constraint, names: Iterable[str] = ()) -> dict[str, int]:
        """Count the matching pods in the domains of these nodes, or by default of all nodes that have such pods."""
        by_node = self._count_by_node(constraint)
        counts: dict[str, int] = {}
        for name in names or by_node:
            node = self._nodes.get(name)
            if node is not None and constraint.key in node.labels and self._is_eligible(constraint, node):
                domain = node.labels[constraint.key]
                counts[domain] = counts.get(domain, 0) + by_node.get(name, 0)
        return counts

    def _count_by_node(self, constraint: Constraint) -> Mapping[str, int]:
        counts: Counter[str] = Counter()
        for other in self._index.matching(constraint.selector):
            if self._is_counted(constraint, other):
                counts.update(self._index.nodes[other])
        return counts

    def _is_counted(self, constraint: Constraint, other: Profile) -> bool:
        # As in Kubernetes, an empty selector counts no pods.
        if other.namespace != self._namespace or other.is_terminating or constraint.selector.everything:
            return False
        return constraint.selector.matches(dict(other.labels))

    def _is_eligible(self, constraint: Constraint, node: Node) -> bool:
        """Whether a node and its pods take part in a constraint."""
        if not node.labels.keys() >= constraint.required_keys:
            return False
        pod = self._pod
        if constraint.honors_taints and untolerated(node.taints, pod.spec.tolerations, ("NoSchedule", "NoExecute")):
            return False
        if not constraint.honors_affinity:
            return True
        if self._has_node_affinity:
            return required_fits(pod, node.labels, node.name)
        return node.labels.items() >= self._node_selector.items()
