"""Build the legacy and aggregated API discovery documents. This module is pure (it does no I/O)."""

import base64
import hashlib
from collections.abc import Iterable, Sequence
from typing import Any

from knarr.control.api.custom.definitions import priority
from knarr.control.api.kind import STORED, Kind
from knarr.control.api.kinds import Kinds, verbs_of

# Subresource: the kind of its body (group, version, kind; None: the parent's), and its verbs.
SUBRESOURCES: dict[str, tuple[tuple[str, str, str] | None, list[str]]] = {
    "status": (None, ["get", "patch", "update"]),
    "scale": (("autoscaling", "v1", "Scale"), ["get", "patch", "update"]),
    "approval": (None, ["get", "patch", "update"]),
    "finalize": (None, ["update"]),
    "ephemeralcontainers": (None, ["get", "patch", "update"]),
    "resize": (None, ["get", "patch", "update"]),
    "binding": (("", "v1", "Binding"), ["create"]),
    "eviction": (("policy", "v1", "Eviction"), ["create"]),
    "token": (("authentication.k8s.io", "v1", "TokenRequest"), ["create"]),
    "log": (None, ["get"]),
    "proxy": (None, ["create", "delete", "get", "patch", "update"]),
    "exec": (("", "v1", "PodExecOptions"), ["create", "get"]),
    "attach": (("", "v1", "PodAttachOptions"), ["create", "get"]),
    "portforward": (("", "v1", "PodPortForwardOptions"), ["create", "get"]),
}


def groups(kinds: Kinds) -> dict[str, list[str]]:
    """Return the versions of each API group except the core group, with the preferred version first."""
    by_group: dict[str, list[str]] = {}
    for kind in kinds.served():
        if kind.group and kind.version not in by_group.setdefault(kind.group, []):
            by_group[kind.group].append(kind.version)
    return {group: sorted(versions, key=priority) for group, versions in by_group.items()}


def kinds_in(kinds: Kinds, group: str, version: str) -> list[Kind]:
    """Return the kinds that are served in an API group and version."""
    return [kind for kind in kinds.served() if (kind.group, kind.version) == (group, version)]


def _options(kind: Kind, name: str) -> tuple[str, str, str]:
    """Return the (group, version, kind) for a subresource.

    The proxy subresource uses a kind such as PodProxyOptions.
    """
    return (kind.group, kind.version, f"{kind.kind}ProxyOptions" if name == "proxy" else kind.kind)


def subresources_of(kind: Kind) -> Iterable[tuple[str, tuple[str, str, str], list[str]]]:
    """Return (name, body type, verbs) for each of a kind's subresources. The body type is (group, version, kind)."""
    for name in kind.subresources:
        if name in SUBRESOURCES:
            body, verbs = SUBRESOURCES[name]
            yield name, body or _options(kind, name), verbs


# -- plain -------------------------------------------------------------------------------------------------------


def root_paths(kinds: Kinds, others: Iterable[str]) -> dict[str, Any]:
    """Build the response to GET /. ``others`` lists the paths outside /api and /apis."""
    paths = ["/api", "/api/v1", "/apis", *others]
    for group, versions in groups(kinds).items():
        paths += [f"/apis/{group}", *(f"/apis/{group}/{version}" for version in versions)]
    return {"paths": sorted(paths)}


def api_versions(address: str) -> dict[str, Any]:
    """Build the response to GET /api. ``address`` is the server's host and port."""
    addresses = [{"clientCIDR": "0.0.0.0/0", "serverAddress": address}]
    return {"kind": "APIVersions", "versions": ["v1"], "serverAddressByClientCIDRs": addresses}


def api_group_list(kinds: Kinds) -> dict[str, Any]:
    """Build the response to GET /apis."""
    return {"kind": "APIGroupList", "apiVersion": "v1", "groups": [_group(*item) for item in groups(kinds).items()]}


