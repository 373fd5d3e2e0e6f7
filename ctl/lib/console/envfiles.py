"""Splits env files into lines, following the rules that Docker and kubectl share.

This module is pure (it does no I/O).
"""

from collections.abc import Iterator

from knarr.formats.text import NOT_UTF8, decode_verbatim, has_invalid_bytes


def env_lines(data: bytes) -> Iterator[str]:
    """Yield the lines without leading whitespace, skipping empty lines and comments.

    A byte order mark at the beginning is ignored. Raises ValueError if a line other than a comment is not text.
    """
    text = decode_verbatim(data, "surrogateescape")
    # Split at "\r" only if the file has no "\n". Otherwise, a "\r" inside a line is part of the value.
    for number, line in enumerate(text.split("\n" if "\n" in text else "\r"), 1):
        entry = line.removesuffix("\r").lstrip()
        if entry and not entry.startswith("#"):
            if has_invalid_bytes(entry):
                raise ValueError(f"line {number} is {NOT_UTF8}")
            yield entry
