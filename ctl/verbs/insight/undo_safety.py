"""Finds the objects that would be lost if ``ctl undo`` deleted a namespace or a CRD.

An undo never deletes a namespace or a CRD that contains objects which other commands have created.
"""

from collections.abc import Sequence
from typing import Any

from knarr.control.api.kinds import KNOWN, by_message
from knarr.control.client import Client
from knarr.control.commands.messages import format_name

NAMESPACE_DEFAULTS = {("ServiceAccount", "default"), ("ConfigMap", "kube-root-ca.crt")}


async def list_contents(client: Client, container: Any) -> list[Any]:
    """List the objects in a Namespace, or the custom resources of a CRD. For other kinds, return an empty list."""
    container_kind = by_message(container).kind
    if container_kind not in ("Namespace", "CustomResourceDefinition"):
        return []
    await client.learn()
    name = container.metadata.name
    contents: list[Any] = []
    for kind in KNOWN.stored():
        if container_kind == "Namespace":
            if kind.namespaced and kind.native != "Event":
                contents += (await client.list(kind.message, name)).items
        elif kind.resource == name:
            contents += (await client.list(kind.message)).items
    return contents


def find_survivor(contents: Sequence[Any], deleted: Sequence[Any]) -> str:
    """Return the name of an object in ``contents`` that is neither in ``deleted`` nor dependent on them, or ""."""
    gone = {obj.metadata.uid for obj in deleted}
    # Endpoints are deleted with their Service, although they have no owner reference.
    endpoints = {("Endpoints", obj.metadata.name) for obj in contents if by_message(obj).native == "Service"}
    automatic = NAMESPACE_DEFAULTS | endpoints
    remaining = [obj for obj in contents if (by_message(obj).native, obj.metadata.name) not in automatic]
    while remaining := [obj for obj in remaining if obj.metadata.uid not in gone]:
        collected = {obj.metadata.uid for obj in remaining if _is_collected(obj, gone)}
        if not collected:
            return format_name(by_message(remaining[0]), remaining[0].metadata.name)
        gone |= collected
    return ""


def _is_collected(obj: Any, gone: set[str]) -> bool:
    owners = {owner.uid for owner in obj.metadata.ownerReferences}
    return bool(owners) and owners <= gone
