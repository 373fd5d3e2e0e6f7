"""The StatefulSet reconciler: numbered pods, created and deleted in order.

``reconcile`` plans one step, and is called again when that step has had its effect. Pods are created from the lowest
ordinal up and deleted from the highest down. OrderedReady waits at each step until the previous pod is available or
gone; Parallel does not wait, except when it replaces pods of an earlier template.

This module is pure (it does no I/O).
"""

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from functools import cached_property

from knarr.control.api import meta
from knarr.control.controllers.workloads.ownership import Claim, claim, scaled_value
from knarr.control.controllers.workloads.revisions import HASH_LABEL, History, PodChecker, template_of
from knarr.control.controllers.workloads.statefulset_identity import (
    claims_for,
    has_other_controller,
    is_condemned,
    name_of,
    ordinal_of,
    owners_of,
    pod_for,
)
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.meta_v1_pb2 import OwnerReference


@dataclass(frozen=True)
class Actions:
    """The planned changes for one StatefulSet. ``store`` lists the PersistentVolumeClaims to create."""

    claim: Claim
    store: tuple[core.PersistentVolumeClaim, ...] = ()
    claim_owner_updates: tuple[tuple[core.PersistentVolumeClaim, list[OwnerReference]], ...] = ()
    create: tuple[core.Pod, ...] = ()
    delete: tuple[core.Pod, ...] = ()
    status: apps.StatefulSetStatus = field(default_factory=apps.StatefulSetStatus)
    requeue_after_s: float | None = None
    conflicts: tuple[str, ...] = ()
    """The names of claims that the retention policy cannot delete, because they have another controller."""
    stuck: tuple[str, ...] = ()
    """The names of unready pods that knarr replaces, whereas Kubernetes would wait for them to become ready."""


def reconcile(
    owner: apps.StatefulSet,
    history: History,
    pods: Sequence[core.Pod],
    claims: Iterable[core.PersistentVolumeClaim],
    settled: bool,
    now: float,
) -> Actions:
    """Plan the next step for a StatefulSet.

    Nothing is created or deleted unless ``settled`` is true, which means that the cache reflects all earlier requests.
    """
    numbered = [pod for pod in pods if ordinal_of(owner, pod) is not None]
    claimed = claim(owner, numbered)
    members = Members(owner, history, claimed.owned, now)
    status, requeue_after_s = members.status()
    if not settled or meta.is_deleting(owner):
        return Actions(claimed, status=status, requeue_after_s=requeue_after_s)
    stored = {volume_claim.metadata.name: volume_claim for volume_claim in claims}
    missing, delete = members.next_step()
    occupied = {ordinal_of(owner, pod) or 0 for pod in numbered}.intersection(missing)
    if occupied:
        missing = _before_conflict(missing, occupied, members.desired.start)
        delete = [pod for pod in delete if meta.pod_is_finished(pod) and ordinal_of(owner, pod) in members.desired]
    # A pod can be recreated only after its predecessor, and any claims being deleted with it, are gone.
    taken = {pod.metadata.name for pod in numbered if meta.is_deleting(pod)}
    create = [
        ordinal
        for ordinal in missing
        if name_of(owner, ordinal) not in taken
        and not any(
            is_condemned(stored[c.metadata.name]) for c in claims_for(owner, ordinal) if c.metadata.name in stored
        )
    ]
    waiting = [ordinal for ordinal, pod in members.pods.items() if pod.status.phase == "Pending"]
    store = [c for o in (*create, *waiting) for c in claims_for(owner, o) if c.metadata.name not in stored]
    return Actions(
        claimed,
        tuple(store),
        tuple(_claim_owner_updates(members, stored)),
        tuple(members.make(ordinal) for ordinal in create),
        tuple(delete),
        status,
        requeue_after_s,
        tuple(_conflicts(members, stored)),
        tuple(pod.metadata.name for pod in delete if members.blocks_kubernetes(pod)),
    )


