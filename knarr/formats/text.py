"""Decode text files in UTF-8, or in UTF-16 with a byte order mark, as Notepad and PowerShell save them.

This module is pure (it does no I/O).
"""

import codecs
lazy import re

UTF16_MARKS = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
NOT_UTF8 = "not UTF-8 text: save the file as UTF-8"


class NotUnicode(UnicodeDecodeError):
    """The file is neither UTF-8 nor UTF-16 with a byte order mark. The message gives the cause and the remedy."""

    def __str__(self) -> str:
        return f"{self.reason}: save the file as UTF-8"


def to_unicode(text: str | bytes) -> str:
    """Replace each byte that is not UTF-8, and each surrogate, with U+FFFD, as Go does.

    Python's ``errors="replace"`` differs, because it replaces all bytes of an incomplete character with one U+FFFD.
    """
    text = text if isinstance(text, str) else text.decode(errors="surrogateescape")
    if text.isascii():
        return text
    return re.sub("[\ud800-\udfff]", "\ufffd", text)


def reason(err: Exception) -> str:
    """Return the text of an error, without the errno and file name that an OSError includes."""
    return (isinstance(err, OSError) and err.strerror) or str(err)


def has_invalid_bytes(text: str) -> bool:
    """Return whether a part of the result of :func:`decode_source` contains bytes that are not UTF-8."""
    return to_unicode(text) != text


def decode_source(data: bytes) -> str:
    """Like :func:`decode_text`, for a format that has comments. Bytes that are not UTF-8 are kept as surrogates.

    Such bytes do no harm in a comment, but the parser must refuse them in a value (see :func:`has_invalid_bytes`).
    """
    return decode_text(data, "surrogateescape")


def decode_text(data: bytes, errors: str = "strict") -> str:
    """Return the text of a file with ``\\n`` line endings. Raises NotUnicode, a ValueError."""
    return decode_verbatim(data, errors).replace("\r\n", "\n").replace("\r", "\n")


def decode_verbatim(data: bytes, errors: str = "strict") -> str:
    """Return the text of a file without converting its line endings. Raises NotUnicode, which is a ValueError."""
    encoding = "utf-16" if data.startswith(UTF16_MARKS) else "utf-8"
    # A file with zero bytes at its start might decode without an error, but the result would be nonsense.
    if "\0" in data[:4].decode(encoding, "replace"):
        cause = "the text starts with zero bytes, like UTF-32 or like UTF-16 without a byte order mark"
        raise NotUnicode(encoding, data, 0, 1, cause)
    try:
        return data.decode(encoding, errors if encoding == "utf-8" else "strict").removeprefix("\ufeff")
    except UnicodeDecodeError as err:
        line = data[: err.start].decode(encoding, "replace").count("\n") + 1
        raise NotUnicode(encoding, data, err.start, err.end, f"line {line} is not {encoding.upper()} text") from err
