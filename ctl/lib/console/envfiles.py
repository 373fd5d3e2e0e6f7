"""Splits env files into lines, following the rules that Docker and kubectl share.

This module is pure (it does no I/O).
"""

from collections.abc import Iterator

from knarr.formats.text import decode_verbatim


def env_lines(data: bytes) -> Iterator[str]:
    """Yield the lines without leading whitespace, skipping empty lines and comments.

    A byte order mark at the beginning is ignored. Raises ValueError if the data is not text.
    """
    text = decode_verbatim(data)
    # Split at "\r" only if the file has no "\n". Otherwise, a "\r" inside a line is part of the value.
    for line in text.split("\n" if "\n" in text else "\r"):
        entry = line.removesuffix("\r").lstrip()
        if entry and not entry.startswith("#"):
            yield entry
