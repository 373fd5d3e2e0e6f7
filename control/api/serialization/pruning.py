"""Drop the fields of custom objects that their schema does not define, unless it preserves unknown fields.

Source: apiextensions-apiserver, schema/pruning.
"""

from typing import Any

from knarr.control.api.serialization.fields import fields_of
from knarr.control.api.serialization.scalars import JSON
from knarr.protos.k8s.meta_v1_pb2 import ObjectMeta

PRESERVE = "x-kubernetes-preserve-unknown-fields"
EMBEDDED = "x-kubernetes-embedded-resource"
INT_OR_STRING = "x-kubernetes-int-or-string"
META = ("apiVersion", "kind", "metadata")


def prune(value: JSON, schema: dict[str, Any] | None) -> list[str]:
    """Remove the fields that the schema does not define from ``value``, in place. Return the removed paths."""
    dropped: list[str] = []
    _prune(value, schema, "", dropped)
    return sorted(dropped)


def _prune(value: JSON, schema: dict[str, Any] | None, path: str, dropped: list[str], keep: bool = False) -> None:
    """Recursively remove unknown fields, and add their paths to ``dropped``.

    ``keep`` preserves unknown fields at this level, but not inside fields that have their own schema.
    """
    schema = schema or {}
    keep = keep or schema.get(PRESERVE, False)
    if isinstance(value, list) and not (keep and "items" not in schema):
        for index, item in enumerate(value):
            _prune(item, schema.get("items"), f"{path}[{index}]", dropped, keep)
    elif isinstance(value, dict):
        for key in list(value):
            child_path = f"{path}.{key}" if path else key
            if schema.get(EMBEDDED) and key in META:
                _prune_metadata(value[key], child_path, dropped)
                if key == "metadata" and value[key] is None:
                    value[key] = {}
            elif key in schema.get("properties", ()):
                _prune(value[key], schema["properties"][key], child_path, dropped)
            elif "additionalProperties" in schema:
                child = schema["additionalProperties"]
                _prune(value[key], child if isinstance(child, dict) else None, child_path, dropped)
            elif not keep:
                del value[key]
                dropped.append(child_path)


def _prune_metadata(value: JSON, path: str, dropped: list[str]) -> None:
    """Remove unknown and empty fields from an embedded object's metadata. Values other than dicts are ignored."""
    if isinstance(value, dict):
        known = fields_of(ObjectMeta.DESCRIPTOR).members
        unknown = [key for key in value if key not in known]
        for key in unknown:
            del value[key]
        dropped += [f"{path}.{key}" for key in unknown]
        for key in [key for key, item in value.items() if item in (None, "", {}, [])]:
            del value[key]  # as in the metadata of any other object
        for entries in (value.get("labels"), value.get("annotations")):
            if isinstance(entries, dict):
                entries.update({key: "" for key, item in entries.items() if item is None})
