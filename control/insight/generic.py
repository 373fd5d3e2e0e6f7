"""Explains claims, nodes and namespaces, and has a generic explanation for all other kinds."""

from collections import Counter
from collections.abc import Iterable
from typing import Any

from knarr.control.api import meta
from knarr.control.api.storage import claims
from knarr.control.controllers.storage.claims import plan
from knarr.control.insight import progress, remedies
from knarr.control.insight.checklist import Checklist, Issue
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.conditions import why_reported
from knarr.control.insight.formatting import (
    Finding,
    ago,
    because,
    build_response,
    count,
    join_names,
    kind_name,
    namespace_flag,
    object_arg,
    sentence,
)
from knarr.control.insight.health.pods import is_stopping
from knarr.control.insight.real_kind import why_ignored
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr import insight_pb2 as pb

LEASES = "kube-node-lease"
NAMESPACE_DELETION_S = 45
"""The time allowed for deleting a namespace, which includes the default grace period of its pods."""


def why_claim(claim: core.PersistentVolumeClaim, cluster: ClusterView) -> pb.WhyResponse:
    """Explain the binding state of a PersistentVolumeClaim, using the volume controller's own logic."""
    name = f"Claim {claim.metadata.name}"
    if claims.is_bound(claim) and claim.status.phase == "Bound":
        return build_response(claim, f"{name} is bound to volume {claim.spec.volumeName}.", is_problem=False)
    volumes = list(cluster.list("persistentvolumes"))
    storage_class = cluster.get("storageclasses", claim.spec.storageClassName)
    actions = plan(claim, volumes, storage_class)
    if actions.volume is not None:
        text = f"{name} is about to be bound to volume {actions.volume.metadata.name}."
        return build_response(claim, text, is_problem=False)
    mismatches = [
        because(f"Volume {volume.metadata.name} does not match: {reason}.")
        for volume in volumes
        if claim.spec.volumeName in ("", volume.metadata.name) and (reason := claims.mismatch_reason(volume, claim))
    ]
    users = _users_of(claim, cluster)
    is_new = progress.is_new(claim, cluster) or any(progress.is_new(pod, cluster) for pod in users)
    if actions.reason == "ExternalProvisioning" and is_new:
        return progress.report(claim, "is waiting for its volume to be provisioned")
    if actions.reason == "WaitForFirstConsumer":
        if not users:
            text = f"{name} is not bound yet, because no pod uses it: its storage class waits for the first consumer."
            return build_response(claim, text, is_problem=False)
        if all(pod.spec.nodeName for pod in users) and (finding := pinned_claim(users[0], cluster)):
            text = f"{name} is not bound. Pod {users[0].metadata.name} uses it, but {finding[0]}."
            return build_response(claim, text, steps=finding[1])
        if progress.is_new(users[0], cluster) and not users[0].status.conditions:
            return progress.report(claim, f"is waiting for {object_arg(users[0])} to be scheduled")
        text = f"{name} is waiting for {object_arg(users[0])} to be scheduled."
        return build_response(claim, text, is_problem=not users[0].spec.schedulingGates, cause=users[0])
    steps = [("ctl get storageclasses", "list the storage classes; the default class provisions volumes automatically")]
    if actions.reason == "VolumeMismatch":
        steps = [
            (f"ctl describe pv/{claim.spec.volumeName}", "show the volume, and create the claim again to match it")
        ]
    class_name = claim.spec.storageClassName
    cause = sentence(actions.message)
    if actions.reason == "ProvisioningFailed" and storage_class is None:
        cause = f"its storage class {class_name} does not exist." if cluster.lacks("storageclasses", class_name) else ""
    return build_response(claim, f"{name} is not bound" + (f": {cause}" if cause else "."), mismatches[:5], steps)


def _is_releasing(pod: core.Pod, claim: core.PersistentVolumeClaim, cluster: ClusterView) -> bool:
    """Return whether a pod is stopping, or may stop soon because its controller was deleted along with the claim."""
    may_follow = bool(pod.metadata.ownerReferences) and is_stopping(claim, cluster.now)
    return may_follow or is_stopping(pod, cluster.now)


def _users_of(claim: core.PersistentVolumeClaim, cluster: ClusterView) -> list[core.Pod]:
    return [pod for pod in cluster.list("pods", claim.metadata.namespace) if claim.metadata.name in claims.used_by(pod)]


def pinned_claim(pod: core.Pod, cluster: ClusterView) -> Finding | None:
    """Detect a WaitForFirstConsumer claim that cannot be bound because the pod's nodeName bypasses the scheduler."""
    for name in claims.used_by(pod):
        claim = cluster.peek("persistentvolumeclaims", f"{pod.metadata.namespace}/{name}")
        if claim is None or claim.spec.volumeName or claims.SELECTED_NODE in claim.metadata.annotations:
            continue
        storage_class = cluster.peek("storageclasses", claim.spec.storageClassName)
        if storage_class is not None and storage_class.volumeBindingMode == "WaitForFirstConsumer":
            fields = {"nodeName": None, "nodeSelector": {"kubernetes.io/hostname": pod.spec.nodeName}}
            text = f"its nodeName bypasses the scheduler, and claim {name} gets a volume only when the scheduler "
            step = remedies.patch(pod, cluster, fields, "select the node with nodeSelector instead")
            return f"{text}selects a node (WaitForFirstConsumer)", [step]
    return None


