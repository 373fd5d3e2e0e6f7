"""Collect field errors, with Kubernetes' error types and messages: Required, Invalid, NotSupported and others.

A path is a string: ``spec.containers[0].name``. Source: apimachinery, util/validation/field/errors.go.
"""

import json
from collections.abc import Callable, Hashable, Iterable, Sequence, Sized
from functools import cached_property
from typing import Any

from google.protobuf.message import Message

from knarr.concurrency.cpu_budget import check_budget
from knarr.control.api.errors import Cause
from knarr.control.api.meta import equal
from knarr.control.api.serialization.encode import encode
from knarr.control.api.serialization.fields import fields_of

ESCAPES = {"\a": r"\a", "\b": r"\b", "\f": r"\f", "\n": r"\n", "\r": r"\r", "\t": r"\t", "\v": r"\v"}
ESCAPES |= {'"': r"\"", "\\": r"\\"}
ROOT = "<nil>"
"""The field path used for errors about the whole object."""
IMMUTABLE = "field is immutable"
CAUSES_MAX, TEXT_MAX = 200, 8192
"""The maximum number of errors for one object, and of characters in an error's path, message and detail."""


class Verbatim(str):
    """A string that an error shows verbatim, without quotes."""


NULL = Verbatim("null")


class FieldErrors:
    """Collects validation errors in ``causes``. Each method adds one type of error."""

    def __init__(self) -> None:
        self.causes: list[Cause] = []

    @cached_property
    def tolerated(self) -> FieldErrors:
        """Collects the errors that do not reject the object. Clients receive them as warnings."""
        return FieldErrors()

    def required(self, path: str, detail: str = "") -> None:
        """Report that a required value is missing."""
        self._add("FieldValueRequired", path, "Required value", detail)

    def invalid(self, path: str, value: object, detail: str) -> None:
        """Report an invalid value. Pass None as ``value`` to leave the value out of the message."""
        self._add(
            "FieldValueInvalid",
            path,
            "Invalid value" if value is None else f"Invalid value: {format_value(value)}",
            detail,
        )

    def invalid_type(self, path: str, value: object, detail: str) -> None:
        """Report that a value has the wrong type."""
        self._add("FieldValueTypeInvalid", path, f"Invalid value: {format_value(value)}", detail)

    def not_supported(self, path: str, value: object, supported: Iterable[str], in_order: bool = False) -> None:
        """Report that a value is not one of the ``supported`` values."""
        known = ", ".join(map(go_quote, supported if in_order else sorted(supported)))
        self._add(
            "FieldValueNotSupported", path, f"Unsupported value: {format_value(value)}", f"supported values: {known}"
        )

    def not_found(self, path: str, value: object, detail: str = "") -> None:
        """Report a reference to something that does not exist."""
        self._add("FieldValueNotFound", path, f"Not found: {format_value(value)}", detail)

    def duplicate(self, path: str, value: object, detail: str = "") -> None:
        """Report a duplicate of a value that must be unique."""
        self._add("FieldValueDuplicate", path, f"Duplicate value: {format_value(value)}", detail)

    def forbidden(self, path: str, detail: str) -> None:
        """Report that a field may not be set or changed."""
        self._add("FieldValueForbidden", path, "Forbidden", detail)

    def too_long(self, path: str, limit: int, unit: str = "byte") -> None:
        """Report that a value is longer than ``limit``."""
        units = unit if limit == 1 else f"{unit}s"
        self._add("FieldValueTooLong", path, "Too long", f"may not be more than {limit} {units}")

    def too_many(self, path: str, count: int, limit: int) -> None:
        """Report that a list or map has more than ``limit`` items."""
        items = "item" if limit == 1 else "items"
        self._add("FieldValueTooMany", path, f"Too many: {count}", f"must have at most {limit} {items}")

    def invalid_for_each(self, path: str, value: object, details: Iterable[str]) -> None:
        """Add one Invalid error per detail."""
        check_budget()
        for detail in details:
            self.invalid(path, value, detail)

    def one_of(
        self, path: str, value: str, supported: Sequence[str], required: bool = True, in_order: bool = False
    ) -> None:
        """Check that ``value`` is one of ``supported``. An empty value is an error only if ``required`` is true."""
        if not value:
            if required:
                self.required(path)
        elif value not in supported:
            self.not_supported(path, value, supported, in_order)

    def enum(self, parent: str, message: Message, name: str) -> None:
        """Check that the field ``name`` holds one of its enum values. An optional field may be unset."""
        field = fields_of(message.DESCRIPTOR).members[name][1]
        value = getattr(message, field.name)
        if value not in field.enum and (not field.pointer or message.HasField(field.name)):
            self.not_supported(f"{parent}.{name}", value, field.enum, in_order=True)

    def max_items(self, path: str, items: Sized, limit: int) -> None:
        """Check that a list or map has at most ``limit`` items."""
        if len(items) > limit:
            self.too_many(path, len(items), limit)

    def name(self, path: str, name: str, rule: Callable[[str], Iterable[str]], detail: str = "") -> None:
        """Check that ``name`` is set and satisfies ``rule``. ``detail`` is added to the error for a missing name."""
        if name:
            self.invalid_for_each(path, name, rule(name))
        else:
            self.required(path, detail)

    def unique(self, path: str, values: Iterable[Hashable], items: Sequence[Message] = ()) -> None:
        """Report each value that duplicates an earlier one. If the values are keys of ``items``, show the item."""
        seen = set()
        for index, value in enumerate(values):
            if value in seen:
                self.duplicate(f"{path}[{index}]", items[index] if items else value)
            seen.add(value)

    def unique_name(self, path: str, name: str, rule: Callable[[str], Iterable[str]], seen: set[str]) -> None:
        """Check that the name is set, satisfies ``rule`` and is not in ``seen``. Add it to ``seen``."""
        if not name:
            self.required(path)
            return
        self.invalid_for_each(path, name, rule(name))
        if name in seen:
            self.duplicate(path, name)
        seen.add(name)

    def immutable(self, path: str, new: object, old: object, detail: str = IMMUTABLE) -> None:
        """Report an error if ``new`` differs from ``old``. Protobuf messages are compared by their JSON form."""
        if _differ(new, old):
            self.invalid(path, new, detail)

    def unchanged(self, path: str, new: object, old: object, detail: str = IMMUTABLE) -> None:
        """Like ``immutable``, but show null instead of the value, as Kubernetes' generated validation does."""
        if _differ(new, old):
            self.invalid(path, NULL, detail)

    def immutable_field(
        self, name: str, new: Message, old: Message, parent: str = "spec", detail: str = IMMUTABLE
    ) -> None:
        """Report an error if the field ``name`` differs between ``new`` and ``old``.

        An unset field is shown as null.
        """
        after, before = (
            getattr(message, name) if not _has_presence(message, name) or message.HasField(name) else NULL
            for message in (new, old)
        )
        self.immutable(f"{parent}.{name}" if parent else name, after, before, detail)

    def at_least(self, path: str, value: int, minimum: int) -> None:
        """Check that ``value`` is at least ``minimum``."""
        if value < minimum:
            self.invalid(path, value, f"must be greater than or equal to {minimum}")

    def _add(self, reason: str, path: str, message: str, detail: str) -> None:
        check_budget()
        if len(self.causes) < CAUSES_MAX:
            message, detail, path = (_truncate(text) for text in (message, detail, path))
            self.causes.append(Cause(reason, f"{message}: {detail}" if detail else message, path))