def api_group(kinds: Kinds, group: str) -> dict[str, Any] | None:
    """Build the response to GET /apis/GROUP, or return None if the group is not served."""
    versions = groups(kinds).get(group)
    return {"kind": "APIGroup", "apiVersion": "v1", **_group(group, versions)} if versions else None


def _group(group: str, versions: Sequence[str]) -> dict[str, Any]:
    entries = [{"groupVersion": f"{group}/{version}", "version": version} for version in versions]
    return {"name": group, "versions": entries, "preferredVersion": entries[0]}


def api_resource_list(kinds: Kinds, group: str, version: str) -> dict[str, Any] | None:
    """Build the APIResourceList of an API group and version, or return None if it has no resources."""
    served = kinds_in(kinds, group, version)
    if not served:
        return None
    group_version = f"{group}/{version}" if group else version
    resources = [entry for kind in served for entry in _resources(kind)]
    return {"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": group_version, "resources": resources}


def _storage_hash(kind: Kind) -> str:
    """Return the kind's ``storageVersionHash``, which migration tools use to detect a new storage version."""
    stored = f"{kind.group}/{kind.custom.storage}" if kind.custom else kind.stored_as or kind.api_version
    group, _, version = stored.rpartition("/")
    return base64.b64encode(hashlib.sha256(f"{group}/{version}/{kind.kind}".encode()).digest()[:8]).decode()


def _resources(kind: Kind) -> Iterable[dict[str, Any]]:
    names = {"shortNames": list(kind.short_names), "categories": list(kind.categories)}
    yield {
        "name": kind.plural,
        "singularName": kind.singular,
        "namespaced": kind.namespaced,
        "kind": kind.kind,
        "verbs": verbs_of(kind),
        **{name: values for name, values in names.items() if values},
        **({"storageVersionHash": _storage_hash(kind)} if kind.source == STORED else {}),
    }
    for name, (group, version, body), verbs in subresources_of(kind):
        group_version = {} if (group, version) == (kind.group, kind.version) else {"group": group, "version": version}
        yield {
            "name": f"{kind.plural}/{name}",
            "singularName": "",
            "namespaced": kind.namespaced,
            **group_version,
            "kind": body,
            "verbs": verbs,
        }


# -- aggregated --------------------------------------------------------------------------------------------------


def aggregated_discovery(kinds: Kinds, core: bool, version: str) -> dict[str, Any]:
    """Build the APIGroupDiscoveryList for /api if ``core`` is true, or else for /apis."""
    versions = {"": ["v1"]} if core else groups(kinds)
    return {
        "kind": "APIGroupDiscoveryList",
        "apiVersion": f"apidiscovery.k8s.io/{version}",
        "metadata": {},
        "items": [_group_discovery(kinds, *item) for item in versions.items()],
    }


def _group_discovery(kinds: Kinds, group: str, versions: Sequence[str]) -> dict[str, Any]:
    return {
        "metadata": {"name": group} if group else {},
        "versions": [_version(kinds, group, version) for version in versions],
    }


def _version(kinds: Kinds, group: str, version: str) -> dict[str, Any]:
    resources = [_resource_discovery(kind) for kind in kinds_in(kinds, group, version)]
    return {"version": version, "resources": resources, "freshness": "Current"}


def _resource_discovery(kind: Kind) -> dict[str, Any]:
    names = {"shortNames": list(kind.short_names), "categories": list(kind.categories)}
    return {
        "resource": kind.plural,
        "responseKind": _gvk(kind.group, kind.version, kind.kind),
        "scope": "Namespaced" if kind.namespaced else "Cluster",
        "singularResource": kind.singular,
        "verbs": verbs_of(kind),
        **{name: values for name, values in names.items() if values},
        "subresources": [
            {"subresource": name, "responseKind": _gvk(*body), "verbs": verbs}
            for name, body, verbs in subresources_of(kind)
        ],
    }


def _gvk(group: str, version: str, kind: str) -> dict[str, str]:
    return {"group": group, "version": version, "kind": kind}
