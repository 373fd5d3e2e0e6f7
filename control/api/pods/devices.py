"""ResourceClaim helpers (resource.k8s.io) that the scheduler, controllers and kubelet share.

Source: Kubernetes' page "Dynamic Resource Allocation".

This module is pure (it does no I/O).
"""

from typing import TYPE_CHECKING

from knarr.protos.k8s import core_v1_pb2 as core
lazy from knarr.protos.k8s.resource_v1_pb2 import ResourceClaimConsumerReference

if TYPE_CHECKING:
    from knarr.protos.k8s.resource_v1_pb2 import ResourceClaim

PROTECTION = "resource.kubernetes.io/delete-protection"
"""The finalizer of a claim that has allocated devices."""
POD_CLAIM = "resource.kubernetes.io/pod-claim-name"
"""The annotation that links a generated ResourceClaim to its entry in the pod's ``spec.resourceClaims``."""
ADMIN_ACCESS = "resource.kubernetes.io/admin-access"
"""The namespace label that allows ResourceClaims to request admin access to devices that are in use."""


def claim_names(pod: core.Pod) -> dict[str, str]:
    """Map each name in the pod's ``spec.resourceClaims`` to the name of its ResourceClaim.

    A claim that has not been created from its template yet maps to "". A claim that is not needed is omitted.
    """
    statuses = {status.name: status for status in pod.status.resourceClaimStatuses}
    names = {}
    for pod_claim in pod.spec.resourceClaims:
        if pod_claim.resourceClaimName:
            names[pod_claim.name] = pod_claim.resourceClaimName
        elif pod_claim.name not in statuses:
            names[pod_claim.name] = ""
        elif statuses[pod_claim.name].resourceClaimName:
            names[pod_claim.name] = statuses[pod_claim.name].resourceClaimName
    return names


def lacks_claims(pod: core.Pod) -> bool:
    """Whether a claim of the pod has yet to be created from its template. Until then, the pod is not scheduled."""
    return bool(pod.spec.resourceClaims) and "" in claim_names(pod).values()


def reference_to(pod: core.Pod) -> ResourceClaimConsumerReference:
    """The pod's entry for a claim's ``reservedFor``."""
    return ResourceClaimConsumerReference(resource="pods", name=pod.metadata.name, uid=pod.metadata.uid)


def is_reserved(claim: ResourceClaim, pod: core.Pod) -> bool:
    """Whether the pod may use the devices of the claim."""
    return any(user.uid == pod.metadata.uid for user in claim.status.reservedFor)


def ownership_error(claim: ResourceClaim, pod: core.Pod) -> str:
    """Return an error message if the claim was generated for a different pod, and otherwise ""."""
    owners = claim.metadata.ownerReferences
    if claim.metadata.annotations.get(POD_CLAIM) and all(owner.uid != pod.metadata.uid for owner in owners):
        return f'resourceclaim "{claim.metadata.name}" was created for another pod'
    return ""
