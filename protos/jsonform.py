"""Write fields.tsv, which describes the JSON form of Kubernetes objects where it differs from proto3 JSON.

The source is the markers after ``json:`` in the comments of the .proto files; protos/README.md explains their syntax.
The rest of each comment goes into descriptions.tsv.
"""

import re
from collections.abc import Iterator, Sequence
from dataclasses import astuple, dataclass, replace
from pathlib import Path
from typing import Any

from google.protobuf.descriptor_pb2 import DescriptorProto, FieldDescriptorProto, FileDescriptorProto, FileDescriptorSet

PACKAGES = ("k8s.io.", "knarr.custom.")
"""The name prefixes of the protobuf packages whose messages have a Kubernetes JSON form."""
MARKER = re.compile(r"\bjson:(.*)", re.IGNORECASE)
MESSAGE_NUMBER, FIELD_NUMBER, NESTED_NUMBER = 4, 2, 3
"""The field numbers of ``message_type``, ``field`` and ``nested_type`` in descriptor.proto.

protoc uses a path of such numbers to identify the declaration that a comment belongs to.
"""

ENCODINGS = ("duration", "fieldsv1", "intorstring", "microtime", "quantity", "rawextension", "time", "unknown", "verbs")
SPECIALS = ("either", *ENCODINGS, "atomic")
"""The markers that are allowed after ``json:`` in the comment on a protobuf message.

Every marker except ``atomic`` means that the message is written as a single JSON value, such as a timestamp string.
"""


@dataclass(frozen=True)
class Form:
    """How one protobuf field appears in JSON. This is a row of fields.tsv, without the field's name.

    control/api/serialization/fields.py explains the columns.
    """

    json: str
    written: str = ""
    strategy: str = ""
    merge_key: str = ""
    list_type: str = ""
    go_type: str = ""
    enum: str = ""
    default: str = ""


Words = dict[str, dict[str, str]]
"""Maps each marker that may follow ``json:`` in a field's comment to the columns that it sets in fields.tsv.

An uppercase word in a marker, as in ``merge by KEY``, is an argument whose value replaces ``{}``. If two markers set
``list_type``, the later one in the table wins. No other column may be set twice.
"""
ALWAYS: Words = {"always": {"written": "always"}}
POINTER: Words = {"pointer": {"written": "pointer"}, "null": {"written": "null"}}
NAMED: Words = {"named NAME": {"json": "{}"}, "type NAME": {"go_type": "{}"}}
ENUM: Words = {"one of VALUES": {"enum": "{}"}}
WORDS: dict[str, Words] = {
    "scalar": {**ALWAYS, **POINTER, **NAMED, **ENUM, "default VALUE": {"default": "{}"}},
    "message": {
        **ALWAYS,
        **POINTER,
        "unless zero": {"written": ""},
        "inline": {"json": "", "written": "inline"},
        "replace": {"strategy": "replace"},
        "retain keys": {"strategy": "retainKeys"},
        "atomic": {"list_type": "struct-atomic"},
        "granular": {"list_type": "struct-granular"},
        **NAMED,
    },
    "map": {
        **ALWAYS,
        "atomic": {"list_type": "map-atomic"},
        "granular": {"list_type": "map-granular"},
        **ENUM,
        **NAMED,
    },
    "list": {
        **ALWAYS,
        "merge": {"strategy": "merge"},
        "merge by KEY": {"strategy": "merge", "merge_key": "{}", "list_type": "map:{}"},
        "merge by KEY and retain keys": {"strategy": "merge,retainKeys", "merge_key": "{}", "list_type": "map:{}"},
        "map by KEYS": {"list_type": "map:{}"},
        "set": {"list_type": "set"},
        "atomic": {"list_type": "atomic"},
        "untyped": {"list_type": ""},
        **ENUM,
        **NAMED,
    },
}


class BadComment(ValueError):
    """The markers after ``json:`` are invalid. The message lists the allowed ones."""


def table(files: FileDescriptorSet) -> str:
    """Return the text of fields.tsv, which lists each message's name followed by one line per field.

    ``files`` must include source info. Raises BadComment with the file and line of an invalid comment.
    """
    blocks = (block for file in files.file if file.package.startswith(PACKAGES) for block in _blocks(file))
    return "\n\n".join(blocks) + "\n"


def descriptions(files: FileDescriptorSet) -> Iterator[str]:
    """Yield a line of descriptions.tsv for each commented message or field, with its name and description."""
    for file in files.file:
        if not file.package.startswith(PACKAGES):
            continue
        for location in file.source_code_info.location:
            text = " ".join(MARKER.sub("", f"{location.leading_comments}\n{location.trailing_comments}").split())
            if (
                text
                and location.path[:1] == [MESSAGE_NUMBER]
                and {*location.path[2::2]} <= {FIELD_NUMBER, NESTED_NUMBER}
            ):
                descriptor: Any = file.message_type[location.path[1]]
                names = [file.package, descriptor.name]
                for number, index in zip(location.path[2::2], location.path[3::2], strict=True):
                    descriptor = (descriptor.field if number == FIELD_NUMBER else descriptor.nested_type)[index]
                    names.append(descriptor.name)
                yield f"{'.'.join(names)}\t{text}\n"


