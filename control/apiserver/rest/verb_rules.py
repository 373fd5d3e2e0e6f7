"""Kind-specific behavior of POST, PUT and DELETE in the HTTP API. Source: each kind's storage in Kubernetes."""

from knarr.control.api.errors import InternalError
from knarr.control.api.kind import Kind
from knarr.control.api.meta import ApiObject

RETURNED_WHEN_GONE = {
    *("Pod", "PodTemplate", "PersistentVolume", "PersistentVolumeClaim", "ResourceQuota", "Service", "ServiceAccount"),
    *("CSIDriver", "CSINode", "StorageClass", "VolumeAttachment", "VolumeAttributesClass"),
    *("DeviceClass", "ResourceClaim", "ResourceClaimTemplate", "ResourceSlice"),
}
"""Kinds whose deletion responds with the object instead of a Status."""
CREATED_BY_PUT = {
    *("Endpoints", "Event", "Lease", "LimitRange", "RuntimeClass", "Service"),
    *("ClusterRole", "ClusterRoleBinding", "Role", "RoleBinding"),
}
"""Kinds for which a PUT creates an object that does not exist."""
ONLY_CONDITIONAL_UPDATES = (
    *("APIService", "CSIDriver", "CSINode", "CSIStorageCapacity", "CustomResourceDefinition", "Lease"),
    *("PodDisruptionBudget", "RuntimeClass", "VolumeAttachment"),
    *("ClusterTrustBundle", "PodCertificateRequest", "StorageVersionMigration"),
)


def requires_version(kind: Kind) -> bool:
    """Whether a PUT must name the resourceVersion that it replaces."""
    return bool(kind.custom) or kind.group == "admissionregistration.k8s.io" or kind.native in ONLY_CONDITIONAL_UPDATES


def check_unversioned(obj: ApiObject) -> None:
    """Raise InternalError, as Kubernetes does, if an object to be created already has a resourceVersion."""
    if obj.metadata.resourceVersion.lstrip("0").isdecimal():
        raise InternalError("resourceVersion should not be set on objects to be created")
