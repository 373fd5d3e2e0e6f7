"""Splits env files into lines, following the rules that Docker and kubectl share.

This module is pure (it does no I/O).
"""

import codecs
from collections.abc import Iterator

UTF16_MARKS = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)


def env_lines(data: bytes) -> Iterator[str]:
    """Yield the lines without leading whitespace, skipping empty lines and comments.

    A byte order mark at the beginning is ignored. Raises ValueError if the data is not text.
    """
    if data.startswith(UTF16_MARKS):  # as Notepad and PowerShell save
        try:
            data = data.decode("utf-16").encode()
        except UnicodeDecodeError as err:
            raise ValueError(f"it starts as UTF-16, but is invalid at byte {err.start}") from None
    if b"\n" not in data:
        data = data.replace(b"\r", b"\n")  # classic Mac OS line endings
    for number, line in enumerate(data.removeprefix(codecs.BOM_UTF8).split(b"\n"), 1):
        try:
            text = line.removesuffix(b"\r").decode().lstrip()
        except UnicodeDecodeError as err:
            raise ValueError(f"line {number} is not valid UTF-8: save the file as UTF-8") from err
        if text and not text.startswith("#"):
            yield text