def _blocks(file: FileDescriptorProto) -> Iterator[str]:
    comments = {tuple(location.path): location for location in file.source_code_info.location}

    def words(path: tuple[int, ...]) -> list[str]:
        location = comments[path]
        lines = MARKER.findall(f"{location.leading_comments}\n{location.trailing_comments}")
        return [" ".join(word.split()) for line in lines for word in line.split(";")]

    def visit(name: str, message: DescriptorProto, path: tuple[int, ...]) -> Iterator[str]:
        at = path
        try:
            special = _message_encoding(words(at))
            rows = []
            for index, field in enumerate(message.field):
                at = (*path, FIELD_NUMBER, index)
                rows.append((field.name, *astuple(form(message, field, words(at)))))
        except BadComment as err:
            raise BadComment(f"{file.name}:{comments[at].span[0] + 1}: json: {err}") from None
        head = f"{name}\t{special}".rstrip()
        yield "\n".join((head, *map("\t".join, rows if special in ("", "atomic", "either") else [])))
        for index, nested in enumerate(message.nested_type):
            if not nested.options.map_entry:
                yield from visit(f"{name}.{nested.name}", nested, (*path, NESTED_NUMBER, index))

    for index, message in enumerate(file.message_type):
        yield from visit(f"{file.package}.{message.name}", message, (MESSAGE_NUMBER, index))


def _message_encoding(words: Sequence[str]) -> str:
    if words and (len(words) > 1 or words[0] not in SPECIALS):
        raise BadComment(f'"{"; ".join(words)}" is not valid for a message; expected one of {", ".join(SPECIALS)}')
    return words[0] if words else ""


def form(message: DescriptorProto, field: FieldDescriptorProto, words: Sequence[str]) -> Form:
    """Work out how a field appears in JSON, given the markers (``words``) in its comment."""
    kind = shape_of(message, field)
    settings = dict(_parse_marker(word, kind) for word in words)
    changes: dict[str, str] = {}
    for name in (name for name in WORDS[kind] if name in settings):
        columns = WORDS[kind][name]
        if changes.keys() & columns.keys() - {"list_type"}:
            raise BadComment(f'"{"; ".join(words)}" contradict each other: remove one')
        changes |= {key: value.format(settings[name]) for key, value in columns.items()}
    return replace(_default_form(message, field, kind), **changes)


def shape_of(message: DescriptorProto, field: FieldDescriptorProto) -> str:
    """Return the key of WORDS that applies to the field: scalar, message, map or list."""
    if field.label == FieldDescriptorProto.LABEL_REPEATED:
        maps = {nested.name for nested in message.nested_type if nested.options.map_entry}
        return "map" if field.type_name.rpartition(".")[2] in maps else "list"
    return "message" if field.type == FieldDescriptorProto.TYPE_MESSAGE else "scalar"


def _default_form(message: DescriptorProto, field: FieldDescriptorProto, kind: str) -> Form:
    """Return the JSON settings for a field whose comment has no ``json:`` markers."""
    if kind == "list":
        is_items = field.name == "items" and message.name.endswith("List")
        return Form(field.name, "always") if is_items else Form(field.name, list_type="atomic")
    if kind == "message":
        is_part = field.name in ("metadata", "spec", "status")
        return Form(field.name, "always") if is_part else Form(field.name, "pointer")
    return Form(field.name)


def _parse_marker(word: str, kind: str) -> tuple[str, str]:
    """Return the key in WORDS that matches a marker, and the marker's argument."""
    for name in WORDS[kind]:
        if match := re.fullmatch(re.sub("[A-Z]+", r"(.+)" if name in ENUM else r"(\\S+(?:, \\S+)*)", name), word):
            return name, "".join(match.groups()).replace(", ", ",")
    raise BadComment(f'"{word}" is not valid for a {kind} field; expected {"; ".join(WORDS[kind])}')


def write(descriptors: Path, target: Path) -> None:
    """Write fields.tsv to ``target``, and descriptions.tsv next to it.

    ``descriptors`` is protoc's descriptor set, including source info. Raises SystemExit if a comment is invalid.
    """
    files = FileDescriptorSet.FromString(descriptors.read_bytes())
    try:
        text = table(files)
    except BadComment as err:
        raise SystemExit(str(err)) from None
    target.with_name("descriptions.tsv").write_text("".join(descriptions(files)), encoding="utf-8")
    target.write_text(text)
