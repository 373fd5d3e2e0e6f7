"""CEL types and values for data that an OpenAPI schema describes.

Source: Kubernetes' page "Common Expression Language in Kubernetes", Type system integration.
"""

import base64
from collections.abc import Callable, Mapping
from functools import cache
from typing import Any

from knarr.control.api.cel.library.timestamps import timestamp
from knarr.control.api.cel.types import (
    BOOL,
    BYTES,
    DOUBLE,
    DURATION,
    DYN,
    INT,
    STRING,
    TIMESTAMP,
    Type,
    list_of,
    map_of,
)
from knarr.control.api.cel.values import Duration, KeyedList, unescape
from knarr.control.api.checks.string_formats import schema_duration
from knarr.control.api.custom.correlation import LIST_KEYS, LIST_TYPE
from knarr.control.api.serialization.pruning import EMBEDDED, INT_OR_STRING
from knarr.control.api.serialization.scalars import JSON

Schema = Mapping[str, Any]

REQUEST_BYTES_MAX = 3 * 1024 * 1024
"""The maximum request size. It is used to estimate the size of strings, lists and maps that have no declared limit."""
SCALARS = {"boolean": BOOL, "integer": INT, "number": DOUBLE}
FORMATS: dict[str, tuple[Type, Callable[[str], Any]]] = {
    "byte": (BYTES, base64.b64decode),
    "duration": (DURATION, lambda text: Duration(schema_duration(text))),
    "date": (TIMESTAMP, lambda text: timestamp(f"{text}T00:00:00Z")),
    "date-time": (TIMESTAMP, timestamp),
}
BYTES_MIN = {"boolean": 4, "integer": 1, "number": 1, "duration": 3, "date": 12, "date-time": 21}
"""The minimum length of a JSON value, by schema type or format. The default is 2."""
_TEXT = {"type": "string"}
HEAD = {"apiVersion": _TEXT, "kind": _TEXT}
NAMES = {"name": _TEXT, "generateName": _TEXT}


def as_resource(schema: Schema) -> Schema:
    """Extend a schema with the fields that every top-level object has."""
    properties = schema.get("properties", {})
    metadata = {"type": "object", "properties": NAMES | properties.get("metadata", {}).get("properties", {})}
    return {**schema, "properties": {**HEAD, **properties, "metadata": metadata}}


def type_of(schema: Schema, name: str, named: Mapping[str, Schema] | None = None) -> Type | None:
    """Return the CEL type for a schema, or None if it has no type. Each ``$ref`` is looked up in ``named``."""
    if reference := schema.get("$ref") or schema.get("allOf", [{}])[0].get("$ref"):
        name = reference.rpartition("/")[2]
        return type_of((named or {}).get(name, {}), name, named)
    type_ = schema.get("type")
    if schema.get(INT_OR_STRING) or (not type_ and "oneOf" in schema):
        return DYN.with_size(_length_max(schema))
    if type_ == "string":
        return FORMATS.get(schema.get("format", ""), (STRING,))[0].with_size(_length_max(schema))
    if type_ == "array" and isinstance(items := schema.get("items"), dict):
        item = type_of(items, f"{name}.@idx", named)
        return item and list_of(item, schema.get("maxItems", (REQUEST_BYTES_MAX - 2) // (bytes_min(items) + 1)))
    if type_ == "object" and isinstance(values := schema.get("additionalProperties"), dict):
        value = type_of(values, f"{name}.@elem", named)
        size = (REQUEST_BYTES_MAX - 2) // (bytes_min(values) + 6)
        return value and map_of(STRING.with_size(0), value, schema.get("maxProperties", size))
    if type_ != "object":
        return SCALARS[type_].with_size(0) if type_ in SCALARS else None
    properties = (as_resource(schema) if schema.get(EMBEDDED) else schema).get("properties", {})

    @cache
    def field(escaped: str) -> Type | None:
        return type_of(properties.get(unescape(escaped), {}), f"{name}.{escaped}", named)

    return Type(name, size=0, fields=field)


def _length_max(schema: Schema) -> int:
    """The maximum length in bytes. A character takes up to four bytes."""
    format_ = schema.get("format")
    if format_ in FORMATS and format_ != "byte":
        return 12 if format_ == "date" else 32
    if "maxLength" in schema:
        return int(schema["maxLength"]) * (1 if format_ == "byte" else 4)
    return max((len(str(value)) for value in schema.get("enum", ())), default=REQUEST_BYTES_MAX - 2)


def bytes_min(schema: Schema) -> int:
    """The length of the shortest JSON that matches a schema."""
    if schema.get(INT_OR_STRING):
        return 1
    properties = schema.get("properties", {})
    required = (name for name in schema.get("required", ()) if "default" not in properties.get(name, {"default": 0}))
    own = BYTES_MIN.get(schema.get("format", "") if schema.get("type") == "string" else schema.get("type", ""), 2)
    return own + sum(len(name) + bytes_min(properties[name]) + 4 for name in set(required))


def value_of(data: JSON, schema: Schema) -> Any:
    """Convert JSON to a CEL value.

    Data that does not match the schema is left as is, since it may predate the schema.
    """
    if not schema:  # such as managedFields, which are often most of an object
        return data
    if isinstance(data, dict):
        properties = schema.get("properties", {})
        others = schema.get("additionalProperties")
        others = others if isinstance(others, dict) else {}
        return {
            key: value_of(item, properties.get(key, others))
            for key, item in data.items()
            if item is not None or key not in properties
        }
    if isinstance(data, list):
        items = [value_of(item, schema.get("items", {})) for item in data]
        return KeyedList(items, tuple(schema.get(LIST_KEYS, ()))) if schema.get(LIST_TYPE) in ("map", "set") else items
    try:
        if isinstance(data, str) and schema.get("format") in FORMATS:
            return FORMATS[schema["format"]][1](data)
        if type(data) is int and schema.get("type") == "number":
            return float(data)
        return int(data) if type(data) is float and schema.get("type") == "integer" else data
    except ValueError, OverflowError:
        return data
