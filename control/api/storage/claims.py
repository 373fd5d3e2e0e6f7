"""Match persistent volume claims with volumes: the rules that scheduler, controllers and kubelet share.

Source: Kubernetes, Storage / Persistent Volumes; annotations of component-helpers/storage/volume.

This module is pure (it does no I/O).
"""

from collections.abc import Callable, Iterable, Mapping
from pathlib import PurePath

from knarr.control.api.formats import quantity, selectors
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.resource_pb2 import Quantity
from knarr.protos.k8s.storage_v1_pb2 import StorageClass

NODE_DISK = "knarr.io/node-disk"
"""The name of knarr's built-in provisioner. Each kubelet creates its node's volumes as local directories."""
NO_PROVISIONER = "kubernetes.io/no-provisioner"

DEFAULT_CLASS = "storageclass.kubernetes.io/is-default-class"
DEFAULT_CLASS_KEYS = (DEFAULT_CLASS, "storageclass.beta.kubernetes.io/is-default-class")
SELECTED_NODE = "volume.kubernetes.io/selected-node"
"""The PVC annotation in which the scheduler records the node that must be able to access the volume."""
PROVISIONERS = ("volume.kubernetes.io/storage-provisioner", "volume.beta.kubernetes.io/storage-provisioner")
"""The current and beta PVC annotations that specify the provisioner. Some provisioners read only one of them."""
PROVISIONER = PROVISIONERS[0]
CREATED_HOST_PATHS = ("", "DirectoryOrCreate", "FileOrCreate")
"""The types of hostPath volumes whose path is created if it is missing."""
PROVISIONED_BY = "pv.kubernetes.io/provisioned-by"
BOUND = "pv.kubernetes.io/bind-completed"
BOUND_BY_CONTROLLER = "pv.kubernetes.io/bound-by-controller"
"""The annotation that marks a claim or volume as bound by the cluster, instead of pre-bound by the user."""

READ_WRITE_ONCE_POD = "ReadWriteOncePod"
"""The access mode of a claim that only one pod may use at a time."""

NODE_FIELD = "nodeName"
"""A knarr-specific field selector that lets a kubelet watch only the claims and volumes for its own node."""
HOSTNAME = "kubernetes.io/hostname"

CLAIM_PROTECTION, VOLUME_PROTECTION = "kubernetes.io/pvc-protection", "kubernetes.io/pv-protection"
"""The finalizers that prevent the deletion of a PVC or a PersistentVolume while it is in use."""


def name_for(pod: core.Pod, volume: core.Volume) -> str:
    """Return the name of the PVC that backs a pod's volume, or "" if the volume does not use a PVC."""
    if volume.volumeSource.HasField("ephemeral"):
        return f"{pod.metadata.name}-{volume.name}"
    return volume.volumeSource.persistentVolumeClaim.claimName


def used_by(pod: core.Pod) -> list[str]:
    """The names of the claims in the pod's volumes, including generic ephemeral volumes."""
    return [name for volume in pod.spec.volumes if (name := name_for(pod, volume))]


def ownership_error(pod: core.Pod, claim: core.PersistentVolumeClaim) -> str:
    """Return an error message if the PVC for an ephemeral volume is not owned by the pod, and otherwise ""."""
    ephemeral = (name_for(pod, volume) for volume in pod.spec.volumes if volume.volumeSource.HasField("ephemeral"))
    is_owned = any(owner.controller and owner.uid == pod.metadata.uid for owner in claim.metadata.ownerReferences)
    if is_owned or claim.metadata.name not in ephemeral:
        return ""
    namespace, name = pod.metadata.namespace, pod.metadata.name
    return f"PVC {namespace}/{claim.metadata.name} was not created for pod {namespace}/{name} (pod is not owner)"


class DataSourceError(Exception):
    """Raised when the built-in provisioner cannot currently fill a volume from a claim's data source."""


def has_data_source(claim: core.PersistentVolumeClaim) -> bool:
    """Whether the claim's volume must be populated from a snapshot, another claim or a populator."""
    return bool(claim.spec.dataSourceRef.name or claim.spec.dataSource.name)


