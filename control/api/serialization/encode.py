"""Encode protobuf objects as Kubernetes JSON. fields.tsv describes the JSON form of each field."""

import base64
import json
from collections.abc import Callable, Sequence
from typing import Any

from knarr.control.api.kind import MessageLike
from knarr.control.api.kinds import type_name
from knarr.control.api.serialization.fields import Field, fields_of
from knarr.control.api.serialization.scalars import ENCODE, JSON

TYPED = "volumeClaimTemplates"
"""The only list whose items include their apiVersion and kind in Go."""
SCHEMA, FOLDED = "k8s.io.api.apiextensions.v1.JSONSchemaProps", "\0folded"
"""The one message that contains itself. With the ``id`` FOLDED, its ``example`` has the whole schema as JSON."""


def to_json(message: MessageLike) -> dict[str, JSON]:
    """The JSON object of ``message``: apiVersion and kind first when its type has them, then the fields in Go's order.

    Empty fields are omitted if Go omits them, else written as Go writes them: null, "", 0, false or {}.
    Raises ValueError for a value that has no JSON form (a year past 9999, an invalid quantity).
    """
    type_meta = type_name(message)
    head = {"apiVersion": type_meta[0], "kind": type_meta[1]} if type_meta else {}
    return {**head, **encode(message)}


def without_managed_fields(message: MessageLike) -> dict[str, Any]:
    """The JSON object without managedFields, which are meant for programs."""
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
    """The value of the field that is set. If none is, that of the field that is not a pointer."""
    for field in fields:
        if field.pointer and message.HasField(field.name):
            return encode(getattr(message, field.name))
    plain = next(field for field in fields if not field.pointer)
    value = getattr(message, plain.name)
    if plain.repeated or plain.map:
        return _collection(plain, value) or None
    return _converter(plain)(value)


def _unset(field: Field, message: MessageLike) -> JSON:
    """What Go writes for a field that is not set and never omitted."""
    if field.repeated or field.map:
        return [] if field.json == "items" else None
    return None if field.pointer else _converter(field)(getattr(message, field.name))


def _collection(field: Field, values: Any) -> JSON:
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
