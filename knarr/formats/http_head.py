"""Parses the start line and headers of an HTTP/1.1 message (RFC 9112), for code that reads the socket itself.

Python's ``http.client`` is not used, because importing it takes longer than most of ctl's requests.

This module is pure (it does no I/O).
"""


def parse_head(head: str) -> tuple[list[str], list[tuple[str, str]]]:
    """Return the three parts of the first line, and the headers with lowercase names. Raises ValueError.

    ``head`` must have been decoded as Latin-1. The third part is empty if a status line has no reason phrase.
    """
    first, *lines = head.rstrip("\r\n").split("\r\n")
    start, _, rest = first.partition(" ")
    middle, _, end = rest.partition(" ")
    return [start, middle, end], [_header(line) for line in lines]


def parse_response_head(head: str) -> tuple[int, str, dict[str, str]]:
    """Return the status code, reason phrase and headers. A repeated header keeps its last value. Raises ValueError."""
    (version, status, reason), headers = parse_head(head)
    if not version.startswith("HTTP/1.") or len(status) != 3 or not status.isdecimal():
        raise ValueError("malformed status line")
    return int(status), reason, dict(headers)


def _header(line: str) -> tuple[str, str]:
    name, colon, value = line.partition(":")
    if not colon or not name or name != name.strip():
        raise ValueError("malformed header")
    return name.lower(), value.strip()