def clone_source(
    claim: core.PersistentVolumeClaim,
    claim_of: Callable[[str], core.PersistentVolumeClaim | None],
    volume_of: Callable[[str], core.PersistentVolume | None],
) -> core.PersistentVolume:
    """Return the volume to copy when cloning a PVC. Raises DataSourceError if the source cannot be cloned.

    ``claim_of`` looks up a claim in the same namespace by name.
    """
    spec = claim.spec
    reference = spec.dataSourceRef if spec.dataSourceRef.name else spec.dataSource
    is_local = spec.dataSourceRef.namespace in ("", claim.metadata.namespace)
    if reference.apiGroup or reference.kind != "PersistentVolumeClaim" or not is_local:
        raise DataSourceError(
            f'data source {reference.kind} "{reference.name}" is not supported: storage class '
            f"{spec.storageClassName} can only clone a PersistentVolumeClaim in the same namespace"
        )
    source = claim_of(reference.name)
    subject = f'source claim "{reference.name}"'
    if source is None or source.metadata.HasField("deletionTimestamp"):
        raise DataSourceError(f"{subject} does not exist or is being deleted")
    volume = volume_of(source.spec.volumeName) if source.spec.volumeName else None
    if volume is None or not belongs_to(volume, source):
        raise DataSourceError(f"{subject} is not bound to a volume yet")
    if not node_of(volume):
        raise DataSourceError(f"{subject} cannot be cloned: its volume was not provisioned by {NODE_DISK}")
    if size(spec.resources.requests) < size(volume.spec.capacity):
        raise DataSourceError(f"{subject} is larger: request at least {volume.spec.capacity['storage'].string}")
    return volume


def selected_node(claim: core.PersistentVolumeClaim) -> str:
    """Return the node that the scheduler selected for the claim's volume, or "" if no node is selected."""
    return claim.metadata.annotations.get(SELECTED_NODE, "")


def is_stored_in(volume: core.PersistentVolume, directory: PurePath) -> bool:
    """Whether a volume from knarr's built-in provisioner keeps its data in ``directory/<volume name>``.

    Only the end of the path is compared, because the path is immutable, whereas the state directory can move.
    """
    stored = PurePath(volume.spec.persistentVolumeSource.local.path)
    return bool(node_of(volume)) and stored.parts[-3:] == (directory / volume.metadata.name).parts[-3:]


def node_of(volume: core.PersistentVolume) -> str:
    """Return the node that stores a volume from knarr's built-in provisioner, or "" for any other volume."""
    is_local = volume.spec.persistentVolumeSource.HasField("local")
    if not is_local or volume.metadata.annotations.get(PROVISIONED_BY) != NODE_DISK:
        return ""
    terms = volume.spec.nodeAffinity.required.nodeSelectorTerms
    match [
        [(expression.key, expression.operator, *expression.values) for expression in term.matchExpressions]
        for term in terms
    ]:
        case [[(key, "In", str(node))]] if key == HOSTNAME:
            return node
    return ""


def is_bound(claim: core.PersistentVolumeClaim) -> bool:
    """Whether the claim's binding to its volume is complete."""
    return bool(claim.spec.volumeName) and BOUND in claim.metadata.annotations


def waits_for_pod(storage_class: StorageClass | None) -> bool:
    """Whether claims of the class are bound only once a pod that uses them is scheduled."""
    return storage_class is not None and storage_class.volumeBindingMode == "WaitForFirstConsumer"


def has_provisioner(storage_class: StorageClass | None) -> bool:
    """Whether a provisioner creates volumes for claims of the class."""
    return storage_class is not None and storage_class.provisioner not in ("", NO_PROVISIONER)


def has_external_provisioner(storage_class: StorageClass | None) -> bool:
    """Whether volumes of the class come from an external provisioner."""
    return storage_class is not None and storage_class.provisioner not in ("", NO_PROVISIONER, NODE_DISK)


def keys_used_by(pod: core.Pod) -> list[str]:
    """The claims of a pod as ``namespace/name``."""
    return [f"{pod.metadata.namespace}/{name}" for name in used_by(pod)]


def belongs_to(volume: core.PersistentVolume, claim: core.PersistentVolumeClaim) -> bool:
    """Whether the volume is bound to the claim, or reserved for a claim with that name."""
    reference = volume.spec.claimRef
    name_matches = (reference.namespace, reference.name) == (claim.metadata.namespace, claim.metadata.name)
    return name_matches and reference.uid in ("", claim.metadata.uid)


