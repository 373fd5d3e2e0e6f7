"""Generate the ``NAME_plain_pb2.py`` tables that ``knarr/rpc/lite_protobuf.py`` uses to encode messages.

Short-lived commands use these tables instead of google.protobuf, which is slow to import.
"""

from collections.abc import Iterable, Iterator
from pathlib import Path
from pprint import pformat

from google.protobuf.descriptor_pb2 import DescriptorProto, FieldDescriptorProto, FileDescriptorProto, FileDescriptorSet

FILES = tuple(f"protos/knarr/{name}.proto" for name in ("answers", "images", "stream", "tables"))
SCALARS = {
    FieldDescriptorProto.TYPE_STRING: "string",
    FieldDescriptorProto.TYPE_BYTES: "bytes",
    FieldDescriptorProto.TYPE_BOOL: "bool",
    FieldDescriptorProto.TYPE_INT64: "int64",
    FieldDescriptorProto.TYPE_INT32: "int64",
    FieldDescriptorProto.TYPE_UINT32: "int64",
    FieldDescriptorProto.TYPE_ENUM: "int64",
}


def write(descriptors: Path, root: Path) -> None:
    """Write a ``NAME_plain_pb2.py`` module under ``root`` for each .proto file in ``FILES``.

    ``descriptors`` is protoc's descriptor set. Raises SystemExit if a field has an unsupported type.
    """
    for file in FileDescriptorSet.FromString(descriptors.read_bytes()).file:
        if file.name in FILES:
            output = root / file.name.replace(".proto", "_plain_pb2.py")
            output.write_text(_module(file), encoding="utf-8")


def _module(file: FileDescriptorProto) -> str:
    prefix = f".{file.package}."
    messages = dict(_with_nested("", file.message_type))
    entries = {prefix + name for name, message in messages.items() if message.options.map_entry}
    tables = {
        "MESSAGES": {
            name: {field.number: _field(file, field, entries) for field in message.field}
            for name, message in messages.items()
        },
        "CONSTANTS": {
            name: {value.name: value.number for enum in message.enum_type for value in enum.value}
            for name, message in messages.items()
            if message.enum_type
        },
        "SERVICES": {
            service.name: {
                method.name: (
                    f"/{file.package}.{service.name}/{method.name}",
                    method.output_type.removeprefix(prefix),
                    method.client_streaming,
                )
                for method in service.method
            }
            for service in file.service
        },
    }
    code = "\n".join(f"{name} = {pformat(table, width=120, sort_dicts=False)}" for name, table in tables.items())
    docstring = f"Generated from {file.name} by protos/plain.py. knarr/rpc/lite_protobuf.py explains the tables."
    return f'"""{docstring}"""\n\n{code}\n'


def _with_nested(scope: str, messages: Iterable[DescriptorProto]) -> Iterator[tuple[str, DescriptorProto]]:
    """Yield (name, message) for each message and its nested messages, with names such as ``Outer.Inner``."""
    for message in messages:
        name = scope + message.name
        yield name, message
        yield from _with_nested(f"{name}.", message.nested_type)


def _field(file: FileDescriptorProto, field: FieldDescriptorProto, entries: set[str]) -> tuple[str, str, str]:
    """Return a field's name, its type, and its shape, which is "map", "repeated", "oneof" or ""."""
    repeated = field.label == FieldDescriptorProto.LABEL_REPEATED
    if field.type == FieldDescriptorProto.TYPE_MESSAGE:
        kind = field.type_name.removeprefix(f".{file.package}.")
    else:
        kind = SCALARS.get(field.type, "")
    if not kind or (repeated and kind in ("bool", "int64")):
        raise SystemExit(f"{file.name}: knarr/rpc/lite_protobuf.py does not support the type of the field {field.name}")
    if repeated:
        return field.name, kind, "map" if field.type_name in entries else "repeated"
    return field.name, kind, "oneof" if field.HasField("oneof_index") else ""
