"""The stable identity of a StatefulSet's pod: its name, its DNS name and its volume claims.

This module is pure (it does no I/O).
"""

from collections.abc import Iterable

from knarr.control.api import meta
from knarr.control.api.formats.selectors import number
from knarr.control.controllers.workloads.ownership import pod_from
from knarr.control.controllers.workloads.revisions import HASH_LABEL
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.meta_v1_pb2 import OwnerReference

NAME_LABEL = "statefulset.kubernetes.io/pod-name"
INDEX_LABEL = "apps.kubernetes.io/pod-index"


def name_of(owner: apps.StatefulSet, ordinal: int) -> str:
    """The name of a pod, which is also its hostname."""
    return f"{owner.metadata.name}-{ordinal}"


def ordinal_of(owner: apps.StatefulSet, pod: core.Pod) -> int | None:
    """Return the ordinal in the pod's name, or None if the name does not belong to this StatefulSet."""
    ordinal = number(pod.metadata.name.removeprefix(f"{owner.metadata.name}-"))
    return ordinal if ordinal is not None and pod.metadata.name == name_of(owner, ordinal) and ordinal >= 0 else None


def pod_for(owner: apps.StatefulSet, ordinal: int, template: core.PodTemplateSpec, revision: str) -> core.Pod:
    """Build the pod with the given ordinal from ``template``. ``revision`` is the ControllerRevision's name."""
    pod = pod_from(owner, template)
    name = name_of(owner, ordinal)
    pod.metadata.name = pod.spec.hostname = name
    pod.spec.subdomain = owner.spec.serviceName
    pod.metadata.labels.update({NAME_LABEL: name, INDEX_LABEL: str(ordinal), HASH_LABEL: revision})
    claimed = {claim.metadata.name for claim in owner.spec.volumeClaimTemplates}
    others = [volume for volume in pod.spec.volumes if volume.name not in claimed]
    del pod.spec.volumes[:]
    for claim in owner.spec.volumeClaimTemplates:
        volume = pod.spec.volumes.add(name=claim.metadata.name)
        volume.volumeSource.persistentVolumeClaim.claimName = claim_name(owner, claim, ordinal)
    pod.spec.volumes.extend(others)
    return pod


# -- claims ------------------------------------------------------------------------------------------------------


def claim_name(owner: apps.StatefulSet, template: core.PersistentVolumeClaim, ordinal: int) -> str:
    """The name of a pod's claim. It contains the ordinal, so that a replacement pod uses the same claim."""
    return f"{template.metadata.name}-{name_of(owner, ordinal)}"


def claims_for(owner: apps.StatefulSet, ordinal: int) -> list[core.PersistentVolumeClaim]:
    """The claims to create for a pod."""
    return [_claim(owner, template, ordinal) for template in owner.spec.volumeClaimTemplates]


def _claim(owner: apps.StatefulSet, template: core.PersistentVolumeClaim, ordinal: int) -> core.PersistentVolumeClaim:
    claim = core.PersistentVolumeClaim(spec=template.spec)
    claim.metadata.name, claim.metadata.namespace = claim_name(owner, template, ordinal), owner.metadata.namespace
    claim.metadata.labels.update({**template.metadata.labels, **owner.spec.selector.matchLabels})
    claim.metadata.annotations.update(template.metadata.annotations)
    claim.metadata.finalizers.extend(template.metadata.finalizers)
    claim.metadata.ownerReferences.extend(_retention_owners(owner, None))
    return claim


def owners_of(
    owner: apps.StatefulSet, claim: core.PersistentVolumeClaim, pod: core.Pod, leaving: bool
) -> list[OwnerReference]:
    """Return the owner references that the retention policy requires for a claim.

    ``leaving`` is true if a scale-down removes the pod. The policy is ignored if the claim has another controller.
    """
    others = _other_owners(owner, claim, pod)
    if has_other_controller(owner, claim, pod):
        return others
    return [*others, *_retention_owners(owner, pod if leaving else None)]


def has_other_controller(owner: apps.StatefulSet, claim: core.PersistentVolumeClaim, pod: core.Pod) -> bool:
    """Return whether the claim has another controller, or belongs to an older StatefulSet or pod of the same name."""
    own = {("StatefulSet", owner.metadata.name), ("Pod", pod.metadata.name)}
    return any(other.controller or (other.kind, other.name) in own for other in _other_owners(owner, claim, pod))


def _other_owners(owner: apps.StatefulSet, claim: core.PersistentVolumeClaim, pod: core.Pod) -> list[OwnerReference]:
    managed = (owner.metadata.uid, pod.metadata.uid)
    return [reference for reference in claim.metadata.ownerReferences if reference.uid not in managed]


def _retention_owners(owner: apps.StatefulSet, leaving: core.Pod | None) -> Iterable[OwnerReference]:
    policy = owner.spec.persistentVolumeClaimRetentionPolicy
    if leaving is not None and policy.whenScaled == "Delete":
        return [meta.owner_reference(leaving)]
    return [meta.owner_reference(owner)] if policy.whenDeleted == "Delete" else []


def is_condemned(claim: core.PersistentVolumeClaim) -> bool:
    """Whether a claim is being deleted, or will be deleted with its pod after a scale-down."""
    pods = (owner.name for owner in claim.metadata.ownerReferences if owner.kind == "Pod")
    return meta.is_deleting(claim) or any(claim.metadata.name.endswith(f"-{pod}") for pod in pods)
