"""Kubernetes' messages for JSON that does not fit the types of an object. Clients show the text, and some match on it.

Kubernetes reports only the first mismatch, with the names of its Go types, which are those of the protobuf messages.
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
"""A member, or an item of a list or map, in a path such as ``spec.ports[0].name``."""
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
    """The target of a path: the struct with the member, the path without items, the Go type, the field's encoding.

    ``container`` is map, slice or struct, and empty for a value of any other type.
    """

    struct: str
    members: tuple[str, ...]
    type: str
    special: str = ""
    container: str = ""


def syntax_error_message(data: bytes) -> str:
    """``invalid character 'x' looking for beginning of value``, for text that is not JSON."""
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
        json.dumps(data, allow_nan=False, ensure_ascii=False).encode()
    except (ValueError, TypeError) as err:
        raise BadRequest(f"the object has a value that JSON cannot express: {err}") from err


def check_message(message: MessageLike) -> None:
    """Like ``check_json``, for a protobuf message, which accepts any bytes as a quantity, a time or embedded JSON."""
    try:
        check_json(encode(message))
    except (ValueError, TypeError, OverflowError) as err:
        raise BadRequest(f"the object has a value that JSON cannot express: {err}") from err


def check_written(obj: ApiObject, subresource: str) -> None:
    """Like ``check_message``, for the parts that a write through the subresource takes from the client unchecked."""
    rest = copy_of(obj)
    del rest.metadata.managedFields[:]
    if subresource == "status" and "spec" in rest.DESCRIPTOR.fields_by_name:
        rest.ClearField("spec")
    check_message(rest)


def type_error_message(data: JSON, message: type[Any], path: str) -> str:
    """``json: cannot unmarshal string into Go struct field DeploymentSpec.spec.replicas of type int32``."""
    return _value_message(*_locate(data, message, path))


def conversion_error_message(data: JSON, message: type[Any], path: str) -> str:
    """``cannot restore map from string``, or "" unless the path leads to a map, a list or a struct.

    Kubernetes converts the result of a strategic patch without its JSON decoder, and so reports it in other words.
    """
    location, value = _locate(data, message, path)
    if not location.container:
        return ""
    colon = ":" if location.container == "struct" else ""
    return f"cannot restore {location.container} from{colon} {GO_KINDS.get(type(value), 'map')}"


def _locate(data: JSON, message: type[Any], path: str) -> tuple[Location, JSON]:
    """The target of a path, and the value that ``data`` has there."""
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
    """The message of a field, or of the values of a map."""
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
    """``v1.PodSpec``."""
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
    """Go's message names the first element of the layout that the text does not match."""
    rest = text
    for element in re.findall(r"Z07:00|\.0+|\d+|.", layout):
        match = re.match(r"Z|[+-]\d\d:\d\d" if element[0] == "Z" else re.sub(r"\d", r"\\d", re.escape(element)), rest)
        if match is None:
            return f'parsing time "{text}" as "{layout}": cannot parse "{rest}" as "{element}"'
        rest = rest[match.end() :]
    return f'parsing time "{text}": ' + (f'extra text: "{rest}"' if rest else "value out of range")


def kind_of(value: JSON) -> str:
    """The name of a JSON type, and a number that does not fit."""
    if isinstance(value, bool):
        return "bool"
    if isinstance(value, int | float):
        return f"number {value}" if isinstance(value, float) or abs(value) >= 2**31 else "number"
    if isinstance(value, str):
        return "string"
    return "array" if isinstance(value, list) else "object"
