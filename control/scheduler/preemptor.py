"""Evict lower-priority pods to make room for an unschedulable pod, and reserve the space until that pod is bound."""

import logging
from collections.abc import Sequence

from knarr.control.api import meta
from knarr.control.api.formats.selectors import budget_selector
from knarr.control.client import Client, Informer, errors
from knarr.control.client.events import EventRecorder
from knarr.control.scheduler.cache import NodeInfo, PodRecord, record_of
from knarr.control.scheduler.preemption import Plan, eviction_may_help, plan_preemption
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.policy_v1_pb2 import PodDisruptionBudget

log = logging.getLogger(__name__)

PREEMPTED = "PreemptionByScheduler"
"""The reason of a victim's DisruptionTarget condition."""


class Preemptor:
    """Evicts pods, and remembers the reservations for pods of higher priority."""

    def __init__(self, client: Client, recorder: EventRecorder, pods: Informer[core.Pod]) -> None:
        self.client = client
        self.recorder = recorder
        self.pods = pods
        self.budgets: Informer[PodDisruptionBudget] = Informer(client, PodDisruptionBudget)
        self._reservations: dict[str, PodRecord] = {}  # reservations by pod, each with its node
        self._victims: dict[str, frozenset[str]] = {}  # the uids of each pod's victims

    def node_of(self, key: str) -> str:
        """The node that has a reservation for the pod, or ""."""
        return self._reservations[key].node if key in self._reservations else ""

    def forget(self, key: str) -> bool:
        """Drop a pod's node reservation. Return True if the pod had a reservation."""
        self._victims.pop(key, None)
        return self._reservations.pop(key, None) is not None

    def reservations(self) -> set[tuple[str, str]]:
        """Return the key and the nominated node of each pod that has a reservation."""
        return {(key, record.node) for key, record in self._reservations.items()}

    def reserve(self, pod: core.Pod, node: str) -> None:
        """Reserve room for a pod on its nominated node."""
        self._reservations[meta.key(pod)] = record_of(pod, node)

    def nominated(self, record: PodRecord) -> list[PodRecord]:
        """Return the reservations that a pod must respect, which are those of pods with at least its priority."""
        others = (other for other in self._reservations.values() if other.key != record.key)
        return [other for other in others if other.priority >= record.priority]

    def plan(self, pod: core.Pod, record: PodRecord, nodes: Sequence[NodeInfo]) -> Plan | None:
        """Choose the pods to evict for an unschedulable pod, and reserve the freed space.

        Pods of lower priority lose their reservations on the chosen node. Return None if preemption is disabled or
        would not help, or if earlier victims are still terminating.
        """
        if pod.spec.preemptionPolicy == "Never":
            return None
        nominated = self.nominated(record)
        name = self.node_of(record.key)
        node = next((info for info in nodes if info.name == name), None)
        if node is not None and self._has_victims(record, node) and eviction_may_help(pod, record, node, nominated):
            return None
        self.forget(record.key)
        plan = plan_preemption(pod, record, nodes, self._budgets_of, nominated)
        if plan is None:
            return None
        for other in list(self._reservations.values()):
            if other.node == plan.node and other.priority < record.priority:
                self.forget(other.key)
        self.reserve(pod, plan.node)
        self._victims[record.key] = frozenset(victim.uid for victim in plan.victims)
        return plan

    def _has_victims(self, record: PodRecord, node: NodeInfo) -> bool:
        """Whether preempted pods of lower priority are still on the node, even if an earlier leader evicted them."""
        chosen = self._victims.get(record.key, ())
        return any(
            other.uid in chosen or (other.profile.is_terminating and _is_preempted(self.pods.get(other.key)))
            for other in node.pods.values()
            if other.priority < record.priority
        )

    def _budgets_of(self, key: str) -> list[PodDisruptionBudget]:
        budgets = self.budgets.list()
        pod = self.pods.get(key) if budgets else None
        return [budget for budget in budgets if pod is not None and counts_against(budget, pod)]

    async def preempt(self, pod: core.Pod, plan: Plan) -> bool:
        """Delete the victims, each within its grace period. Return False if the preemption must be planned again."""
        log.info("preempting pods", extra={"pod": meta.key(pod), "node": plan.node, "victims": len(plan.victims)})
        for record in plan.victims:
            victim = self.pods.get(record.key)
            if victim is None or victim.metadata.uid != record.uid or meta.is_deleting(victim):
                continue
            try:
                await self._delete(victim)
            except errors.NotFound:
                continue
            except errors.ApiError as err:
                log.info("cannot preempt pod", extra={"pod": record.key, "cause": err.message})
                self._victims.pop(meta.key(pod), None)
                return False
            self.recorder.normal(victim, "Preempted", f"Preempted by pod {pod.metadata.uid} on node {plan.node}")
        return True

    async def _delete(self, victim: core.Pod) -> None:
        changed: core.Pod = meta.copy_of(victim)
        message = f"{victim.spec.schedulerName}: preempting to accommodate a higher priority pod"
        meta.set_pod_condition(changed, "DisruptionTarget", "True", PREEMPTED, message)
        await self.client.update_status(changed)  # after a conflict with the kubelet, the preemption is planned again
        name, namespace = victim.metadata.name, victim.metadata.namespace
        await self.client.delete(core.Pod, name, namespace=namespace, uid=victim.metadata.uid)


def counts_against(budget: PodDisruptionBudget, pod: core.Pod) -> bool:
    """Whether preempting a pod would use up one of a budget's allowed disruptions."""
    if budget.metadata.namespace != pod.metadata.namespace or pod.metadata.name in budget.status.disruptedPods:
        return False
    # Unlike the eviction API, kube-scheduler ignores empty selectors and pods without labels.
    selector = budget_selector(budget)
    return bool(pod.metadata.labels) and not selector.everything and selector.matches(pod.metadata.labels)


def _is_preempted(pod: core.Pod | None) -> bool:
    condition = meta.find_condition(pod.status.conditions, "DisruptionTarget") if pod is not None else None
    return condition is not None and (condition.status, condition.reason) == ("True", PREEMPTED)
