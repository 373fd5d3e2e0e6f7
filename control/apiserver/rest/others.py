"""The resources that other API servers serve, as the discovery documents have it. Pure.

An API service is called ``VERSION.GROUP``, and its resources are those of an APIResourceList.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from control.api.custom.definitions import priority
from protos.k8s.apiregistration_v1_pb2 import APIService

Resources = Sequence[dict[str, Any]]


def extended(document: dict[str, Any], served: Mapping[str, Resources]) -> dict[str, Any]:
    """Add what ``served`` has to an APIGroupList or an APIGroupDiscoveryList, in the same order."""
    is_list = document["kind"] == "APIGroupList"
    items: list[dict[str, Any]] = document["groups" if is_list else "items"]
    known = {item["name"] if is_list else item["metadata"].get("name"): item for item in items}
    for name, resources in served.items():
        version, _, group = name.partition(".")
        entry: dict[str, Any] = {"groupVersion": f"{group}/{version}", "version": version}
        if not is_list:
            entry = {"version": version, "resources": _entries(resources, group, version), "freshness": "Current"}
        if group not in known:
            named = {"name": group, "preferredVersion": entry} if is_list else {"metadata": {"name": group}}
            known[group] = {**named, "versions": []}
            items.append(known[group])
        versions = [each for each in known[group]["versions"] if each["version"] != version]
        known[group]["versions"] = [*versions, entry]
    return document


def api_group(group: str, served: Mapping[str, Resources]) -> dict[str, Any] | None:
    """GET /apis/GROUP for a group that only other servers serve; None for any other."""
    groups = extended({"kind": "APIGroupList", "groups": []}, served)["groups"]
    return next(({"kind": "APIGroup", "apiVersion": "v1", **each} for each in groups if each["name"] == group), None)


def collections(resources: Resources) -> list[str]:
    """The resources that a namespace contains and that can be listed and deleted."""
    return [
        each["name"]
        for each in resources
        if each.get("namespaced") and "/" not in each["name"] and {"list", "delete"} <= set(each.get("verbs") or ())
    ]


def sort_by_priority(served: Mapping[str, Resources], services: Iterable[APIService]) -> dict[str, Resources]:
    """``served`` in the order of discovery: groups by priority and name, the preferred version first."""
    specs = {service.metadata.name: service.spec for service in services if service.metadata.name in served}
    of_group: dict[str, int] = {}
    for spec in specs.values():
        of_group[spec.group] = max(of_group.get(spec.group, 0), spec.groupPriorityMinimum)

    def rank(name: str) -> tuple[Any, ...]:
        spec = specs[name]
        return -of_group[spec.group], spec.group, -spec.versionPriority, priority(spec.version)

    return {name: served[name] for name in sorted(specs, key=rank)}


def _entries(resources: Resources, group: str, version: str) -> list[dict[str, Any]]:
    """The resources of an APIResourceList as an APIGroupDiscoveryList has them: subresources below their parents."""
    entries: dict[str, dict[str, Any]] = {}
    for each in sorted(resources, key=lambda each: each["name"]):
        plural, _, subresource = each["name"].partition("/")
        kind = {"group": each.get("group") or group, "version": each.get("version") or version, "kind": each["kind"]}
        entry = {"responseKind": kind, "verbs": each.get("verbs") or []}
        if subresource:
            entries.setdefault(plural, {"resource": plural, "verbs": [], "subresources": []})
            entries[plural]["subresources"].append({"subresource": subresource, **entry})
            continue
        entries[plural] = {
            "resource": plural,
            "scope": "Namespaced" if each.get("namespaced") else "Cluster",
            "singularResource": each.get("singularName", ""),
            **{name: each[name] for name in ("shortNames", "categories") if each.get(name)},
            "subresources": [],
            **entry,
        }
    return list(entries.values())
