"""Warns about setups that work on knarr but fail on many other clusters.

In knarr, the node serves Ingresses, so no ingress rule blocks them. Elsewhere, the controller runs in a pod in
another namespace. In knarr, a volume is a world-writable directory. Elsewhere, it is often a root-owned disk that only
one node can attach. This module is pure (it does no I/O).
"""

from collections.abc import Sequence
from typing import Any

from knarr.control.api.meta import ApiObject
from knarr.control.api.storage import claims
from knarr.control.api.support import portability
from knarr.control.insight import network_policies, remedies
from knarr.control.insight.checklist import Checklist, Issue
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import Step, because, kind_name
from knarr.protos.k8s import core_v1_pb2 as core


def check_pod(checks: Checklist, pod: core.Pod) -> None:
    """Report volume permission problems that a running pod would have on other clusters."""
    if user := portability.user_without_volume_access(pod):
        for name in list(claims.used_by(pod))[:1]:
            text = f"On many other clusters, user {user} cannot write to claim {name}, because a new volume "
            checks.reasons.append(because(f"{text}belongs to root. Set securityContext.fsGroup."))


def check_workload(checks: Checklist, owner: ApiObject, pods: Sequence[core.Pod], cluster: ClusterView) -> None:
    """Warn if a workload's pods share a ReadWriteOnce claim, even if only during a rollout."""
    if not pods or kind_name(owner) == "DaemonSet" or pods[0].spec.affinity.HasField("podAffinity"):
        return
    for name in sorted(set(claims.used_by(pods[0])) & set(claims.used_by(pods[-1]))):
        claim = cluster.peek("persistentvolumeclaims", f"{owner.metadata.namespace}/{name}")
        if claim is None or list(claim.spec.accessModes) != ["ReadWriteOnce"]:
            continue
        if len(pods) == 1 and surges(owner):
            text = f"a rollout starts the new pod while the old one has the ReadWriteOnce claim {name}: on clusters "
            checks.warnings.append(Issue(f"{text}with attached disks, it can hang", [recreate(owner)]))
        elif len(pods) > 1:
            text = f"its replicas share the ReadWriteOnce claim {name}: on clusters with attached disks, "
            step = remedies.manifest(owner, cluster, "use a StatefulSet with volumeClaimTemplates, or ReadWriteMany")
            checks.warnings.append(Issue(f"{text}a replica on a second node cannot start", [step]))


def surges(owner: Any) -> bool:
    """Whether a workload starts new pods before it stops the old ones."""
    if kind_name(owner) != "Deployment" or owner.spec.strategy.type == "Recreate":
        return False
    surge = owner.spec.strategy.rollingUpdate.maxSurge
    return bool(surge.intVal or surge.strVal not in ("", "0%"))


def recreate(deployment: ApiObject) -> Step:
    """Suggest a command that sets a Deployment's strategy to Recreate."""
    return remedies.set_field(deployment, "/spec/strategy", {"type": "Recreate"}, "stop the old pod first")


def check_backend(checks: Checklist, pod: core.Pod, cluster: ClusterView) -> None:
    """Warn if a pod's network policies would block an ingress controller that runs in another namespace."""
    policies = network_policies.selecting(pod, "Ingress", cluster)
    if policies and not portability.admits_other_namespaces(policies):
        text = f"on clusters whose ingress controller runs in another namespace, {network_policies.names(policies)} "
        step = remedies.manifest(policies[0], cluster, "add a rule with a namespaceSelector for that controller")
        checks.warnings.append(Issue(f"{text}would block its requests", [step]))