def why_node(node: core.Node, cluster: ClusterView) -> pb.WhyResponse:
    """Explain the conditions of a node."""
    name = f"Node {node.metadata.name}"
    ready = meta.find_condition(node.status.conditions, "Ready")
    lease = cluster.get("leases", f"{LEASES}/{node.metadata.name}")
    last_report = [f"Its kubelet last reported {ago(lease.spec.renewTime, cluster.now)}."] if lease is not None else []
    pressures = [c for c in node.status.conditions if c.type.endswith("Pressure") and c.status == "True"]
    reasons = [because(f"{c.type}: {sentence(c.message or c.reason)}") for c in pressures]
    if ready is None or ready.status == "Unknown":
        text = f"{name} is not ready: its kubelet has stopped reporting."
        note = (
            "A node is considered unreachable after 40 seconds. Its pods are replaced on other nodes after 5 minutes."
        )
        steps = [("ctl status", "check whether the kubelet on this host is running, or why it exited")]
        return build_response(node, text, [*last_report, note, *reasons], steps)
    if ready.status == "False":
        steps = [
            ("ctl status", "check the components on this host"),
            ("ctl doctor", "check the host for problems"),
        ]
        return build_response(
            node, f"{name} is not ready: {sentence(ready.message or ready.reason)}", [*last_report, *reasons], steps
        )
    if pressures:
        resource_names = join_names([condition.type.removesuffix("Pressure").lower() for condition in pressures])
        steps = [step for item in pressures for step in remedies.relieve_pressure(item.type == "DiskPressure")]
        return build_response(
            node, f"{name} is under {resource_names} pressure, so it accepts fewer pods.", reasons, steps
        )
    checks = Checklist(reasons=[*map(because, last_report)])
    if node.spec.unschedulable:
        step = f"ctl uncordon {node.metadata.name}", "make it schedulable again"
        checks.warnings.append(Issue("unschedulable (cordoned)", [step]))
    return why_ignored(node, cluster) or checks.report(node, "is ready")


def why_namespace(namespace: core.Namespace, cluster: ClusterView, kinds: Iterable[str]) -> pb.WhyResponse:
    """Explain why a namespace is still terminating. ``kinds`` are the plurals of all namespaced kinds."""
    name = f"Namespace {namespace.metadata.name}"
    if not meta.is_deleting(namespace):
        return build_response(namespace, f"{name} is active.", is_problem=False)
    reasons = []
    steps = {}
    for plural in kinds:
        remaining = list(cluster.list(plural, namespace.metadata.name))
        if not remaining or plural.startswith("events"):
            continue
        finalizers = Counter(finalizer for obj in remaining for finalizer in obj.metadata.finalizers)
        details = [
            f"{count(number, 'object')} with the finalizer {finalizer}: the controller that set it must remove it."
            for finalizer, number in finalizers.items()
        ]
        reasons.append(
            because(f"{plural}: {join_names([obj.metadata.name for obj in remaining])}", details, about=remaining[0])
        )
        steps[f"ctl why {object_arg(remaining[0])} -n {namespace.metadata.name}"] = (
            "find out why this object still exists"
        )
    reasons += [
        because(sentence(condition.message))
        for condition in namespace.status.conditions
        if condition.type == "NamespaceDeletionContentFailure" and condition.status == "True"
    ]
    text = f"{name} is being deleted, and is waiting for {'its remaining objects' if reasons else 'its finalizers'}."
    is_recent = cluster.now - namespace.metadata.deletionTimestamp.seconds < NAMESPACE_DELETION_S
    pods = cluster.visible("pods", namespace.metadata.name) or ()
    is_normal = is_recent or any(is_stopping(pod, cluster.now) for pod in pods)
    response = build_response(namespace, text, reasons, list(steps.items())[:3], is_problem=not is_normal)
    response.is_progressing = is_normal
    return response


def why_generic(obj: Any, cluster: ClusterView) -> pb.WhyResponse:
    """Explain an object of any kind from its deletion state, conditions and events."""
    name = f"{kind_name(obj)} {obj.metadata.name}"
    users = _users_of(obj, cluster) if isinstance(obj, core.PersistentVolumeClaim) and meta.is_deleting(obj) else []
    if users and all(_is_releasing(pod, obj, cluster) for pod in users):
        return progress.report(obj, f"is being deleted, and is waiting for {object_arg(users[0])} to stop")
    if meta.is_deleting(obj):
        finalizers = join_names(list(obj.metadata.finalizers))
        notes = ["The controller that set a finalizer removes it after cleaning up."]
        if is_stopping(obj, cluster.now) and not users:
            return progress.report(obj, "is being deleted", [f"Its finalizers: {finalizers}.", *notes])
        if not obj.metadata.finalizers:
            return build_response(obj, f"{name} is being deleted.")
        show = f"ctl get {object_arg(obj)}{namespace_flag(obj)} -o yaml", "show its finalizers"
        text = f"{name} is being deleted, and is waiting for the finalizer {finalizers}."
        return build_response(obj, text, notes, [show, remedies.without_finalizers(obj)])
    return why_reported(obj, cluster)
