"""Stores HTTP headers, and decides which ones the proxy forwards (RFC 9110, 7.6.1).

The proxy inspects only a few headers and copies the rest. Running Python code for each header would be the largest cost
of a request, so the headers stay in one block of bytes, which is searched with a regular expression.

A block is always in canonical form. Each line is ``Name: value`` followed by CRLF, with no extra whitespace, so the
next recipient cannot parse it differently. This module is pure (it does no I/O).
"""

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from types import SimpleNamespace
from typing import Any, ClassVar, Self

from httptools import HttpParserError, HttpParserUpgrade, HttpRequestParser, HttpResponseParser

Header = tuple[bytes, bytes, bytes]
"""An HTTP header as (name as sent, value, lowercase name)."""

HOP_BY_HOP = (
    rb"connection|keep-alive|proxy-(?:connection|authenticate|authorization)|te|trailer|transfer-encoding|upgrade"
)
FORWARDED = (
    rb"(?:x[-_])?(?:original[-_])?forwarded(?:[-_][^:]*)?"
    rb"|x[-_](?:real[-_]ip|scheme|(?:original|rewrite)[-_]ur[il])|proxy"
)
"""Matches headers such as X-Forwarded-For, which are removed from client requests because backends trust them.

Underscores match too, because CGI and WSGI treat ``_`` like ``-``. ``Proxy`` is included because CGI turns it into the
variable HTTP_PROXY.
"""
END_TO_END = frozenset((b"host", b"content-length", b"x-request-id"))
"""Headers that are forwarded even if the Connection header lists them as hop-by-hop.

Without Content-Length, a backend would parse the body as another request.
"""
SIMPLE_CONNECTION_VALUES = (None, [b"keep-alive"], [b"close"], [b"Keep-Alive"])
"""Common values of the Connection header that require no additional headers to be removed."""

_CANONICAL_HEAD = re.compile(rb"[A-Z].*+\n((?:[!#$%&'*+.^_`|~0-9A-Za-z-]++: [^ \t\n].*+(?<=[^ \t]\r)\n)*)\r\n")
_LINE = re.compile(rb"([^:]++): (.*)\r\n")
_ANY_HEAD = re.compile(rb"[\r\n]*+.*?\n\r?\n", re.DOTALL)


class Headers:
    """An immutable, ordered collection of HTTP headers."""

    __slots__ = ("_entries", "_forwardable", "_text", "control")
    _CONTROL_NAME: ClassVar[re.Pattern[bytes]]
    _CONTROL_LINE: ClassVar[re.Pattern[bytes]]

    def __init__(self, text: bytes = b"") -> None:
        self._text = text
        self.control: dict[bytes, list[bytes]] = {}
        """The headers that the proxy inspects or removes, as a mapping from lowercase name to values."""
        self._entries: list[Header] | None = None
        kept = []
        position = 0
        # A match has the LF before its line instead of the one after it. With one more LF in front, its span is
        # therefore that of the whole line in ``text``.
        for line in self._CONTROL_LINE.finditer(b"\n" + text.lower()):
            name = line[1]
            (start, end) = line.span()
            self.control.setdefault(name, []).append(text[start + len(name) + 2 : end - 2])
            if name not in END_TO_END:
                kept.append(text[position:start])
                position = end
        kept.append(text[position:])
        self._forwardable: bytes | None = b"".join(kept)

    @classmethod
    def of(cls, entries: Iterable[Header]) -> Self:
        """Create an instance from individual headers. They are serialized only when needed."""
        headers = cls()
        is_control = cls._CONTROL_NAME.fullmatch
        headers._entries = list(entries)
        headers._forwardable = None
        for _, value, name in headers._entries:
            if is_control(name):
                headers.control.setdefault(name, []).append(value)
        return headers

    @property
    def text(self) -> bytes:
        """All headers, serialized as HTTP/1.1 lines."""
        return self._text or serialize(self)

    def __iter__(self) -> Iterator[Header]:
        if self._entries is None:
            self._entries = split_lines(self._text)
        return iter(self._entries)

    def end_to_end(self, upgrades: bool = False) -> list[Header]:
        """Return the headers to forward, without hop-by-hop headers. If ``upgrades`` is true, Upgrade is kept."""
        dropped = self.control.keys() - END_TO_END
        if values := self.control.get(b"connection"):
            dropped |= {token.strip().lower() for value in values for token in value.split(b",")} - END_TO_END
            if upgrades:
                dropped.discard(b"upgrade")
        return [entry for entry in self if entry[2] not in dropped]

    def end_to_end_text(self, upgrades: bool = False) -> bytes:
        """Return the headers to forward, serialized as HTTP/1.1 lines."""
        if upgrades or self.control.get(b"connection") not in SIMPLE_CONNECTION_VALUES:
            return serialize(self.end_to_end(upgrades))
        if self._forwardable is None:  # cached, because identical requests on an HTTP/2 connection share this object
            self._forwardable = serialize(self.end_to_end())
        return self._forwardable

    def end_to_end_fields(self) -> list[tuple[bytes, bytes]]:
        """Return the headers to forward as (lowercase name, value) pairs, for HTTP/2."""
        # This is only a fast path. A test checks that both branches give the same result.
        if self._entries is None:
            return [(name.lower(), value) for name, value in _LINE.findall(self.end_to_end_text())]
        return [(name, value) for _, value, name in self.end_to_end()]


