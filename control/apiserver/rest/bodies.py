"""Decode request bodies (JSON, YAML or protobuf), and handle unknown fields according to ``fieldValidation``.

This module is pure (it does no I/O).
"""

from codecs import BOM_UTF8
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from knarr.control.api import errors
from knarr.control.api.codec import DecodeError, from_envelope, from_json, parse_json, to_json, yaml_documents
from knarr.control.api.kind import Kind, MessageLike
from knarr.control.api.kinds import UnknownKind, by_kind
from knarr.control.api.serialization.decode import TYPE
from knarr.control.api.serialization.scalars import JSON
from knarr.control.apiserver.objects.patching import strict_error, unknown_field_messages
from knarr.control.apiserver.objects.type_errors import (
    check_json,
    check_message,
    syntax_error_message,
    type_error_message,
)
from knarr.control.apiserver.rest.negotiation import PROTOBUF
from knarr.formats import go_json

PATCH_TYPES = {
    "application/json-patch+json": "json",
    "application/merge-patch+json": "merge",
    "application/strategic-merge-patch+json": "strategic",
    "application/apply-patch+yaml": "apply",
}
JSON_TYPES = ("application/json", "", "*/*")
SHOWN_BYTES = 30
"""The number of bytes of an unparsable request body to quote in the error message."""
VALUES_MAX = 800_000
"""The maximum number of values in a JSON body. It is limited because the C parser blocks all other threads.

No object that fits in the store's 1.5 MiB has more values.
"""
YAML_TYPES = ("application/yaml", "application/x-yaml", "text/yaml")


@dataclass
class Body:
    """A decoded object, and the warnings for the client."""

    obj: Any
    warnings: list[str] = field(default_factory=list)


def media_type(header: str) -> str:
    """A Content-Type without its parameters."""
    return header.partition(";")[0].strip().lower()


def decode_object(kind: Kind, message: type[Any], data: bytes, content_type: str, validation: str) -> Body:
    """Decode a request body into a ``message`` object. Raises BadRequest or UnsupportedMediaType.

    ``validation`` is Strict, Warn or Ignore, and controls how unknown and duplicate fields are handled.
    """
    type_ = media_type(content_type)
    content: JSON = None
    try:
        if type_ == PROTOBUF and message is kind.message and kind.custom:
            raise errors.unknown_format((JSON_TYPES[0], YAML_TYPES[0]))
        if type_ == PROTOBUF:
            # Go's clients send zero values explicitly. As JSON the object has none, and equals what other clients send.
            sent = expect(message, from_envelope(data, message, is_foreign=True))
            check_message(sent)
            return Body(from_json(to_json(sent), message))
        unknown: list[tuple[str, str]] = []
        duplicates: list[str] = []
        content = parse_body(data, type_, duplicates)
        obj = from_json(content, message, unknown=unknown, kind=kind)
    except DecodeError as err:
        if content is None and type_ in JSON_TYPES and data.strip() != b"null":
            raise _syntax_error(kind, data) from err
        raise _decode_error(kind, err.errors, content, message) from err
    if (unknown or duplicates) and validation == "Strict":
        raise strict_error(kind, unknown, duplicates)
    return Body(obj, [*warnings_of(unknown), *duplicates] if validation != "Ignore" else [])


def expect[MessageT: MessageLike](message: type[MessageT], obj: MessageLike) -> MessageT:
    """Return ``obj`` if it is an instance of ``message``, or else raise DecodeError."""
    if not isinstance(obj, message):
        raise DecodeError([("kind", f"expected a {message.DESCRIPTOR.name}, got a {obj.DESCRIPTOR.name}")])
    return obj


