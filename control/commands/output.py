"""Formats objects as JSON or YAML, byte for byte as kubectl does. This module is pure (it does no I/O)."""

import json
from typing import Any

lazy from knarr.control.commands import yaml_output


def json_text(document: object, indent: int | None = None) -> str:
    """Format JSON like kubectl, with sorted keys and with HTML-unsafe characters escaped."""
    separators = (",", ": " if indent else ":")
    text = json.dumps(document, indent=indent, separators=separators, sort_keys=True, ensure_ascii=False)
    for char in "<>&\u2028\u2029":
        text = text.replace(char, f"\\u{ord(char):04x}")
    return text


def to_yaml(document: dict[str, Any]) -> str:
    """Format a document like ``kubectl -o yaml``."""
    return yaml_output.dump(document)


def list_of(items: list[dict[str, Any]]) -> dict[str, Any]:
    """Wrap objects in a List document."""
    return {"apiVersion": "v1", "items": items, "kind": "List", "metadata": {"resourceVersion": ""}}
