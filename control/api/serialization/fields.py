"""The JSON form of every protobuf field, from protos/fields.tsv, which has a block of lines for each message.

The table is generated from the comments of the .proto files. It is read once; the fields of a message are resolved on
first use. The descriptions of messages and fields are in a second table, which is read only on demand.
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
"""The message whose fields all messages of package ``custom`` have."""


@dataclass(frozen=True, slots=True)
class Field:
    """One field: the name of its JSON member, when it is written, how patches merge it.

    ``scalar`` is the type of the field or its elements: string, bool, int32, int64, double or bytes. It is empty for
    messages, whose full name is ``message``. ``inline``: the members of the message appear in the parent.

    ``always``: JSON has the member even if the field is not set. ``pointer``: the field distinguishes zero from unset.
    Other fields treat zero and unset alike, and are then omitted unless ``always`` is set.

    ``strategy`` and ``merge_key`` belong to strategic merge patches, ``list_type`` to server-side apply: atomic, set or
    ``map:`` and its keys for lists; map-atomic, map-granular, struct-atomic or struct-granular for others.

    ``go_type`` is the name of the Go type of the field or its items, if it has its own. ``enum`` has the valid values,
    in the order in which errors list them. ``default`` is the JSON of the value that an omitted key of a list item has.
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
    """The fields of a message in JSON order.

    ``special`` is set if the whole message is one JSON value. It names the encoding in ``scalars``, or is ``either``
    if the value is that of one of the fields. ``members`` maps the name of a JSON member to the names of the inlined
    fields that lead to it, and to its field. ``rest`` names the field that holds all other members, if any may exist.
    A message that ``is_atomic`` is owned as a whole in server-side apply.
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


def fields_of(descriptor: "MessageDescriptor") -> Fields:
    """The fields of a message; none if the table does not have the message."""
    fields = _resolved.get(descriptor.full_name)
    if fields is None:
        fields = _resolved[descriptor.full_name] = _resolve(descriptor)
    return fields


def enum_of(message: Any, member: str) -> tuple[str, ...]:
    """The values that a member of a message, or of its class, can have."""
    return fields_of(message.DESCRIPTOR).members[member][1].enum


def descriptions() -> dict[str, str]:
    """The comments of messages and fields, by their full names. Each call reads the table, so no process keeps it."""
    lines = _read_table(TABLE.with_name("descriptions.tsv")).splitlines()
    return dict(line.split("\t") for line in lines)


def _read_table(table: Path) -> str:
    """The text of a table. Raises RuntimeError if it was not generated."""
    try:
        return table.read_text(encoding="utf-8")
    except FileNotFoundError:
        raise RuntimeError(f"{table} is missing: run `make protos`, which generates it") from None


@cache
def _blocks() -> dict[str, tuple[str, str]]:
    """For each message, its special encoding and the lines of its fields."""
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
    """Build a Field from a line of the table."""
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
