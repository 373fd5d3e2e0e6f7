"""Matches requests to webhooks and policies, and builds the ``request`` of an AdmissionReview.

A webhook or policy receives objects in the version that its rules name, which may differ from the request's.
"""

import uuid
from collections.abc import Callable, Mapping
from typing import Any

from knarr.concurrency.cpu_budget import check_size
from knarr.concurrency.offload import compute
from knarr.control.api.admission.matching import Resource, matches_selectors
from knarr.control.api.codec import from_json, to_json
from knarr.control.api.custom.normalization import normalize
from knarr.control.api.defaults import set_defaults
from knarr.control.api.kind import Kind, load
from knarr.control.api.kinds import by_kind, stored_kind, type_name
from knarr.control.api.meta import ApiObject
from knarr.control.api.serialization.scalars import JSON
from knarr.control.apiserver.admission.admission import NAMESPACES
from knarr.control.apiserver.requests.request import Request, write_options
from knarr.control.apiserver.store.conversion import convert, has_webhook
from knarr.control.apiserver.store.feed import Feed
from knarr.control.apiserver.store.storage import key_of
from knarr.control.apiserver.store.webhook_client import WebhookClient
from knarr.protos.k8s.admissionregistration_v1_pb2 import MatchResources, MutatingWebhook, ValidatingWebhook
from knarr.protos.k8s.core_v1_pb2 import Namespace

BODY_SUBRESOURCES = ("scale", "binding", "eviction", "token")
"""The subresources whose request body has its own type, such as a Scale or an Eviction."""


def matched_kind(
    criteria: MutatingWebhook | ValidatingWebhook | MatchResources,
    concerns: Callable[[Resource], bool],
    request: Request,
    feed: Feed,
) -> Kind | None:
    """Return the version of the request's kind that a webhook or policy matches, or None if there is no match.

    ``criteria`` supplies the ``matchPolicy`` and the selectors. ``concerns`` tests a resource against the rules of the
    webhook or policy.
    """
    check_size(criteria)
    request_kind = _requested_kind(request)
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


def _requested_kind(request: Request) -> Kind:
    return by_kind(request.version, request.kind.kind) if request.version else request.kind


def _are_equivalent(one: Kind, other: Kind) -> bool:
    return stored_kind(one).group == stored_kind(other).group


def namespace_of(request: Request, feed: Feed) -> Namespace | None:
    """Return the request's Namespace object from the cache, or None if it is not found."""
    return feed.cache(NAMESPACES).get(key_of(NAMESPACES, "", request.namespace)) if request.namespace else None


def _namespace_labels(request: Request, feed: Feed) -> Mapping[str, str] | None:
    namespace: Namespace | None
    if request.kind is NAMESPACES:
        namespace = request.old if request.obj is None else request.obj
    else:
        namespace = namespace_of(request, feed)
    if namespace is not None:
        return namespace.metadata.labels
    return {} if request.namespace else None


async def review_of(request: Request, kind: Kind, client: WebhookClient) -> dict[str, JSON]:
    """Build the ``request`` of an AdmissionReview, with objects in the version of ``kind``. Raises InternalError."""
    request_kind = _requested_kind(request)
    namespace = request.namespace
    if request_kind is NAMESPACES and not (request.old is None and request.obj and request.obj.metadata.generateName):
        namespace = request.name  # unless the name is generated
    if request.subresource in BODY_SUBRESOURCES:
        new, old = (None if obj is None else to_json(obj) for obj in (request.obj, request.old))
    else:
        new, old = await _in_version(request.obj, kind, client), await _in_version(request.old, kind, client)
    return {
        "uid": str(uuid.uuid4()),
        "kind": _type_of(request, kind),
        "resource": {"group": kind.group, "version": kind.version, "resource": kind.plural},
        **({"subResource": request.subresource} if request.subresource else {}),
        "requestKind": _type_of(request, request_kind),
        "requestResource": {
            "group": request_kind.group,
            "version": request_kind.version,
            "resource": request_kind.plural,
        },
        **({"requestSubResource": request.subresource} if request.subresource else {}),
        **({"name": request.name} if request.name else {}),
        **({"namespace": namespace} if namespace else {}),
        "operation": request.operation,
        "userInfo": to_json(request.user.info()),
        "object": request.body or new,
        "oldObject": old,
        "dryRun": request.dry_run,
        "options": _options_of(request),
    }


def _type_of(request: Request, kind: Kind) -> dict[str, str]:
    """The group, version and kind of the object in a review."""
    api_version = kind.api_version
    name = request.body["kind"] if request.body else kind.kind
    if request.subresource in BODY_SUBRESOURCES:
        api_version, name = type_name(type(request.obj)) or (api_version, name)
    group, _, version = api_version.rpartition("/")
    return {"group": group, "version": version, "kind": name}


def _options_of(request: Request) -> JSON:
    if request.verb == "connect":
        return None
    return {
        **((request.options if request.verb == "delete" else write_options.get()) or {}),
        **({"dryRun": ["All"]} if request.dry_run else {}),
        "kind": f"{request.verb.title()}Options",
        "apiVersion": "meta.k8s.io/v1",
    }


async def _in_version(obj: ApiObject | None, kind: Kind, client: WebhookClient) -> JSON:
    if obj is None:
        return None
    if has_webhook(kind):
        (obj,) = await convert(client, kind, [obj])
    data = await compute(lambda stored: to_json(load(kind.from_stored)(stored) if kind.stored_as else stored), obj)
    return {**data, "apiVersion": kind.api_version}


async def replace_object(request: Request, data: JSON, kind: Kind, client: WebhookClient, *, is_strict: bool) -> None:
    """Replace the object of the request with ``data``, which is in the version of ``kind``. Raises DecodeError.

    Defaults are set again. Unknown fields are dropped, unless ``is_strict`` makes them an error.
    """
    request_kind = request.kind
    assert request.obj is not None
    if request.subresource in BODY_SUBRESOURCES:
        request.obj.CopyFrom(
            await compute(lambda sent: from_json(sent, type(request.obj), unknown=None if is_strict else []), data)
        )
        return
    if not kind.stored_as and not has_webhook(kind):
        if isinstance(data, dict) and data.get("apiVersion") == kind.api_version:
            data = {**data, "apiVersion": request_kind.api_version}
        kind = request_kind

    def read() -> Any:
        check_size(data)
        new = from_json(data, kind.message, unknown=None if is_strict else [], kind=kind)
        normalize(kind, new)
        set_defaults(new, kind)
        return load(kind.to_stored)(new) if kind.stored_as else new

    new = await compute(read)
    if has_webhook(kind):
        (new,) = await convert(client, request_kind, [new])
    request.obj.CopyFrom(new)
