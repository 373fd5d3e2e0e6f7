"""What kustomize knows about Kubernetes' types. Its schema is that of Kubernetes 1.21, and it asks no cluster.

This module is pure (it does no I/O).
"""

from google.protobuf.descriptor import Descriptor

from knarr.control.api.codec import class_of
from knarr.control.api.kinds import UnknownKind, by_kind
from knarr.control.api.serialization.fields import Field, fields_of
from knarr.ctl.lib.kustomize.resource import Type

_NEWER_GROUPS = ("flowcontrol.apiserver.k8s.io", "resource.k8s.io", "storagemigration.k8s.io")
_NEWER_KINDS = (
    *("ValidatingAdmissionPolicy", "ValidatingAdmissionPolicyBinding", "CSIStorageCapacity", "VolumeAttributesClass"),
    *("MutatingAdmissionPolicy", "MutatingAdmissionPolicyBinding", "ServiceCIDR", "IPAddress"),
    *("ClusterTrustBundle", "PodCertificateRequest"),
)
_NEWER_LISTS = (
    *("resourceClaims", "schedulingGates", "hostIPs", "resourceClaimStatuses", "matchConditions", "evictionResponders"),
    *("nodeAllocatableResourceClaimStatuses", "healthConditions", "storageHealth"),
)
"""The list fields with a merge key that were added after Kubernetes 1.21, and that kustomize does not know."""


def descriptor_of(type_: Type) -> Descriptor | None:
    """Return the protobuf descriptor for a type, or None if kustomize's built-in schema lacks that type."""
    group, version, name = type_
    if version == "v1beta1" and group != "apps":  # that release still had these, with the same merge keys
        version = "v1"
    if version != "v1" or group in _NEWER_GROUPS or name in _NEWER_KINDS:
        return None
    try:
        kind = by_kind(f"{group}/{version}" if group else version, name)
    except UnknownKind:
        return None
    return None if kind.custom else kind.message.DESCRIPTOR


def field_of(descriptor: Descriptor | None, member: str) -> Field | None:
    """Return the schema of the field ``member``, or None if kustomize does not know the field."""
    if descriptor is None or member in _NEWER_LISTS:
        return None
    if (descriptor.name, member) == ("EphemeralContainer", "ports"):  # it had no merge key yet
        return None
    entry = fields_of(descriptor).members.get(member)
    return entry[1] if entry else None


def descriptor_in(field: Field | None) -> Descriptor | None:
    """The descriptor of a field's value, or of the items of its list."""
    if field is None or field.map or not field.message:
        return None
    descriptor: Descriptor = class_of(field.message).DESCRIPTOR
    return None if fields_of(descriptor).special else descriptor