def _before_conflict(missing: Sequence[int], occupied: set[int], start: int) -> list[int]:
    """Return the ordinals to create when pods that the StatefulSet does not own use the ``occupied`` ordinals.

    Kubernetes goes through the ordinals in batches of 1, 2, 4 and so on, and stops after a batch in which a creation
    fails. The occupied ordinals come last, so that their failure is reported without holding up the others.
    """
    end = start + 2 ** (min(occupied) - start + 1).bit_length() - 1
    return sorted((ordinal for ordinal in missing if ordinal < end), key=lambda ordinal: ordinal in occupied)


def _existing_claims(
    members: Members, stored: dict[str, core.PersistentVolumeClaim]
) -> Iterable[tuple[int, core.Pod, core.PersistentVolumeClaim]]:
    """Yield (ordinal, pod, claim) for each of the pods' claims that exists and is not being deleted."""
    for ordinal, pod in members.pods.items():
        for desired in claims_for(members.owner, ordinal):
            existing = stored.get(desired.metadata.name)
            if existing is not None and not meta.is_deleting(existing):
                yield ordinal, pod, existing


def _conflicts(members: Members, stored: dict[str, core.PersistentVolumeClaim]) -> Iterable[str]:
    policy = members.owner.spec.persistentVolumeClaimRetentionPolicy
    if "Delete" in (policy.whenDeleted, policy.whenScaled):
        for _, pod, existing in _existing_claims(members, stored):
            if has_other_controller(members.owner, existing, pod):
                yield existing.metadata.name


def _claim_owner_updates(
    members: Members, stored: dict[str, core.PersistentVolumeClaim]
) -> Iterable[tuple[core.PersistentVolumeClaim, list[OwnerReference]]]:
    """Return the claims whose owner references must change to match the retention policy."""
    for ordinal, pod, existing in _existing_claims(members, stored):
        owners = owners_of(members.owner, existing, pod, leaving=ordinal not in members.desired)
        if sorted(existing.metadata.ownerReferences, key=_uid) != sorted(owners, key=_uid):
            yield existing, owners


def _uid(reference: OwnerReference) -> str:
    return reference.uid


