"""The requests to a conversion webhook, and the checks of its answers. Pure.

Source: Kubernetes' page "Versions in CustomResourceDefinitions".
"""

from collections.abc import Mapping, Sequence
from typing import Any

from control.api.encode import encode
from control.api.kind import Kind

GROUP = "apiextensions.k8s.io"
REVIEWS = ("v1", "v1beta1")
"""Versions of ConversionReview that the server can send. They have the same fields."""
CHANGEABLE = ("labels", "annotations")
"""The only metadata that a conversion may change."""


def version_of(kind: Kind, obj: Any) -> str:
    """The apiVersion of an object of any version of a custom kind."""
    assert kind.custom is not None
    return next((version for version, cls in kind.custom.versions.items() if cls is type(obj)), kind.api_version)


def document(kind: Kind, obj: Any) -> dict[str, Any]:
    """The JSON object of any version of a custom kind, also of one that is not served."""
    return {"apiVersion": version_of(kind, obj), "kind": kind.kind, **encode(obj)}


def question(versions: Sequence[str], wanted: str, uid: str, objects: Sequence[Any]) -> dict[str, Any]:
    """The ConversionReview that asks for ``objects`` in the apiVersion ``wanted``.

    ``versions`` are those that the webhook understands.
    """
    version = next((each for each in versions if each in REVIEWS), REVIEWS[0])
    request = {"uid": uid, "desiredAPIVersion": wanted, "objects": list(objects)}
    return {"apiVersion": f"{GROUP}/{version}", "kind": "ConversionReview", "request": request}


def converted(review: Mapping[str, Any], answer: Mapping[str, Any]) -> list[dict[str, Any]]:
    """The objects in the answer to ``review``, in the order of the question. Raises ValueError."""
    request, response = review["request"], answer.get("response")
    for name in ("apiVersion", "kind"):
        if answer.get(name) != review[name]:
            raise ValueError(f"expected a ConversionReview of {review['apiVersion']}, got {name} {answer.get(name)!r}")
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
        _checked(index, given, answered, request["desiredAPIVersion"])
        for index, (given, answered) in enumerate(zip(request["objects"], objects, strict=True))
    ]


def _checked(index: int, given: dict[str, Any], answered: Any, wanted: str) -> dict[str, Any]:
    """A converted object with the metadata that it had. Raises ValueError."""
    about = f"the webhook returned an invalid object at index {index}"
    metadata = answered.get("metadata") if isinstance(answered, dict) else None
    if not isinstance(metadata, dict):
        raise ValueError(f"{about}: it has no metadata")
    for name, value in (("apiVersion", wanted), ("kind", given["kind"])):
        if answered.get(name) != value:
            raise ValueError(f"{about}: {name} must be {value}, got {answered.get(name)!r}")
    before = given["metadata"]
    for name in ("name", "namespace", "uid"):
        if (metadata.get(name) or "") != (before.get(name) or ""):
            raise ValueError(f"{about}: metadata.{name} must not change, got {metadata.get(name)!r}")
    return {**answered, "metadata": {**before, **{name: metadata.get(name) for name in CHANGEABLE}}}
