"""Reads records that another version of knarr has stored. This module is pure (it does no I/O)."""

from collections.abc import Mapping
from dataclasses import fields
from typing import Any


class NewerFormat(Exception):
    """A record has a format that only a later release can read. It is intact, so it must not be treated as damaged."""


def check_version(row: object, supported: int, source: object) -> None:
    """Raise NewerFormat if a stored record's ``version`` field is above ``supported``. The default version is 1.

    ``source`` identifies the record in the message. Raises TypeError if ``row`` is not a mapping.
    """
    if not isinstance(row, Mapping):
        raise TypeError("not a JSON object")
    if (version := row.get("version", 1)) > supported:
        raise NewerFormat(
            f"{source} was written by a newer release of knarr (format version {version}; this release reads up to "
            f"{supported}): install that release again. Nothing was changed or deleted"
        )


def from_stored[T](cls: type[T], row: Mapping[str, Any]) -> T:
    """Create a dataclass instance from a stored record. Unknown fields are ignored.

    Raises TypeError if a field that has no default is missing. A ``row`` that is not a mapping usually causes the same
    error.
    """
    return cls(**{field.name: row[field.name] for field in fields(cls) if field.name in row})  # type: ignore[arg-type]
