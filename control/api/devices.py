"""Claims of devices (resource.k8s.io): what scheduler, controllers and kubelet know of them. Pure.

Source: Kubernetes' page "Dynamic Resource Allocation".
"""

from typing import TYPE_CHECKING

from protos.k8s import core_v1_pb2 as core

if TYPE_CHECKING:
    from protos.k8s.resource_v1_pb2 import ResourceClaim, ResourceClaimConsumerReference

PROTECTION = "resource.kubernetes.io/delete-protection"
"""Finalizer of a claim that has devices."""
POD_CLAIM = "resource.kubernetes.io/pod-claim-name"
"""Annotation of a claim that was made from a template: the name that its pod has for it."""
ADMIN_ACCESS = "resource.kubernetes.io/admin-access"
"""Label of namespaces whose claims may have access to devices in use."""


def claim_names(pod: core.Pod) -> dict[str, str]:
    """The names of the pod's claims by the names that the pod has for them.

    A claim that is still to be made from its template has the name "", and one that is not needed is left out.
    """
    statuses = {each.name: each for each in pod.status.resourceClaimStatuses}
    names = {}
    for wanted in pod.spec.resourceClaims:
        if wanted.resourceClaimName:
            names[wanted.name] = wanted.resourceClaimName
        elif wanted.name not in statuses:
            names[wanted.name] = ""
        elif statuses[wanted.name].resourceClaimName:
            names[wanted.name] = statuses[wanted.name].resourceClaimName
    return names


def lacks_claims(pod: core.Pod) -> bool:
    """Whether a claim of the pod is still to be made from its template. Until then, the pod gets no node."""
    return bool(pod.spec.resourceClaims) and "" in claim_names(pod).values()


def reference_to(pod: core.Pod) -> "ResourceClaimConsumerReference":
    """The pod as it stands in the ``reservedFor`` of a claim."""
    from protos.k8s.resource_v1_pb2 import ResourceClaimConsumerReference

    return ResourceClaimConsumerReference(resource="pods", name=pod.metadata.name, uid=pod.metadata.uid)


def is_reserved(claim: "ResourceClaim", pod: core.Pod) -> bool:
    """Whether the pod may use the devices of the claim."""
    return any(user.uid == pod.metadata.uid for user in claim.status.reservedFor)


def misplaced(claim: "ResourceClaim", pod: core.Pod) -> str:
    """Why the pod cannot have a claim that was made from a template; "" if it can."""
    owners = claim.metadata.ownerReferences
    if claim.metadata.annotations.get(POD_CLAIM) and all(owner.uid != pod.metadata.uid for owner in owners):
        return f'resourceclaim "{claim.metadata.name}" was made for another pod'
    return ""
