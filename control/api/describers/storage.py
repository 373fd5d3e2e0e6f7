"""Describe persistent volumes, their claims, and storage classes."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from knarr.control.api.describers.common import Lines, events, head, indent_lines, local, visible_annotations
from knarr.control.api.describers.volumes import volume_source
from knarr.control.api.printers.common import NONE, UNSET, access_modes
from knarr.control.api.storage.claims import DEFAULT_CLASS_KEYS

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject
    from knarr.protos.k8s import core_v1_pb2 as core
    from knarr.protos.k8s.storage_v1_pb2 import StorageClass


def describe_claim(
    claim: core.PersistentVolumeClaim,
    pods: Sequence[core.Pod],
    recent_events: Sequence[core.Event] | None,
    now_s: float,
) -> Lines:
    """Describe a PersistentVolumeClaim. ``pods`` are the pods that use the claim."""
    spec, status = claim.spec, claim.status
    capacity = status.capacity["storage"].string if "storage" in status.capacity else ""
    users = [pod.metadata.name for pod in pods] or [NONE]
    return [
        *head(claim, f"StorageClass:\t{spec.storageClassName}", _phase(claim), f"Volume:\t{spec.volumeName}"),
        _finalizers(claim),
        f"Capacity:\t{capacity}",
        f"Access Modes:\t{access_modes(status.accessModes)}",
        f"VolumeMode:\t{spec.volumeMode}",
        f"Used By:\t{users[0]}",
        *(f"\t{name}" for name in users[1:]),
        *_claim_conditions(status.conditions),
        *events(recent_events, now_s),
    ]


def _claim_conditions(conditions: Sequence[core.PersistentVolumeClaimCondition]) -> Lines:
    titles = ("Type", "Status", "LastProbeTime", "LastTransitionTime", "Reason", "Message")
    rows = ["\t".join(titles), "----\t------\t-----------------\t------------------\t------\t-------"]
    for condition in conditions:
        times = (
            local(time.seconds, "%a, %d %b %Y %H:%M:%S %z") if time.seconds > 0 else "Mon, 01 Jan 0001 00:00:00 +0000"
            for time in (condition.lastProbeTime, condition.lastTransitionTime)
        )
        rows.append(" \t".join((condition.type, condition.status, *times, condition.reason, condition.message)))
    return ["Conditions:", *indent_lines(1, rows)] if conditions else []


def describe_volume(volume: core.PersistentVolume, recent_events: Sequence[core.Event] | None, now_s: float) -> Lines:
    """Describe a PersistentVolume, including its claim and its source."""
    spec = volume.spec
    claim = f"{spec.claimRef.namespace}/{spec.claimRef.name}" if spec.HasField("claimRef") else ""
    return [
        *head(volume),
        _finalizers(volume),
        f"StorageClass:\t{spec.storageClassName}",
        _phase(volume),
        f"Claim:\t{claim}",
        f"Reclaim Policy:\t{spec.persistentVolumeReclaimPolicy}",
        f"Access Modes:\t{access_modes(spec.accessModes)}",
        f"VolumeMode:\t{spec.volumeMode}",
        f"Capacity:\t{spec.capacity['storage'].string}",
        *_node_affinity(spec.nodeAffinity),
        f"Message:\t{volume.status.message}",
        "Source:",
        *indent_lines(2, volume_source(spec.persistentVolumeSource)),
        *events(recent_events, now_s),
    ]


def _phase(obj: core.PersistentVolume | core.PersistentVolumeClaim) -> str:
    return f"Status:\t{'Terminating' if obj.metadata.HasField('deletionTimestamp') else obj.status.phase}"


def _finalizers(obj: ApiObject) -> str:
    return f"Finalizers:\t[{' '.join(obj.metadata.finalizers)}]"


def _node_affinity(affinity: core.VolumeNodeAffinity) -> Lines:
    """Format a volume's Node Affinity section."""
    if not affinity.HasField("required"):
        return [f"Node Affinity:\t{NONE}"]
    lines = ["Node Affinity:\t", "  Required Terms:\t"]
    for number, term in enumerate(affinity.required.nodeSelectorTerms):
        conditions = [_condition(expression) for expression in term.matchExpressions] or [NONE]
        lines += [f"    Term {number}:\t{conditions[0]}", *(f"    \t{condition}" for condition in conditions[1:])]
    return lines


def _condition(term: core.NodeSelectorRequirement) -> str:
    values = f" [{', '.join(term.values)}]" if term.values else ""
    return f"{term.key} {term.operator.lower()}{values}"


def describe_storage_class(class_: StorageClass, recent_events: Sequence[core.Event] | None, now_s: float) -> Lines:
    """Describe a StorageClass."""
    annotations = visible_annotations(class_.metadata)
    options = class_.mountOptions
    expansion = str(class_.allowVolumeExpansion) if class_.HasField("allowVolumeExpansion") else UNSET
    return [
        f"Name:\t{class_.metadata.name}",
        f"IsDefaultClass:\t{'Yes' if 'true' in map(annotations.get, DEFAULT_CLASS_KEYS) else 'No'}",
        f"Annotations:\t{_join_pairs(annotations)}",
        f"Provisioner:\t{class_.provisioner}",
        f"Parameters:\t{_join_pairs(class_.parameters)}",
        f"AllowVolumeExpansion:\t{expansion}",
        *(["MountOptions:", *indent_lines(1, options)] if options else [f"MountOptions:\t{NONE}"]),
        f"ReclaimPolicy:\t{class_.reclaimPolicy}",
        f"VolumeBindingMode:\t{class_.volumeBindingMode}",
        *events(recent_events, now_s),
    ]


def _join_pairs(pairs: Mapping[str, str]) -> str:
    return ",".join(f"{key}={pairs[key]}" for key in sorted(pairs)) or NONE
