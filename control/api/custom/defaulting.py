"""Apply the defaults in the schema of a custom kind. A null counts as absent unless the schema allows null.

Source: apiextensions-apiserver, schema/defaulting.
"""

import json
from collections.abc import Callable, Iterator
from typing import Any

from knarr.concurrency.cpu_budget import BYTES_IN_LOOP, check_budget, leave_loop
from knarr.control.api.errors import TooLarge
from knarr.control.api.serialization.scalars import JSON

ADDED_BYTES_MAX = 3 << 20
"""The most bytes that defaults may add to one object. Each item of a long list could get a large default."""


def set_defaults(value: JSON, schema: dict[str, Any] | None) -> None:
    """Fill in the defaults of ``schema``, in place. Raises TooLarge."""
    added = 0

    def copy(default: JSON) -> JSON:
        nonlocal added
        text = json.dumps(default)
        added += len(text)
        if added > ADDED_BYTES_MAX:
            raise TooLarge(f"the defaults of the schema add more than {ADDED_BYTES_MAX} bytes to the object")
        if added > BYTES_IN_LOOP:
            leave_loop()
        return json.loads(text)

    if schema is not None:
        _fill(value, schema, copy)


def _fill(value: JSON, schema: dict[str, Any], copy: Callable[[JSON], JSON]) -> None:
    check_budget()
    if isinstance(value, dict):
        for key, child in list(_known_members(value, schema)):
            if value[key] is None and not child.get("nullable"):
                del value[key]
                if child.get("default") is not None:
                    value[key] = copy(child["default"])
        for key, child in schema.get("properties", {}).items():
            if child.get("default") is not None and key not in value:
                value[key] = copy(child["default"])
        for key, child in _known_members(value, schema):
            _fill(value[key], child, copy)
    elif isinstance(value, list) and (items := schema.get("items")) is not None:
        for index, item in enumerate(value):
            if item is None and not items.get("nullable"):
                value[index] = copy(items.get("default"))
            _fill(value[index], items, copy)


def _known_members(value: dict[str, JSON], schema: dict[str, Any]) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield (name, subschema) for each field of ``value`` that the schema describes."""
    others = schema.get("additionalProperties")
    for key in value:
        child = schema.get("properties", {}).get(key, others)
        if isinstance(child, dict):
            yield key, child
