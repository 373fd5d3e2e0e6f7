"""Decides whether the node can run a new pod. The scheduler may have been bypassed, or may have used stale data.

The reasons and messages match Kubernetes' kubelet. Rejection lets a controller replace the pod, which could otherwise
wait forever, for example for a host port. This module is pure (it does no I/O).
"""

from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from knarr.control.api.admission.podsecurity import SAFE_SYSCTLS
from knarr.control.api.pods.resources import amount, pod_requests
from knarr.control.kubelet.decisions.eviction.ranking import is_critical
from knarr.control.kubelet.decisions.resize import PendingResize
from knarr.control.scheduler.cache import NodeInfo, record_of
from knarr.control.scheduler.filters import node_ports
from knarr.formats import wildcards
from knarr.protos.k8s import core_v1_pb2 as core

OS_LABEL = "kubernetes.io/os"


class Rejection(NamedTuple):
    """Why a pod is rejected, for its status."""

    reason: str
    message: str


def check_supported(pod: core.Pod, unsafe_sysctls: Collection[str]) -> Rejection | None:
    """Return a rejection if the pod needs another operating system or a forbidden sysctl, or else None."""
    if pod.metadata.labels.get(OS_LABEL, "linux") != "linux":
        message = f"Failed to admit pod as the `{OS_LABEL}` label doesn't match node label"
        return Rejection("PodOSSelectorNodeLabelDoesNotMatch", message)
    if pod.spec.os.name not in ("", "linux"):
        return Rejection("PodOSNotSupported", "Failed to admit pod as the OS field doesn't match node OS")
    if pod.spec.nodeSelector.get(OS_LABEL, "linux") != "linux":
        return Rejection(
            "NodeAffinity", "Predicate NodeAffinity failed: node(s) didn't match Pod's node affinity/selector"
        )
    for sysctl in pod.spec.securityContext.sysctls:
        name = sysctl.name.replace("/", ".")
        if name not in SAFE_SYSCTLS and not any(
            wildcards.matches(pattern.replace("/", "."), name) for pattern in unsafe_sysctls
        ):
            remedy = "add it to allowedUnsafeSysctls of the kubelet"
            return Rejection("SysctlForbidden", f'forbidden sysctl: "{sysctl.name}" not allowlisted: {remedy}')
    return None


def rejection(pod: core.Pod, others: Iterable[core.Pod], allocatable: Mapping[str, str]) -> Rejection | None:
    """Return a rejection if the pod does not fit beside the node's other pods, or else None.

    Critical pods are never rejected for lack of resources.
    """
    node = _node_with(others)
    if not is_critical(pod) and (shortage := _shortage(pod, node, allocatable)):
        return shortage
    if reasons := node_ports(pod, record_of(pod), node):
        return Rejection("NodePorts", f"Predicate NodePorts failed: {reasons[0]}")
    return None


def overcommits(pod: core.Pod, others: Iterable[core.Pod], allocatable: Mapping[str, str]) -> bool:
    """Whether ``pod`` is admitted only because it is critical."""
    return is_critical(pod) and _shortage(pod, _node_with(others), allocatable) is not None


def _node_with(pods: Iterable[core.Pod]) -> NodeInfo:
    node = NodeInfo("")
    for pod in pods:
        node.add(record_of(pod))
    return node


def _shortage(pod: core.Pod, node: NodeInfo, allocatable: Mapping[str, str]) -> Rejection | None:
    requested = {"pods": 1, **pod_requests(pod)}
    used = {**node.requested, "pods": len(node.pods)}
    for name, text in allocatable.items():
        if 0 < requested.get(name, 0) > (capacity := amount(name, text)) - used.get(name, 0):
            numbers = f"requested: {requested[name]}, used: {used.get(name, 0)}, capacity: {capacity}"
            return Rejection(f"OutOf{name}", f"Node didn't have enough resource: {name}, {numbers}")
    return None


def resize_refusal(pod: core.Pod, others: Iterable[core.Pod], allocatable: Mapping[str, str]) -> PendingResize | None:
    """Return the reason why a running pod cannot be resized now, or None if the new resources fit."""
    # If the pod would not fit on an empty node, it is pointless to wait for other pods to leave.
    if (refusal := rejection(pod, (), allocatable)) is not None:
        return PendingResize("Infeasible", refusal.message)
    refusal = rejection(pod, others, allocatable)
    return PendingResize("Deferred", refusal.message) if refusal is not None else None
