"""Evict lower-priority pods to make room for an unschedulable pod, and reserve the space until that pod is bound."""

import logging
from collections.abc import Sequence

from knarr.control.api import meta
from knarr.control.api.formats.selectors import covers
from knarr.control.client import Client, Informer, errors
from knarr.control.client.events import EventRecorder
from knarr.control.scheduler.cache import NodeInfo, PodRecord, record_of
from knarr.control.scheduler.preemption import Plan, plan_preemption
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.policy_v1_pb2 import PodDisruptionBudget

log = logging.getLogger(__name__)


class Preemptor:
    """Evicts pods, and remembers the reservations for pods of higher priority."""

    def __init__(self, client: Client, recorder: EventRecorder, pods: Informer[core.Pod]) -> None:
        self.client = client
        self.recorder = recorder
        self.pods = pods
        self.budgets: Informer[PodDisruptionBudget] = Informer(client, PodDisruptionBudget)
        self._reservations: dict[str, PodRecord] = {}  # reservations by pod, each with its node
        self._victims: dict[str, frozenset[str]] = {}

    def node_of(self, key: str) -> str:
        """The node that has a reservation for the pod, or ""."""
        return self._reservations[key].node if key in self._reservations else ""

    def forget(self, key: str) -> bool:
        """Drop a pod's node reservation. Return True if the pod had a reservation."""
        self._victims.pop(key, None)
        return self._reservations.pop(key, None) is not None

    def with_reservations(self, record: PodRecord, nodes: Sequence[NodeInfo]) -> Sequence[NodeInfo]:
        """Return ``nodes``, with the space reserved for other pods of equal or higher priority counted as used."""
        others = [
            other
            for other in self._reservations.values()
            if other.priority >= record.priority and other.key != record.key
        ]
        if not others:
            return nodes
        return [info.copy_with(more=(other for other in others if other.node == info.name)) for info in nodes]

    def plan(self, pod: core.Pod, record: PodRecord, nodes: Sequence[NodeInfo]) -> Plan | None:
        """Choose the pods to evict for an unschedulable pod, and reserve the freed space.

        Return None if preemption is disabled or would not help, or if earlier victims are still terminating.
        """
        if any(self._victims.get(record.key, frozenset()) & info.pods.keys() for info in nodes):
            return None
        self.forget(record.key)
        preemption = (
            plan_preemption(pod, record, nodes, self._budgets_of) if pod.spec.preemptionPolicy != "Never" else None
        )
        if preemption is not None:
            self._reservations[record.key] = record_of(pod, preemption.node)
            self._victims[record.key] = frozenset(victim.key for victim in preemption.victims)
        return preemption

    def _budgets_of(self, key: str) -> list[PodDisruptionBudget]:
        budgets = [budget for budget in self.budgets.list() if budget.metadata.namespace == meta.split_key(key)[0]]
        pod = self.pods.get(key) if budgets else None
        return [budget for budget in budgets if pod is not None and covers(budget, pod.metadata.labels)]

    async def preempt(self, pod: core.Pod, plan: Plan) -> None:
        """Delete the victims, each within its grace period."""
        log.info("preempting pods", extra={"pod": meta.key(pod), "node": plan.node, "victims": len(plan.victims)})
        for record in plan.victims:
            victim = self.pods.get(record.key)
            if victim is None or meta.is_deleting(victim):
                continue
            try:
                await self._delete(victim)
                self.recorder.normal(victim, "Preempted", f"Preempted by pod {pod.metadata.uid} on node {plan.node}")
            except errors.ApiError as err:
                log.info("cannot preempt pod", extra={"pod": record.key, "cause": err.message})

    async def _delete(self, victim: core.Pod) -> None:
        changed: core.Pod = meta.copy_of(victim)
        message = f"{victim.spec.schedulerName}: preempting to accommodate a higher priority pod"
        meta.set_pod_condition(changed, "DisruptionTarget", "True", "PreemptionByScheduler", message)
        changed.metadata.resourceVersion = ""  # avoid conflicts: the kubelet writes this status too
        await self.client.update_status(changed)
        name, namespace = victim.metadata.name, victim.metadata.namespace
        await self.client.delete(core.Pod, name, namespace=namespace, uid=victim.metadata.uid)
