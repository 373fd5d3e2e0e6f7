"""Apply a patch to an object by converting the object to JSON, patching the JSON, and decoding the result.

This module is pure (it does no I/O).
"""

import re
from collections.abc import Sequence

from knarr.control.api.checks.field_errors import IMMUTABLE, go_quote
from knarr.control.api.codec import DecodeError, from_json, to_json
from knarr.control.api.errors import BadRequest, Cause, Details, Invalid, TooLarge, about, invalid, unknown_format
from knarr.control.api.kind import Kind
from knarr.control.api.meta import ApiObject
from knarr.control.api.patching import patch
from knarr.control.api.serialization.decode import describe_unknown_field
from knarr.control.api.serialization.scalars import JSON
from knarr.control.apiserver.objects.type_errors import conversion_error_message, kind_of, type_error_message
from knarr.protos.k8s.meta_v1_pb2 import ObjectMeta

Unknown = list[tuple[str, str]]
"""Paths of unknown fields, each with a message."""
UNKNOWN = "unknown field"
"""The prefix of the decoder's messages about unknown fields."""
CUSTOM_PATCHES = ("application/json-patch+json", "application/merge-patch+json", "application/apply-patch+yaml")


def apply_patch[ObjectT: ApiObject](
    kind: Kind, obj: ObjectT, type_: str, body: JSON, unknown: Unknown | None = None
) -> ObjectT:
    """Return a copy of ``obj`` with the patch ``body`` applied. ``type_`` is json, merge or strategic.

    Unknown fields are collected in ``unknown`` if that list is given, and are rejected otherwise.

    Raises:
        BadRequest: the patch is malformed, or changes the name or namespace.
        Invalid: the patch cannot be applied, or the result cannot be decoded.
        UnsupportedMediaType: a strategic patch was sent for a custom kind, which has no merge keys.
    """
    name = obj.metadata.name
    content: JSON = None
    if kind.custom and type_ == "strategic":
        raise unknown_format(CUSTOM_PATCHES)
    try:
        unknown_fields: Unknown = []
        content = _patch_json(obj, type_, body)
        new: ObjectT = from_json(content, type(obj), unknown=unknown_fields, kind=kind)
    except patch.PatchError as err:
        if isinstance(err, patch.MalformedPatch) and (type_ != "json" or not err.path):
            raise BadRequest(str(err)) from err
        raise invalid(kind, name, [Cause("FieldValueInvalid", err.text, err.path or "patch")]) from err
    except DecodeError as err:
        path, text = err.errors[0]
        message = type_error_message(content, type(obj), path) if path else text
        field_errors = [*err.errors]
        if type_ == "strategic" and path and (words := conversion_error_message(content, type(obj), path)):
            message = f"{path}: {words}"
            field_errors[0] = (path, f"{text}: {words}")  # kubectl prints only the causes
        raise _invalid_result(kind, name, message, field_errors) from err
    if unknown is not None:
        unknown[:] = unknown_fields
    elif unknown_fields:
        message = strict_message(unknown_fields)
        raise _invalid_result(kind, name, message, [("patch", f"Invalid value: {message}")])
    _check_identity(kind, obj.metadata, new.metadata)
    if content["metadata"].get("managedFields") == []:  # protobuf cannot distinguish this from an omitted list
        new.metadata.managedFields.add()
    if new.metadata.uid not in ("", obj.metadata.uid):
        message = f"Invalid value: {go_quote(new.metadata.uid)}: {IMMUTABLE}"
        raise invalid(kind, name, [Cause("FieldValueInvalid", message, "metadata.uid")])
    return new


def _invalid_result(kind: Kind, name: str, cause: str, field_errors: Unknown) -> Invalid:
    """Build the error for a patched object that cannot be decoded."""
    causes = tuple(Cause("FieldValueInvalid", text, path) for path, text in field_errors)
    qualified_kind = f"{kind.kind}.{kind.group}" if kind.group else kind.kind
    details = Details(name=name, group=kind.group, kind=kind.kind, causes=causes)
    return Invalid(f'{qualified_kind} "{name}" is invalid: patch: Invalid value: {cause}', details)


def _check_identity(kind: Kind, old: ObjectMeta, new: ObjectMeta) -> None:
    """Reject a patch that changes the name or namespace. Raises BadRequest."""
    if new.name != old.name:
        raise name_error(new.name, old.name)
    if kind.namespaced and new.namespace and new.namespace != old.namespace:
        raise BadRequest("the namespace of the provided object does not match the namespace sent on the request")
    new.namespace = old.namespace


def name_error(name: object, expected: str) -> BadRequest:
    """Build the error for an object whose name differs from the name in the URL."""
    if not name:
        return BadRequest(f"the name of the object ({expected} based on URL) was undeterminable: name must be provided")
    return BadRequest(f"the name of the object ({name}) does not match the name on the URL ({expected})")


