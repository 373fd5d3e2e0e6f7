"""Encode protobuf objects as Kubernetes JSON. fields.tsv describes the JSON form of each field."""

import base64
import json
from collections.abc import Sequence
from typing import Any

from google.protobuf.message import Message

from control.api.kinds import type_name
from control.api.serialization.fields import Field, fields_of
from control.api.serialization.scalars import ENCODE, JSON

TYPED = "volumeClaimTemplates"
"""The only list whose items include their apiVersion and kind in Go."""
SCHEMA, FOLDED = "k8s.io.api.apiextensions.v1.JSONSchemaProps", "\0folded"
"""The one message that contains itself. With the ``id`` FOLDED, its ``example`` has the whole schema as JSON."""


def to_json(message: Message) -> dict[str, JSON]:
    """The JSON object of ``message``: apiVersion and kind first when its type has them, then the fields in Go's order.

    Empty fields are omitted if Go omits them, else written as Go writes them: null, "", 0, false or {}.
    Raises ValueError for a value that has no JSON form (a year past 9999, an invalid quantity).
    """
    type_meta = type_name(message)
    head = {"apiVersion": type_meta[0], "kind": type_meta[1]} if type_meta else {}
    return {**head, **encode(message)}


def without_managed_fields(message: Message) -> dict[str, Any]:
    """The JSON object without managedFields, which are meant for programs."""
    data = to_json(message)
    data.get("metadata", {}).pop("managedFields", None)
    return data


def encode(message: Any) -> Any:
    """The JSON value of a message, without apiVersion and kind."""
    fields = fields_of(message.DESCRIPTOR)
    if fields.special == "either":
        return _either(fields.ordered, message)
    if fields.special:
        return ENCODE[fields.special](message)
    result: dict[str, JSON] = {}
    present = {field.name for field, _ in message.ListFields()}
    if "id" in present and message.id == FOLDED and message.DESCRIPTOR.full_name == SCHEMA:
        return json.loads(message.example.raw)
    for field in fields.ordered:
        if field.name not in present and not field.always:
            continue
        if field.inline:
            result.update(encode(getattr(message, field.name)) or {})
        else:
            _add(result, field, message)
    return result


def _either(fields: Sequence[Field], message: Any) -> JSON:
    """The value of the field that is set. If none is, that of the field that is not a pointer."""
    plain = next(field for field in fields if not field.pointer)
    result: dict[str, JSON] = {}
    for field in fields:
        if field.pointer and message.HasField(field.name):
            return encode(getattr(message, field.name))
    _add(result, plain, message)
    return result[plain.json]


def _add(result: dict[str, JSON], field: Field, message: Any) -> None:
    if field.repeated or field.map:
        _add_many(result, field, getattr(message, field.name))
    elif field.pointer and not message.HasField(field.name):
        if field.always:
            result[field.json] = None
    else:
        _add_one(result, field, getattr(message, field.name))


def _add_many(result: dict[str, JSON], field: Field, values: Any) -> None:
    if not values:
        if field.always:
            result[field.json] = [] if field.json == "items" else None
    elif field.map:
        result[field.json] = {key: _value(field, values[key]) for key in sorted(values)}
    elif field.json == TYPED:
        result[field.json] = [to_json(value) for value in values]
    else:
        result[field.json] = [_value(field, value) for value in values]


def _add_one(result: dict[str, JSON], field: Field, value: Any) -> None:
    encoded = _value(field, value)
    if encoded or field.always or field.pointer:
        result[field.json] = encoded


def _value(field: Field, value: Any) -> JSON:
    if field.message:
        return encode(value)
    return base64.b64encode(value).decode() if field.scalar == "bytes" else value
