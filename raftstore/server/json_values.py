"""Parse a sequence of JSON values from text that arrives in pieces.

The received text is decoded only when no object, array or string in it is open, since a decoding attempt after every
piece would take quadratic time. A value is therefore returned as soon as it and everything received with it are
complete.

This module is pure (it does no I/O).
"""

import json
import re
from collections.abc import Iterator
from typing import Any

_ESCAPE = re.compile(rb"\\.", re.DOTALL)
_BEGIN = re.compile(r"\S")
_decode = json.JSONDecoder().raw_decode


class JsonValues:
    """An incremental parser for a sequence of JSON values."""

    def __init__(self) -> None:
        self._text = bytearray()
        self._depth = 0
        """Nesting depth of objects and arrays."""
        self._in_string = False
        self._cut = b""
        """A trailing backslash from the previous chunk, kept until the character that it escapes arrives."""

    def __len__(self) -> int:
        """Number of bytes received but not decoded yet."""
        return len(self._text)

    def feed(self, data: bytes) -> Iterator[Any]:
        """Add ``data`` and return the values that it completes. Raises ValueError for invalid JSON."""
        self._text += data
        if self._may_end_after(data):
            yield from self.end()

    def end(self) -> Iterator[Any]:
        """Return the remaining values at the end of the input.

        Raises ValueError if a value is invalid or incomplete.
        """
        text = self._text.decode()
        offset = 0
        self._text.clear()
        while begin := _BEGIN.search(text, offset):
            value, offset = _decode(text, begin.start())
            yield value

    def _may_end_after(self, data: bytes) -> bool:
        plain = _ESCAPE.sub(b"", self._cut + data)
        self._cut = b"\\" if plain.endswith(b"\\") else b""
        between_quotes = plain.split(b'"')
        outside = b"".join(between_quotes[self._in_string :: 2])
        self._in_string ^= len(between_quotes) % 2 == 0
        self._depth += outside.count(b"{") + outside.count(b"[") - outside.count(b"}") - outside.count(b"]")
        return self._depth <= 0 and not self._in_string and not data[-1:].isalpha()  # maybe an incomplete "null"
