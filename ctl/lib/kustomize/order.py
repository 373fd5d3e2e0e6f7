"""Sorts resources for output, so that dependencies come first. Pure."""

from collections.abc import Mapping, Sequence
from typing import Any

from ctl.lib.kustomize.resource import KustomizeError, Resource

FIRST = (
    *("Namespace", "ResourceQuota", "StorageClass", "CustomResourceDefinition", "ServiceAccount"),
    *("PodSecurityPolicy", "Role", "ClusterRole", "RoleBinding", "ClusterRoleBinding", "ConfigMap", "Secret"),
    *("Endpoints", "Service", "LimitRange", "PriorityClass", "PersistentVolume", "PersistentVolumeClaim"),
    *("Deployment", "StatefulSet", "CronJob", "PodDisruptionBudget"),
)
LAST = ("MutatingWebhookConfiguration", "ValidatingWebhookConfiguration")


def sort_resources(resources: Sequence[Resource], options: Mapping[str, Any] | None) -> list[Resource]:
    """Sort ``resources`` by ``sortOptions``: ``fifo`` keeps their order, ``legacy`` (the default) sorts by kind."""
    order = (options or {}).get("order") or ("legacy" if options is None else "fifo")
    if order not in ("fifo", "legacy"):
        raise KustomizeError("the field 'sortOptions.order' must be one of [fifo, legacy]")
    if order == "fifo":
        return list(resources)
    kinds = (options or {}).get("legacySortOptions") or {"orderFirst": FIRST, "orderLast": LAST}
    first, last = list(kinds.get("orderFirst") or ()), list(kinds.get("orderLast") or ())
    ranks = {kind: at - len(first) for at, kind in enumerate(first)} | {kind: at + 1 for at, kind in enumerate(last)}

    def key(resource: Resource) -> tuple[int, str, str]:
        group, version, kind = resource.type
        return ranks.get(kind, 0), f"{group or '~G'}_{version}_{kind}", f"{resource.namespace or '~X'}|{resource.name}"

    return sorted(resources, key=key)