def _differ(new: object, old: object) -> bool:
    return new != old and not (isinstance(new, Message) and isinstance(old, Message) and equal(new, old))


def _truncate(text: str) -> str:
    return text if len(text) <= TEXT_MAX else f"{text[: TEXT_MAX // 2]}...{text[-TEXT_MAX // 2 :]}"


def _has_presence(message: Message, name: str) -> bool:
    return bool(message.DESCRIPTOR.fields_by_name[name].has_presence)


def format_value(value: Any) -> str:
    """Format a value as Kubernetes' errors do: strings in quotes, lists and objects as JSON."""
    if isinstance(value, Verbatim):
        return value
    if isinstance(value, str):
        return go_quote(value)
    data = encode(value) if isinstance(value, Message) else value
    if not isinstance(data, dict | list | int | float | str | None):
        data = [encode(item) if isinstance(item, Message) else item for item in data]
    text = json.dumps(data, ensure_ascii=False, separators=(",", ":"))
    return text.replace("&", r"\u0026").replace("<", r"\u003c").replace(">", r"\u003e")


def go_quote(text: str) -> str:
    """``text`` in double quotes, with Go's escapes."""
    return f'"{"".join(map(_escape, text))}"' if not text.isprintable() or '"' in text or "\\" in text else f'"{text}"'


def _escape(char: str) -> str:
    if char in ESCAPES or char.isprintable():
        return ESCAPES.get(char, char)
    code = ord(char)
    if code < 0x80:
        return f"\\x{code:02x}"
    return f"\\u{code:04x}" if code < 0x10000 else f"\\U{code:08x}"