def strict_error(kind: Kind, unknown: Unknown, duplicates: Sequence[str] = ()) -> BadRequest:
    """Build Kubernetes' "strict decoding error" for unknown and duplicate fields.

    Clients match the message text, so spelling suggestions appear only in the error's causes.
    """
    causes = [*(Cause("FieldValueInvalid", text, path) for path, text in unknown)]
    causes += [Cause("FieldValueInvalid", text) for text in duplicates]
    message = strict_message(unknown, duplicates)
    return BadRequest(
        f'{kind.kind} in version "{kind.version}" cannot be handled as a {kind.kind}: {message}',
        about(kind, causes=tuple(causes)),
    )


def unknown_field_messages(unknown: Sequence[tuple[str, str]]) -> list[str]:
    """Return a message such as ``unknown field "spec.replicsa"`` for each unknown field."""
    # Kubernetes formats map keys as ".key", not "[key]".
    return [describe_unknown_field(re.sub(r"\[([^\[\]\d][^\[\]]*)\]", r".\1", path), text) for path, text in unknown]


def strict_message(unknown: Unknown, duplicates: Sequence[str] = ()) -> str:
    """Return a message such as ``strict decoding error: unknown field "spec.replicsa"``."""
    messages = unknown_field_messages(unknown)
    return f"strict decoding error: {', '.join([*messages, *duplicates])}"


def undeclared_fields_error(kind: Kind, name: str, unknown: Unknown) -> BadRequest:
    """Build the error for unknown fields in a server-side apply. Clients match the message text."""
    messages = [f".{path}: field not declared in schema{text.removeprefix(UNKNOWN)}" for path, text in unknown]
    message = messages[0] if len(messages) == 1 else "errors:" + "".join(f"\n  {line}" for line in messages)
    causes = tuple(Cause("FieldValueInvalid", text, path) for path, text in unknown)
    return BadRequest(
        f"failed to create typed patch object ({name}; {kind.api_version}, Kind={kind.kind}): {message}",
        about(kind, causes=causes),
    )


def decode_error(kind: Kind, err: DecodeError) -> BadRequest:
    """The error for JSON that is not an object of ``kind``. It lists every error with its path."""
    causes = tuple(Cause("FieldValueInvalid", text, path) for path, text in err.errors)
    return BadRequest(f"this is not a {kind.kind} of {kind.api_version}: {err}", about(kind, causes=causes))


def _patch_json(obj: ApiObject, type_: str, body: JSON) -> JSON:
    target = to_json(obj)
    if type_ == "json":
        wrong = next((item for item in body if not isinstance(item, dict)), None) if isinstance(body, list) else body
        if wrong is not None:
            into = "[]handlers.jsonPatchOp" if wrong is body else "handlers.jsonPatchOp"
            message = f"error decoding patch: json: cannot unmarshal {kind_of(wrong)} into Go value of type {into}"
            raise patch.MalformedPatch("", message)
        if len(body or ()) > patch.OPERATIONS_MAX:
            message = f"The allowed maximum operations in a JSON patch is {patch.OPERATIONS_MAX}, got {len(body)}"
            raise TooLarge(f"Request entity too large: {message}")
        return patch.apply_operations(target, body or [])
    if body is None and type_ == "merge":
        raise patch.MalformedPatch("", "Invalid JSON Patch")
    if not isinstance(body, dict | None):
        before = "error decoding patch: " if type_ == "merge" else ""
        message = f"{before}json: cannot unmarshal {kind_of(body)} into Go value of type map[string]interface {{}}"
        raise patch.MalformedPatch("", message)
    if type_ == "merge":
        return patch.merge(target, _prune_list_items(body))
    return patch.strategic(target, body or {}, obj.DESCRIPTOR)


def _prune_list_items(value: JSON, is_in_list: bool = False) -> JSON:
    """Remove the null fields inside a merge patch's lists, as Kubernetes does. RFC 7386 would keep them."""
    if isinstance(value, dict):
        members = ((key, item) for key, item in value.items() if item is not None or not is_in_list)
        return {key: _prune_list_items(item, is_in_list) for key, item in members}
    return [_prune_list_items(item, True) for item in value] if isinstance(value, list) else value


def names_version(body: JSON) -> bool:
    """Return whether a patch specifies a resourceVersion as a precondition."""
    if isinstance(body, dict):
        inner = body.get("metadata")
        return isinstance(inner, dict) and bool(inner.get("resourceVersion"))
    return any(
        isinstance(item, dict) and item.get("path") == "/metadata/resourceVersion" and item.get("op") != "test"
        for item in body or []
    )
