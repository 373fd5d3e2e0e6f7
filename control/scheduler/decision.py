"""Choose a node for a pod, and record why each node was rejected or how it scored.

The messages in events and pod conditions are built from this record.

This module is pure (it does no I/O).
"""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import cached_property, lru_cache
from operator import mul

from knarr.control.scheduler.affinity import required_fits
from knarr.control.scheduler.cache import NodeInfo, PodRecord
from knarr.control.scheduler.filters import CACHEABLE_FILTERS, FILTERS, Filter, shape_of, uncached_filters
from knarr.control.scheduler.pod_affinity import (
    NO_NEIGHBORS,
    Host,
    LabelsOf,
    Neighbors,
    Placed,
    depends_on_others,
    neighbors_of,
)
from knarr.control.scheduler.scores import SCORES
from knarr.control.scheduler.taints import untolerated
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
    feasible: tuple[str, ...]
    points: tuple[list[int], ...]
    evaluated: int = 0
    """The number of nodes that were checked, so that the next search can start where this search stopped."""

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
        counts = Counter(reason for verdict in self.refused for reason in verdict.reasons)
        reasons = ", ".join(sorted(f"{count} {reason}" for reason, count in counts.items()))
        return f"0/{len(self.refused) + len(self.feasible)} nodes are available: {reasons}."


def decide(
    pod: core.Pod, record: PodRecord, nodes: Sequence[NodeInfo], first: int = 0, feasible_max: int = FEASIBLE_NODES_MAX
) -> Decision:
    """Choose the highest-scoring node for ``pod``. Ties go to the node with the fewest pods, and then by name.

    The search starts at index ``first``, wraps around, and stops once ``feasible_max`` nodes fit. As in Kubernetes,
    this limit keeps scheduling fast in large clusters.
    """
    verdicts: list[Verdict] = []
    candidates: list[NodeInfo] = []
    shape = shape_of(pod)
    checks = uncached_filters(record)
    evaluated = 0
    for number in range(len(nodes)):
        if len(candidates) >= feasible_max:
            break
        info = nodes[(first + number) % len(nodes)]
        evaluated = number + 1
        if shape not in info.refusals:
            info.remember(shape, _run_filters(CACHEABLE_FILTERS, pod, record, info))
        rejection = info.refusals[shape] or _run_filters(checks, pod, record, info)
        if rejection is None:
            candidates.append(info)
        else:
            verdicts.append(rejection)
    points = tuple(score(pod, record, candidates) for score, _ in SCORES.values())
    totals = [_total(row) for row in zip(*points, strict=True)]
    top = max(totals, default=0)
    best = [info for info, total in zip(candidates, totals, strict=True) if total == top]
    node = min(best, key=lambda info: (len(info.pods), _natural_sort_key(info.name))).name if best else None
    return Decision(node, tuple(verdicts), tuple(info.name for info in candidates), points, evaluated)


def inter_pod_constraints(
    pod: core.Pod, nodes: Sequence[NodeInfo], pod_of: Callable[[str], core.Pod | None], labels_of: LabelsOf
) -> Neighbors:
    """Compute the affinity, anti-affinity and topology spread constraints that existing pods place on ``pod``.

    ``pod_of`` looks up a pod by ``namespace/name``.
    """
    # If the pod has no such constraints of its own, only other pods' required anti-affinity matters.
    needs_all_pods = depends_on_others(pod)
    hosts = [(info, _host(pod, info)) for info in nodes if needs_all_pods or info.anti_affinity_pods]
    if not hosts and not needs_all_pods:
        return NO_NEIGHBORS
    keys = ((key, host) for info, host in hosts for key in (info.pods if needs_all_pods else info.anti_affinity_pods))
    placed = [Placed(other, host) for key, host in keys if (other := pod_of(key)) is not None]
    return neighbors_of(pod, placed, [host for _, host in hosts], labels_of)


def _host(pod: core.Pod, info: NodeInfo) -> Host:
    is_tainted = info.taints and untolerated(info.taints, pod.spec.tolerations, ("NoSchedule", "NoExecute"))
    return Host(info.labels, required_fits(pod, info.labels, info.name), not is_tainted)


def fits(pod: core.Pod, record: PodRecord, info: NodeInfo) -> bool:
    """True if no filter rejects the node."""
    return _run_filters((*CACHEABLE_FILTERS, *uncached_filters(record)), pod, record, info) is None


def _run_filters(checks: Sequence[Filter], pod: core.Pod, record: PodRecord, info: NodeInfo) -> Verdict | None:
    for check in checks:
        reasons = check(pod, record, info)
        if reasons:
            return Verdict(info.name, refused_by=FILTERS[check], reasons=tuple(sorted(reasons)))
    return None


def _total(points: Iterable[int]) -> int:
    return sum(map(mul, WEIGHTS, points))


@lru_cache(8192)
def _natural_sort_key(name: str) -> tuple[tuple[int, str], ...]:
    """Sort key that puts node-2 before node-10."""
    return tuple((int(part), "") if part.isdigit() else (0, part) for part in re.split(r"(\d+)", name))
