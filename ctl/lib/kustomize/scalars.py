"""Scalars whose spelling matters, because kustomize works on the text of a document and not on its values. Pure."""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:  # the pytest fixture loads this module, also in an environment without PyYAML
    from knarr.formats.yaml_reader.nodes import Scalar


@dataclass(frozen=True, repr=False)
class Spelled:
    """A scalar that JSON spells differently, such as ``1.10``, ``0644``, or nothing at all for null."""

    text: str
    value: "Scalar"

    def __repr__(self) -> str:
        return self.text

    def __bool__(self) -> bool:
        return bool(self.value)


class FlowMapping(dict[str, Any]):
    """A mapping that is written in braces. Anywhere below it, kustomize prints a blank value as an empty string."""


def spelled(text: str, value: "Scalar") -> object:
    """The value, with its text if that cannot be derived from it."""
    if isinstance(value, str) or text == as_text(value):
        return value
    return Spelled(text, value)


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


def to_json(data: object, is_in_flow: bool = False) -> Any:
    """A copy without spellings, in which numbers have their form in JSON: 1.0 is 1."""
    if isinstance(data, dict):
        is_in_flow = is_in_flow or isinstance(data, FlowMapping)
        return {key: to_json(item, is_in_flow) for key, item in data.items()}
    if isinstance(data, list):
        return [to_json(item, is_in_flow) for item in data]
    if isinstance(data, Spelled):
        data = "" if is_in_flow and is_blank(data) else data.value
    return int(data) if isinstance(data, float) and data.is_integer() and abs(data) < 1e21 else data
