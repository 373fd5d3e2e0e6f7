"""Decode Kubernetes JSON to protobuf objects. Decoding is strict and reports all errors at once, with full paths."""

import base64
import binascii
from collections.abc import Callable
from functools import reduce
from typing import TYPE_CHECKING, Any

from google.protobuf import descriptor_pool, message_factory
from google.protobuf.message import Message

from knarr.concurrency.cpu_budget import check_budget
from knarr.control.api.groups.newer import NEWER_FIELD, is_newer_field
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import EVERYWHERE, UnknownKind, by_class, closest, message_type, type_name
from knarr.control.api.serialization.encode import FOLDED, SCHEMA, encode
from knarr.control.api.serialization.errors import ERRORS_MAX
from knarr.control.api.serialization.errors import DecodeError as DecodeError
from knarr.control.api.serialization.fields import Field, Fields, fields_of
from knarr.control.api.serialization.scalars import DECODE, JSON, canonical, describe
lazy from knarr.control.api.serialization.custom_objects import content_of, set_content
lazy from knarr.control.api.serialization.pruning import prune

if TYPE_CHECKING:
    from knarr.protos.k8s.apiextensions_v1_pb2 import JSONSchemaProps

INT_BITS = {"int32": 31, "int64": 63}
ZERO = {"string": "", "bytes": "", "bool": False, "int32": 0, "int64": 0, "double": 0}
"""The value that replaces a JSON null in a list or map, for each scalar type."""
UNKNOWN = "unknown field"
SENSITIVE_TYPE = "k8s.io.api.core.v1.Secret"
"""The type whose values must not appear in errors, since errors go to terminals, logs and events."""
TYPE = ("apiVersion", "kind")
SCHEMA_LEVELS = 40
"""The nesting depth at which a CRD subschema is stored as JSON text instead of as a protobuf message.

Protobuf parsers allow only 100 levels, and each schema level uses two.
"""


def from_json(
    data: JSON,
    message: type[Any] | None = None,
    unknown: list[tuple[str, str]] | None = None,
    typed: Callable[[str], str | None] | None = None,
    kind: Kind | None = None,
) -> Any:
    """Decode ``data`` into an object of the type that its apiVersion and kind name.

    Args:
        data: the decoded JSON or YAML document. null members count as absent.
        message: the expected class. With it, apiVersion and kind are optional, but must match if present.
        unknown: a list that receives unknown fields as (path, message). Without it they are errors.
        typed: returns the scalar at a path as the user typed it, for errors that suggest a correction.
        kind: the kind of the object, whose schema decides which fields a custom object keeps. It is looked up among
            the kinds that this process knows if it is not given.
    Raises:
        DecodeError: with every unknown field, wrong type and bad value in it.
    """
    if not isinstance(data, dict):
        raise DecodeError([("", f"expected an object with apiVersion and kind, got {describe(data)}")])
    result = (message or _named_type(data))()
    decoder = _Decoder(unknown, typed)
    if message is not None:
        decoder.check_type(data, result, "")
    decoder.fill(result, data, "")
    if fields_of(result.DESCRIPTOR).rest:
        decoder.prune(result, kind or by_class(type(result)))
    if decoder.errors:
        raise DecodeError(decoder.errors)
    return result


def _other_format(data: dict[str, JSON]) -> str:
    """Return advice if a document is another tool's file that is easily mistaken for a manifest, and otherwise ""."""
    version = str(data.get("apiVersion") or "")
    if version.startswith("skaffold/"):
        return "this is a Skaffold configuration, not a manifest: run it with 'ctl dev -f FILE'"
    if version.startswith("kind.x-k8s.io/"):
        return "this is a kind configuration, not a manifest: use 'ctl kind create cluster --config FILE'"
    if "kind" in data:
        return ""
    if not version and (isinstance(data.get("services"), dict) or isinstance(data.get("include"), list)):
        return "this is a Compose file, not a manifest: use 'ctl dev', 'ctl compose up' or 'ctl compose convert'"
    if not version and isinstance(data.get("resources"), list):
        return "this is a kustomization, not a manifest: specify its directory with -k"
    if version in ("v1", "v2") and {"name", "version"} <= data.keys():
        return "this is a Helm chart's Chart.yaml, not a manifest: run the chart with 'ctl dev -f DIRECTORY'"
    return ""


def _named_type(data: dict[str, JSON]) -> type[Any]:
    if advice := _other_format(data):
        raise DecodeError([("", advice)])
    missing = [
        (name, f"required: specify the {name}, for example {example}")
        for name, example in (("apiVersion", "v1"), ("kind", "Pod"))
        if not isinstance(data.get(name), str) or not data[name]
    ]
    if missing:
        raise DecodeError(missing)
    try:
        return message_type(data["apiVersion"], data["kind"])
    except UnknownKind as err:
        raise DecodeError([("kind", str(err))]) from err


