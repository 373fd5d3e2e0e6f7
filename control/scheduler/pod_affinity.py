"""Evaluate pod affinity and anti-affinity, like kube-scheduler's InterPodAffinity plugin.

The terms work on topology domains, which are groups of nodes with the same value of a label. Before the nodes are
filtered, the effects of all running pods are summed for each domain. A node is then checked by looking up its domains.

This module is pure (it does no I/O).
"""

from collections import Counter
from collections.abc import Callable, Iterator
from enum import Enum, auto

from knarr.control.scheduler.pod_index import Changes, Labels, PodIndex, Profile, Term

LabelsOf = Callable[[str], Labels]
"""A function that returns the labels of a namespace or node, given its name."""
AFFINITY_MISMATCH = "node(s) didn't match pod affinity rules"


class Effect(Enum):
    """What a running pod means for the new pod, if both are in the same domain."""

    SATISFIES_AFFINITY = auto()
    VIOLATES_ANTI_AFFINITY = auto()
    REPELS = auto()
    """The running pod's own required anti-affinity selects the new pod."""
    POINTS = auto()


Totals = dict[Effect, dict[str, Counter[str]]]
"""The sum of each effect, by topology key and then by that label's value."""


class PodAffinity:
    """The effects of all running pods on the placement of one new pod."""

    def __init__(self, pod: Profile, index: PodIndex, node_labels: LabelsOf, namespace_labels: LabelsOf) -> None:
        self._pod = pod
        self._namespace_labels = namespace_labels
        self._totals: Totals = {effect: {} for effect in Effect}
        relevant = set(index.with_terms)
        for term in (*pod.required_affinity, *pod.required_anti_affinity, *pod.preferred):
            relevant.update(index.matching(term.selector))
        for other in relevant:
            for effect, key, amount in self._effects(other):
                for node, count in index.nodes[other].items():
                    _add(self._totals[effect], node_labels(node), key, amount * count)

    def refusal(self, labels: Labels, changes: Changes) -> str:
        """Return the reason why the required terms rule out a node with these labels, or "" if the pod fits."""
        if not self.has_requirements:
            return ""
        totals = self._totals_after(labels, changes) if changes else self._totals
        if self._pod.required_affinity and not self._satisfies_affinity(labels, totals[Effect.SATISFIES_AFFINITY]):
            return AFFINITY_MISMATCH
        if _sum_at(totals[Effect.VIOLATES_ANTI_AFFINITY], labels):
            return "node(s) didn't match pod anti-affinity rules"
        if _sum_at(totals[Effect.REPELS], labels):
            return "node(s) didn't satisfy existing pods anti-affinity rules"
        return ""

    @property
    def has_requirements(self) -> bool:
        """Whether the pod has required terms, or the required anti-affinity of a running pod selects it.

        Otherwise kube-scheduler skips this filter, and so ignores even the anti-affinity of nominated pods.
        """
        return bool(self._pod.required_affinity or self._pod.required_anti_affinity or self._totals[Effect.REPELS])

    @property
    def has_points(self) -> bool:
        """Whether any node can have points."""
        return bool(self._totals[Effect.POINTS])

    def points(self, labels: Labels) -> int:
        """Return the sum of the weights for a node with these labels. It can be negative."""
        return _sum_at(self._totals[Effect.POINTS], labels)

    def _satisfies_affinity(self, labels: Labels, matches: dict[str, Counter[str]]) -> bool:
        terms = self._pod.required_affinity
        keys = [term.topology_key for term in terms]
        if not all(key in labels for key in keys):
            return False
        if any(any(counts.values()) for counts in matches.values()):
            return all(key in matches and matches[key][labels[key]] for key in keys)
        # The first pod of a group with affinity to itself may run in any domain.
        return all(self.selects(term, self._pod) for term in terms)

    def _totals_after(self, labels: Labels, changes: Changes) -> Totals:
        totals = {effect: {key: sums[key].copy() for key in sums} for effect, sums in self._totals.items()}
        for other, count in changes.items():
            for effect, key, amount in self._effects(other):
                _add(totals[effect], labels, key, amount * count)
        return totals

    def _effects(self, other: Profile) -> Iterator[tuple[Effect, str, int]]:
        """Yield each effect of a running pod, with its topology key and amount."""
        pod = self._pod
        if all(self.selects(term, other) for term in pod.required_affinity):
            for term in pod.required_affinity:
                yield Effect.SATISFIES_AFFINITY, term.topology_key, 1
        for effect, terms, target in (
            (Effect.VIOLATES_ANTI_AFFINITY, pod.required_anti_affinity, other),
            (Effect.REPELS, other.required_anti_affinity, pod),
            (Effect.POINTS, pod.preferred, other),
            (Effect.POINTS, other.preferred + other.required_affinity, pod),
        ):
            for term in terms:
                if self.selects(term, target):
                    yield effect, term.topology_key, term.weight

    def selects(self, term: Term, target: Profile) -> bool:
        """Whether a term applies to a pod, judging by the pod's labels and namespace."""
        if not term.selector.matches(dict(target.labels)):
            return False
        if target.namespace in term.namespaces:
            return True
        selector = term.namespace_selector
        return not selector.nothing and selector.matches(self._namespace_labels(target.namespace))


def _add(sums: dict[str, Counter[str]], labels: Labels, key: str, amount: int) -> None:
    """Add to the sum of a node's domain. A node without the label ``key`` is in no domain."""
    if key in labels:
        if key not in sums:
            sums[key] = Counter()
        sums[key][labels[key]] += amount


def _sum_at(sums: dict[str, Counter[str]], labels: Labels) -> int:
    """Return the sum over all domains that a node belongs to."""
    return sum(counts.get(labels[key], 0) for key, counts in sums.items() if key in labels)
