"""Reads the aggregated discovery documents of a server. This module is pure (it does no I/O)."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from knarr.control.api.codec import from_json
from knarr.control.api.kinds import KNOWN
from knarr.protos.k8s.apiextensions_v1_pb2 import CustomResourceDefinition
from knarr.protos.knarr import cluster_pb2 as pb


def resources_in(document: dict[str, Any]) -> Iterator[pb.Resource]:
    """The kinds in an APIGroupDiscoveryList."""
    for group in document.get("items") or ():
        name = (group.get("metadata") or {}).get("name") or ""
        for version in group.get("versions") or ():
            api_version = f"{name}/{version['version']}" if name else str(version["version"])
            for resource in version.get("resources") or ():
                yield _resource(api_version, resource)


def _resource(api_version: str, entry: dict[str, Any]) -> pb.Resource:
    kind = (entry.get("responseKind") or {}).get("kind") or ""
    group, _, version = api_version.rpartition("/")
    known = KNOWN.by_path(group, version, entry["resource"])  # unlike other lookups, it sends no request
    message = known.message.DESCRIPTOR.full_name if known else ""
    return pb.Resource(
        type=pb.TypeRef(api_version=api_version, kind=kind),
        plural=entry["resource"],
        singular=entry.get("singularResource") or "",
        short_names=entry.get("shortNames") or (),
        namespaced=entry.get("scope") == "Namespaced",
        subresources=[subresource["subresource"] for subresource in entry.get("subresources") or ()],
        categories=entry.get("categories") or (),
        message=message,
    )


def synthesize_definitions(
    resources: Sequence[pb.Resource], defined: Iterable[str]
) -> Iterator[CustomResourceDefinition]:
    """Yield a synthetic CRD for each resource that is neither built in nor listed in ``defined``.

    Such resources typically belong to aggregated API servers. The CRDs allow any field, because the schema is unknown.
    """
    # An older server also has beta versions of built-in kinds. They are the same objects.
    built_in = (resource for resource in resources if resource.message)
    known = {*defined, *(f"{item.plural}.{item.type.api_version.rpartition('/')[0]}" for item in built_in)}
    for resource in resources:
        group, _, version = resource.type.api_version.rpartition("/")
        name = f"{resource.plural}.{group}"
        if not group or name in known:
            continue
        known.add(name)
        names = {
            "plural": resource.plural,
            "singular": resource.singular or resource.type.kind.lower(),
            "kind": resource.type.kind,
            "listKind": f"{resource.type.kind}List",
            "shortNames": [*resource.short_names],
            "categories": [*resource.categories],
        }
        served = {
            "name": version,
            "served": True,
            "storage": True,
            "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}},
            **({"subresources": {"status": {}}} if "status" in resource.subresources else {}),
        }
        scope = "Namespaced" if resource.namespaced else "Cluster"
        definition = {
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "CustomResourceDefinition",
            "metadata": {"name": name},
            "spec": {"group": group, "scope": scope, "names": names, "versions": [served]},
            "status": {"acceptedNames": names, "conditions": [{"type": "Established", "status": "True"}]},
        }
        yield from_json(definition, CustomResourceDefinition)
