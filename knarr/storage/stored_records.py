"""Reads records that another version of knarr has stored. Pure."""

from collections.abc import Mapping
from dataclasses import fields
from typing import Any, TypeVar

T = TypeVar("T")


class NewerFormat(Exception):
    """A record has a format that only a later release can read. It is intact, so it must not be treated as damaged."""


def check_version(row: object, supported: int, source: object) -> None:
    """Check the field ``version`` of a record from ``source``. Without it, a record has version 1.

    Raises NewerFormat, and TypeError if ``row`` is not a record.
    """
    if not isinstance(row, Mapping):
        raise TypeError("not a JSON object")
    if (version := row.get("version", 1)) > supported:
        raise NewerFormat(
            f"{source} was written by a newer release of knarr (format version {version}; this release reads up to "
            f"{supported}): install that release again. Nothing was changed or deleted"
        )


def from_stored(cls: type[T], row: Mapping[str, Any]) -> T:
    """Create a dataclass instance. Fields that only a later version has are ignored, so that users can downgrade.

    Raises TypeError if a field is missing or ``row`` is not a mapping.
    """
    return cls(**{field.name: row[field.name] for field in fields(cls) if field.name in row})  # type: ignore[arg-type]
