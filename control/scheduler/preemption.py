"""Choose the pods to evict for a pod of higher priority that fits on no node.

As in Kubernetes, all victims run on the node that the pod will get. A conflict with a pod on another node, such as
anti-affinity within a zone, is therefore not resolved.

This module is pure (it does no I/O).
"""

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from knarr.control.api import meta
from knarr.control.scheduler.cache import NodeInfo, PodRecord
from knarr.control.scheduler.decision import check_node
from knarr.control.scheduler.pod_affinity import AFFINITY_MISMATCH
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.policy_v1_pb2 import PodDisruptionBudget

BudgetsOf = Callable[[str], Iterable[PodDisruptionBudget]]
"""A function that returns the disruption budgets that cover a pod, by the pod's key."""
OCCUPANCY_FILTERS = (
    "NodePorts",
    "NodeResourcesFit",
    "VolumeRestrictions",
    "NodeVolumeLimits",
    "PodTopologySpread",
    "InterPodAffinity",
)
"""The filters that may accept a node once other pods have left."""
PRIORITY_OFFSET = 1 << 31
"""Added to each priority in a sum, so that another victim makes a plan worse even if its priority is negative."""


class Plan(NamedTuple):
    """The node for the pod, and the pods to evict, starting with the most important one.

    ``guarded`` counts the victims whose eviction violates a disruption budget.
    """

    node: str
    victims: tuple[PodRecord, ...]
    guarded: int


def plan_preemption(
    pod: core.Pod,
    record: PodRecord,
    nodes: Iterable[NodeInfo],
    budgets_of: BudgetsOf = lambda key: (),
    nominated: Sequence[PodRecord] = (),
) -> Plan | None:
    """Return the least disruptive preemption plan, or None if preemption would not help on any node.

    Plans are compared by their disruption budget violations, their highest priority, the sum of their priorities and
    their number of victims. Among equal plans, the one whose most important victim started last is chosen.
    """
    plans = (_plan(pod, record, info, budgets_of, nominated) for info in nodes)
    return min((plan for plan in plans if plan.victims), key=_cost, default=None)


def eviction_may_help(pod: core.Pod, record: PodRecord, info: NodeInfo, nominated: Sequence[PodRecord]) -> bool:
    """Whether a node is rejected for a reason that the departure of other pods could remove."""
    rejection = check_node(pod, record, info, nominated)
    if rejection is None or record.storage.missing:
        return False
    return rejection.refused_by in OCCUPANCY_FILTERS and AFFINITY_MISMATCH not in rejection.reasons


def _cost(plan: Plan) -> tuple[int, int, int, int, float]:
    first = plan.victims[0]
    priority_sum = sum(victim.priority + PRIORITY_OFFSET for victim in plan.victims)
    return plan.guarded, first.priority, priority_sum, len(plan.victims), -first.started


def _by_importance(pods: Iterable[PodRecord]) -> list[PodRecord]:
    return sorted(pods, key=lambda pod: (-pod.priority, pod.started, pod.key))


def _plan(
    pod: core.Pod, record: PodRecord, info: NodeInfo, budgets_of: BudgetsOf, nominated: Sequence[PodRecord]
) -> Plan:
    """Choose the lower-priority pods to evict from one node so that ``pod`` fits.

    As many pods as possible are spared. Pods protected by a disruption budget are spared first, followed by the pods
    with the highest priority, and among those the oldest.
    """
    lower = _by_importance(other for other in info.pods.values() if other.priority < record.priority)
    if not lower or not eviction_may_help(pod, record, info, nominated):
        return Plan(info.name, (), 0)
    node = info.copy_with({other.key for other in lower})
    if check_node(pod, record, node, nominated) is not None:
        return Plan(info.name, (), 0)
    guarded = _violating_pods(lower, budgets_of)
    victims = []
    for other in sorted(lower, key=lambda other: other.key not in guarded):
        node.add(other)
        if check_node(pod, record, node, nominated) is not None:
            node.remove(other.key)
            victims.append(other)
    return Plan(info.name, tuple(_by_importance(victims)), sum(victim.key in guarded for victim in victims))


def _violating_pods(lower: Sequence[PodRecord], budgets_of: BudgetsOf) -> set[str]:
    """The pods whose eviction would violate a budget if all of ``lower`` were evicted, in that order."""
    left: dict[str, int] = {}
    guarded = set()
    for record in lower:
        for budget in budgets_of(record.key):
            name = meta.key(budget)
            left[name] = left.get(name, budget.status.disruptionsAllowed) - 1
            if left[name] < 0:
                guarded.add(record.key)
    return guarded
