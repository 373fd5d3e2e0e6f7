"""Describe how each protobuf field is represented in JSON.

The data comes from protos/fields.tsv, which is generated from the comments in the .proto files. Each message is parsed
on first use. Field documentation is in a second table, which is read only on demand.
"""

from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any

from google.protobuf.descriptor import FieldDescriptor

from knarr import protos

if TYPE_CHECKING:
    from knarr.control.api.kind import MessageDescriptor

TABLE = Path(protos.__file__).with_name("fields.tsv")
CUSTOM = "knarr.custom.v1.CustomObject"
"""The name of the protobuf message that serves as the template for all custom kinds."""


@dataclass(frozen=True, slots=True)
class Field:
    """Describes how one protobuf field is written as JSON and merged by patches.

    Attributes:
        scalar: the type of the field or its items, such as "string" or "int32". It is empty for a message.
        message: the full name of the field's message type, if any.
        inline: whether the nested message's fields appear directly in the parent object.
        always: whether the field appears in JSON even when it is unset.
        pointer: whether a zero value is distinct from an unset field.
        strategy, merge_key: the settings for strategic merge patches.
        list_type: the setting for server-side apply, such as "set", "map:name", "map-atomic" or "struct-granular".
        go_type: the name of the Go type of the field or its items, if that is a named type.
        enum: the valid values, in the order in which errors list them.
        default: the JSON value to assume if this field is a list item's key and is omitted.
    """

    name: str
    json: str
    inline: bool
    always: bool
    pointer: bool
    scalar: str
    message: str
    repeated: bool
    map: bool
    strategy: tuple[str, ...]
    merge_key: str
    list_type: str
    go_type: str
    enum: tuple[str, ...]
    default: str


@dataclass(frozen=True)
class Fields:
    """Describes how a protobuf message is written as JSON.

    Attributes:
        special: the name of a custom encoding, such as "time" or "quantity", or "either" for a union.
        ordered: the fields in JSON order.
        members: maps a JSON name to the path of inlined messages that contain the field, and the field itself.
        rest: the name of the field that stores all undeclared JSON fields, if any.
        is_atomic: whether server-side apply treats the message as a single value.
    """

    special: str
    ordered: tuple[Field, ...]
    members: dict[str, tuple[tuple[str, ...], Field]]
    rest: str = ""
    is_atomic: bool = False


SCALARS = {
    FieldDescriptor.TYPE_STRING: "string",
    FieldDescriptor.TYPE_BOOL: "bool",
    FieldDescriptor.TYPE_INT32: "int32",
    FieldDescriptor.TYPE_INT64: "int64",
    FieldDescriptor.TYPE_DOUBLE: "double",
    FieldDescriptor.TYPE_BYTES: "bytes",
}

_resolved: dict[str, Fields] = {}


def fields_of(descriptor: MessageDescriptor) -> Fields:
    """Return the JSON layout of a message type. A type that is missing from fields.tsv has no fields."""
    fields = _resolved.get(descriptor.full_name)
    if fields is None:
        fields = _resolved[descriptor.full_name] = _resolve(descriptor)
    return fields


def enum_of(message: Any, member: str) -> tuple[str, ...]:
    """Return the allowed values of an enum field. ``message`` can be a protobuf class or instance."""
    return fields_of(message.DESCRIPTOR).members[member][1].enum


def descriptions() -> dict[str, str]:
    """Return the documentation of all messages and fields, by full name. The result is not cached, to save memory."""
    lines = _read_table(TABLE.with_name("descriptions.tsv")).splitlines()
    return dict(line.split("\t") for line in lines)


def _read_table(table: Path) -> str:
    """Read a generated field table. Raises RuntimeError if the file has not been generated."""
    try:
        return table.read_text(encoding="utf-8")
    except FileNotFoundError:
        raise RuntimeError(f"{table} is missing: run `make protos`, which generates it") from None


@cache
def _blocks() -> dict[str, tuple[str, str]]:
    """Read fields.tsv into a map from message name to (custom encoding, unparsed field lines)."""
    blocks = {}
    for block in _read_table(TABLE).removesuffix("\n").split("\n\n"):
        head, _, rows = block.partition("\n")
        name, _, special = head.partition("\t")
        blocks[name] = (special, rows)
    return blocks


def _resolve(descriptor: Any) -> Fields:
    name = CUSTOM if descriptor.file.package == "custom" else descriptor.full_name
    special, rows = _blocks().get(name, ("", ""))
    ordered = tuple(_field(descriptor, line) for line in rows.splitlines())
    if special not in ("", "atomic"):
        return Fields(special, ordered, {})
    members: dict[str, tuple[tuple[str, ...], Field]] = {}
    rest = ""
    for field in ordered:
        if field.inline:
            inner = fields_of(descriptor.fields_by_name[field.name].message_type)
            rest = field.name if inner.special else rest
            members.update({name: ((field.name, *chain), leaf) for name, (chain, leaf) in inner.members.items()})
        else:
            members[field.json] = ((), field)
    return Fields("", ordered, members, rest, special == "atomic")


def _field(message: Any, line: str) -> Field:
    """Parse one line of fields.tsv into a Field."""
    name, json, presence, strategy, merge_key, list_type, go_type, enum, default = line.split("\t")
    proto = message.fields_by_name[name]
    is_map = proto.message_type is not None and proto.message_type.GetOptions().map_entry
    value = proto.message_type.fields_by_name["value"] if is_map else proto
    return Field(
        name=name,
        json=json,
        inline=presence == "inline",
        always=presence in ("always", "null", "inline"),
        pointer=presence in ("pointer", "null"),
        scalar=SCALARS.get(value.type, ""),
        message=value.message_type.full_name if value.message_type else "",
        repeated=proto.is_repeated and not is_map,
        map=is_map,
        strategy=tuple(strategy.split(",")) if strategy else (),
        merge_key=merge_key,
        list_type=list_type,
        go_type=go_type,
        enum=tuple(enum.replace('""', "").split(",")) if enum else (),
        default=default,
    )
