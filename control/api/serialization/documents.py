"""Convert manifests (YAML or JSON text) to objects and back."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from google.protobuf.message import Message

from knarr.control.api.kind import MessageLike
from knarr.control.api.serialization.decode import describe_unknown_field, from_json
from knarr.control.api.serialization.encode import to_json
from knarr.control.api.serialization.errors import DecodeError
from knarr.control.api.serialization.parsing import typed_in
from knarr.control.api.serialization.parsing import yaml_documents as yaml_documents
from knarr.control.api.serialization.scalars import JSON, describe
lazy from knarr.control.api.serialization import yaml_io

Document = dict[str, Any]
"""A Kubernetes object as a plain dict."""


@dataclass(frozen=True)
class Manifest:
    """An object from a manifest file, both decoded (``obj``) and as the user wrote it (``data``).

    ``unknown`` lists the paths of unknown fields.
    """

    obj: Any
    data: JSON
    unknown: tuple[str, ...] = ()

    @property
    def document(self) -> dict[str, Any]:
        """A copy of the user's data as JSON."""
        document: dict[str, Any] = _as_json(self.data)
        return document

    def known_fields(self) -> dict[str, Any]:
        """The document without its unknown fields."""
        document = self.document
        for path in self.unknown:
            _remove_field(document, f".{path}")
        return document


def _as_json(data: Any) -> Any:
    """Convert YAML data as Kubernetes does: keys become strings, and 1.0 becomes 1."""
    if isinstance(data, dict):
        return {str(key).lower() if isinstance(key, bool) else str(key): _as_json(item) for key, item in data.items()}
    if isinstance(data, list):
        return [_as_json(item) for item in data]
    return int(data) if isinstance(data, float) and data.is_integer() else data


def _remove_field(data: JSON, path: str) -> None:
    """Remove the member at a path such as ``.spec.containers[0].name``. Keys may contain dots."""
    if isinstance(data, dict) and path[1:] in data:
        del data[path[1:]]
    elif isinstance(data, dict | list):
        for key, item in data.items() if isinstance(data, dict) else enumerate(data):
            for step in (f".{key}", f"[{key}]"):
                if path.startswith((f"{step}.", f"{step}[")):
                    _remove_field(item, path.removeprefix(step))


def from_yaml_documents(text: str, doubtful: list[str] | None = None) -> list[Any]:
    """Parse YAML or JSON text into API objects.

    If ``doubtful`` is given, it collects warnings about unknown fields and duplicate keys, which are otherwise errors.
    """
    return [manifest.obj for manifest in parse_manifests(text, doubtful)]


def parse_manifests(
    text: str, ambiguous: list[str] | None = None, warn: Callable[[str], object] | None = None
) -> list[Manifest]:
    """Parse YAML or JSON text into manifests, expanding any ``kind: List`` into its items.

    Args:
        text: one or more documents.
        ambiguous: a list that collects warnings. If it is None, unknown fields are errors.
        warn: a callback for warnings about the YAML itself. By default, duplicate keys are added to ``ambiguous``.
    Raises:
        DecodeError: with the errors of all documents. If there are several, each path starts with ``document N:``.
    """
    if not text.endswith("\n"):
        text += "\n"  # kubectl reads whole lines, so a block at the end of a file keeps its line break
    documents = yaml_documents(text, ambiguous if warn is None else None, warn)
    documents = [item for data in documents for item in _flatten(data)]
    manifests = []
    errors = []
    warnings = []
    typed = typed_in(text)
    for number, data in enumerate(documents, 1):
        unknown: list[tuple[str, str]] | None = None if ambiguous is None else []
        try:
            obj = from_json(data, unknown=unknown, typed=partial(typed, number - 1))
            manifests.append(Manifest(obj, data, tuple(path for path, _ in unknown or ())))
            warnings += [describe_unknown_field(path, message) for path, message in unknown or ()]
        except DecodeError as err:
            prefix = [f"document {number}"] if len(documents) > 1 else []
            errors += [(": ".join(filter(None, (*prefix, path))), message) for path, message in err.errors]
    if errors:
        raise DecodeError(errors)
    if ambiguous is not None:
        ambiguous += warnings
    return manifests


def _flatten(data: JSON) -> list[JSON]:
    """Return the items of a List document, or ``[data]`` for any other document.

    A document counts as a List if its kind ends in ``List`` and it has an ``items`` field.
    """
    if not isinstance(data, dict) or not str(data.get("kind", "")).endswith("List") or "items" not in data:
        return [data]
    if not isinstance(data["items"], list | None):
        raise DecodeError([("items", f"expected a list, got {describe(data['items'])}")])
    kind = data["kind"].removesuffix("List")
    implied = {"apiVersion": data.get("apiVersion"), "kind": kind} if kind else {}
    items = [item for item in data["items"] or [] if item is not None]
    return [{**implied, **item} if isinstance(item, dict) else item for item in items]


def to_yaml(message: MessageLike | dict[str, JSON]) -> str:
    """Convert an object or JSON data to YAML text, keeping the JSON field order."""
    return yaml_io.dump(to_json(message) if isinstance(message, Message) else message)
