"""Describe ReplicationControllers, ReplicaSets, Deployments, StatefulSets and DaemonSets."""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from knarr.control.api.describers.common import (
    Lines,
    controlled_by,
    events,
    head,
    indent_lines,
    mapping,
    table,
    timestamp,
)
from knarr.control.api.describers.pod import containers, tolerations
from knarr.control.api.describers.volumes import volumes
from knarr.control.api.printers.common import NONE, int_or_string, labels, selector

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject
    from knarr.protos.k8s import core_v1_pb2 as core
    from knarr.protos.k8s.apps_v1_pb2 import DaemonSet, Deployment, ReplicaSet, StatefulSet


def describe_replicas(
    obj: core.ReplicationController | ReplicaSet,
    pods: Sequence[core.Pod],
    recent_events: Sequence[core.Event] | None,
    now_s: float,
) -> Lines:
    """Describe a ReplicationController or ReplicaSet."""
    selector_text = labels(obj.spec.selector) if isinstance(obj.spec.selector, Mapping) else selector(obj.spec.selector)
    return [
        *head(obj, f"Selector:\t{selector_text}"),
        *controlled_by(obj),
        f"Replicas:\t{obj.status.replicas} current / {obj.spec.replicas} desired",
        pods_status(pods),
        *template(obj.spec.template),
        *_conditions(obj),
        *events(recent_events, now_s),
    ]


def describe_deployment(
    obj: Deployment, sets: Sequence[ReplicaSet], recent_events: Sequence[core.Event] | None, now_s: float
) -> Lines:
    """Describe a Deployment. ``sets`` are the ReplicaSets that it owns."""
    old = [replica_set for replica_set in sets if _revision(replica_set) != _revision(obj)]
    new = [replica_set for replica_set in sets if _revision(replica_set) == _revision(obj)]
    status = obj.status
    strategy = obj.spec.strategy
    rolling = strategy.rollingUpdate
    return [
        *head(obj, f"CreationTimestamp:\t{timestamp(obj.metadata.creationTimestamp)}"),
        f"Selector:\t{selector(obj.spec.selector)}",
        f"Replicas:\t{obj.spec.replicas} desired | {status.updatedReplicas} updated | {status.replicas} total | "
        f"{status.availableReplicas} available | {status.unavailableReplicas} unavailable",
        f"StrategyType:\t{strategy.type}",
        f"MinReadySeconds:\t{obj.spec.minReadySeconds}",
        *(
            [
                f"RollingUpdateStrategy:\t{int_or_string(rolling.maxUnavailable)} max unavailable, "
                f"{int_or_string(rolling.maxSurge)} max surge"
            ]
            if strategy.HasField("rollingUpdate")
            else []
        ),
        *template(obj.spec.template),
        *_conditions(obj),
        f"OldReplicaSets:\t{_sets(old)}",
        f"NewReplicaSet:\t{_sets(new)}",
        *events(recent_events, now_s),
    ]


def _revision(obj: ApiObject) -> str:
    return str(obj.metadata.annotations.get("deployment.kubernetes.io/revision", ""))


def _sets(sets: Sequence[ReplicaSet]) -> str:
    created = (f"{s.metadata.name} ({s.status.replicas}/{s.spec.replicas} replicas created)" for s in sets)
    return ", ".join(created) or NONE


def describe_daemon_set(
    obj: DaemonSet, pods: Sequence[core.Pod], recent_events: Sequence[core.Event] | None, now_s: float
) -> Lines:
    """Describe a DaemonSet, including how many nodes run its pods."""
    status = obj.status
    node_selector = labels(obj.spec.template.spec.nodeSelector)
    return [
        *head(obj, f"Selector:\t{selector(obj.spec.selector)}", f"Node-Selector:\t{node_selector}"),
        f"Desired Number of Nodes Scheduled: {status.desiredNumberScheduled}",
        f"Current Number of Nodes Scheduled: {status.currentNumberScheduled}",
        f"Number of Nodes Scheduled with Up-to-date Pods: {status.updatedNumberScheduled}",
        f"Number of Nodes Scheduled with Available Pods: {status.numberAvailable}",
        f"Number of Nodes Misscheduled: {status.numberMisscheduled}",
        pods_status(pods),
        *template(obj.spec.template),
        *events(recent_events, now_s),
    ]


