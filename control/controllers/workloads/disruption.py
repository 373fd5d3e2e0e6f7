"""The disruption controller, which computes how many evictions each PodDisruptionBudget allows."""

import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from knarr.control.api import meta
from knarr.control.api.formats.selectors import budget_selector
from knarr.control.client import Informer, errors
from knarr.control.controllers.controller import Controller, Environment
from knarr.control.controllers.indexers import SelectorIndex, list_selected
from knarr.control.controllers.scales import ScalableKinds
from knarr.control.controllers.workloads.ownership import scaled_value
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import policy_v1_pb2 as policy
from knarr.protos.k8s.meta_v1_pb2 import OwnerReference

log = logging.getLogger(__name__)

DELETION_S = 120
"""The seconds for which an evicted pod counts as disrupted while its deletion has not been observed."""
RETRY_S = 10
"""The seconds to wait before retrying if the replica count of a pod's controller could not be read."""

UNMANAGED = "Pods without a controller are not counted: to cover them set spec.minAvailable to a number."


@dataclass(frozen=True)
class Scale:
    """The UID and the desired replica count of a pod's controller."""

    uid: str
    replicas: int


ScaleOf = Callable[[core.Pod], Scale | None]


class NoScaleError(Exception):
    """Raised when a pod's controller no longer exists, so that its replica count is unknown."""


def assess(
    budget: policy.PodDisruptionBudget, pods: Sequence[core.Pod], scale_of: ScaleOf, now: float
) -> tuple[policy.PodDisruptionBudgetStatus, float | None]:
    """Return the budget's status, and the seconds until the next ``disruptedPods`` entry expires.

    ``scale_of`` returns the replica count of a pod's controller, or None if the pod has no controller.
    """
    expected, desired = _expected_counts(budget.spec, pods, scale_of)
    status = policy.PodDisruptionBudgetStatus(
        observedGeneration=budget.metadata.generation, expectedPods=expected, desiredHealthy=desired
    )
    live = [pod for pod in pods if not meta.is_deleting(pod)]
    for pod in live:
        evicted = budget.status.disruptedPods.get(pod.metadata.name)
        if evicted is not None and evicted.seconds + DELETION_S > now:
            status.disruptedPods[pod.metadata.name].CopyFrom(evicted)
    status.currentHealthy = sum(meta.pod_is_ready(p) for p in live if p.metadata.name not in status.disruptedPods)
    status.disruptionsAllowed = max(0, status.currentHealthy - desired) if expected else 0
    status.conditions.extend(budget.status.conditions)
    allowed = status.disruptionsAllowed > 0
    _set_condition(status, allowed, "SufficientPods" if allowed else "InsufficientPods")
    return status, min((at.seconds + DELETION_S - now for at in status.disruptedPods.values()), default=None)


def _expected_counts(
    spec: policy.PodDisruptionBudgetSpec, pods: Sequence[core.Pod], scale_of: ScaleOf
) -> tuple[int, int]:
    """Return the expected number of pods, and the number that must be healthy."""
    if not _needs_scale(spec):
        return (len(pods), spec.minAvailable.intVal) if spec.HasField("minAvailable") else (0, 0)
    scales = {scale.uid: scale.replicas for pod in pods if (scale := scale_of(pod)) is not None}
    expected = sum(scales.values())
    if spec.HasField("maxUnavailable"):
        return expected, max(0, expected - scaled_value(spec.maxUnavailable, expected))
    return expected, scaled_value(spec.minAvailable, expected)


def _needs_scale(spec: policy.PodDisruptionBudgetSpec) -> bool:
    """Whether the budget is relative to the desired replicas. If so, pods without a controller do not count."""
    return spec.HasField("maxUnavailable") or bool(spec.minAvailable.strVal)


def _set_condition(status: policy.PodDisruptionBudgetStatus, allowed: bool, reason: str, message: str = "") -> None:
    meta.set_condition(status.conditions, "DisruptionAllowed", "True" if allowed else "False", reason, message)
    for condition in status.conditions:
        condition.observedGeneration = status.observedGeneration


