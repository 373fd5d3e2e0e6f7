"""Reads TOML files in the encodings that ``text.py`` accepts. This module is pure (it does no I/O)."""

import tomllib
from typing import Any

from knarr.formats.text import NOT_UTF8, decode_source, to_unicode


def load_toml(data: bytes) -> dict[str, Any]:
    """Parse a file whose comments may contain bytes that are not UTF-8. Raises ValueError."""
    text = decode_source(data)
    tables = tomllib.loads(text)
    if repr(tables) != repr(tomllib.loads(to_unicode(text))):
        raise ValueError(f"a key or a value is {NOT_UTF8}")
    return tables
