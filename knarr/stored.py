"""Reads records that another version of knarr has stored. Pure."""

from collections.abc import Mapping
from dataclasses import fields
from typing import Any, TypeVar

T = TypeVar("T")


def from_stored(cls: type[T], row: Mapping[str, Any]) -> T:
    """An instance of a dataclass. Fields that only a later version has are ignored, so that users can go back.

    Raises TypeError if a field is missing or ``row`` is no mapping.
    """
    return cls(**{each.name: row[each.name] for each in fields(cls) if each.name in row})  # type: ignore[arg-type]