class RequestHeaders(Headers):
    """The headers of a request."""

    __slots__ = ()
    _CONTROL_NAME = re.compile(rb"host|content-length|x-request-id|%b|%b" % (HOP_BY_HOP, FORWARDED))
    _CONTROL_LINE = re.compile(rb"\n(%b): .*" % _CONTROL_NAME.pattern)

    @property
    def host(self) -> bytes:
        """The value of the Host header, or empty bytes if there is none."""
        return self.control[b"host"][0] if b"host" in self.control else b""


class ResponseHeaders(Headers):
    """The headers of a response."""

    __slots__ = ()
    _CONTROL_NAME = re.compile(rb"content-length|%b" % HOP_BY_HOP)
    _CONTROL_LINE = re.compile(rb"\n(%b): .*" % _CONTROL_NAME.pattern)


def extract_block(data: bytes, parser_type: type[HttpRequestParser | HttpResponseParser]) -> tuple[bytes, int]:
    """Return the normalized header lines of the HTTP message in ``data``, and the offset at which its body starts.

    The headers are not validated here, so a parser of ``parser_type`` must already have accepted them. Raises
    HttpParserError if they are incomplete.
    """
    if head := _CANONICAL_HEAD.match(data):
        return head[1], head.end()
    if not (head := _ANY_HEAD.match(data)):
        raise HttpParserError("the head is incomplete")
    # Let the same kind of parser interpret unusual lines, so that the headers agree with how it framed the body.
    lines: list[bytes] = []

    def on_header(name: bytes, value: bytes) -> None:
        lines.append(b"%b: %b\r\n" % (name, value.rstrip(b" \t")))

    callbacks: Any = SimpleNamespace(on_header=on_header)
    parser = parser_type(callbacks)
    parser.set_dangerous_leniencies(lenient_optional_cr_before_lf=parser_type is HttpResponseParser)
    with suppress(HttpParserUpgrade, HttpParserError):  # the caller's parser raises the same when it continues
        parser.feed_data(head[0])
    return b"".join(lines), head.end()


def header(name: str, value: str) -> Header:
    """Build a ``Header`` tuple from a name and a value."""
    return name.encode(), value.encode(), name.lower().encode()


def value_of(headers: Iterable[Header], lower_name: bytes) -> bytes | None:
    """The value of the first header with this name; ``lower_name`` is in lower case."""
    for _, value, name in headers:
        if name == lower_name:
            return value
    return None


def serialize(headers: Iterable[Header]) -> bytes:
    """Serialize headers as HTTP/1.1 lines."""
    return b"".join([b"%b: %b\r\n" % (spelling, value) for spelling, value, _ in headers])


def split_lines(block: bytes) -> list[Header]:
    """Parse ``Name: value`` lines into a list of headers."""
    lines = [line.partition(b": ") for line in block.splitlines()]
    return [(name, value, name.lower()) for name, _, value in lines]
