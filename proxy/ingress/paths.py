"""Normalizes request paths (RFC 3986, 6.2.2), so that the proxy and the backend agree on what a path means.

Each path is normalized once. Routing, access checks, rewrites and the backend all use the result:

- Unreserved characters are decoded, repeated slashes are merged, and ``.`` and ``..`` are resolved.
- Other escapes are kept, because many APIs use ``%2F`` in names. As in nginx, routes match it as a slash.
- Backends differ in how they treat ``%2F``, backslashes and ``;``. To prevent path traversal, a path is
  rejected if any backend could still find a ``.`` or ``..`` segment in it.

This module is pure (it does no I/O).
"""

import re
from itertools import product
from urllib.parse import unquote_to_bytes

_MAY_CHANGE = re.compile(rb"[%#\\]|/[./]")
_ESCAPE = re.compile(rb"%([0-9A-Fa-f]{2})")
_MALFORMED = re.compile(rb"%(?![0-9A-Fa-f]{2})|%00|#")
_UNRESERVED = re.compile(rb"[0-9A-Za-z._~-]")
_DOT_SEGMENT = re.compile(rb"(?:/|%2f|%5c)\.\.?(?:$|/|;|%2f|%5c|%3b)", re.IGNORECASE)
_SLASHES = re.compile(rb"//+")
_AMBIGUOUS = re.compile(rb";|%2f|%5c", re.IGNORECASE)
_READINGS = (
    (re.compile(rb";[^/]*"), b""),  # Java servlets drop the parameters of a segment
    (re.compile(rb"%5c", re.IGNORECASE), b"/"),  # Windows
    (re.compile(rb"%2f", re.IGNORECASE), b"%252F"),  # most web frameworks do not split there
)


class InvalidPath(ValueError):
    """A path is malformed, or backends would disagree on what it means."""


def normalize(path: bytes) -> bytes:
    """Return the normal form of a path, which is still percent-encoded. Raises InvalidPath."""
    if not path.startswith(b"/"):
        raise InvalidPath("the path must begin with a slash")
    if not _MAY_CHANGE.search(path):
        return path
    if _MALFORMED.search(path):
        raise InvalidPath("the path must not contain #, %00, or a % without two hexadecimal digits")
    segments = _ESCAPE.sub(_decode_unreserved, path).replace(b"\\", b"%5C").split(b"/")
    resolved: list[bytes] = []
    for segment in segments:
        if segment == b"..":
            if not resolved:
                raise InvalidPath("the path must not lead above the root")
            resolved.pop()
        elif segment not in (b"", b"."):
            resolved.append(segment)
    if segments[-1] in (b"", b".", b".."):
        resolved.append(b"")
    normalized = b"/" + b"/".join(resolved)
    refuse_dot_segments(normalized)
    return normalized


def _decode_unreserved(escape: re.Match[bytes]) -> bytes:
    character = bytes([int(escape[1], 16)])
    return character if _UNRESERVED.match(character) else escape[0]


def refuse_dot_segments(path: bytes) -> None:
    """Raise InvalidPath if any backend could find a dot segment in a normalized or rewritten path."""
    if _DOT_SEGMENT.search(path):
        raise InvalidPath("the path is ambiguous: a backend could find the segment . or .. in it")


def decode(path: bytes) -> str:
    """Percent-decode a normalized path for matching against routes. The result is like nginx's ``$uri``."""
    if b"%" in path or b"//" in path:
        path = _SLASHES.sub(b"/", unquote_to_bytes(path))
    return path.decode(errors="surrogateescape")


def merge_slashes(path: str) -> str:
    """Collapse repeated slashes in a route's path, so that it can match normalized request paths."""
    return re.sub("//+", "/", path)


def other_readings(path: bytes) -> set[str]:
    """Return the other ways in which backends might interpret a path, such as ``/a/b`` for ``/a;x/b``."""
    if not _AMBIGUOUS.search(path):
        return set()
    readings = set()
    for choices in product((False, True), repeat=len(_READINGS)):
        reading = path
        for applies, (pattern, replacement) in zip(choices, _READINGS, strict=True):
            reading = pattern.sub(replacement, reading) if applies else reading
        readings.add(decode(reading))
    return readings - {decode(path)}
