"""Evaluate pod affinity, pod anti-affinity and topology spread constraints.

All three work on topology domains, which are groups of nodes with the same value of a label. A required term becomes a
rule that allows or forbids certain label values. A preferred term assigns points to label values.

This module is pure (it does no I/O).
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from knarr.control.api import meta
from knarr.control.api.formats.selectors import Requirement, Selector, SelectorError, from_message
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.meta_v1_pb2 import LabelSelector

Labels = Mapping[str, str]
LabelsOf = Callable[[str], Labels]
"""A function that returns a namespace's labels, given its name."""


class Host(NamedTuple):
    """A node as seen by the pod that is being scheduled."""

    labels: Labels
    is_selected: bool = True
    """Whether the node matches the pod's node selector and required node affinity."""
    is_tolerated: bool = True
    """Whether the pod tolerates the node's NoSchedule and NoExecute taints."""


class Placed(NamedTuple):
    """A scheduled pod together with its node."""

    pod: core.Pod
    node: Host


class Rule(NamedTuple):
    """Requires the node label ``key`` to be in ``values``.

    If ``among`` is False, the label must not be in ``values``.
    """

    key: str
    values: frozenset[str]
    among: bool
    reason: str


@dataclass(frozen=True, slots=True)
class Neighbors:
    """A pod's inter-pod affinity and topology spread constraints, expressed in terms of node labels.

    ``points`` maps a (label, value) pair to the score that it adds to a node.
    """

    affinity_rules: tuple[Rule, ...] = ()
    spread_rules: tuple[Rule, ...] = ()
    points: Mapping[tuple[str, str], int] = field(default_factory=dict)

    def affinity_refusal(self, labels: Labels) -> str:
        """Return the reason why pod affinity or anti-affinity rules out a node with these labels, or "" if it fits."""
        return _refusal(self.affinity_rules, labels)

    def spread_refusal(self, labels: Labels) -> str:
        """Return the reason why topology spread rules out a node with these labels, or "" if it fits."""
        return _refusal(self.spread_rules, labels)

    def score(self, labels: Labels) -> int:
        """Return the preference score of a node with these labels. The score can be negative."""
        return sum(worth for (key, value), worth in self.points.items() if labels.get(key) == value)


NO_NEIGHBORS = Neighbors()


def _refusal(rules: Iterable[Rule], labels: Labels) -> str:
    return next((rule.reason for rule in rules if (labels.get(rule.key) in rule.values) != rule.among), "")


def has_anti_affinity(pod: core.Pod) -> bool:
    """Whether the pod has required anti-affinity, and so repels other pods."""
    return bool(pod.spec.affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution)


def depends_on_others(pod: core.Pod) -> bool:
    """Whether the pod's own constraints depend on where other pods run."""
    affinity = pod.spec.affinity
    return bool(
        affinity.HasField("podAffinity") or has_anti_affinity(pod) or pod.spec.topologySpreadConstraints
    ) or bool(affinity.podAntiAffinity.preferredDuringSchedulingIgnoredDuringExecution)


def neighbors_of(pod: core.Pod, placed: Sequence[Placed], nodes: Sequence[Host], labels_of: LabelsOf) -> Neighbors:
    """Compute the constraints that the already ``placed`` pods impose on where ``pod`` can run."""
    affinity_rules = (*_affinity_rules(pod, placed, nodes, labels_of), *_anti_affinity_rules(pod, placed, labels_of))
    spread_rules = []
    points: Counter[tuple[str, str]] = Counter()
    affinity = pod.spec.affinity
    for sign, terms in (
        (1, affinity.podAffinity.preferredDuringSchedulingIgnoredDuringExecution),
        (-1, affinity.podAntiAffinity.preferredDuringSchedulingIgnoredDuringExecution),
    ):
        for weighted in terms:
            term = weighted.podAffinityTerm
            for other in placed:
                if _selects(term, pod, other.pod, labels_of):
                    points[term.topologyKey, other.node.labels.get(term.topologyKey, "")] += sign * weighted.weight
    for constraint in pod.spec.topologySpreadConstraints:
        key = constraint.topologyKey
        counts = _count_by_domain(constraint, pod, placed, nodes)
        if constraint.whenUnsatisfiable == "ScheduleAnyway":
            points.subtract({(key, value): count for value, count in counts.items()})
        else:
            spread_rules.append(_spread_rule(constraint, pod, counts))
    return Neighbors(affinity_rules, tuple(spread_rules), points)


def _affinity_rules(
    pod: core.Pod, placed: Sequence[Placed], nodes: Sequence[Host], labels_of: LabelsOf
) -> Iterable[Rule]:
    """Yield the rules for required pod affinity.

    If no existing pod matches the terms but the new pod itself does, every topology domain is allowed.
    """
    terms = pod.spec.affinity.podAffinity.requiredDuringSchedulingIgnoredDuringExecution
    hosts = [p.node for p in placed if terms and all(_selects(term, pod, p.pod, labels_of) for term in terms)]
    if not hosts and all(_selects(term, pod, pod, labels_of) for term in terms):
        hosts = [*nodes]
    for term in terms:
        yield Rule(term.topologyKey, _values(term.topologyKey, hosts), True, "node(s) didn't match pod affinity rules")


