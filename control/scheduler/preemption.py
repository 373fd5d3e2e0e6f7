"""Choose the pods to evict for a pod of higher priority that fits on no node.

Preemption frees resources, host ports and ReadWriteOncePod claims. It does not resolve conflicts of pod affinity.

This module is pure (it does no I/O).
"""

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from knarr.control.api import meta
from knarr.control.scheduler.cache import NodeInfo, PodRecord
from knarr.control.scheduler.decision import fits
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.policy_v1_pb2 import PodDisruptionBudget

BudgetsOf = Callable[[str], Iterable[PodDisruptionBudget]]
"""A function that returns the disruption budgets that cover a pod, by the pod's key."""


class Plan(NamedTuple):
    """The node for the pod, and the pods to evict. ``guarded`` counts the disruption budget violations."""

    node: str
    victims: tuple[PodRecord, ...]
    guarded: int


def plan_preemption(
    pod: core.Pod, record: PodRecord, nodes: Iterable[NodeInfo], budgets_of: BudgetsOf = lambda key: ()
) -> Plan | None:
    """Return the least disruptive preemption plan, or None if preemption would not help on any node.

    Plans are compared by disruption budget violations, then by the victims' priorities, and then by the number of
    victims.
    """
    plans = (_plan(pod, record, info, budgets_of) for info in nodes)
    return min((plan for plan in plans if plan.victims), key=_cost, default=None)


def _cost(plan: Plan) -> tuple[int, int, int, int]:
    priorities = [victim.priority for victim in plan.victims]
    return plan.guarded, max(priorities), sum(priorities), len(priorities)


def _plan(pod: core.Pod, record: PodRecord, info: NodeInfo, budgets_of: BudgetsOf) -> Plan:
    """Choose the lower-priority pods to evict from one node so that ``pod`` fits.

    As many pods as possible are spared. Pods protected by a disruption budget are spared first, followed by the pods
    with the highest priority.
    """
    lower = sorted(
        (other for other in info.pods.values() if other.priority < record.priority),
        key=lambda other: (-other.priority, other.key),
    )
    node = info.copy_with({other.key for other in lower})
    if not lower or not fits(pod, record, node):
        return Plan(info.name, (), 0)
    guarded = _violating_pods(lower, budgets_of)
    victims = []
    for other in sorted(lower, key=lambda other: other.key not in guarded):
        node.add(other)
        if not fits(pod, record, node):
            node.remove(other.key)
            victims.append(other)
    return Plan(info.name, tuple(victims), sum(victim.key in guarded for victim in victims))


def _violating_pods(lower: Sequence[PodRecord], budgets_of: BudgetsOf) -> set[str]:
    """The pods whose eviction would violate a budget if the less important pods are evicted first."""
    left: dict[str, int] = {}
    guarded = set()
    for record in reversed(lower):
        for budget in budgets_of(record.key):
            name = meta.key(budget)
            left[name] = left.get(name, budget.status.disruptionsAllowed) - 1
            if left[name] < 0:
                guarded.add(record.key)
    return guarded
