"""What must become true once the faults have ended. Each function yields what is still missing for one object."""

import time

from sim.cluster import placement
from sim.cluster.deletions import has_ended
from sim.cluster.history import has_labels, is_active, kind_of, name_of
from sim.cluster.invariants import TRACKING
from sim.cluster.manifests import TAINT, VERSION

from knarr.control.api import meta

UNSCHEDULED = "is not scheduled, although it fits on a node"


def unmet(history):
    """Yield a sentence for each way in which the cluster differs from its desired state."""
    for obj in history.all():
        problems = _deleted(history, obj) if meta.is_deleting(obj) else _existing(history, obj)
        for problem in problems:
            yield f"{name_of(obj)} {problem}"


def _deleted(history, obj):
    if not _is_protected(history, obj):
        yield f"is still being deleted, with the finalizers {list(obj.metadata.finalizers)}"


def _is_protected(history, obj):
    """Return whether an object is, or waits for, a claim that a pod uses or a volume that a claim uses."""
    if kind_of(obj) == "PersistentVolume":
        return history.current(obj.spec.claimRef.uid) is not None
    if kind_of(obj) == "PersistentVolumeClaim":
        pods = history.selected(obj.metadata.namespace, {})
        return any(pod.spec.nodeName and obj.metadata.name in placement.claim_names(pod) for pod in pods)
    waits = "foregroundDeletion" in obj.metadata.finalizers
    return (
        waits
        and kind_of(obj) != "Pod"
        and any(_is_protected(history, dependent) for dependent in history.owned(None, obj))
    )


def _existing(history, obj):
    kind = kind_of(obj)
    if kind != "Lease" and not all(history.current(owner.uid) for owner in obj.metadata.ownerReferences):
        yield "has an owner that is gone"
    if obj.metadata.namespace and not history.get("Namespace", obj.metadata.namespace):
        yield "has outlived its namespace"
    if kind in GOALS:
        yield from GOALS[kind](history, obj)


def _status(obj, **expected):
    for field, value in expected.items():
        if getattr(obj.status, field) != value:
            yield f"has status.{field} {getattr(obj.status, field)} instead of {value}"


def _count_ready(pods):
    return sum(map(meta.pod_is_ready, pods))


def _replica_status(owner, pods):
    ready = _count_ready(pods)
    yield from _status(owner, observedGeneration=owner.metadata.generation)
    yield from _status(owner, replicas=len(pods), readyReplicas=ready, availableReplicas=ready)


def _membership(history, owner):
    labels = owner.spec.selector.matchLabels
    if any(
        is_active(pod) and not meta.controller_of(pod) for pod in history.selected(owner.metadata.namespace, labels)
    ):
        yield "has not adopted a pod"
    if any(is_active(pod) and not has_labels(pod, labels) for pod in history.owned("Pod", owner)):
        yield "has not released a pod"


def _rollout(owner, pods):
    version = owner.spec.template.metadata.annotations[VERSION]
    if any(pod.metadata.annotations.get(VERSION) != version for pod in pods):
        yield "still has pods of an old template"


def _pod(history, pod):
    if TRACKING in pod.metadata.finalizers and (meta.pod_is_finished(pod) or not meta.controller_of(pod)):
        yield "still has the finalizer of its Job"
    if meta.pod_is_finished(pod):
        return
    node = history.get("Node", pod.spec.nodeName)
    if not pod.spec.nodeName:
        if any(placement.fits(history, pod, node) for node in history.all("Node")):
            yield UNSCHEDULED
        is_ephemeral = any(volume.volumeSource.HasField("ephemeral") for volume in pod.spec.volumes)
        if is_ephemeral and not any(placement.claims_of(history, pod)):
            yield "has no claim for its ephemeral volume"
    elif node is None or any(taint.effect == "NoExecute" for taint in node.spec.taints):
        yield "was not evicted from its node"
    elif placement.has_usable_claims(history, pod):
        if pod.spec.restartPolicy != "Always":
            yield "has not finished"
        elif not meta.pod_is_ready(pod):
            yield "is not ready"


def _replica_set(history, owner):
    pods = [pod for pod in history.owned("Pod", owner) if is_active(pod)]
    if len(pods) != owner.spec.replicas:
        yield f"has {len(pods)} pods instead of {owner.spec.replicas}"
    yield from _membership(history, owner)
    yield from _replica_status(owner, pods)


def _deployment(history, owner):
    sets = history.owned("ReplicaSet", owner)
    pods = [pod for replica_set in sets for pod in history.owned("Pod", replica_set) if is_active(pod)]
    yield from _replica_status(owner, pods)
    if _count_ready(pods) == len(pods):  # a pod that fits nowhere may block the rollout
        yield from _status(owner, replicas=owner.spec.replicas, updatedReplicas=owner.spec.replicas)
        yield from _rollout(owner, pods)


def _stateful_set(history, owner):
    pods = history.owned("Pod", owner)
    namespace = owner.metadata.namespace
    yield from _membership(history, owner)
    yield from _replica_status(owner, pods)
    waiting = [pod for pod in pods if is_active(pod) and pod.status.phase == "Pending"]
    if owner.spec.volumeClaimTemplates and not all(all(placement.claims_of(history, pod)) for pod in waiting):
        yield "has not created the claim of a pending pod"
    if any(map(meta.pod_is_finished, pods)) and all(meta.pod_is_ready(pod) for pod in pods if is_active(pod)):
        pods = [pod for pod in pods if is_active(pod)]
    names = {f"{owner.metadata.name}-{ordinal}" for ordinal in range(owner.spec.replicas)}
    holders = filter(None, (history.get("Pod", name, namespace) for name in names))
    if _count_ready(pods) == len(pods) and all(meta.is_controlled_by(pod, owner) for pod in holders):
        if {pod.metadata.name for pod in pods} != names:
            yield f"does not have exactly the pods {sorted(names)}"
        yield from _rollout(owner, pods)


