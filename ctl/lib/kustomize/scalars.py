"""Scalars whose spelling matters, because kustomize works on the text of a document and not on its values.

This module is pure (it does no I/O).
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:  # the pytest fixture loads this module, also in an environment without PyYAML
    from knarr.formats.yaml_reader.nodes import Scalar


@dataclass(frozen=True, repr=False)
class Spelled:
    """A YAML scalar together with its source text, such as ``1.10`` or ``0644``, which parsing would lose."""

    text: str
    value: Scalar

    def __repr__(self) -> str:
        return self.text

    def __bool__(self) -> bool:
        return bool(self.value)


class FlowMapping(dict[str, Any]):
    """A mapping that is written in braces. Anywhere below it, kustomize prints a blank value as an empty string."""


def spelled(text: str, value: Scalar) -> object:
    """Wrap a scalar in ``Spelled`` if its source text differs from its canonical form."""
    if isinstance(value, str) or text == as_text(value):
        return value
    return Spelled(text, value)


def as_text(value: object) -> str:
    """Return a scalar's YAML text, or an empty string for a list or mapping."""
    if isinstance(value, dict | list):
        return ""
    if value is None:
        return "null"
    return str(value).lower() if isinstance(value, bool) else str(value)


def is_null(value: object) -> bool:
    """Whether the value is null, in any spelling."""
    return value is None or (isinstance(value, Spelled) and value.value is None)


def is_blank(value: object) -> bool:
    """Return whether a YAML value was left blank, as in ``key:``."""
    return isinstance(value, Spelled) and not value.text


def to_json(data: object, is_in_flow: bool = False) -> Any:
    """Convert YAML data to plain JSON values, dropping the source text and turning floats such as 1.0 into integers."""
    if isinstance(data, dict):
        is_in_flow = is_in_flow or isinstance(data, FlowMapping)
        return {key: to_json(item, is_in_flow) for key, item in data.items()}
    if isinstance(data, list):
        return [to_json(item, is_in_flow) for item in data]
    if isinstance(data, Spelled):
        data = "" if is_in_flow and is_blank(data) else data.value
    return int(data) if isinstance(data, float) and data.is_integer() and abs(data) < 1e21 else data