def mismatch_reason(volume: core.PersistentVolume, claim: core.PersistentVolumeClaim) -> str:
    """Return the reason why the claim cannot bind to the volume, or "" if it can."""
    spec = volume.spec
    requested = claim.spec
    # A binding that has begun must be completed, because the volume's deletion then waits for the claim.
    if volume.metadata.HasField("deletionTimestamp") and not spec.claimRef.uid:
        return "it is being deleted"
    if spec.HasField("claimRef") and not belongs_to(volume, claim):
        return f"it belongs to claim {spec.claimRef.namespace}/{spec.claimRef.name}"
    if has_data_source(claim) and not belongs_to(volume, claim):
        return "it was not populated from the claim's data source"
    if spec.storageClassName != requested.storageClassName and not belongs_to(volume, claim):
        return f"its storage class is {spec.storageClassName or 'none'}, not {requested.storageClassName or 'none'}"
    if spec.volumeAttributesClassName != requested.volumeAttributesClassName and not belongs_to(volume, claim):
        return f"its volume attributes class is {spec.volumeAttributesClassName or 'none'}"
    if (spec.volumeMode or "Filesystem") != (requested.volumeMode or "Filesystem"):
        return f"its mode is {spec.volumeMode or 'Filesystem'}"
    if not set(requested.accessModes) <= set(spec.accessModes):
        return f"it cannot be used as {', '.join(sorted(set(requested.accessModes) - set(spec.accessModes)))}"
    if size(spec.capacity) < size(requested.resources.requests):
        return f"it is too small: {spec.capacity['storage'].string or '0'}"
    if not belongs_to(volume, claim) and not selectors.from_message(requested.selector).matches(volume.metadata.labels):
        return "its labels do not match the claim's selector"
    return ""


def fits(volume: core.PersistentVolume, claim: core.PersistentVolumeClaim) -> bool:
    """Whether the claim can bind to the volume."""
    return not mismatch_reason(volume, claim)


def best_match(
    claim: core.PersistentVolumeClaim, volumes: Iterable[core.PersistentVolume]
) -> core.PersistentVolume | None:
    """Choose a volume for a claim that is bound without the scheduler, or return None if no volume fits.

    A binding that was already begun is completed. Otherwise, the volumes with the fewest access modes are preferred.
    Among those, a volume that is reserved for the claim comes first, and then the smallest.
    """

    def rank(volume: core.PersistentVolume) -> tuple[bool, int, bool, int, str]:
        spec = volume.spec
        is_free = not belongs_to(volume, claim)
        return not spec.claimRef.uid, len(set(spec.accessModes)), is_free, size(spec.capacity), volume.metadata.name

    return min((volume for volume in volumes if fits(volume, claim)), key=rank, default=None)


def reserved_for(volume: core.PersistentVolume, claim: core.PersistentVolumeClaim) -> core.PersistentVolume:
    """Return a copy of a volume whose ``claimRef`` points to the claim. Storing it is the first step of a binding."""
    changed = core.PersistentVolume()
    changed.CopyFrom(volume)
    if not belongs_to(volume, claim):
        changed.metadata.annotations[BOUND_BY_CONTROLLER] = "yes"
    reference = core.ObjectReference(
        apiVersion="v1",
        kind="PersistentVolumeClaim",
        namespace=claim.metadata.namespace,
        name=claim.metadata.name,
        uid=claim.metadata.uid,
        resourceVersion=claim.metadata.resourceVersion,
    )
    changed.spec.claimRef.CopyFrom(reference)
    return changed


def size(amounts: Mapping[str, Quantity]) -> int:
    """Return the ``storage`` quantity of a resource list in bytes, or 0 if it is missing."""
    return quantity.ceil_value(amounts["storage"].string) if "storage" in amounts else 0


def is_reachable(volume: core.PersistentVolume, labels: Mapping[str, str], node: str) -> bool:
    """Whether a node with these labels can mount the volume."""
    if not volume.spec.nodeAffinity.HasField("required"):
        return True
    return selectors.node_selector_matches(volume.spec.nodeAffinity.required, labels, {"metadata.name": node})
