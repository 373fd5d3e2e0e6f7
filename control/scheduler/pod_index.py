"""Find the nodes on which the pods with certain labels run, without visiting every pod.

Pod affinity and topology spread read only a few fields of other pods. We call these fields the pod's profile. The
replicas of a workload usually have equal profiles, so a selector is evaluated once for all of them.

This module is pure (it does no I/O).
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from knarr.control.api import meta
from knarr.control.api.formats.selectors import NOTHING, Selector, SelectorError, from_message
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.meta_v1_pb2 import LabelSelector

Labels = Mapping[str, str]
REQUIRED_TERM_WEIGHT = 1
"""The weight with which the required affinity of a running pod attracts a new pod."""


class Term(NamedTuple):
    """A parsed term of pod affinity or anti-affinity. The weight is negative for anti-affinity."""

    topology_key: str
    selector: Selector
    namespaces: frozenset[str]
    namespace_selector: Selector
    weight: int


class Profile(NamedTuple):
    """The fields of a pod that pod affinity and topology spread read."""

    namespace: str = ""
    labels: frozenset[tuple[str, str]] = frozenset()
    is_terminating: bool = False
    required_affinity: tuple[Term, ...] = ()
    required_anti_affinity: tuple[Term, ...] = ()
    preferred: tuple[Term, ...] = ()

    @property
    def has_terms(self) -> bool:
        """Whether the pod has any pod affinity or anti-affinity."""
        return bool(self.required_affinity or self.required_anti_affinity or self.preferred)


NO_PROFILE = Profile()
Changes = Mapping[Profile, int]
"""Hypothetical changes to a node: the number of pods of each profile that are added, or removed if it is negative."""


def profile_of(pod: core.Pod) -> Profile:
    """Return the profile of a pod."""
    namespace = pod.metadata.namespace
    profile = Profile(namespace, frozenset(pod.metadata.labels.items()), meta.is_deleting(pod))
    if not pod.spec.HasField("affinity"):
        return profile

    def required(terms: Iterable[core.PodAffinityTerm], sign: int) -> tuple[Term, ...]:
        return tuple(_parse_term(term, namespace, sign * REQUIRED_TERM_WEIGHT) for term in terms)

    def preferred(terms: Iterable[core.WeightedPodAffinityTerm], sign: int) -> tuple[Term, ...]:
        return tuple(_parse_term(term.podAffinityTerm, namespace, sign * term.weight) for term in terms)

    affinity = pod.spec.affinity.podAffinity
    anti_affinity = pod.spec.affinity.podAntiAffinity
    return profile._replace(
        required_affinity=required(affinity.requiredDuringSchedulingIgnoredDuringExecution, 1),
        required_anti_affinity=required(anti_affinity.requiredDuringSchedulingIgnoredDuringExecution, -1),
        preferred=preferred(affinity.preferredDuringSchedulingIgnoredDuringExecution, 1)
        + preferred(anti_affinity.preferredDuringSchedulingIgnoredDuringExecution, -1),
    )


def _parse_term(term: core.PodAffinityTerm, namespace: str, weight: int) -> Term:
    # The API server merged matchLabelKeys and mismatchLabelKeys into the selector when it created the pod.
    selector = parse_selector(term.labelSelector) if term.HasField("labelSelector") else NOTHING
    if term.HasField("namespaceSelector"):
        namespace_selector = parse_selector(term.namespaceSelector)
        return Term(term.topologyKey, selector, frozenset(term.namespaces), namespace_selector, weight)
    return Term(term.topologyKey, selector, frozenset(term.namespaces or [namespace]), NOTHING, weight)


def parse_selector(selector: LabelSelector) -> Selector:
    """Parse a label selector. An invalid one, which an earlier server may have stored, matches nothing."""
    try:
        return from_message(selector)
    except SelectorError:
        return NOTHING


class PodIndex:
    """Counts the pods of each profile on each node."""

    def __init__(self) -> None:
        self.nodes: dict[Profile, dict[str, int]] = {}
        """For each profile, the number of its pods on each node that has any."""
        self.with_terms: set[Profile] = set()
        """The profiles that have pod affinity or anti-affinity."""
        self._by_label: dict[tuple[str, str], set[Profile]] = {}

    def add(self, profile: Profile, node: str) -> None:
        """Count one more pod on a node."""
        if profile not in self.nodes:
            self.nodes[profile] = {}
            if profile.has_terms:
                self.with_terms.add(profile)
            for label in profile.labels:
                self._by_label.setdefault(label, set()).add(profile)
        tally(self.nodes[profile], node, 1)

    def remove(self, profile: Profile, node: str) -> None:
        """Undo ``add``."""
        tally(self.nodes[profile], node, -1)
        if self.nodes[profile]:
            return
        del self.nodes[profile]
        self.with_terms.discard(profile)
        for label in profile.labels:
            self._by_label[label].remove(profile)
            if not self._by_label[label]:
                del self._by_label[label]

    def matching(self, selector: Selector) -> Iterator[Profile]:
        """Yield the profiles, of all namespaces, whose labels match a selector."""
        with_required_label = (
            self._by_label.get((requirement.key, value), set())
            for requirement in selector.requirements
            if requirement.op == "In" and len(requirement.values) == 1
            for value in requirement.values
        )
        for profile in min(with_required_label, key=len, default=self.nodes.keys()):
            if selector.matches(dict(profile.labels)):
                yield profile


def tally[K](counts: dict[K, int], key: K, change: int) -> None:
    """Add ``change`` to a count, and remove the key if its count becomes zero."""
    count = counts.get(key, 0) + change
    if count:
        counts[key] = count
    else:
        del counts[key]
