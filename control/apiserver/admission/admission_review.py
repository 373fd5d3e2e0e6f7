"""Matches requests to webhooks and policies, and builds the ``request`` of an AdmissionReview.

A webhook or policy receives objects in the version that its rules name, which may differ from the request's.
"""

import uuid
from collections.abc import Callable, Mapping
from typing import Any

from control.api.admission.matching import Resource, matches_selectors
from control.api.codec import from_json, to_json
from control.api.custom.normalization import normalize
from control.api.kind import Kind, load
from control.api.kinds import stored_kind
from control.api.serialization.scalars import JSON
from control.apiserver.admission.admission import NAMESPACES, Request
from control.apiserver.store.conversion import convert, has_webhook
from control.apiserver.store.feed import Feed
from control.apiserver.store.storage import key_of
from control.apiserver.store.webhook_client import WebhookClient
from knarr.offload import compute


def matched_kind(criteria: Any, concerns: Callable[[Resource], bool], request: Request, feed: Feed) -> Kind | None:
    """The version of the request's kind that a webhook or policy matches, or None if it does not match.

    ``criteria`` has its ``matchPolicy`` and selectors; ``concerns`` returns whether its rules name a resource.
    """
    request_kind = request.kind
    others = () if criteria.matchPolicy == "Exact" else feed.kinds.served()
    for kind in (
        request_kind,
        *(
            candidate
            for candidate in others
            if candidate.plural == request_kind.plural and _are_equivalent(candidate, request_kind)
        ),
    ):
        if concerns(Resource(kind.group, kind.version, kind.plural, request.subresource, kind.namespaced)):
            objects = [obj for obj in (request.obj, request.old) if obj is not None and hasattr(obj, "metadata")]
            return kind if matches_selectors(criteria, objects, _namespace_labels(request, feed)) else None
    return None


def _are_equivalent(one: Kind, other: Kind) -> bool:
    return stored_kind(one).group == stored_kind(other).group


def namespace_of(request: Request, feed: Feed) -> Any | None:
    """The Namespace that the object of a request is in."""
    return feed.cache(NAMESPACES).get(key_of(NAMESPACES, "", request.namespace)) if request.namespace else None


def _namespace_labels(request: Request, feed: Feed) -> Mapping[str, str] | None:
    is_namespace = request.kind is NAMESPACES
    namespace = (request.old if request.obj is None else request.obj) if is_namespace else namespace_of(request, feed)
    return namespace.metadata.labels if namespace is not None else {} if request.namespace else None


async def review_of(request: Request, kind: Kind, line: WebhookClient) -> dict[str, JSON]:
    """The review of a request, with the objects in the version of ``kind``. Raises InternalError."""
    request_kind = request.kind
    options = {"CREATE": "CreateOptions", "UPDATE": "UpdateOptions", "DELETE": "DeleteOptions"}.get(request.operation)
    return {
        "uid": str(uuid.uuid4()),
        "kind": {"group": kind.group, "version": kind.version, "kind": request.body_kind or kind.kind},
        "resource": {"group": kind.group, "version": kind.version, "resource": kind.plural},
        **({"subResource": request.subresource} if request.subresource else {}),
        "requestKind": {
            "group": request_kind.group,
            "version": request_kind.version,
            "kind": request.body_kind or request_kind.kind,
        },
        "requestResource": {
            "group": request_kind.group,
            "version": request_kind.version,
            "resource": request_kind.plural,
        },
        **({"requestSubResource": request.subresource} if request.subresource else {}),
        **({"name": request.name} if request.name else {}),
        **({"namespace": request.namespace} if request.namespace else {}),
        "operation": request.operation,
        "userInfo": to_json(request.user.info()),
        "object": request.body or await _in_version(request.obj, kind, line),
        "oldObject": await _in_version(request.old, kind, line),
        "dryRun": request.dry_run,
        "options": {"kind": options, "apiVersion": "meta.k8s.io/v1"} if options else None,
    }


async def _in_version(obj: Any, kind: Kind, line: WebhookClient) -> JSON:
    if obj is None:
        return None
    if has_webhook(kind):
        (obj,) = await convert(line, kind, [obj])
    data = await compute(lambda: to_json(load(kind.from_stored)(obj) if kind.stored_as else obj))
    return {**data, "apiVersion": kind.api_version}


async def replace_object(
    request: Request, data: JSON, kind: Kind, line: WebhookClient, unknown: list[Any] | None
) -> None:
    """Replace the object of the request with ``data``, which is in the version of ``kind``. Raises DecodeError.

    Unknown fields are added to ``unknown``; without that list they are an error.
    """
    request_kind = request.kind
    assert request.obj is not None
    if not kind.stored_as and not has_webhook(kind):
        if isinstance(data, dict) and data.get("apiVersion") == kind.api_version:
            data = {**data, "apiVersion": request_kind.api_version}
        kind = request_kind

    def read() -> Any:
        new = from_json(data, kind.message, unknown=unknown, kind=kind)
        normalize(kind, new)
        return load(kind.to_stored)(new) if kind.stored_as else new

    new = await compute(read)
    if has_webhook(kind):
        (new,) = await convert(line, request_kind, [new])
    request.obj.CopyFrom(new)
