"""Whether the node can run a new pod: it may have been bound without the scheduler, or by one with old data. Pure.

Reasons and messages are the Kubernetes kubelet's. Controllers replace a rejected pod; one that waits for a taken port
would wait for ever.
"""

from collections.abc import Collection, Iterable, Mapping
from fnmatch import fnmatchcase
from typing import NamedTuple

from control.api.podsecurity import SAFE_SYSCTLS
from control.api.resources import amount, pod_requests
from control.kubelet.decisions.resize import Refusal
from control.kubelet.housekeeping.ranking import is_critical
from control.scheduler.cache import NodeInfo, record_of
from control.scheduler.filters import ports
from protos.k8s import core_v1_pb2 as core

OS_LABEL = "kubernetes.io/os"


class Rejection(NamedTuple):
    """Why a pod is rejected, for its status."""

    reason: str
    message: str


def unsupported(pod: core.Pod, unsafe_sysctls: Collection[str]) -> Rejection | None:
    """Why the node rejects ``pod`` however much room it has, or None. ``unsafe_sysctls``: the patterns it allows."""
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
        if name not in SAFE_SYSCTLS and not any(fnmatchcase(name, each.replace("/", ".")) for each in unsafe_sysctls):
            remedy = "add it to allowedUnsafeSysctls of the kubelet"
            return Rejection("SysctlForbidden", f'forbidden sysctl: "{sysctl.name}" not allowlisted: {remedy}')
    return None


def rejection(pod: core.Pod, others: Iterable[core.Pod], allocatable: Mapping[str, str]) -> Rejection | None:
    """Why the node rejects ``pod``, or None. ``others``: the pods that it has to run. ``allocatable``: what it offers.

    Critical pods are never rejected for lack of resources.
    """
    node = NodeInfo(pod.spec.nodeName)
    for other in others:
        node.add(record_of(other))
    if not is_critical(pod):
        wanted = {"pods": 1, **pod_requests(pod)}
        used = {**node.requested, "pods": len(node.pods)}
        for name, text in allocatable.items():
            if 0 < wanted.get(name, 0) > (capacity := amount(name, text)) - used.get(name, 0):
                numbers = f"requested: {wanted[name]}, used: {used.get(name, 0)}, capacity: {capacity}"
                return Rejection(f"OutOf{name}", f"Node didn't have enough resource: {name}, {numbers}")
    if reasons := ports(pod, record_of(pod), node):
        return Rejection("NodePorts", f"Predicate NodePorts failed: {reasons[0]}")
    return None


def resize_refusal(pod: core.Pod, others: Iterable[core.Pod], allocatable: Mapping[str, str]) -> Refusal | None:
    """Why the node cannot give a running pod the resources in its spec now, or None."""
    if (refusal := rejection(pod, (), allocatable)) is not None:
        return Refusal("Infeasible", refusal.message)
    refusal = rejection(pod, others, allocatable)
    return Refusal("Deferred", refusal.message) if refusal is not None else None
