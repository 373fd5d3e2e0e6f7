"""Choose the pods to evict for a pod of higher priority that fits on no node. Pure.

Preemption frees resources, host ports and ReadWriteOncePod claims. It does not resolve conflicts of pod affinity.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from control.api import meta
from control.scheduler.cache import NodeInfo, PodRecord
from control.scheduler.decision import fits
from protos.k8s import core_v1_pb2 as core
from protos.k8s.policy_v1_pb2 import PodDisruptionBudget

BudgetsOf = Callable[[str], Iterable[PodDisruptionBudget]]
"""A function that returns the disruption budgets that cover a pod, by the pod's key."""


class Plan(NamedTuple):
    """The node for the pod, and the pods to evict. ``guarded``: how many evictions violate a disruption budget."""

    node: str
    victims: tuple[PodRecord, ...]
    guarded: int


def plan_preemption(
    pod: core.Pod, record: PodRecord, nodes: Iterable[NodeInfo], budgets_of: BudgetsOf = lambda key: ()
) -> Plan | None:
    """The plan that does the least damage, or None if no node can help.

    Its victims are the fewest guarded ones, then those of the lowest priority, then the fewest.
    """
    plans = (_plan(pod, record, info, budgets_of) for info in nodes)
    return min((plan for plan in plans if plan.victims), key=_cost, default=None)


def _cost(plan: Plan) -> tuple[int, int, int, int]:
    priorities = [victim.priority for victim in plan.victims]
    return plan.guarded, max(priorities), sum(priorities), len(priorities)


def _plan(pod: core.Pod, record: PodRecord, info: NodeInfo, budgets_of: BudgetsOf) -> Plan:
    """Evict pods of lower priority until the pod fits. As many as possible stay, guarded and important ones first."""
    lower = sorted(
        (one for one in info.pods.values() if one.priority < record.priority), key=lambda one: (-one.priority, one.key)
    )
    node = info.but({one.key for one in lower})
    if not lower or not fits(pod, record, node):
        return Plan(info.name, (), 0)
    guarded, victims = _guarded(lower, budgets_of), []
    for one in sorted(lower, key=lambda one: one.key not in guarded):
        node.add(one)
        if not fits(pod, record, node):
            node.remove(one.key)
            victims.append(one)
    return Plan(info.name, tuple(victims), sum(one.key in guarded for one in victims))


def _guarded(lower: Sequence[PodRecord], budgets_of: BudgetsOf) -> set[str]:
    """The pods whose eviction would violate a budget if the less important pods are evicted first."""
    left: dict[str, int] = {}
    guarded = set()
    for one in reversed(lower):
        for budget in budgets_of(one.key):
            name = meta.key(budget)
            left[name] = left.get(name, budget.status.disruptionsAllowed) - 1
            if left[name] < 0:
                guarded.add(one.key)
    return guarded
