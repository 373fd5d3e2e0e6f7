"""Describe a node: conditions, capacity, and the resources that its pods request."""

from collections.abc import Mapping, Sequence
from fractions import Fraction
from typing import TYPE_CHECKING

from knarr.control.api.describers.common import Lines, events, head, quantities, table, timestamp
from knarr.control.api.formats import quantity
from knarr.control.api.pods.resources import pod_limits, pod_requests
from knarr.control.api.printers.common import NONE, UNSET, age, join_or_none
from knarr.control.api.printers.core import node_roles

if TYPE_CHECKING:
    from knarr.protos.k8s import core_v1_pb2 as core
    from knarr.protos.k8s.coordination_v1_pb2 import Lease
    from knarr.protos.k8s.resource_pb2 import Quantity

SYSTEM_INFO = (
    ("Machine ID", "machineID"),
    ("System UUID", "systemUUID"),
    ("Boot ID", "bootID"),
    ("Kernel Version", "kernelVersion"),
    ("OS Image", "osImage"),
    ("Operating System", "operatingSystem"),
    ("Architecture", "architecture"),
    ("Container Runtime Version", "containerRuntimeVersion"),
    ("Kubelet Version", "kubeletVersion"),
)


def describe_node(
    node: core.Node,
    lease: Lease | None,
    pods: Sequence[core.Pod],
    recent_events: Sequence[core.Event] | None,
    now_s: float,
) -> Lines:
    """The complete description of a node. ``pods`` are its non-terminated pods."""
    taints = [f"{t.key}={t.value}:{t.effect}" if t.value else f"{t.key}:{t.effect}" for t in node.spec.taints] or [NONE]
    lines = head(node)
    return [
        lines[0],
        f"Roles:\t{node_roles(node)}",
        *lines[1:],
        f"CreationTimestamp:\t{timestamp(node.metadata.creationTimestamp)}",
        f"Taints:\t{taints[0]}",
        *(f"\t{taint}" for taint in taints[1:]),
        f"Unschedulable:\t{str(node.spec.unschedulable).lower()}",
        *_lease(lease),
        *_conditions(node),
        "Addresses:",
        *(f"  {address.type}:\t{address.address}" for address in node.status.addresses),
        *quantities("Capacity", node.status.capacity),
        *quantities("Allocatable", node.status.allocatable),
        "System Info:",
        *(f"  {title}:\t{getattr(node.status.nodeInfo, field)}" for title, field in SYSTEM_INFO),
        *(
            [f"PodCIDR:\t{node.spec.podCIDR}", f"PodCIDRs:\t{join_or_none(node.spec.podCIDRs)}"]
            if node.spec.podCIDR
            else []
        ),
        *_pods(pods, node.status.allocatable, now_s),
        *_describe_allocated_resources(pods, node.status.allocatable),
        *events(recent_events, now_s),
    ]


def _lease(lease: Lease | None) -> Lines:
    if lease is None:
        return ["Lease:", "  HolderIdentity:\t<unset>"]
    spec = lease.spec
    return [
        "Lease:",
        f"  HolderIdentity:\t{spec.holderIdentity or UNSET}",
        f"  AcquireTime:\t{timestamp(spec.acquireTime)}",
        f"  RenewTime:\t{timestamp(spec.renewTime)}",
    ]


def _conditions(node: core.Node) -> Lines:
    """Format the node's conditions as a table."""
    rows = [("Type", "Status", "LastHeartbeatTime", "LastTransitionTime", "Reason", "Message")]
    # The trailing spaces match kubectl's output.
    rows += [
        (
            f"{c.type} ",
            f"{c.status} ",
            f"{timestamp(c.lastHeartbeatTime)} ",
            f"{timestamp(c.lastTransitionTime)} ",
            f"{c.reason} ",
            c.message,
        )
        for c in node.status.conditions
    ]
    return ["Conditions:", *table(rows)]


COLUMNS = (("cpu", "requests"), ("cpu", "limits"), ("memory", "requests"), ("memory", "limits"))


def _pods(pods: Sequence[core.Pod], allocatable: Mapping[str, Quantity], now_s: float) -> Lines:
    rows: list[tuple[str, ...]] = [
        ("Namespace", "Name", "", "CPU Requests", "CPU Limits", "Memory Requests", "Memory Limits", "Age")
    ]
    rows += [
        (
            pod.metadata.namespace,
            pod.metadata.name,
            "",
            *(_share(pod_total(pod, resource, field), resource, allocatable) for resource, field in COLUMNS),
            age(pod.metadata.creationTimestamp, now_s),
        )
        for pod in pods
    ]
    return [f"Non-terminated Pods:\t({len(pods)} in total)", *table(rows)]


def pod_total(pod: core.Pod, resource: str, field: str) -> Fraction:
    """Return a pod's total request or limit for a resource. ``field`` is "requests" or "limits"."""
    amounts = pod_requests(pod) if field == "requests" else pod_limits(pod)
    return Fraction(amounts.get(resource, 0), 1000 if resource == "cpu" else 1)


def _share(value: Fraction, resource: str, allocatable: Mapping[str, Quantity]) -> str:
    """Format an amount with its percentage of the node's allocatable resources, such as ``250m (12%)``."""
    total = quantity.resource_value(allocatable, resource)
    percent = int(value * 100 / total) if total else 0
    return f"{_amount(value, resource)} ({percent}%)"


def _amount(value: Fraction, resource: str) -> str:
    return quantity.format_milli(int(value * 1000)) if resource == "cpu" else quantity.format_value(value, "binary")


def _describe_allocated_resources(pods: Sequence[core.Pod], allocatable: Mapping[str, Quantity]) -> Lines:
    rows = [("Resource", "Requests", "Limits")]
    pages = sorted(name for name in allocatable if name.startswith("hugepages-"))
    for resource in ("cpu", "memory", "ephemeral-storage", *pages):
        totals = [
            sum((pod_total(pod, resource, field) for pod in pods), Fraction(0)) for field in ("requests", "limits")
        ]
        rows.append((resource, *(_share(total, resource, allocatable) for total in totals)))  # type: ignore[arg-type]
    note = "  (Total limits may be over 100 percent, i.e., overcommitted.)"
    return ["Allocated resources:", note, *table(rows)]
