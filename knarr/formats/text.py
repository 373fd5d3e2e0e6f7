"""Decode text files in any Unicode encoding, with or without a byte order mark.

This module is pure (it does no I/O).
"""

import codecs

_BOMS = (  # longest first: the mark of UTF-32-LE begins with that of UTF-16-LE
    (codecs.BOM_UTF32_LE, "utf-32-le"),
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)


class NotUnicode(UnicodeDecodeError):
    """The file is not Unicode but in some legacy code page, which cannot be detected."""

    def __str__(self) -> str:
        line = self.object.count(b"\n", 0, self.start) + 1
        return f"line {line} is not UTF-8 text: save the file in that encoding"


def to_unicode(text: str | bytes) -> str:
    """Replace each byte that is not UTF-8, and each surrogate, with U+FFFD, as Go does.

    Python's ``errors="replace"`` differs, because it replaces all bytes of an incomplete character with one U+FFFD.
    """
    text = text if isinstance(text, str) else text.decode(errors="surrogateescape")
    if text.isascii():
        return text
    import re  # ctl's fast path uses this module, and does not load re

    return re.sub("[\ud800-\udfff]", "\ufffd", text)


def reason(err: Exception) -> str:
    """Return the text of an error, without the errno and file name that an OSError includes."""
    return (isinstance(err, OSError) and err.strerror) or str(err)


def decode_text(data: bytes) -> str:
    """Return the text of a file with ``\\n`` line endings. Raises NotUnicode, a ValueError."""
    try:
        return _normalize_newlines(_decode(data))
    except UnicodeDecodeError as err:
        raise NotUnicode(err.encoding, data, err.start, err.end, err.reason) from err


def _decode(data: bytes) -> str:
    for mark, encoding in _BOMS:
        if data.startswith(mark):
            return data[len(mark) :].decode(encoding)
    if b"\0" in data[:2]:  # UTF-16 without a mark: no other text has a zero in its first two bytes
        return data.decode("utf-16-be" if data[:1] == b"\0" else "utf-16-le")
    return data.decode()


def _normalize_newlines(text: str) -> str:
    return text.replace("\r\n", "\n").replace("\r", "\n")
