"""Choose a node for a pod, and record why each node was rejected or how it scored.

The messages in events and pod conditions are built from this record.

This module is pure (it does no I/O).
"""

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property, lru_cache
from itertools import chain
from operator import mul

from knarr.control.api.formats.selectors import NOTHING, Selector
from knarr.control.scheduler.cache import Cache, NodeInfo, PodRecord
from knarr.control.scheduler.filters import CACHEABLE_FILTERS, FILTERS, Filter, shape_of, uncached_filters
from knarr.control.scheduler.pod_affinity import LabelsOf, PodAffinity
from knarr.control.scheduler.scores import SCORES
from knarr.control.scheduler.topology_spread import TopologySpread
from knarr.protos.k8s import core_v1_pb2 as core

FEASIBLE_NODES_MAX = 100
"""The number of feasible nodes after which the search stops. The best of them is chosen."""
WEIGHTS = tuple(weight for _, weight in SCORES.values())


@dataclass(slots=True)
class Verdict:
    """The scheduling result for one node.

    If the pod fits, ``scores`` is set. Otherwise ``reasons`` and ``refused_by`` are set.
    """

    node: str
    refused_by: str = ""
    reasons: tuple[str, ...] = ()
    scores: dict[str, int] = field(default_factory=dict)
    total: int = 0

    @property
    def fits(self) -> bool:
        """True if no filter rejected the node."""
        return not self.refused_by


@dataclass(frozen=True)
class Decision:
    """The outcome of a scheduling attempt. ``node`` is the chosen node, or None if no node fits.

    ``points`` has one list per scoring function, with a score for each node in ``feasible``.
    """

    node: str | None
    refused: tuple[Verdict, ...]
    feasible: Sequence[str]
    points: tuple[list[int], ...]
    evaluated: int = 0
    """The number of nodes that were checked, so that the next search can start where this search stopped."""
    obstacle: str = ""
    """A reason that applies to the pod regardless of the node, such as a missing claim."""

    @cached_property
    def verdicts(self) -> tuple[Verdict, ...]:
        """The result for each checked node, sorted by node name. It is computed on demand, to explain a decision."""
        scored = (
            Verdict(name, scores=dict(zip(SCORES, row, strict=True)), total=_total(row))
            for name, row in zip(self.feasible, zip(*self.points, strict=True), strict=True)
        )
        return tuple(sorted((*self.refused, *scored), key=lambda verdict: _natural_sort_key(verdict.node)))

    @property
    def refused_by(self) -> frozenset[str]:
        """The filters that rejected a node. Only a change that affects one of them can make the pod schedulable."""
        return frozenset(verdict.refused_by for verdict in self.refused)

    @property
    def message(self) -> str:
        """The text of a FailedScheduling event: ``0/1 nodes are available: 1 Insufficient cpu.``"""
        if not self.refused and not self.feasible:
            return "no nodes available to schedule pods"
        if self.obstacle:
            return f"0/{len(self.refused)} nodes are available: {self.obstacle}."
        counts = Counter(reason for verdict in self.refused for reason in verdict.reasons)
        reasons = ", ".join(sorted(f"{count} {reason}" for reason, count in counts.items()))
        return f"0/{len(self.refused) + len(self.feasible)} nodes are available: {reasons}."


def with_cluster_state(
    pod: core.Pod,
    record: PodRecord,
    cache: Cache,
    namespace_labels: LabelsOf,
    spread_selector: Selector = NOTHING,
) -> PodRecord:
    """Add the state that the filters and scores need about other pods and nodes to the record of a new pod.

    ``spread_selector`` comes from ``topology_spread.default_selector``. The result is valid until the cache changes.
    """
    affinity = spread = None
    if record.profile.has_terms or cache.index.with_terms:
        affinity = PodAffinity(record.profile, cache.index, cache.node_labels, namespace_labels)
    if pod.spec.topologySpreadConstraints or not spread_selector.nothing:
        spread = TopologySpread(pod, cache.index, cache.domains, spread_selector)
    return replace(record, affinity=affinity, spread=spread, image_shares=cache.image_shares(pod))