class Members:
    """The pods of one StatefulSet by ordinal, and the rules for creating and deleting them."""

    def __init__(self, owner: apps.StatefulSet, history: History, owned: Iterable[core.Pod], now: float) -> None:
        self.owner = owner
        self.history = history
        self.checker = PodChecker(history.present.metadata.name, owner.spec.minReadySeconds, now)
        self.pods = dict(sorted((ordinal_of(owner, pod) or 0, pod) for pod in owned))
        start = owner.spec.ordinals.start
        self.desired = range(start, start + (owner.spec.replicas if owner.spec.HasField("replicas") else 1))
        self.previous = history.find(owner.status.currentRevision)
        rolling = owner.spec.updateStrategy.rollingUpdate
        self.rolls = owner.spec.updateStrategy.type != "OnDelete"
        self.update_from = start + rolling.partition if self.rolls else 0

    def next_step(self) -> tuple[list[int], list[core.Pod]]:
        """Return the ordinals that need a new pod, and the pods to delete now."""
        ordered = self.owner.spec.podManagementPolicy != "Parallel"
        create: list[int] = []
        delete: list[core.Pod] = []
        for ordinal in self.desired:
            pod = self.pods.get(ordinal)
            if self.checker.is_available(pod):
                continue
            if pod is None:
                create.append(ordinal)
            elif not meta.is_deleting(pod) and (
                meta.pod_is_finished(pod) or (ordered and self._is_stuck(ordinal, pod))
            ):
                delete.append(pod)
            if ordered:
                return create, delete
        # With OrderedReady, an unready pod waits for lower unready ones, which may be copying data that only it has.
        first_unhealthy = next((o for o, pod in self.pods.items() if not self.checker.is_available(pod)), None)
        for ordinal in reversed([ordinal for ordinal in self.pods if ordinal not in self.desired]):
            pod = self.pods[ordinal]
            is_unready = not self.checker.is_available(pod) and not meta.pod_is_finished(pod)
            waits = meta.is_deleting(pod) or (ordered and is_unready and ordinal != first_unhealthy)
            delete += [] if waits else [pod]
            if ordered:
                return create, delete
        return create, [*delete, *self._renew(delete)]

    def blocks_kubernetes(self, pod: core.Pod) -> bool:
        """Return whether Kubernetes would pause the StatefulSet until ``pod`` becomes ready."""
        is_ordered = self.owner.spec.podManagementPolicy != "Parallel"
        is_unready = not meta.pod_is_ready(pod) and not meta.pod_is_finished(pod)
        return is_ordered and is_unready and ordinal_of(self.owner, pod) in self.desired

    def make(self, ordinal: int) -> core.Pod:
        """Build the pod for an ordinal. Ordinals below the partition use the previous template.

        A new pod is therefore never outdated, so a rollout replaces each pod at most once.
        """
        revision = self.previous if ordinal < self.update_from else self.history.present
        template = self.owner.spec.template if revision is self.history.present else template_of(revision)
        return pod_for(self.owner, ordinal, template, revision.metadata.name)

    def _is_outdated(self, ordinal: int, pod: core.Pod) -> bool:
        return self.rolls and ordinal >= self.update_from and not self.checker.is_current(pod)

    def _is_stuck(self, ordinal: int, pod: core.Pod) -> bool:
        """Return whether an outdated, unready pod should be replaced without waiting for it to become ready.

        This applies to a pod from an abandoned rollout. It also applies to a pod that is not running, but only if all
        updated pods are available, because the new template might be worse.
        """
        if not self._is_outdated(ordinal, pod) or meta.pod_is_ready(pod):
            return False
        abandoned = pod.metadata.labels.get(HASH_LABEL) != self.previous.metadata.name
        idle = pod.status.phase == "Pending" or any(c.state.HasField("waiting") for c in pod.status.containerStatuses)
        return abandoned or (idle and self._updated_pods_are_available)

    @cached_property
    def _updated_pods_are_available(self) -> bool:
        staying = (pod for ordinal, pod in self.pods.items() if ordinal in self.desired)
        return all(self.checker.is_available(pod) for pod in staying if self.checker.is_current(pod))

    def _renew(self, condemned: Sequence[core.Pod]) -> Iterable[core.Pod]:
        """Return the outdated pods to replace.

        All unavailable ones are replaced at once. The others follow from the highest ordinal, as maxUnavailable allows.
        """
        missing_max = self.owner.spec.updateStrategy.rollingUpdate.maxUnavailable
        max_unavailable = max(1, scaled_value(missing_max, len(self.desired), math.floor))
        missing = {ordinal for ordinal in self.desired if not self.checker.is_available(self.pods.get(ordinal))}
        outdated = [
            ordinal
            for ordinal, pod in reversed(self.pods.items())
            if ordinal in self.desired
            and self._is_outdated(ordinal, pod)
            and not meta.is_deleting(pod)
            and pod not in condemned
        ]
        available = [ordinal for ordinal in outdated if ordinal not in missing]
        chosen = [ordinal for ordinal in outdated if ordinal in missing]
        chosen += available[: max(0, max_unavailable - len(missing))]
        return [self.pods[ordinal] for ordinal in chosen]

    def status(self) -> tuple[apps.StatefulSetStatus, float | None]:
        """Return the status, and the seconds until the next pod becomes available, or None if no pod is waiting."""
        staying = [pod for pod in self.pods.values() if not meta.is_deleting(pod)]
        waits = [wait for pod in self.pods.values() if (wait := self.checker.wait_s(pod)) is not None]
        previous = [pod for pod in staying if pod.metadata.labels.get(HASH_LABEL) == self.previous.metadata.name]
        status = apps.StatefulSetStatus(
            observedGeneration=self.owner.metadata.generation,
            replicas=len(self.pods),
            readyReplicas=len(waits),
            availableReplicas=sum(wait <= 0 for wait in waits),
            currentReplicas=len(previous),
            updatedReplicas=sum(map(self.checker.is_current, staying)),
            currentRevision=self.previous.metadata.name,
            updateRevision=self.history.present.metadata.name,
            collisionCount=self.owner.status.collisionCount,
        )
        if status.replicas == status.readyReplicas == status.updatedReplicas == len(self.desired):
            status.currentRevision = status.updateRevision
            status.currentReplicas = status.updatedReplicas
        return status, min((wait for wait in waits if wait > 0), default=None)
