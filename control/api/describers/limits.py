"""Describe ResourceQuotas, LimitRanges, PriorityClasses and PodDisruptionBudgets."""

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from knarr.control.api.describers.common import Lines, events, table
from knarr.control.api.printers.common import int_or_string, selector

if TYPE_CHECKING:
    from knarr.protos.k8s import core_v1_pb2 as core
    from knarr.protos.k8s.policy_v1_pb2 import PodDisruptionBudget
    from knarr.protos.k8s.scheduling_v1_pb2 import PriorityClass

SCOPES = {
    "Terminating": "Matches all pods that have an active deadline. These pods have a limited lifespan on a node before "
    "being actively terminated by the system.",
    "NotTerminating": "Matches all pods that do not have an active deadline. These pods usually include long running "
    "pods whose container command is not expected to terminate.",
    "BestEffort": "Matches all pods that do not have resource requirements set. These pods have a best effort quality "
    "of service.",
    "NotBestEffort": "Matches all pods that have at least one resource requirement set. These pods have a burstable or "
    "guaranteed quality of service.",
}
"""kubectl's explanations of the scopes."""
LIMITS = ("min", "max", "defaultRequest", "default", "maxLimitRequestRatio")


def describe_quota(quota: core.ResourceQuota, recent_events: Sequence[core.Event] | None, now_s: float) -> Lines:
    """Describe a ResourceQuota. As in kubectl, labels and events are omitted."""
    head = [f"Name:\t{quota.metadata.name}", f"Namespace:\t{quota.metadata.namespace}"]
    return [*head, *scopes(quota, " "), "Resource\tUsed\tHard", "--------\t----\t----", *amounts(quota)]


def scopes(quota: core.ResourceQuota, gap: str) -> Lines:
    """Format a quota's scopes with their explanations, which are indented by ``gap``."""
    if not quota.spec.scopes:
        return []
    names = sorted(quota.spec.scopes)
    return [f"Scopes:\t{', '.join(names)}", *(f"{gap}* {SCOPES[name]}" for name in names if name in SCOPES)]


def amounts(quota: core.ResourceQuota) -> Lines:
    """Format a quota's used amount and hard limit, with one line per resource."""
    hard = quota.status.hard
    used = quota.status.used
    return [f"{name}\t{used[name].string if name in used else '0'}\t{hard[name].string}" for name in sorted(hard)]


def describe_limit_range(limits: core.LimitRange, recent_events: Sequence[core.Event] | None, now_s: float) -> Lines:
    """Describe a LimitRange. Labels and events are omitted."""
    head = [f"Name:\t{limits.metadata.name}", f"Namespace:\t{limits.metadata.namespace}"]
    return [*head, *(line[2:] for line in bounds([limits]))]


def bounds(ranges: Iterable[core.LimitRange]) -> Lines:
    """Format the minimums, maximums and defaults of LimitRanges as an indented table."""
    rows: list[tuple[str, ...]] = [
        ("Type", "Resource", "Min", "Max", "Default Request", "Default Limit", "Max Limit/Request Ratio")
    ]
    for item in (item for limit_range in ranges for item in limit_range.spec.limits):
        for name in sorted({name for field in LIMITS for name in getattr(item, field)}):
            values = (getattr(item, field) for field in LIMITS)
            rows.append((item.type, name, *(value[name].string if name in value else "-" for value in values)))
    return table(rows)


def describe_priority_class(class_: PriorityClass, recent_events: Sequence[core.Event] | None, now_s: float) -> Lines:
    """Describe a PriorityClass."""
    annotations = ",".join(f"{key}={text}" for key, text in sorted(class_.metadata.annotations.items()))
    return [
        f"Name:\t{class_.metadata.name}",
        f"Value:\t{class_.value}",
        f"GlobalDefault:\t{str(class_.globalDefault).lower()}",
        f"PreemptionPolicy:\t{class_.preemptionPolicy}",
        f"Description:\t{class_.description}",
        f"Annotations:\t{annotations}",
        *events(recent_events, now_s),
    ]


def describe_budget(budget: PodDisruptionBudget, recent_events: Sequence[core.Event] | None, now_s: float) -> Lines:
    """Describe a PodDisruptionBudget and its current status."""
    spec = budget.spec
    status = budget.status
    meta = budget.metadata
    title = "Min available"
    bound = spec.minAvailable
    if spec.HasField("maxUnavailable"):
        title = "Max unavailable"
        bound = spec.maxUnavailable
    return [
        f"Name:\t{meta.name}",
        f"Namespace:\t{meta.namespace}",
        f"{title}:\t{int_or_string(bound)}",
        f"Selector:\t{selector(spec.selector)}",
        "Status:",
        f"    Allowed disruptions:\t{status.disruptionsAllowed}",
        f"    Current:\t{status.currentHealthy}",
        f"    Desired:\t{status.desiredHealthy}",
        f"    Total:\t{status.expectedPods}",
        *events(recent_events, now_s),
    ]