def decide(
    pod: core.Pod,
    record: PodRecord,
    nodes: Sequence[NodeInfo],
    first: int = 0,
    feasible_max: int = FEASIBLE_NODES_MAX,
    nominated: Sequence[PodRecord] = (),
) -> Decision:
    """Choose the highest-scoring node for ``pod``. Ties go to the node with the fewest pods, and then by name.

    The search starts at index ``first``, wraps around, and stops once ``feasible_max`` nodes fit. As in Kubernetes,
    this limit keeps scheduling fast in large clusters. The pod must leave room for the ``nominated`` pods, which are
    waiting for the victims of their preemption to terminate.
    """
    for plugin, state in (("VolumeBinding", record.storage), ("DynamicResources", record.claimed)):
        if state is not None and state.missing:
            refused = tuple(Verdict(info.name, plugin, (state.missing,)) for info in nodes)
            return Decision(None, refused, (), (), obstacle=state.missing)
    nominated_nodes = {other.node for other in nominated}
    verdicts: list[Verdict] = []
    candidates: list[NodeInfo] = []
    shape = shape_of(pod)
    checks = uncached_filters(record)
    for info in chain(nodes[first:], nodes[:first]):
        if shape not in info.refusals:
            info.remember(shape, _run_filters(CACHEABLE_FILTERS, pod, record, info))
        if info.name in nominated_nodes:
            rejection = check_node(pod, record, info, nominated)
        else:
            rejection = info.refusals[shape] or _run_filters(checks, pod, record, info)
        if rejection is not None:
            verdicts.append(rejection)
            continue
        candidates.append(info)
        if len(candidates) >= feasible_max:
            break
    points = tuple(score(pod, record, candidates) for score, _ in SCORES.values())
    node = _best_node(candidates, points) if candidates else None
    return Decision(node, tuple(verdicts), [info.name for info in candidates], points, len(verdicts) + len(candidates))


def _best_node(candidates: Sequence[NodeInfo], points: Iterable[list[int]]) -> str:
    totals = [0] * len(candidates)
    for weight, scores in zip(WEIGHTS, points, strict=True):
        if scores.count(scores[0]) < len(scores):  # most plugins give all nodes the same score, which changes nothing
            totals = [total + weight * score for total, score in zip(totals, scores, strict=True)]
    top = max(totals)
    best = [info for info, total in zip(candidates, totals, strict=True) if total == top]
    fewest = min([len(info.pods) for info in best])
    return min([info.name for info in best if len(info.pods) == fewest], key=_natural_sort_key)


def check_node(pod: core.Pod, record: PodRecord, info: NodeInfo, nominated: Sequence[PodRecord] = ()) -> Verdict | None:
    """Run all filters on one node, and return the rejection, or None if the pod fits.

    The pod must fit both with and without the node's nominated pods, because those may end up on another node.
    """
    waiting = [other for other in nominated if other.node == info.name]
    if waiting and (rejection := _run_filters(FILTERS, pod, record, info.copy_with(more=waiting))):
        return rejection
    return _run_filters(FILTERS, pod, record, info)


def _run_filters(checks: Iterable[Filter], pod: core.Pod, record: PodRecord, info: NodeInfo) -> Verdict | None:
    for check in checks:
        reasons = check(pod, record, info)
        if reasons:
            return Verdict(info.name, refused_by=FILTERS[check], reasons=tuple(sorted(reasons)))
    return None


def _total(points: Iterable[int]) -> int:
    return sum(map(mul, WEIGHTS, points, strict=False))


@lru_cache(8192)
def _natural_sort_key(name: str) -> str:
    """Sort key that puts node-2 before node-10."""
    return re.sub(r"\d+", lambda digits: digits[0].zfill(20), name)
