"""Plan a Deployment's rollout, which gradually replaces old pods with pods of the current template.

A Deployment owns one ReplicaSet per template. ``reconcile`` plans one step of creating, scaling and deleting
ReplicaSets, and is called again after that step takes effect. As in Kubernetes, a rolling update keeps at most
``replicas + maxSurge`` pods, and at least ``replicas - maxUnavailable`` available pods.
"""

import hashlib
import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from knarr.control.api import meta
from knarr.control.api.formats.selectors import from_message, number
from knarr.control.api.meta import copy_of
from knarr.control.controllers.workloads.deployment_scaling import MAX_REPLICAS, proportional_sizes
from knarr.control.controllers.workloads.ownership import scaled_value
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.intstr_pb2 import IntOrString

HASH_LABEL = "pod-template-hash"
REVISION = "deployment.kubernetes.io/revision"
DESIRED = "deployment.kubernetes.io/desired-replicas"
FORMER_REVISIONS = "deployment.kubernetes.io/revision-history"
FORMER_REVISIONS_MAX = 2000
"""The maximum length of the revision-history annotation. The oldest revision numbers are dropped first."""
NOT_INHERITED = (REVISION, FORMER_REVISIONS, DESIRED, MAX_REPLICAS, "kubectl.kubernetes.io/last-applied-configuration")
ALPHABET = "bcdfghjklmnpqrstvwxz2456789"
"""The characters of a template hash, as in Kubernetes. Vowels are omitted to avoid spelling words."""
HASH_LENGTH = 10
FAILURE = "ReplicaFailure"
DEADLINE_S = 600
NO_DEADLINE = 2**31 - 1
NAME_MAX = 253
PROGRESSING = "Progressing"
PAUSED = "DeploymentPaused"
TIMED_OUT = "ProgressDeadlineExceeded"
HISTORY_LIMIT = 10
DEFAULT_LIMIT = IntOrString(type=1, strVal="25%")


@dataclass(frozen=True)
class Actions:
    """The planned changes for one Deployment.

    ``scale`` holds (ReplicaSet, desired replicas) pairs. ``revise`` is an updated copy of the current template's
    ReplicaSet that must be written. ``revision`` is 0 while the current template has no ReplicaSet.
    """

    create: apps.ReplicaSet | None = None
    scale: tuple[tuple[apps.ReplicaSet, int], ...] = ()
    revise: apps.ReplicaSet | None = None
    delete: tuple[apps.ReplicaSet, ...] = ()
    revision: int = 0
    status: apps.DeploymentStatus | None = None
    requeue_after_s: float | None = None


def reconcile(deployment: apps.Deployment, owned: Iterable[apps.ReplicaSet], now: float) -> Actions:
    """Plan the next step for a Deployment, given the ReplicaSets that it owns."""
    is_deleting = meta.is_deleting(deployment)
    counted = (rs for rs in owned if is_deleting or not meta.is_deleting(rs))
    sets = sorted(counted, key=lambda rs: (revision_of(rs), rs.metadata.name))
    current = newest(deployment, sets)
    old = [rs for rs in sets if rs is not current]
    revision = _revision(current, old)
    if is_deleting:
        return Actions(status=status_of(deployment, current, old, now)[0])
    only_scales = deployment.spec.paused or _is_resized(deployment, sets)
    new_set = _new_replica_set(deployment, old, revision) if current is None and not only_scales else None
    status, requeue_after_s = status_of(deployment, current or new_set, old, now, is_new=new_set is not None)
    plan_scaling = _resize if only_scales else _roll_out
    scale = () if new_set is not None else tuple(plan_scaling(deployment, current, old))
    revise = _revise(deployment, current, revision) if current is not None else None
    is_idle = deployment.spec.paused or (current is not None and is_complete(status, bounds(deployment)[0]))
    surplus = _surplus_history(deployment, old) if is_idle else ()  # a failing rollout may need its history
    return Actions(
        new_set, scale, revise, tuple(surplus), revision if current or new_set else 0, status, requeue_after_s
    )


def orphans(deployment: apps.Deployment, sets: Iterable[apps.ReplicaSet]) -> list[apps.ReplicaSet]:
    """The ReplicaSets without a controller that ``deployment`` selects and has to adopt."""
    if meta.is_deleting(deployment):
        return []
    selector = from_message(deployment.spec.selector)
    free = (rs for rs in sets if meta.controller_of(rs) is None and not meta.is_deleting(rs))
    return [rs for rs in free if selector.matches(rs.metadata.labels)]


