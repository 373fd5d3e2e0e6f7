"""Finds the objects that would be lost if ``ctl undo`` deleted an object.

An undo never deletes a namespace or a CRD that contains objects which other commands have created.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from knarr.control.api.codec import to_json
from knarr.control.api.kinds import KNOWN, UnknownKind, by_message, message_type
from knarr.control.client import Client, errors
from knarr.control.commands.losses import Survey
from knarr.control.commands.messages import format_name
from knarr.control.commands.undo import Document
from knarr.protos.k8s.core_v1_pb2 import PersistentVolumeClaim

NAMESPACE_DEFAULTS = {("ServiceAccount", "default"), ("ConfigMap", "kube-root-ca.crt")}


async def take_survey(client: Client, subjects: Sequence[Document], version: str = "") -> Survey:
    """List the objects that may own ``subjects`` or depend on them, now or as they were at a resource version."""
    if not subjects:
        return Survey((), is_complete=True)
    await client.learn()
    client = client.without_warnings()  # some of the kinds are deprecated
    namespaces = {obj["metadata"].get("namespace") for obj in subjects}
    namespace = namespaces.pop() if len(namespaces) == 1 else None
    owner_kinds = {owner["kind"] for obj in subjects for owner in obj["metadata"].get("ownerReferences", ())}
    match = "Exact" if version else ""
    objects: list[Document] = []
    is_complete = True
    for kind in KNOWN.stored():
        if kind.native == "Event" or (namespace and not kind.namespaced and kind.kind not in owner_kinds):
            continue
        scope = namespace if kind.namespaced else None
        try:
            page = await client.list(kind.message, scope, resource_version=version, resource_version_match=match)
        except errors.ApiError:
            is_complete = False
            continue
        head = {"apiVersion": kind.api_version, "kind": kind.kind}
        objects += [{**head, "metadata": to_json(obj.metadata)} for obj in page.items]
    return Survey(objects, is_complete)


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


async def find_owned_claim(client: Client, owner: Any) -> str:
    """Return the name of a bound claim that ``owner`` owns, directly or indirectly, or "" if there is none.

    The claims of ephemeral volumes do not count, because they are meant to be deleted with their pods.
    """
    with suppress(errors.Forbidden):
        for claim in (await client.list(PersistentVolumeClaim, owner.metadata.namespace or None)).items:
            if claim.spec.volumeName and owner.metadata.uid in await _owners_of(client, claim):
                return format_name(by_message(claim), claim.metadata.name)
    return ""


async def _owners_of(client: Client, claim: PersistentVolumeClaim) -> set[str]:
    """Return the UIDs of a claim's owners other than pods, of their owners, and so on."""
    uids = set()
    references = [reference for reference in claim.metadata.ownerReferences if reference.kind != "Pod"]
    while references:
        reference = references.pop()
        if reference.uid not in uids:
            uids.add(reference.uid)
            with suppress(errors.Forbidden, errors.NotFound, UnknownKind):
                message = message_type(reference.apiVersion, reference.kind)
                namespace = claim.metadata.namespace if by_message(message).namespaced else ""
                references += (await client.get(message, reference.name, namespace)).metadata.ownerReferences
    return uids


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