def describe_stateful_set(
    obj: StatefulSet, pods: Sequence[core.Pod], recent_events: Sequence[core.Event] | None, now_s: float
) -> Lines:
    """Describe a StatefulSet, including its volume claim templates."""
    spec = obj.spec
    created = f"CreationTimestamp:\t{timestamp(obj.metadata.creationTimestamp)}"
    rolling = spec.updateStrategy.rollingUpdate
    retention = spec.persistentVolumeClaimRetentionPolicy
    max_unavailable = rolling.maxUnavailable
    return [
        *head(obj, created, f"Selector:\t{selector(spec.selector)}"),
        *([f"Service Name:\t{spec.serviceName}"] if spec.serviceName else []),
        f"Pod Management Policy:\t{spec.podManagementPolicy}",
        f"Replicas:\t{spec.replicas} desired | {obj.status.replicas} total",
        f"Update Strategy:\t{spec.updateStrategy.type}",
        *([f"  Partition:\t{rolling.partition}"] if rolling.HasField("partition") else []),
        *([f"  MaxUnavailable:\t{int_or_string(max_unavailable)}"] if rolling.HasField("maxUnavailable") else []),
        "Persistent Volume Claim Retention Policy:",
        f"  WhenDeleted:\t{retention.whenDeleted}",
        f"  WhenScaled:\t{retention.whenScaled}",
        pods_status(pods),
        *template(spec.template),
        *_claims(spec.volumeClaimTemplates),
        *events(recent_events, now_s),
    ]


def _claims(claims: Sequence[core.PersistentVolumeClaim]) -> Lines:
    lines = ["Volume Claims:" if claims else f"Volume Claims:\t{NONE}"]
    for claim in claims:
        requests = claim.spec.resources.requests
        lines += indent_lines(
            1,
            [
                f"Name:\t{claim.metadata.name}",
                f"StorageClass:\t{claim.spec.storageClassName}",
                *mapping("Labels", claim.metadata.labels),
                *mapping("Annotations", claim.metadata.annotations, between="="),
                f"Capacity:\t{requests['storage'].string if 'storage' in requests else '<default>'}",
                f"Access Modes:\t[{' '.join(claim.spec.accessModes)}]",
            ],
        )
    return lines


def pods_status(pods: Sequence[core.Pod]) -> str:
    """Format the "Pods Status" line, which counts pods by phase."""
    phases = Counter("Waiting" if pod.status.phase in ("Pending", "") else pod.status.phase for pod in pods)
    return "Pods Status:\t" + " / ".join(
        f"{phases[phase]} {phase}" for phase in ("Running", "Waiting", "Succeeded", "Failed")
    )


def template(pod_template: core.PodTemplateSpec) -> Lines:
    """The Pod Template section."""
    spec = pod_template.spec
    annotations = pod_template.metadata.annotations
    return [
        "Pod Template:",
        *(f"  {line}" for line in mapping("Labels", pod_template.metadata.labels)),
        *(f"  {line}" for line in mapping("Annotations", annotations) if annotations),
        *([f"  Service Account:\t{spec.serviceAccountName}"] if spec.serviceAccountName else []),
        *(f"  {line}" for line in containers("Init Containers", spec.initContainers, gap=" ")),
        *(f"  {line}" for line in _template_containers(spec)),
        *volumes(spec.volumes, "  "),
        *(f"  {line}" for line in mapping("Node-Selectors", spec.nodeSelector)),
        *(f"  {line}" for line in tolerations(spec.tolerations)),
    ]


def _template_containers(spec: core.PodSpec) -> Lines:
    """Format a pod template's containers, which kubectl indents less than a pod's containers."""
    lines = containers("Containers", spec.containers, gap=" ")
    return [line[2:] if line.startswith("    ") else line for line in lines]


def _conditions(obj: core.ReplicationController | ReplicaSet | Deployment) -> Lines:
    conditions = obj.status.conditions
    if not conditions:
        return []
    return [
        "Conditions:",
        *table([("Type", "Status", "Reason"), *((f"{c.type} ", c.status, c.reason) for c in conditions)]),
    ]