class _Decoder:
    """Decodes one document and collects its errors."""

    def __init__(self, unknown: list[tuple[str, str]] | None, typed: Callable[[str], str | None] | None) -> None:
        self.errors: list[tuple[str, str]] = []
        self.unknown = self.errors if unknown is None else unknown
        self.private = False
        self.typed = typed
        self.schemas = 0

    def fail(self, path: str, text: str) -> None:
        if len(self.errors) < ERRORS_MAX:
            self.errors.append((path, text.partition(" (got ")[0].partition(", got ")[0] if self.private else text))

    def check_type(self, data: dict[str, JSON], target: Message, path: str) -> None:
        """Check that apiVersion and kind, if present, are those of ``target``."""
        type_meta = type_name(target)
        for member, expected in zip(TYPE, type_meta or (), strict=False):
            if member == "apiVersion" and type_meta is not None and type_meta[1] in EVERYWHERE:
                continue
            if data.get(member) not in (None, "", expected):
                self.fail(_join(path, member), f"expected {expected} here, got {describe(data[member])}")

    def fill(self, target: Any, data: JSON, path: str) -> None:
        """Decode ``data`` into ``target``."""
        fields = fields_of(target.DESCRIPTOR)
        self.private = self.private or target.DESCRIPTOR.full_name == SENSITIVE_TYPE
        if fields.special == "either":
            variant = next(field for field in fields.ordered if field.pointer is isinstance(data, dict))
            self._field(target, variant, data, path)
        elif fields.special:
            self._fill_special(fields.special, target, data, path)
        elif not isinstance(data, dict):
            self.fail(path, f"expected an object, got {describe(data)}")
        elif target.DESCRIPTOR.full_name == SCHEMA:
            self._fill_schema(target, fields, data, path)
        else:
            rest = {key: data[key] for key in data.keys() - fields.members.keys() - set(TYPE)} if fields.rest else {}
            if rest:
                getattr(target, fields.rest).raw = canonical(rest)
            for key in (key for key in data if key not in rest):
                self._member(target, fields, str(key), data[key], path)

    def _fill_schema(self, target: JSONSchemaProps, fields: Fields, data: dict[str, JSON], path: str) -> None:
        """Decode a CRD schema. Deeply nested subschemas are stored as JSON text, because protobuf limits nesting."""
        self.schemas += 1
        for key, value in data.items():
            self._member(target, fields, str(key), value, path)
        if target.id == FOLDED:
            self.fail(_join(path, "id"), "id is not supported")
        elif self.schemas % SCHEMA_LEVELS == 0:
            text = canonical(encode(target))
            target.Clear()
            target.id = FOLDED
            target.example.raw = text
        self.schemas -= 1

    def prune(self, obj: Message, kind: Kind | None) -> None:
        """Drop the fields of a custom object that its schema does not define, if this program knows the schema."""
        if kind is None or kind.custom is None:
            return
        content = content_of(obj)
        if dropped := prune(content, kind.custom.schema):
            self.unknown += [(path, UNKNOWN) for path in dropped[:ERRORS_MAX]]
            set_content(obj, content)

    def _fill_special(self, special: str, target: Message, data: JSON, path: str) -> None:
        try:
            DECODE[special](data, target)
        except ValueError as err:
            self.fail(path, str(err))

    def _member(self, target: Message, fields: Fields, key: str, value: JSON, path: str) -> None:
        entry = fields.members.get(key)
        if entry is None:
            if len(self.unknown) < ERRORS_MAX and (key not in TYPE or not type_name(target)):
                self.unknown.append((_join(path, key), _unknown_field_error(target, key, fields)))
        elif value is not None:
            for inlined in entry[0]:
                target = getattr(target, inlined)
            self._field(target, entry[1], value, _join(path, key))

    def _field(self, target: Message, field: Field, value: JSON, path: str) -> None:
        if field.map:
            self._map(getattr(target, field.name), field, value, path)
        elif field.repeated:
            self._list(getattr(target, field.name), field, value, path)
        elif field.message:
            inner = getattr(target, field.name)
            if field.pointer:
                inner.SetInParent()
            self.fill(inner, value, path)
        else:
            self._set_scalar(target, field, value, path)

    def _set_scalar(self, target: Message, field: Field, value: JSON, path: str) -> None:
        decoded = self._scalar(field, value, path)
        if decoded is not None and (decoded or field.pointer):
            setattr(target, field.name, decoded)

    def _map(self, target: Any, field: Field, value: JSON, path: str) -> None:
        if not isinstance(value, dict):
            self.fail(path, f"expected an object, got {describe(value)}")
            return
        for key, item in value.items():
            item_path = f"{path}[{key}]"
            if field.message:
                self._fill_item(target[str(key)], item, item_path)
            else:
                decoded = self._scalar(field, ZERO[field.scalar] if item is None else item, item_path)
                if decoded is not None:
                    target[str(key)] = decoded

    def _list(self, target: Any, field: Field, value: JSON, path: str) -> None:
        if not isinstance(value, list):
            self.fail(path, f"expected a list, got {describe(value)}")
            return
        for index, item in enumerate(value):
            item_path = f"{path}[{index}]"
            if field.message:
                self._fill_item(target.add(), item, item_path)
            else:
                decoded = self._scalar(field, ZERO[field.scalar] if item is None else item, item_path)
                if decoded is not None:
                    target.append(decoded)

    def _fill_item(self, target: Message, item: JSON, path: str) -> None:
        check_budget()
        if item is None:  # for other messages null is a value, as in a schema's enum
            item = {"": {}, "quantity": "0", "verbs": []}.get(fields_of(target.DESCRIPTOR).special)
        self.fill(target, item, path)

    def _scalar(self, field: Field, value: JSON, path: str) -> Any:
        """Convert ``value`` to the field's type. If that fails, record the error and return None."""
        try:
            return _SCALARS[field.scalar](value, field.scalar)
        except ValueError as err:
            is_unquoted = field.scalar == "string" and isinstance(value, int | float)
            self.fail(path, self._unquoted_scalar_error(value, path) if is_unquoted else str(err))
            return None

    def _unquoted_scalar_error(self, value: int | float, path: str) -> str:
        """Return the error for a number or boolean in a string field, with a suggestion to quote the value.

        The suggestion uses the original text, so that ``1.10`` is not shown as ``"1.1"``.
        """
        if self.private:
            return "expected a string: put the value in quotes"
        if self.typed:
            typed = self.typed(f".{path}")
        elif type(value) is int:
            typed = str(value)
        else:
            typed = None
        if typed is None:
            return f"expected a string, got {describe(value)}; put it in quotes"
        return (
            f"expected a string, got the {'boolean' if isinstance(value, bool) else 'number'} {typed}; "
            f'quote it: "{typed}"'
        )


