"""Encode protobuf objects as Kubernetes JSON. fields.tsv describes the JSON form of each field."""

import base64
import json
from collections.abc import Callable, Sequence
from typing import Any

from knarr.concurrency.cpu_budget import check_budget
from knarr.control.api.kind import MessageLike
from knarr.control.api.kinds import type_name
from knarr.control.api.serialization.fields import Field, fields_of
from knarr.control.api.serialization.scalars import ENCODE, JSON

TYPED = "volumeClaimTemplates"
"""The only list field whose items Kubernetes serializes with their apiVersion and kind."""
SCHEMA, FOLDED = "k8s.io.api.apiextensions.v1.JSONSchemaProps", "\0folded"
"""The name of the recursive CRD schema message, and the ``id`` that marks a schema stored as JSON text.

A marked schema keeps its JSON in the ``example`` field.
"""


def to_json(message: MessageLike) -> dict[str, JSON]:
    """Convert a protobuf object to JSON data, with apiVersion and kind first if its type has them.

    Field order and the handling of empty fields match the Kubernetes API server. Raises ValueError for a value that has
    no JSON form, such as an invalid quantity.
    """
    type_meta = type_name(message)
    head = {"apiVersion": type_meta[0], "kind": type_meta[1]} if type_meta else {}
    return {**head, **encode(message)}


def without_managed_fields(message: MessageLike) -> dict[str, Any]:
    """Convert an object to JSON data, leaving out ``metadata.managedFields``."""
    data = to_json(message)
    data.get("metadata", {}).pop("managedFields", None)
    return data


def encode(message: Any) -> Any:
    """The JSON value of a message, without apiVersion and kind."""
    fields = fields_of(message.DESCRIPTOR)
    if fields.special:
        return _either(fields.ordered, message) if fields.special == "either" else ENCODE[fields.special](message)
    present = {field.name: value for field, value in message.ListFields()}
    if "id" in present and message.id == FOLDED and message.DESCRIPTOR.full_name == SCHEMA:
        return json.loads(message.example.raw)
    result: dict[str, JSON] = {}
    for field in fields.ordered:
        if field.name in present:
            value = present[field.name]
            if field.repeated or field.map:
                value = _collection(field, value)
            elif field.message:
                value = encode(value)
            elif field.scalar == "bytes":
                value = _base64(value)
        elif field.always:
            value = _unset(field, message)
        else:
            continue
        if field.inline:
            result.update(value or {})
        elif value or field.always or field.pointer:
            result[field.json] = value
    return result


def _either(fields: Sequence[Field], message: MessageLike) -> JSON:
    """Encode a union message, such as JSONSchemaPropsOrBool, as the value of whichever alternative is set."""
    for field in fields:
        if field.pointer and message.HasField(field.name):
            return encode(getattr(message, field.name))
    plain = next(field for field in fields if not field.pointer)
    value = getattr(message, plain.name)
    if plain.repeated or plain.map:
        return _collection(plain, value) or None
    return _converter(plain)(value)


def _unset(field: Field, message: MessageLike) -> JSON:
    """Return the JSON value for an unset field that Kubernetes always includes in its output."""
    if field.repeated or field.map:
        return [] if field.json == "items" else None
    return None if field.pointer else _converter(field)(getattr(message, field.name))


def _collection(field: Field, values: Any) -> JSON:
    check_budget(len(values))
    convert = to_json if field.json == TYPED and field.repeated else _converter(field)
    if field.map:
        return {key: convert(values[key]) for key in sorted(values)}
    return [convert(value) for value in values]


def _converter(field: Field) -> Callable[[Any], JSON]:
    """The function that encodes a single value of the field."""
    if field.message:
        return encode
    return _base64 if field.scalar == "bytes" else _identity


def _base64(value: bytes) -> str:
    return base64.b64encode(value).decode()


def _identity(value: JSON) -> JSON:
    return value
