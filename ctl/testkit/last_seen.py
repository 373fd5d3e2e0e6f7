"""Describes the last observed state of objects when a wait times out. This module is pure (it does no I/O)."""

import json
from typing import Any

OBJECTS_MAX = 5
CHARACTERS_MAX = 2000
"""The length at which a top-level field, such as the spec, is cut off."""
COPY_SUFFIX = "-configuration"
"""The suffix of the annotations in which kubectl and kopf keep a copy of the whole object."""


def describe_last_seen(result: dict[str, Any] | list[dict[str, Any]] | None) -> str:
    """Describe an object or a list of objects. None means that the object does not exist."""
    if not result:
        return "it does not exist" if result is None else "the list is empty"
    objects = result if isinstance(result, list) else [result]
    lines = ["last seen:"]
    for obj in objects[:OBJECTS_MAX]:
        lines.append(f"{obj['kind']} {obj['metadata']['name']}")
        for name, value in _relevant_fields(obj).items():
            text = json.dumps(value, ensure_ascii=False)
            lines.append(f"  {name}: {text[:CHARACTERS_MAX]}{'...' if len(text) > CHARACTERS_MAX else ''}")
    if len(objects) > OBJECTS_MAX:
        lines.append(f"and {len(objects) - OBJECTS_MAX} more")
    return "\n".join(lines)


def _relevant_fields(obj: dict[str, Any]) -> dict[str, Any]:
    metadata = {key: value for key, value in obj["metadata"].items() if key not in ("managedFields", "annotations")}
    annotations = obj["metadata"].get("annotations", {})
    if shown := {key: value for key, value in annotations.items() if not key.endswith(COPY_SUFFIX)}:
        metadata["annotations"] = shown
    fields = {key: value for key, value in obj.items() if key not in ("apiVersion", "kind")}
    fields["metadata"] = metadata
    if obj["kind"] == "Secret" and "data" in obj:  # the message may end up in a public CI log
        fields["data"] = dict.fromkeys(obj["data"], "(hidden)")
    return fields
