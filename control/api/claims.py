"""Match persistent volume claims with volumes: the rules that scheduler, controllers and kubelet share. Pure.

Source: Kubernetes, Storage / Persistent Volumes; annotations of component-helpers/storage/volume.
"""

from collections.abc import Iterable, Mapping

from control.api import quantity, selectors
from protos.k8s import core_v1_pb2 as core
from protos.k8s.resource_pb2 import Quantity
from protos.k8s.storage_v1_pb2 import StorageClass

NODE_DISK = "knarr.io/node-disk"
"""The provisioner of volumes that are directories on a node. Each kubelet creates those of its own node."""
NO_PROVISIONER = "kubernetes.io/no-provisioner"

DEFAULT_CLASS = "storageclass.kubernetes.io/is-default-class"
SELECTED_NODE = "volume.kubernetes.io/selected-node"
"""Annotation of a claim: the node of its first pod, written by the scheduler. The node must reach the volume."""
PROVISIONERS = ("volume.kubernetes.io/storage-provisioner", "volume.beta.kubernetes.io/storage-provisioner")
"""Annotations of a claim: who makes its volume. Provisioners look at one or the other."""
PROVISIONER = PROVISIONERS[0]
PROVISIONED_BY = "pv.kubernetes.io/provisioned-by"
BOUND = "pv.kubernetes.io/bind-completed"

ONE_POD = "ReadWriteOncePod"
"""The access mode of a claim that only one pod may use at a time."""

NODE_FIELD = "nodeName"
"""The field by which a kubelet selects the claims and volumes that it provisions. Only knarr's API server has it."""
HOSTNAME = "kubernetes.io/hostname"

CLAIM_PROTECTION, VOLUME_PROTECTION = "kubernetes.io/pvc-protection", "kubernetes.io/pv-protection"
"""Finalizers: they keep a claim while a pod uses it, and a volume while a claim uses it."""


def used_by(pod: core.Pod) -> list[str]:
    """The names of the claims in the pod's volumes."""
    return [
        volume.volumeSource.persistentVolumeClaim.claimName
        for volume in pod.spec.volumes
        if volume.volumeSource.HasField("persistentVolumeClaim")
    ]


def selected_node(claim: core.PersistentVolumeClaim) -> str:
    """The node that the scheduler has chosen for the claim's volume; "" if none."""
    return claim.metadata.annotations.get(SELECTED_NODE, "")


def node_of(volume: core.PersistentVolume) -> str:
    """The node on whose disk ``NODE_DISK`` has made the volume; "" for other volumes."""
    is_local = volume.spec.persistentVolumeSource.HasField("local")
    if not is_local or volume.metadata.annotations.get(PROVISIONED_BY) != NODE_DISK:
        return ""
    terms = volume.spec.nodeAffinity.required.nodeSelectorTerms
    match [[(each.key, each.operator, *each.values) for each in term.matchExpressions] for term in terms]:
        case [[(key, "In", str(node))]] if key == HOSTNAME:
            return node
    return ""


def is_bound(claim: core.PersistentVolumeClaim) -> bool:
    """Whether the claim's binding to its volume is complete."""
    return bool(claim.spec.volumeName) and BOUND in claim.metadata.annotations


def waits_for_pod(storage_class: StorageClass | None) -> bool:
    """Whether claims of the class are bound only once a pod that uses them is placed."""
    return storage_class is not None and storage_class.volumeBindingMode == "WaitForFirstConsumer"


def has_provisioner(storage_class: StorageClass | None) -> bool:
    """Whether a provisioner creates volumes for claims of the class."""
    return storage_class is not None and storage_class.provisioner not in ("", NO_PROVISIONER)


def is_provisioned_elsewhere(storage_class: StorageClass | None) -> bool:
    """Whether volumes of the class come from a provisioner that is no part of knarr."""
    return storage_class is not None and storage_class.provisioner not in ("", NO_PROVISIONER, NODE_DISK)


def keys_used_by(pod: core.Pod) -> list[str]:
    """The claims of a pod as ``namespace/name``."""
    return [f"{pod.metadata.namespace}/{name}" for name in used_by(pod)]


def belongs_to(volume: core.PersistentVolume, claim: core.PersistentVolumeClaim) -> bool:
    """Whether the volume is bound to the claim, or reserved for one of its name."""
    reference = volume.spec.claimRef
    named = (reference.namespace, reference.name) == (claim.metadata.namespace, claim.metadata.name)
    return named and reference.uid in ("", claim.metadata.uid)


def misfit(volume: core.PersistentVolume, claim: core.PersistentVolumeClaim) -> str:
    """Why the claim cannot have the volume; "" if it can: the volume is free, and meets all requirements."""
    spec, wish = volume.spec, claim.spec
    if volume.metadata.HasField("deletionTimestamp"):
        return "it is being deleted"
    if spec.HasField("claimRef") and not belongs_to(volume, claim):
        return f"it belongs to claim {spec.claimRef.namespace}/{spec.claimRef.name}"
    if spec.storageClassName != wish.storageClassName:
        return f"its storage class is {spec.storageClassName or 'none'}, not {wish.storageClassName or 'none'}"
    if (spec.volumeMode or "Filesystem") != (wish.volumeMode or "Filesystem"):
        return f"its mode is {spec.volumeMode or 'Filesystem'}"
    if not set(wish.accessModes) <= set(spec.accessModes):
        return f"it cannot be used as {', '.join(sorted(set(wish.accessModes) - set(spec.accessModes)))}"
    if size(spec.capacity) < size(wish.resources.requests):
        return f"it is too small: {spec.capacity['storage'].string or '0'}"
    if not selectors.from_message(wish.selector).matches(volume.metadata.labels):
        return "its labels do not match the claim's selector"
    return ""


def fits(volume: core.PersistentVolume, claim: core.PersistentVolumeClaim) -> bool:
    """Whether the claim can have the volume."""
    return not misfit(volume, claim)


def best(claim: core.PersistentVolumeClaim, volumes: Iterable[core.PersistentVolume]) -> core.PersistentVolume | None:
    """The volume for the claim: one that is reserved for it, or else the smallest that fits."""
    fitting = [volume for volume in volumes if fits(volume, claim)]
    return min(fitting, key=lambda v: (not belongs_to(v, claim), size(v.spec.capacity), v.metadata.name), default=None)


def size(amounts: Mapping[str, Quantity]) -> int:
    """The bytes of storage in a list of resources."""
    return quantity.whole(amounts["storage"].string) if "storage" in amounts else 0


def reachable(volume: core.PersistentVolume, labels: Mapping[str, str], node: str) -> bool:
    """Whether a node with these labels can mount the volume."""
    if not volume.spec.nodeAffinity.HasField("required"):
        return True
    return selectors.node_selector_matches(volume.spec.nodeAffinity.required, labels, {"metadata.name": node})
