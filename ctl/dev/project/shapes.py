"""Validates the fields that ``ctl dev`` reads from a Kubernetes object. This module is pure (it does no I/O).

Decoding the object is not enough, because the decoder accepts null in any field, and any content in a custom resource.
"""

from collections.abc import Iterator

from knarr.control.api.serialization.documents import Document
from knarr.ctl.dev.project.documents import template_of, value_at

_METADATA = {"name": str, "namespace": str, "labels": dict, "annotations": dict}
_CONTAINERS = [{"name": str, "image": str, "ports": [{}]}]
_POD = {"containers": _CONTAINERS, "initContainers": _CONTAINERS, "volumes": [{}]}
_SPECS: dict[str, object] = {
    "Service": {"selector": dict, "ports": [{}]},
    "StatefulSet": {"volumeClaimTemplates": [{"spec": {"storageClassName": str}}]},
    **{kind: {"rules": [{}]} for kind in ("Ingress", "HTTPRoute", "GRPCRoute")},
}
"""The expected field types for each kind. Only the kind's name is compared, so custom resources can match too."""
_WORDS: dict[type, str] = {str: "a string", dict: "a mapping", list: "a list"}


def find_malformed(document: Document) -> str:
    """Return a message about the first malformed field of an object, or an empty string if there is none."""
    problems = list(_mismatches(document.get("metadata"), _METADATA, "metadata"))
    if not any(value_at(document, "metadata", key) for key in ("name", "generateName")):
        problems.append("metadata.name is missing: give the object a name")
    if document["kind"] in _SPECS:
        problems += _mismatches(document.get("spec"), _SPECS[document["kind"]], "spec")
    if template := template_of(document):
        problems += _mismatches(template, {"metadata": _METADATA, "spec": _POD}, "template")
    subject = f"{document['kind']} {value_at(document, 'metadata', 'name') or ''}".strip()
    return f"{subject}: {problems[0]}" if problems else ""


def _mismatches(value: object, shape: object, path: str) -> Iterator[str]:
    """Yield an error message for each part of ``value`` that does not have the type that ``shape`` requires.

    ``shape`` is a type such as ``str``, a dict with a shape for each key, or a list with one shape for all items.
    """
    expected = shape if isinstance(shape, type) else type(shape)
    if not isinstance(value, expected) and (value is not None or path.endswith("]")):
        yield f"{path} must be {_WORDS[expected]}"
    elif isinstance(value, dict) and isinstance(shape, dict):
        for key, part in shape.items():
            yield from _mismatches(value.get(key), part, f"{path}.{key}")
    elif isinstance(value, list) and isinstance(shape, list):
        for index, item in enumerate(value):
            yield from _mismatches(item, shape[0], f"{path}[{index}]")
