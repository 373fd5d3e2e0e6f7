"""Describe a namespace, with its quotas and limit ranges."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from knarr.control.api.describers.common import Lines, head, indent_lines, table, timestamp
from knarr.control.api.describers.limits import amounts, bounds, scopes

if TYPE_CHECKING:
    from knarr.protos.k8s import core_v1_pb2 as core


def describe_namespace(
    namespace: core.Namespace,
    quotas: Sequence[core.ResourceQuota],
    limits: Sequence[core.LimitRange],
    events: Sequence[core.Event] | None = None,
    now_s: float = 0,
) -> Lines:
    """Describe a namespace with its quotas and LimitRanges. As in kubectl, events are omitted."""
    status = [f"Status:\t{namespace.status.phase}", *_conditions(namespace.status.conditions)]
    return [*head(namespace), *status, "", *_quotas(quotas), "", *_limits(limits)]


def _conditions(conditions: Sequence[core.NamespaceCondition]) -> Lines:
    """The conditions that keep a namespace from being deleted."""
    rows = [("Type", "Status", "LastTransitionTime", "Reason", "Message")]
    rows += [(c.type, c.status, timestamp(c.lastTransitionTime), c.reason, c.message) for c in conditions]
    return ["Conditions:", *table(rows)] if conditions else []


def _quotas(quotas: Sequence[core.ResourceQuota]) -> Lines:
    if not quotas:
        return ["No resource quota."]
    lines = ["Resource Quotas"]
    for quota in quotas:
        quota_lines = [
            f"Name:\t{quota.metadata.name}",
            *scopes(quota, ""),
            "Resource\tUsed\tHard",
            "--------\t---\t---",
        ]
        lines += indent_lines(1, [*quota_lines, *amounts(quota)])
    return lines


def _limits(limits: Sequence[core.LimitRange]) -> Lines:
    if not limits:
        return ["No LimitRange resource."]
    return ["Resource Limits", *(line[1:] for line in bounds(limits))]