# -- templates ---------------------------------------------------------------------------------------------------


def template_hash(deployment: apps.Deployment) -> str:
    """Hash the Deployment's pod template together with its collision count."""
    data = deployment.spec.template.SerializeToString(deterministic=True)
    return short_hash(data + str(deployment.status.collisionCount or "").encode())


def short_hash(data: bytes) -> str:
    """A hash of ``data``: ten characters, valid in names and labels."""
    number = int.from_bytes(hashlib.sha256(data).digest()[:8], "big")
    return "".join(ALPHABET[number // len(ALPHABET) ** i % len(ALPHABET)] for i in range(HASH_LENGTH))


def newest(deployment: apps.Deployment, sets: Iterable[apps.ReplicaSet]) -> apps.ReplicaSet | None:
    """Return the ReplicaSet that matches the Deployment's current template. If several match, return the oldest."""
    matches = (rs for rs in sets if meta.equal(_without_hash(rs.spec.template), deployment.spec.template))
    # The revision must not decide, because the chosen ReplicaSet gets the highest one. Two would take turns forever.
    return min(matches, key=lambda rs: (_created(rs), rs.metadata.name), default=None)


def _without_hash(template: core.PodTemplateSpec) -> core.PodTemplateSpec:
    plain: core.PodTemplateSpec = copy_of(template)
    plain.metadata.labels.pop(HASH_LABEL, None)
    return plain


def revision_of(rs: apps.ReplicaSet) -> int:
    """Return the ReplicaSet's revision number, which starts at 1, or 0 if it has no revision."""
    return number(rs.metadata.annotations.get(REVISION, "")) or 0


def _revision(current: apps.ReplicaSet | None, old: Iterable[apps.ReplicaSet]) -> int:
    """Return the current template's revision number. It is always the highest, so a rollback gets a new number."""
    above = max((revision_of(rs) for rs in old), default=0)
    return revision_of(current) if current is not None and revision_of(current) > above else above + 1


def _new_replica_set(
    deployment: apps.Deployment, old: Sequence[apps.ReplicaSet], revision: int
) -> apps.ReplicaSet | None:
    """Build the ReplicaSet for a new template. With the Recreate strategy, return None while old pods still exist."""
    if _recreates(deployment) and any(map(_has_pods, old)):
        return None
    hash_value = template_hash(deployment)
    rs = apps.ReplicaSet()
    rs.metadata.name = f"{deployment.metadata.name[: NAME_MAX - HASH_LENGTH - 1]}-{hash_value}"
    rs.metadata.namespace = deployment.metadata.namespace
    rs.metadata.labels.update({**deployment.spec.template.metadata.labels, HASH_LABEL: hash_value})
    rs.metadata.annotations.update(_annotations(deployment, revision) | size_annotations(deployment))
    rs.metadata.ownerReferences.append(meta.owner_reference(deployment))
    rs.spec.selector.CopyFrom(deployment.spec.selector)
    rs.spec.selector.matchLabels[HASH_LABEL] = hash_value
    rs.spec.template.CopyFrom(deployment.spec.template)
    rs.spec.template.metadata.labels[HASH_LABEL] = hash_value
    rs.spec.minReadySeconds = deployment.spec.minReadySeconds
    desired, surge, _ = bounds(deployment)
    rs.spec.replicas = max(0, min(desired, desired + surge - sum(old_set.spec.replicas for old_set in old)))
    return rs


def _annotations(deployment: apps.Deployment, revision: int) -> dict[str, str]:
    """The annotations of the current template's ReplicaSet: its revision, and the deployment's own annotations."""
    inherited = {key: text for key, text in deployment.metadata.annotations.items() if key not in NOT_INHERITED}
    return {**inherited, REVISION: str(revision)}


def size_annotations(deployment: apps.Deployment) -> dict[str, str]:
    """Return the desired-replicas and max-replicas annotations, which are set whenever a ReplicaSet is scaled."""
    desired, surge, _ = bounds(deployment)
    return {DESIRED: str(desired), MAX_REPLICAS: str(desired + surge)}


def _revise(deployment: apps.Deployment, current: apps.ReplicaSet, revision: int) -> apps.ReplicaSet | None:
    """Return ``current`` with updated annotations and ``minReadySeconds``, or None if it is already up to date."""
    revised: apps.ReplicaSet = copy_of(current)
    revised.metadata.annotations.update(_annotations(deployment, revision))
    if 0 < revision_of(current) < revision:
        former = f"{current.metadata.annotations.get(FORMER_REVISIONS, '')},{revision_of(current)}".lstrip(",")
        while len(former) > FORMER_REVISIONS_MAX:
            former = former.partition(",")[2]
        revised.metadata.annotations[FORMER_REVISIONS] = former
    revised.spec.minReadySeconds = deployment.spec.minReadySeconds
    return None if meta.equal(revised, current) else revised


# -- scaling -----------------------------------------------------------------------------------------------------


def _recreates(deployment: apps.Deployment) -> bool:
    return deployment.spec.strategy.type == "Recreate"


def _has_pods(rs: apps.ReplicaSet) -> bool:
    """Whether a pod of ``rs`` may be running, including one that is terminating."""
    return bool(rs.spec.replicas or rs.status.replicas or rs.status.terminatingReplicas)


def bounds(deployment: apps.Deployment) -> tuple[int, int, int]:
    """Return (replicas, maxSurge, maxUnavailable) as absolute numbers."""
    desired = deployment.spec.replicas if deployment.spec.HasField("replicas") else 1
    if _recreates(deployment):
        return desired, 0, desired
    rolling = deployment.spec.strategy.rollingUpdate
    surge = scaled_value(rolling.maxSurge if rolling.HasField("maxSurge") else DEFAULT_LIMIT, desired)
    max_unavailable = scaled_value(
        rolling.maxUnavailable if rolling.HasField("maxUnavailable") else DEFAULT_LIMIT, desired, math.floor
    )
    # A percentage may round down to 0. With both limits at 0, the rollout could never take a step.
    if not surge and not max_unavailable:
        max_unavailable = 1
    return desired, surge, min(max_unavailable, desired)


def _is_resized(deployment: apps.Deployment, sets: Iterable[apps.ReplicaSet]) -> bool:
    """Whether ``replicas`` has changed. As in Kubernetes, the existing pods are scaled before a rollout continues."""
    active = [rs for rs in sets if rs.spec.replicas]
    can_resize = len(active) == 1 or not _recreates(deployment)
    return can_resize and any(_was_resized(rs, bounds(deployment)[0]) for rs in active)


def _resize(
    deployment: apps.Deployment, current: apps.ReplicaSet | None, old: Sequence[apps.ReplicaSet]
) -> Iterable[tuple[apps.ReplicaSet, int]]:
    """Distribute a changed replica count over the ReplicaSets, without advancing the rollout."""
    desired, surge, _ = bounds(deployment)
    sets = [rs for rs in (*old, current) if rs is not None]
    sets.sort(key=_created)
    active = [rs for rs in sets if rs.spec.replicas] or ([current] if current is not None else sets[-1:])
    if len(active) <= 1:
        sizes = [desired] * len(active)
    elif current is not None and _is_saturated(current, desired):
        sizes = [desired if rs is current else 0 for rs in active]
    elif _recreates(deployment):
        return
    else:
        sizes = proportional_sizes(active, desired + surge if desired else 0)
    for rs, size in zip(active, sizes, strict=True):
        # An unchanged size is written too: until its annotation is updated, the rollout does not continue.
        if size != rs.spec.replicas or _was_resized(rs, desired):
            yield rs, size


def _is_saturated(rs: apps.ReplicaSet, desired: int) -> bool:
    return rs.spec.replicas == rs.status.availableReplicas == desired and not _was_resized(rs, desired)


def _roll_out(
    deployment: apps.Deployment, current: apps.ReplicaSet | None, old: Sequence[apps.ReplicaSet]
) -> Iterable[tuple[apps.ReplicaSet, int]]:
    """Yield (ReplicaSet, new size) for the next rollout step, within the surge and availability limits."""
    desired, surge, max_unavailable = bounds(deployment)
    active = [rs for rs in (*old, current) if rs is not None and rs.spec.replicas]
    if _recreates(deployment) and any(map(_has_pods, old)) and active != [current]:
        yield from ((rs, 0) for rs in old if rs.spec.replicas)
        return
    if current is None:
        return
    total = current.spec.replicas + sum(rs.spec.replicas for rs in old)
    target = desired
    if current.spec.replicas < desired:
        target = min(desired, current.spec.replicas + max(0, desired + surge - total))
    if target != current.spec.replicas:
        yield current, target
    yield from _scale_down_old(current, old, desired - max_unavailable, total)


def _was_resized(rs: apps.ReplicaSet, desired: int) -> bool:
    """Return whether the Deployment's replica count has changed since ``rs`` was last scaled."""
    return rs.metadata.annotations.get(DESIRED, str(desired)) != str(desired)


def _scale_down_old(
    current: apps.ReplicaSet, old: Sequence[apps.ReplicaSet], available_min: int, total: int
) -> Iterable[tuple[apps.ReplicaSet, int]]:
    """Scale down old ReplicaSets, oldest first, while keeping at least ``available_min`` pods available."""
    unavailable_new = current.spec.replicas - current.status.availableReplicas
    budget = total - available_min - unavailable_new
    spare = current.status.availableReplicas + sum(rs.status.availableReplicas for rs in old) - available_min
    oldest_first = sorted(old, key=_created)
    sizes = []
    for rs in oldest_first:  # the unavailable pods of all ReplicaSets go before any available one
        broken = max(0, min(rs.spec.replicas - rs.status.availableReplicas, budget))
        budget -= broken
        sizes.append(rs.spec.replicas - broken)
    spare = max(0, min(spare, budget))
    for rs, size in zip(oldest_first, sizes, strict=True):
        healthy = min(size, spare)
        spare -= healthy
        if size - healthy != rs.spec.replicas:
            yield rs, size - healthy


def _created(rs: apps.ReplicaSet) -> int:
    """Return when a ReplicaSet was created. After a rollback, this order differs from that of the revisions."""
    return rs.metadata.creationTimestamp.seconds


def _surplus_history(deployment: apps.Deployment, old: Sequence[apps.ReplicaSet]) -> Sequence[apps.ReplicaSet]:
    limit = deployment.spec.revisionHistoryLimit if deployment.spec.HasField("revisionHistoryLimit") else HISTORY_LIMIT
    idle = [rs for rs in old if not rs.spec.replicas and not rs.status.replicas]
    return idle[: max(0, len(idle) - limit)]


# -- status ------------------------------------------------------------------------------------------------------


def status_of(
    deployment: apps.Deployment,
    current: apps.ReplicaSet | None,
    old: Sequence[apps.ReplicaSet],
    now: float,
    is_new: bool = False,
) -> tuple[apps.DeploymentStatus, float | None]:
    """Return the Deployment's status, and the seconds until its progress deadline, or None if no deadline applies.

    ``is_new`` is true if the ``current`` ReplicaSet has yet to be created.
    """
    all_sets = [*old, *([current] if current is not None else [])]
    desired, _, max_unavailable = bounds(deployment)
    status = apps.DeploymentStatus(
        observedGeneration=deployment.metadata.generation,
        replicas=sum(rs.status.replicas for rs in all_sets),
        updatedReplicas=current.status.replicas if current is not None else 0,
        readyReplicas=sum(rs.status.readyReplicas for rs in all_sets),
        availableReplicas=sum(rs.status.availableReplicas for rs in all_sets),
        terminatingReplicas=sum(rs.status.terminatingReplicas for rs in all_sets),
    )
    status.unavailableReplicas = max(0, sum(rs.spec.replicas for rs in all_sets) - status.availableReplicas)
    if deployment.status.HasField("collisionCount"):
        status.collisionCount = deployment.status.collisionCount
    status.conditions.extend(deployment.status.conditions)
    enough = status.availableReplicas >= (desired if _recreates(deployment) else desired - max_unavailable)
    _set_condition(
        status,
        "Available",
        "True" if enough else "False",
        "MinimumReplicasAvailable" if enough else "MinimumReplicasUnavailable",
        f"Deployment {'has' if enough else 'does not have'} minimum availability.",
        now,
    )
    _copy_failure(status, all_sets, now)
    return status, _progress(deployment, status, current, is_new, now)


def _copy_failure(status: apps.DeploymentStatus, sets: Sequence[apps.ReplicaSet], now: float) -> None:
    """Copy the ReplicaFailure condition of the newest ReplicaSet that has one, for example because of a quota."""
    failures = [meta.find_condition(rs.status.conditions, FAILURE) for rs in sets]
    failure = next((condition for condition in reversed(failures) if condition is not None), None)
    if failure is not None:
        _set_condition(status, FAILURE, "True", failure.reason, failure.message, now)
    else:
        _remove_condition(status, FAILURE)


def _remove_condition(status: apps.DeploymentStatus, type_: str) -> None:
    others = [condition for condition in status.conditions if condition.type != type_]
    del status.conditions[:]
    status.conditions.extend(others)


def is_complete(status: apps.DeploymentStatus, desired: int) -> bool:
    """Return whether all of the Deployment's pods are up to date and available."""
    return status.updatedReplicas == status.replicas == status.availableReplicas == desired


def _progress(
    deployment: apps.Deployment,
    status: apps.DeploymentStatus,
    current: apps.ReplicaSet | None,
    is_new: bool,
    now: float,
) -> float | None:
    """Update the Progressing condition, and return the seconds until the progress deadline, if any.

    The deadline restarts whenever a rollout makes progress or is resumed. It does not apply after the rollout is
    complete.
    """
    spec = deployment.spec
    limit = spec.progressDeadlineSeconds if spec.HasField("progressDeadlineSeconds") else DEADLINE_S
    before = meta.find_condition(deployment.status.conditions, PROGRESSING)
    reason = before.reason if before is not None else ""
    subject = f'Deployment "{deployment.metadata.name}"' if current is None else f'ReplicaSet "{current.metadata.name}"'
    if limit == NO_DEADLINE:
        _remove_condition(status, PROGRESSING)
        return None
    if spec.paused:
        if reason != TIMED_OUT:
            _set_condition(status, PROGRESSING, "Unknown", PAUSED, "Deployment is paused", now)
        return None
    if meta.is_deleting(deployment) or (current is None and reason == "NewReplicaSetAvailable"):
        return None  # a rollout begins with its ReplicaSet, for which Recreate waits until the old pods are gone
    # If the status update at the start of this rollout has failed, the condition is still that of the previous one.
    was_complete = before is not None and reason == "NewReplicaSetAvailable" and subject in before.message
    has_stayed_complete = was_complete and status.replicas == status.updatedReplicas
    if current is not None and is_new:
        message = f'Created new replica set "{current.metadata.name}"'
        _set_condition(status, PROGRESSING, "True", "NewReplicaSetCreated", message, now, touch=True)
    elif current is not None and (has_stayed_complete or is_complete(status, bounds(deployment)[0])):
        message = f"{subject} has successfully progressed."
        _set_condition(status, PROGRESSING, "True", "NewReplicaSetAvailable", message, now)
        return None
    elif reason in ("", "NewReplicaSetAvailable") or _has_progressed(deployment.status, status):
        _set_condition(status, PROGRESSING, "True", "ReplicaSetUpdated", f"{subject} is progressing.", now, touch=True)
    elif reason == PAUSED:
        _set_condition(status, PROGRESSING, "Unknown", "DeploymentResumed", "Deployment is resumed", now)
    elif reason == TIMED_OUT:
        return None
    elif before is not None:
        if (left := before.lastUpdateTime.seconds + limit - now) > 0:
            return float(left)
        _set_condition(status, PROGRESSING, "False", TIMED_OUT, f"{subject} has timed out progressing.", now)
        return None
    return float(limit)


def _has_progressed(old: apps.DeploymentStatus, new: apps.DeploymentStatus) -> bool:
    """Whether the rollout has progressed: more updated, ready or available pods, or fewer old ones."""
    previous = (old.updatedReplicas, old.readyReplicas, old.availableReplicas, old.updatedReplicas - old.replicas)
    now = (new.updatedReplicas, new.readyReplicas, new.availableReplicas, new.updatedReplicas - new.replicas)
    return any(after > before for before, after in zip(previous, now, strict=True))


def _set_condition(
    status: apps.DeploymentStatus, type_: str, value: str, reason: str, message: str, now: float, touch: bool = False
) -> None:
    """Set a condition. Its lastUpdateTime changes with the condition, or always if ``touch`` is set."""
    changed = meta.set_condition(status.conditions, type_, value, reason, message)
    if changed or touch:
        condition = meta.find_condition(status.conditions, type_)
        if condition is not None:
            condition.lastUpdateTime.seconds = int(now)