class DisruptionController(Controller):
    """Writes the status of every PodDisruptionBudget."""

    name = "disruption"

    def __init__(self, env: Environment) -> None:
        super().__init__(env)
        self.budgets = env.informer(policy.PodDisruptionBudget)
        self.scaled: dict[str, Informer[Any]] = {
            cls.DESCRIPTOR.name: env.informer(cls)
            for cls in (core.ReplicationController, apps.ReplicaSet, apps.Deployment, apps.StatefulSet)
        }
        self._kinds = ScalableKinds(env)
        self._selecting = SelectorIndex(self.budgets, budget_selector)
        self.budgets.add_handler(self.enqueue_object)
        env.informer(core.Pod).add_handler(self._pod_changed)

    def _pod_changed(self, old: core.Pod | None, new: core.Pod | None) -> None:
        for key in sorted(self._selecting.keys(old, new)):
            self.queue.add(key)

    async def sync(self, key: str) -> None:
        """Update the status of budget ``key``."""
        budget = self.budgets.get(key)
        if budget is None:
            return
        pods = list_selected(self.env.informer(core.Pod), budget.metadata.namespace, budget_selector(budget))
        changed: policy.PodDisruptionBudget = meta.copy_of(budget)
        try:
            scales = await self._scales(pods) if _needs_scale(budget.spec) else {}
            status, requeue_after_s = assess(budget, pods, lambda pod: scales.get(pod.metadata.name), self.env.now())
            changed.status.CopyFrom(status)
        except (NoScaleError, errors.ApiError) as err:
            requeue_after_s = RETRY_S
            changed.status.disruptionsAllowed = 0
            _set_condition(changed.status, False, "SyncFailed", str(err))
        if requeue_after_s is not None:
            self.queue.add_after(key, requeue_after_s)
        if changed.status != budget.status:
            if not pods:
                self.recorder.normal(budget, "NoPods", "No matching pods found")
            if _needs_scale(budget.spec) and any(meta.controller_of(pod) is None for pod in pods):
                self.recorder.warning(budget, "UnmanagedPods", UNMANAGED)
            try:
                await self.client.update_status(changed)
            except errors.NotFound:
                log.debug("disruption budget was deleted meanwhile", extra={"budget": key})

    async def _scales(self, pods: Sequence[core.Pod]) -> dict[str, Scale]:
        """Return the scale of each pod's controller, by the pod's name. Raises NoScaleError or ApiError."""
        by_controller: dict[str, Scale] = {}
        by_pod = {}
        for pod in pods:
            if (reference := meta.controller_of(pod)) is None:
                continue
            if reference.uid not in by_controller:
                by_controller[reference.uid] = await self._scale_of(pod, reference)
            by_pod[pod.metadata.name] = by_controller[reference.uid]
        return by_pod

    async def _scale_of(self, pod: core.Pod, reference: OwnerReference) -> Scale:
        """Return the desired replicas of a pod's controller, or of the Deployment if one owns the pod's ReplicaSet."""
        namespace = pod.metadata.namespace
        owner = self._cached(namespace, reference)
        parent = meta.controller_of(owner) if isinstance(owner, apps.ReplicaSet) else None
        if parent is not None and parent.kind == "Deployment":
            owner = self._cached(namespace, parent)
        if owner is not None:
            return Scale(owner.metadata.uid, owner.spec.replicas if owner.spec.HasField("replicas") else 1)
        kind = self._kinds.find(reference.apiVersion, reference.kind)
        with suppress(errors.NotFound):
            scale = await self.client.get_scale(kind.message, reference.name, namespace)
            if scale.metadata.uid == reference.uid:
                return Scale(reference.uid, scale.spec.replicas)
        raise NoScaleError(f'found no controllers for pod "{pod.metadata.name}"')

    def _cached(self, namespace: str, reference: OwnerReference) -> Any:
        """Return the built-in workload that ``reference`` refers to, or None if it is not in the cache."""
        informer = self.scaled.get(reference.kind)
        owner = informer.get(f"{namespace}/{reference.name}") if informer is not None else None
        return owner if owner is not None and owner.metadata.uid == reference.uid else None
