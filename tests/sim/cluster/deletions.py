"""Who may delete what. Each function returns whether a documented rule allows its actor to delete an object.

Components act on caches, so most rules only demand that the reason has existed at some time. Where the deletion would
lose data, Kubernetes asks the server first, and the rule demands that the reason still holds.
"""

from sim.cluster.history import is_active, kind_of

from knarr.control.api import meta


def is_allowed(history, write):
    """Return whether the actor of ``write`` had a reason to start the deletion."""
    if write.actor == "user" or write.kind == "IPAddress":  # an address is removed together with its Service
        return True
    rule = RULES.get((write.actor, write.kind)) or RULES.get((write.actor, "*"))
    return rule is not None and rule(history, write.old)


def _owners(history, obj):
    """Return all versions of all the controllers that an object has had."""
    references = filter(None, map(meta.controller_of, history.versions(obj.metadata.uid)))
    return [owner for uid in sorted({reference.uid for reference in references}) for owner in history.versions(uid)]


def _was_owned_by(kind):
    return lambda history, obj: any(kind_of(owner) == kind for owner in _owners(history, obj))


def _namespace_is_deleted(history, obj):
    namespace = history.get("Namespace", obj.metadata.namespace)
    return namespace is None or meta.is_deleting(namespace)


def _owners_are_gone(history, obj):
    def is_gone(uid):
        waited = any("foregroundDeletion" in owner.metadata.finalizers for owner in history.versions(uid))
        return waited or history.current(uid) is None

    references = obj.metadata.ownerReferences
    return bool(references) and all(is_gone(reference.uid) for reference in references)


def _was_surplus(history, pod):
    """A ReplicaSet has had more active pods than one of its versions asked for."""
    for owner in _owners(history, pod):
        members = set()
        for write in history.writes_of_kind("Pod"):
            if write.new and is_active(write.new) and _may_count(owner, write.new):
                members.add(write.obj.metadata.uid)
            else:
                members.discard(write.obj.metadata.uid)
            if len(members) > owner.spec.replicas:
                return True
    return False


def _may_count(owner, pod):
    return meta.is_controlled_by(pod, owner) or meta.controller_of(pod) is None


def _member_is_obsolete(history, pod):
    """A StatefulSet's pod has finished, is beyond the replicas, or may not be of the current template."""
    owners = _owners(history, pod)
    ordinal = int(pod.metadata.name.rpartition("-")[2])
    was_adopted = not all(map(meta.controller_of, history.versions(pod.metadata.uid)))
    is_outdated = any(owner.spec.template != owners[0].spec.template for owner in owners)
    is_surplus = any(ordinal >= owner.spec.replicas for owner in owners)
    return bool(owners) and (meta.pod_is_finished(pod) or is_surplus or is_outdated or was_adopted)


def _was_scaled_to_zero(history, replica_set):
    versions = history.versions(replica_set.metadata.uid)
    return any(meta.controller_of(version) and not version.spec.replicas for version in versions)


def has_ended(job):
    """Return whether a Job is complete or has failed."""
    return any(meta.condition_is(job.status.conditions, end) for end in ("Complete", "Failed"))


def _has_expired(history, job):
    return has_ended(job) and job.spec.HasField("ttlSecondsAfterFinished")


def _is_old_or_replaced(history, job):
    return any(has_ended(job) or owner.spec.concurrencyPolicy == "Replace" for owner in _owners(history, job))


def _node_writes(history, pod):
    return [write for write in history.writes_of_kind("Node") if write.obj.metadata.name == pod.spec.nodeName]


def _node_was_tainted(history, pod):
    return any(taint.effect == "NoExecute" for write in _node_writes(history, pod) for taint in write.obj.spec.taints)


def _node_was_deleted(history, pod):
    return any(write.new is None for write in _node_writes(history, pod))


def _had_a_stronger_rival(history, pod):
    rivals = (write.obj for write in history.writes_of_kind("Pod"))
    return any(rival.spec.priority > pod.spec.priority for rival in rivals)


def _service_was_deleted(history, endpoints):
    writes = history.writes_of_kind("Service")
    return any(write.new is None and meta.key(write.old) == meta.key(endpoints) for write in writes)


def _is_released(history, volume):
    return volume.status.phase == "Released"


def _is_derived(history, endpoint_slice):
    """The controllers may rearrange the slices that they manage at any time."""
    return "endpointslice.kubernetes.io/managed-by" in endpoint_slice.metadata.labels


RULES = {
    ("apiserver", "*"): _namespace_is_deleted,
    ("garbage", "*"): _owners_are_gone,
    ("replicaset", "Pod"): _was_surplus,
    ("deployment", "ReplicaSet"): _was_scaled_to_zero,
    ("statefulset", "Pod"): _member_is_obsolete,
    ("statefulset", "ControllerRevision"): _was_owned_by("StatefulSet"),
    ("daemonset", "*"): _was_owned_by("DaemonSet"),
    ("job", "Pod"): _was_owned_by("Job"),
    ("job", "Job"): _has_expired,
    ("cronjob", "Job"): _is_old_or_replaced,
    ("node", "Pod"): _node_was_tainted,
    ("podgc", "Pod"): _node_was_deleted,
    ("scheduler", "Pod"): _had_a_stronger_rival,
    ("endpoints", "Endpoints"): _service_was_deleted,
    ("endpointslices", "EndpointSlice"): _is_derived,
    ("kubelet", "PersistentVolume"): _is_released,
}
"""The rule for each actor and kind. Any other deletion is a failure."""