def _daemon_set(history, owner):
    pods = history.owned("Pod", owner)
    places = [placement.target_node(pod) for pod in pods if is_active(pod)]
    desired = []
    for node in history.all("Node"):
        name = node.metadata.name
        is_selected = has_labels(node, owner.spec.template.spec.nodeSelector)
        is_desired = is_selected and not any(taint.key == TAINT for taint in node.spec.taints)
        desired += [name] * is_desired
        if not is_desired <= places.count(name) <= is_selected:  # a pod may stay on a node that was tainted later
            yield f"has {places.count(name)} pods on {name}"
    placed = [pod for pod in pods if placement.target_node(pod) in desired]
    yield from _membership(history, owner)
    yield from _status(owner, observedGeneration=owner.metadata.generation, desiredNumberScheduled=len(desired))
    yield from _status(owner, numberReady=_count_ready(placed), numberAvailable=_count_ready(placed))
    if _count_ready(pods) == len(pods):
        yield from _rollout(owner, placed)


def _job(history, job):
    pods = [pod for pod in history.owned("Pod", job) if is_active(pod)]
    if has_ended(job):
        if job.spec.HasField("ttlSecondsAfterFinished"):
            yield "has outlived its time to live"
        if meta.condition_is(job.status.conditions, "Complete") and job.status.succeeded < job.spec.completions:
            yield "is complete too early"
        return
    yield from _status(job, active=len(pods))
    if job.spec.suspend:
        yield from _status(job, active=0)
    elif not pods or job.spec.HasField("activeDeadlineSeconds"):
        yield "has not ended"


def _cron_job(history, owner):
    jobs = history.owned("Job", owner)
    running = {job.metadata.uid for job in jobs if not has_ended(job)}
    if {reference.uid for reference in owner.status.active} != running:
        yield "does not list its active Jobs"
    complete = sum(meta.condition_is(job.status.conditions, "Complete") for job in jobs)
    if complete > owner.spec.successfulJobsHistoryLimit:
        yield "keeps too many Jobs"
    last_run = owner.status.lastScheduleTime.seconds or owner.metadata.creationTimestamp.seconds
    if not owner.spec.suspend and not running and last_run < time.time() // 60 * 60:
        yield "has missed a run"


def _service(history, service):
    if not service.spec.selector:
        return
    namespace = service.metadata.namespace
    pods = [pod for pod in history.selected(namespace, service.spec.selector) if meta.pod_is_ready(pod)]
    expected = {(pod.metadata.uid, pod.status.podIP) for pod in pods if is_active(pod)}
    endpoints = history.get("Endpoints", service.metadata.name, namespace)
    addresses = [address for subset in endpoints.subsets for address in subset.addresses] if endpoints else []
    if not endpoints or {(address.targetRef.uid, address.ip) for address in addresses} != expected:
        yield "has wrong Endpoints"
    entries = [
        entry for endpoint_slice in history.owned("EndpointSlice", service) for entry in endpoint_slice.endpoints
    ]
    if {(entry.targetRef.uid, entry.addresses[0]) for entry in entries if entry.conditions.ready} != expected:
        yield "has wrong EndpointSlices"


def _endpoints(history, endpoints):
    if not history.get("Service", endpoints.metadata.name, endpoints.metadata.namespace):
        yield "has outlived its Service"


def _budget(history, budget):
    pods = history.selected(budget.metadata.namespace, budget.spec.selector.matchLabels)
    healthy = _count_ready(pod for pod in pods if not meta.is_deleting(pod))
    allowed = max(0, healthy - budget.spec.minAvailable.intVal)
    yield from _status(budget, observedGeneration=budget.metadata.generation, expectedPods=len(pods))
    yield from _status(budget, currentHealthy=healthy, disruptionsAllowed=allowed)


def _claim(history, claim):
    if volume := history.get("PersistentVolume", claim.spec.volumeName):
        yield from _status(claim, phase="Bound")
        if volume.spec.claimRef.uid != claim.metadata.uid:
            yield "is bound to the volume of another claim"
    elif claim.spec.volumeName:
        yield "has lost its volume"
    elif not claim.spec.storageClassName and not all(v.spec.claimRef.uid for v in history.all("PersistentVolume")):
        yield "is not bound, although a volume is available"


def _volume(history, volume):
    claim = history.current(volume.spec.claimRef.uid)
    if not volume.spec.claimRef.uid:
        yield from _status(volume, phase="Available")
    elif claim:
        yield from _status(volume, phase="Bound")
        if not claim.spec.volumeName and not meta.is_deleting(claim):
            yield "is reserved for a claim that does not use it"
    elif volume.spec.persistentVolumeReclaimPolicy == "Delete":
        yield "has outlived its claim"
    else:
        yield from _status(volume, phase="Released")


def _node(history, node):
    if not meta.condition_is(node.status.conditions, "Ready"):
        yield "is not ready"
    if any(taint.key.endswith(("/not-ready", "/unreachable")) for taint in node.spec.taints):
        yield "is still tainted as unhealthy"


GOALS = {
    "Pod": _pod,
    "ReplicaSet": _replica_set,
    "Deployment": _deployment,
    "StatefulSet": _stateful_set,
    "DaemonSet": _daemon_set,
    "Job": _job,
    "CronJob": _cron_job,
    "Service": _service,
    "Endpoints": _endpoints,
    "PodDisruptionBudget": _budget,
    "PersistentVolumeClaim": _claim,
    "PersistentVolume": _volume,
    "Node": _node,
}
