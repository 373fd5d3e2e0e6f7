"""Reproduce Kubernetes' error messages for JSON values of the wrong type, because some clients match the text.

Kubernetes reports only the first mismatch, and uses Go type names. These equal the protobuf message names.
"""

import json
import re
from typing import Any, NamedTuple

from google.protobuf.descriptor import Descriptor

from knarr.control.api.errors import BadRequest
from knarr.control.api.formats import quantity
from knarr.control.api.kind import MessageLike
from knarr.control.api.meta import ApiObject, copy_of
from knarr.control.api.serialization.encode import encode
from knarr.control.api.serialization.fields import Field, fields_of
from knarr.control.api.serialization.scalars import JSON

STEP = re.compile(r"\[((?:[^\]]|\](?![.\[]|$))*)\]|([^.\[]+)")
"""Matches one field name or bracketed index in a path such as ``spec.ports[0].name``."""
HUGE_NUMBER = re.compile(rb" [\[-]*\d{309}")
"""Matches an integer that may exceed the largest float. Go's clients cannot parse a response that contains one."""
TYPES = {"double": "float64", "bytes": "[]uint8"}
TIME = "2006-01-02T15:04:05Z07:00"
MICRO_TIME = "2006-01-02T15:04:05.000000Z07:00"
SYNTAX = {
    "Expecting value": "looking for beginning of value",
    "Expecting property name enclosed in double quotes": "looking for beginning of object key string",
    "Expecting ':' delimiter": "after object key",
    "Expecting ',' delimiter": "after object key:value pair",
    "Extra data": "after top-level value",
}
"""Python's messages for text that is not JSON, and Go's counterparts."""
UNFINISHED = "unexpected end of JSON input"
GO_KINDS: dict[type, str] = {str: "string", bool: "bool", int: "int64", float: "float64", list: "slice"}
DECODED_AS = {"intorstring": "int32", "time": "string", "microtime": "string", "duration": "string"}


class Location(NamedTuple):
    """Describes a field in the terms that Go's JSON errors use.

    Attributes:
        struct: the name of the struct that contains the field.
        members: the path to the field, without list indexes or map keys.
        type: the field's Go type.
        special: the field's custom JSON encoding, if any, such as "quantity".
        container: "map", "slice" or "struct", or an empty string for other types.
    """

    struct: str
    members: tuple[str, ...]
    type: str
    special: str = ""
    container: str = ""


def syntax_error_message(data: bytes) -> str:
    """Return Go's message for invalid JSON, such as ``invalid character 'x' looking for beginning of value``."""
    text = data.decode("utf-8", "replace")
    try:
        json.loads(text)
    except json.JSONDecodeError as err:
        char = text[err.pos :].lstrip()[:1]
        return f"invalid character '{char}' {SYNTAX[err.msg]}" if char and err.msg in SYNTAX else UNFINISHED
    except RecursionError:
        return "exceeded max depth"
    except ValueError:
        return "a number has too many digits"
    return "invalid value"


def check_json(data: JSON) -> None:
    """Raise BadRequest for data that JSON cannot express. One such object would break every list of its kind."""
    try:
        text = json.dumps(data, allow_nan=False, ensure_ascii=False).encode()
        if HUGE_NUMBER.search(text):  # the match may be inside a string
            json.loads(text, parse_int=lambda digits: float(int(digits)))
    except (ValueError, TypeError, OverflowError) as err:
        raise BadRequest(f"the object has a value that JSON cannot express: {err}") from err


def check_message(message: MessageLike) -> None:
    """Raise BadRequest if a protobuf message cannot be encoded as JSON, for example because of a malformed quantity."""
    try:
        check_json(encode(message))
    except (ValueError, TypeError, OverflowError) as err:
        raise BadRequest(f"the object has a value that JSON cannot express: {err}") from err


def check_written(obj: ApiObject, subresource: str) -> None:
    """Raise BadRequest if the client-supplied parts of an object cannot be encoded as JSON."""
    rest = copy_of(obj)
    del rest.metadata.managedFields[:]
    if subresource == "status" and "spec" in rest.DESCRIPTOR.fields_by_name:
        rest.ClearField("spec")
    check_message(rest)


def type_error_message(data: JSON, message: type[Any], path: str) -> str:
    """Return Go's message for a type error at ``path``, such as ``json: cannot unmarshal string into ...``."""
    return _value_message(*_locate(data, message, path))


