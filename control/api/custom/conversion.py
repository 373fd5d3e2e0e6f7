"""Build requests to a conversion webhook, and validate its responses.

Source: Kubernetes' page "Versions in CustomResourceDefinitions".

This module is pure (it does no I/O).
"""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from knarr.control.api.kind import Kind
from knarr.control.api.serialization.encode import encode

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject

GROUP = "apiextensions.k8s.io"
REVIEW_VERSIONS = ("v1", "v1beta1")
"""Versions of ConversionReview that the server can send. They have the same fields."""
MUTABLE_METADATA = ("labels", "annotations")
"""The only metadata that a conversion may change."""


def version_of(kind: Kind, obj: ApiObject) -> str:
    """Return the apiVersion of a custom object, which may differ from the version of ``kind``."""
    assert kind.custom is not None
    return next((version for version, cls in kind.custom.versions.items() if cls is type(obj)), kind.api_version)


def document(kind: Kind, obj: ApiObject) -> dict[str, Any]:
    """Convert a custom object to JSON, even if its API version is not served."""
    return {"apiVersion": version_of(kind, obj), "kind": kind.kind, **encode(obj)}


def build_review(versions: Sequence[str], desired: str, uid: str, objects: Sequence[Any]) -> dict[str, Any]:
    """Build the ConversionReview that requests ``objects`` in the apiVersion ``desired``.

    ``versions`` are those that the webhook understands.
    """
    version = next((candidate for candidate in versions if candidate in REVIEW_VERSIONS), REVIEW_VERSIONS[0])
    request = {"uid": uid, "desiredAPIVersion": desired, "objects": list(objects)}
    return {"apiVersion": f"{GROUP}/{version}", "kind": "ConversionReview", "request": request}


def parse_response(review: Mapping[str, Any], body: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return the objects in the response to ``review``, in request order. Raises ValueError."""
    request = review["request"]
    response = body.get("response")
    for name in ("apiVersion", "kind"):
        if body.get(name) != review[name]:
            raise ValueError(f"expected a ConversionReview of {review['apiVersion']}, got {name} {body.get(name)!r}")
    if not isinstance(response, dict):
        raise ValueError("expected a ConversionReview with a response")
    if response.get("uid") != request["uid"]:
        raise ValueError(f"expected response.uid={request['uid']!r}, got {response.get('uid')!r}")
    result = response.get("result") or {}
    if result.get("status") != "Success":
        raise ValueError(result.get("message") or f"response.result.status was {result.get('status')!r}, not 'Success'")
    objects = response.get("convertedObjects") or []
    if len(objects) != len(request["objects"]):
        raise ValueError(f"the webhook returned {len(objects)} objects, expected {len(request['objects'])}")
    return [
        _validate_object(index, original, returned, request["desiredAPIVersion"])
        for index, (original, returned) in enumerate(zip(request["objects"], objects, strict=True))
    ]


def _validate_object(index: int, original: dict[str, Any], returned: Any, desired: str) -> dict[str, Any]:
    """Validate a converted object, and restore its original metadata. Raises ValueError."""
    prefix = f"the webhook returned an invalid object at index {index}"
    metadata = returned.get("metadata") if isinstance(returned, dict) else None
    if not isinstance(metadata, dict):
        raise ValueError(f"{prefix}: it has no metadata")
    for name, value in (("apiVersion", desired), ("kind", original["kind"])):
        if returned.get(name) != value:
            raise ValueError(f"{prefix}: {name} must be {value}, got {returned.get(name)!r}")
    before = original["metadata"]
    for name in ("name", "namespace", "uid"):
        if (metadata.get(name) or "") != (before.get(name) or ""):
            raise ValueError(f"{prefix}: metadata.{name} must not change, got {metadata.get(name)!r}")
    return {**returned, "metadata": {**before, **{name: metadata.get(name) for name in MUTABLE_METADATA}}}
