"""Add the resources of extension API servers to the discovery documents.

The ``served`` arguments map APIService names (``VERSION.GROUP``) to the entries of their APIResourceLists. This module
is pure (it does no I/O).
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from knarr.control.api.custom.definitions import priority
from knarr.protos.k8s.apiregistration_v1_pb2 import APIService

Resources = Sequence[dict[str, Any]]


def extend_discovery(document: dict[str, Any], served: Mapping[str, Resources]) -> dict[str, Any]:
    """Add the group versions in ``served`` to an APIGroupList or APIGroupDiscoveryList, preserving their order."""
    is_list = document["kind"] == "APIGroupList"
    items: list[dict[str, Any]] = document["groups" if is_list else "items"]
    by_group = {item["name"] if is_list else item["metadata"].get("name"): item for item in items}
    for name, resources in served.items():
        version, _, group = name.partition(".")
        entry: dict[str, Any] = {"groupVersion": f"{group}/{version}", "version": version}
        if not is_list:
            entry = {"version": version, "resources": _entries(resources, group, version), "freshness": "Current"}
        if group not in by_group:
            header = {"name": group, "preferredVersion": entry} if is_list else {"metadata": {"name": group}}
            by_group[group] = {**header, "versions": []}
            items.append(by_group[group])
        versions = [existing for existing in by_group[group]["versions"] if existing["version"] != version]
        by_group[group]["versions"] = [*versions, entry]
    return document


def api_group(group: str, served: Mapping[str, Resources]) -> dict[str, Any] | None:
    """Return the APIGroup document for ``group``, or None if the group is not in ``served``."""
    groups = extend_discovery({"kind": "APIGroupList", "groups": []}, served)["groups"]
    return next(({"kind": "APIGroup", "apiVersion": "v1", **entry} for entry in groups if entry["name"] == group), None)


def collections(resources: Resources) -> list[str]:
    """Return the names of the namespaced resources that support list and delete."""
    return [
        resource["name"]
        for resource in resources
        if resource.get("namespaced")
        and "/" not in resource["name"]
        and {"list", "delete"} <= set(resource.get("verbs") or ())
    ]


def sort_by_priority(served: Mapping[str, Resources], services: Iterable[APIService]) -> dict[str, Resources]:
    """Sort ``served`` by group priority and name, with each group's preferred version first."""
    specs = {service.metadata.name: service.spec for service in services if service.metadata.name in served}
    group_priority: dict[str, int] = {}
    for spec in specs.values():
        group_priority[spec.group] = max(group_priority.get(spec.group, 0), spec.groupPriorityMinimum)

    def rank(name: str) -> tuple[Any, ...]:
        spec = specs[name]
        return -group_priority[spec.group], spec.group, -spec.versionPriority, priority(spec.version)

    return {name: served[name] for name in sorted(specs, key=rank)}


def _entries(resources: Resources, group: str, version: str) -> list[dict[str, Any]]:
    """Convert APIResourceList entries to the aggregated discovery format, which nests subresources."""
    entries: dict[str, dict[str, Any]] = {}
    for resource in sorted(resources, key=lambda resource: resource["name"]):
        plural, _, subresource = resource["name"].partition("/")
        kind = {
            "group": resource.get("group") or group,
            "version": resource.get("version") or version,
            "kind": resource["kind"],
        }
        entry = {"responseKind": kind, "verbs": resource.get("verbs") or []}
        if subresource:
            entries.setdefault(plural, {"resource": plural, "verbs": [], "subresources": []})
            entries[plural]["subresources"].append({"subresource": subresource, **entry})
            continue
        entries[plural] = {
            "resource": plural,
            "scope": "Namespaced" if resource.get("namespaced") else "Cluster",
            "singularResource": resource.get("singularName", ""),
            **{name: resource[name] for name in ("shortNames", "categories") if resource.get(name)},
            "subresources": [],
            **entry,
        }
    return list(entries.values())