def conversion_error_message(data: JSON, message: type[Any], path: str) -> str:
    """Return Kubernetes' message for a type error after a strategic patch, such as ``cannot restore map from string``.

    Return an empty string unless the field at ``path`` is a map, list or struct.
    """
    location, value = _locate(data, message, path)
    if not location.container:
        return ""
    colon = ":" if location.container == "struct" else ""
    return f"cannot restore {location.container} from{colon} {GO_KINDS.get(type(value), 'map')}"


def _locate(data: JSON, message: type[Any], path: str) -> tuple[Location, JSON]:
    """Return a description of the field at ``path``, and the field's value in ``data``."""
    inner: Any = message.DESCRIPTOR
    field: Field | None = None
    item_type = ""
    location = Location(inner.name, (), _go_type(inner))
    value = data
    for item, member in STEP.findall(path):
        if member:
            if fields_of(inner).special == "either":  # only the variant that is a schema has members
                inner = inner.fields_by_name["schema"].message_type
            message_fields = fields_of(inner)
            if member not in message_fields.members:
                break
            chain, field = message_fields.members[member]
            struct = inner.name
            embedded = []
            for name in chain:
                inner = inner.fields_by_name[name].message_type
                embedded.append(inner.name)
            value = value.get(member) if isinstance(value, dict) else None
            location = Location(struct, (*location.members, *embedded, member), _type_of(inner, field, whole=True))
            item_type = _type_of(inner, field, whole=False)
            inner = _message_of(inner, field) or inner
        else:
            value = _item(value, item)
            location = location._replace(type=item_type)
    special = fields_of(inner).special if location.type == item_type else ""
    container = ""
    if field is not None and location.type != item_type:
        container = "map" if field.map else "slice"
    elif field is not None and field.message and not special:
        container = "struct"
    return location._replace(special=special, container=container), value


def _item(value: JSON, key: str) -> JSON:
    if isinstance(value, list):
        return value[int(key)] if key.isdecimal() and int(key) < len(value) else None
    return value.get(key) if isinstance(value, dict) else None


def _message_of(owner: Descriptor, field: Field) -> Any:
    """Return a field's protobuf message type. For a map field, return the type of the values."""
    descriptor = owner.fields_by_name.get(field.name)
    inner = descriptor.message_type if descriptor is not None else None
    return inner.fields_by_name["value"].message_type if inner is not None and field.map else inner


def _type_of(owner: Descriptor, field: Field, whole: bool) -> str:
    inner = _message_of(owner, field)
    name = _go_type(inner) if inner is not None else TYPES.get(field.scalar, field.scalar)
    if field.go_type and field.map:
        return field.go_type if whole else name
    name = field.go_type or name
    if whole and (field.repeated or field.map):
        return f"[]{name}" if field.repeated else f"map[string]{name}"
    return name


def _go_type(descriptor: Descriptor) -> str:
    """Return the Go type name of a message, such as ``v1.PodSpec``."""
    return f"{descriptor.full_name.split('.')[-2]}.{descriptor.name}"


def _value_message(location: Location, value: JSON) -> str:
    if location.special == "quantity":
        return quantity.kubernetes_error(str(value))
    if location.special in ("time", "microtime") and isinstance(value, str):
        return _time_message(value, MICRO_TIME if location.special == "microtime" else TIME)
    if location.type == "[]uint8" and isinstance(value, str):
        illegal = re.search("[^A-Za-z0-9+/=\r\n]", value)
        return f"illegal base64 data at input byte {illegal.start() if illegal else len(value) // 4 * 4}"
    go_type = DECODED_AS.get(location.special, location.type)
    into = f"struct field {location.struct}.{'.'.join(location.members)}" if location.members else "value"
    return f"json: cannot unmarshal {kind_of(value)} into Go {into} of type {go_type}"


def _time_message(text: str, layout: str) -> str:
    """Return Go's error message for a timestamp that does not match ``layout``."""
    rest = text
    for element in re.findall(r"Z07:00|\.0+|\d+|.", layout):
        match = re.match(r"Z|[+-]\d\d:\d\d" if element[0] == "Z" else re.sub(r"\d", r"\\d", re.escape(element)), rest)
        if match is None:
            return f'parsing time "{text}" as "{layout}": cannot parse "{rest}" as "{element}"'
        rest = rest[match.end() :]
    return f'parsing time "{text}": ' + (f'extra text: "{rest}"' if rest else "value out of range")


def kind_of(value: JSON) -> str:
    """Return the name of a value's JSON type as Go reports it. Floats and large integers also include the value."""
    if isinstance(value, bool):
        return "bool"
    if isinstance(value, int | float):
        return f"number {value}" if isinstance(value, float) or abs(value) >= 2**31 else "number"
    if isinstance(value, str):
        return "string"
    return "array" if isinstance(value, list) else "object"
