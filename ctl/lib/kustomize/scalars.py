"""Scalars whose spelling matters, because kustomize works on the text of a document and not on its values. Pure."""

from dataclasses import dataclass
from typing import Any

from knarr.formats.yaml_reader.nodes import Scalar


@dataclass(frozen=True)
class Spelled:
    """A scalar that JSON spells differently, such as ``1.10``, ``0644``, or nothing at all for null."""

    text: str
    value: Scalar
    is_in_flow: bool = False
    """Whether it is blank and in brackets, where kustomize prints it as an empty string."""

    def __str__(self) -> str:
        return self.text

    def __bool__(self) -> bool:
        return bool(self.value)


def spelled(text: str, value: Scalar, is_in_flow: bool = False) -> object:
    """The value, with its text if that cannot be derived from it."""
    if isinstance(value, str) or text == as_text(value):
        return value
    return Spelled(text, value, is_in_flow and not text)


def as_text(value: object) -> str:
    """A scalar as it is written in YAML. A list or an object has no text."""
    if isinstance(value, dict | list):
        return ""
    if value is None:
        return "null"
    return str(value).lower() if isinstance(value, bool) else str(value)


def is_null(value: object) -> bool:
    """Whether the value is null, in any spelling."""
    return value is None or (isinstance(value, Spelled) and value.value is None)


def is_blank(value: object) -> bool:
    """Whether this is the value of a key that is written without one."""
    return isinstance(value, Spelled) and not value.text


def to_json(data: object) -> Any:
    """A copy without spellings, in which numbers have their form in JSON: 1.0 is 1."""
    if isinstance(data, dict):
        return {key: to_json(item) for key, item in data.items()}
    if isinstance(data, list):
        return [to_json(item) for item in data]
    if isinstance(data, Spelled):
        data = "" if data.is_in_flow else data.value
    return int(data) if isinstance(data, float) and data.is_integer() and abs(data) < 1e21 else data