def _string(value: JSON, scalar: str) -> str:
    if isinstance(value, str):
        return value
    raise ValueError(f"expected a string, got {describe(value)}")


def _boolean(value: JSON, scalar: str) -> bool:
    if isinstance(value, bool):
        return value
    raise ValueError(f"expected true or false, got {describe(value)}")


def _integer(value: JSON, scalar: str) -> int:
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    if isinstance(value, bool) or not isinstance(value, int):
        raise ValueError(f"expected an integer, got {describe(value)}")
    limit = 2 ** INT_BITS[scalar]
    if not -limit <= value < limit:
        raise ValueError(f"{value} is out of range: it must be at least {-limit} and at most {limit - 1}")
    return value


def _number(value: JSON, scalar: str) -> float:
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise ValueError(f"expected a number, got {describe(value)}")
    return float(value)


def _bytes(value: JSON, scalar: str) -> bytes:
    if not isinstance(value, str):
        raise ValueError(f"expected a base64 string, got {describe(value)}")
    try:
        return base64.b64decode(value.replace("\n", "").replace("\r", ""), validate=True)
    except (binascii.Error, ValueError) as err:
        raise ValueError(f"not base64: encode it, or use stringData in a Secret (got {describe(value)})") from err


_SCALARS: dict[str, Any] = {
    "string": _string,
    "bool": _boolean,
    "int32": _integer,
    "int64": _integer,
    "double": _number,
    "bytes": _bytes,
}


def _unknown_field_error(target: Message, key: str, fields: Fields) -> str:
    inlined = [reduce(getattr, path, target) for path, _ in fields.members.values() if path]
    if any(is_newer_field(message.DESCRIPTOR.full_name, key) for message in (target, *inlined)):
        return f"{UNKNOWN}: {NEWER_FIELD}"
    same = [name for name in fields.members if name.lower() == key.lower()]
    close = same[0] if same else closest(key[:100], fields.members)
    return f"{UNKNOWN}, did you mean {close}?" if close else UNKNOWN


def describe_unknown_field(path: str, message: str) -> str:
    """Return Kubernetes' ``unknown field "PATH"`` message, with a hint if only a newer Kubernetes has the field."""
    text = f'{UNKNOWN} "{path}"'
    return f"{text}: {NEWER_FIELD}" if message.endswith(NEWER_FIELD) else text


def _join(path: str, key: str) -> str:
    return f"{path}.{key}" if path else key


def class_of(full_name: str) -> type[Any]:
    """The protobuf class with this full name. Raises KeyError if this program does not have it."""
    return message_factory.GetMessageClass(descriptor_pool.Default().FindMessageTypeByName(full_name))