def parse_body(data: bytes, type_: str, duplicates: list[str] | None = None) -> JSON:
    """Parse a JSON or YAML body. Raises DecodeError or UnsupportedMediaType.

    Duplicate keys are reported in ``duplicates`` if that list is given, and are errors otherwise.
    """
    if (type_ in JSON_TYPES or data.lstrip().startswith(b"{")) and _has_too_many_values(data):
        raise errors.TooLarge(f"Request entity too large: the body has more than {VALUES_MAX} values")
    if type_ in JSON_TYPES:
        content = parse_json(go_json.repair(data.removeprefix(BOM_UTF8)), duplicates)
    elif type_ in YAML_TYPES or type_ == "application/apply-patch+yaml":
        content = next(iter(yaml_documents(data.decode("utf-8", "replace"), duplicates)), None)
    else:
        raise errors.unknown_format((JSON_TYPES[0], YAML_TYPES[0], PROTOBUF))
    check_json(content)
    return content


def _has_too_many_values(text: bytes) -> bool:
    if len(text) < 2 * VALUES_MAX:
        return False
    pieces = text.replace(b"\\\\", b"").replace(b'\\"', b"").split(b'"', 4 * VALUES_MAX)
    return sum(map(b"".join(pieces[::2]).count, (b",", b"[", b"{"))) > VALUES_MAX


def decode_patch(data: bytes, content_type: str, is_strict: bool) -> tuple[str, JSON, list[str]]:
    """Return a patch's type, parsed body and duplicate key warnings. Raises BadRequest or UnsupportedMediaType."""
    type_ = media_type(content_type)
    if type_ not in PATCH_TYPES:
        raise errors.unknown_format(tuple(PATCH_TYPES))
    duplicates: list[str] = []
    try:
        body = parse_body(data, type_ if type_.endswith("yaml") else "", duplicates)
    except DecodeError as err:
        if type_.endswith("yaml"):
            raise errors.BadRequest(f"error decoding YAML: {err}") from err
        before = "" if PATCH_TYPES[type_] == "strategic" else "error decoding patch: "
        raise errors.BadRequest(before + syntax_error_message(data)) from err
    if duplicates and is_strict:
        raise errors.BadRequest(f"the patch cannot be read: strict decoding error: {', '.join(duplicates)}")
    return PATCH_TYPES[type_], body, duplicates


def warnings_of(unknown: Sequence[tuple[str, str]]) -> list[str]:
    """The warnings about unknown fields."""
    return unknown_field_messages(unknown)


def _syntax_error(kind: Kind, data: bytes) -> errors.BadRequest:
    """The error for a body that is not JSON."""
    begin = data[:SHOWN_BYTES].decode("utf-8", "replace") if data[:1] == b"{" else data[:SHOWN_BYTES].hex()
    if len(data) > SHOWN_BYTES:
        begin += " ..."
    excerpt = begin if data else "<empty>"
    message = f"couldn't get version/kind; json parse error: {syntax_error_message(data)}"
    return errors.BadRequest(
        f"the object provided is unrecognized (must be of type {kind.kind}): {message} ({excerpt})"
    )


def _decode_error(
    kind: Kind, field_errors: list[tuple[str, str]], content: JSON, message: type[Any]
) -> errors.BadRequest:
    """Build the error for a request body that cannot be decoded as the expected kind."""
    path, text = field_errors[0]
    detail = type_error_message(content, message, path) if path and content is not None else text
    name = kind.kind
    version = kind.version
    if path in TYPE and isinstance(content, dict):
        name = str(content.get("kind") or name)
        api_version = str(content.get("apiVersion") or kind.api_version)
        version = api_version.rpartition("/")[2]
        detail = f'no kind "{name}" is registered for version "{api_version}"'
        with suppress(UnknownKind):
            by_kind(api_version, name)
            detail = f"converting ({version}.{name}) to ({kind.group or 'core'}.{kind.kind}): unknown conversion"
    return errors.BadRequest(
        f'{name} in version "{version}" cannot be handled as a {kind.kind}: {detail}',
        errors.about(kind, causes=_causes(field_errors)),
    )


def _causes(field_errors: list[tuple[str, str]]) -> tuple[errors.Cause, ...]:
    return tuple(errors.Cause("FieldValueInvalid", text, path) for path, text in field_errors)