def _anti_affinity_rules(pod: core.Pod, placed: Sequence[Placed], labels_of: LabelsOf) -> Iterable[Rule]:
    """Yield the rules for the required anti-affinity of both the new pod and the existing pods."""
    for term in pod.spec.affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution:
        hosts = [other.node for other in placed if _selects(term, pod, other.pod, labels_of)]
        reason = "node(s) didn't match pod anti-affinity rules"
        yield Rule(term.topologyKey, _values(term.topologyKey, hosts), False, reason)
    for other in placed:
        for term in other.pod.spec.affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution:
            if _selects(term, other.pod, pod, labels_of):
                reason = "node(s) didn't satisfy existing pods anti-affinity rules"
                yield Rule(term.topologyKey, _values(term.topologyKey, [other.node]), False, reason)


def _values(key: str, nodes: Iterable[Host]) -> frozenset[str]:
    return frozenset(node.labels[key] for node in nodes if key in node.labels)


def _selects(term: core.PodAffinityTerm, owner: core.Pod, other: core.Pod, labels_of: LabelsOf) -> bool:
    """Whether ``term``, which is part of the spec of ``owner``, selects ``other``."""
    namespace = other.metadata.namespace
    anywhere = term.HasField("namespaceSelector")
    named = namespace in (term.namespaces or ([] if anywhere else [owner.metadata.namespace]))
    if not named and not (anywhere and _matches(term.namespaceSelector, labels_of(namespace))):
        return False
    same_labels = _label_key_requirements(owner, term.matchLabelKeys, "In") + _label_key_requirements(
        owner, term.mismatchLabelKeys, "NotIn"
    )
    return term.HasField("labelSelector") and _matches(term.labelSelector, other.metadata.labels, same_labels)


def _label_key_requirements(pod: core.Pod, keys: Iterable[str], operator: str) -> tuple[Requirement, ...]:
    """Convert matchLabelKeys or mismatchLabelKeys to selector requirements, using the pod's own label values."""
    labels = pod.metadata.labels
    return tuple(Requirement(key, operator, frozenset([labels[key]])) for key in keys if key in labels)


def _matches(selector: LabelSelector, labels: Labels, extra: tuple[Requirement, ...] = ()) -> bool:
    try:
        return Selector(from_message(selector).requirements + extra).matches(labels)
    except SelectorError:  # stored by a server that did not validate it
        return False


def _count_by_domain(
    constraint: core.TopologySpreadConstraint, pod: core.Pod, placed: Iterable[Placed], nodes: Iterable[Host]
) -> dict[str, int]:
    """The number of matching pods in each domain. Only eligible nodes form domains, and only their pods count."""
    action = constraint.whenUnsatisfiable
    keys = [other.topologyKey for other in pod.spec.topologySpreadConstraints if other.whenUnsatisfiable == action]

    def is_eligible(node: Host) -> bool:
        return (
            all(key in node.labels for key in keys)
            and (node.is_selected or constraint.nodeAffinityPolicy == "Ignore")
            and (node.is_tolerated or constraint.nodeTaintsPolicy != "Honor")
        )

    counts = dict.fromkeys(_values(constraint.topologyKey, filter(is_eligible, nodes)), 0)
    if not constraint.labelSelector.ListFields() and not _label_key_requirements(pod, constraint.matchLabelKeys, "In"):
        return counts  # as in Kubernetes, an empty selector counts no pods
    for other, node in placed:
        same = other.metadata.namespace == pod.metadata.namespace and not meta.is_deleting(other)
        if same and is_eligible(node) and _counts(constraint, pod, other):
            counts[node.labels[constraint.topologyKey]] += 1
    return counts


def _counts(constraint: core.TopologySpreadConstraint, owner: core.Pod, other: core.Pod) -> bool:
    same_labels = _label_key_requirements(owner, constraint.matchLabelKeys, "In")
    return constraint.HasField("labelSelector") and _matches(
        constraint.labelSelector, other.metadata.labels, same_labels
    )


def _spread_rule(constraint: core.TopologySpreadConstraint, pod: core.Pod, counts: Mapping[str, int]) -> Rule:
    """Return a rule that allows only the topology domains in which adding the pod would not exceed maxSkew."""
    least = min(counts.values(), default=0) if len(counts) >= constraint.minDomains else 0
    limit = least + constraint.maxSkew - _counts(constraint, pod, pod)
    fitting = frozenset(value for value, count in counts.items() if count <= limit)
    return Rule(constraint.topologyKey, fitting, True, "node(s) didn't match pod topology spread constraints")
