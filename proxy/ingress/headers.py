"""The headers of an HTTP message, and which of them a proxy forwards (RFC 9110, 7.6.1). Pure.

A proxy acts on two or three of a message's headers, and only copies the others. So headers are kept as one block of
text, in which a regular expression finds those few: Python code that ran for each header would be the largest cost of
a request.

Invariant: a block is in canonical form. Each line is ``Name: value`` and CRLF, with no other whitespace around the
value, so the proxy and the next recipient cannot disagree on what its headers are.
"""

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from types import SimpleNamespace
from typing import Any, ClassVar, Self

from httptools import HttpParserError, HttpParserUpgrade, HttpRequestParser, HttpResponseParser

Header = tuple[bytes, bytes, bytes]
"""Its name as sent, its value, and its name in lower case."""

HOP_BY_HOP = (
    rb"connection|keep-alive|proxy-(?:connection|authenticate|authorization)|te|trailer|transfer-encoding|upgrade"
)
FORWARDED = (
    rb"(?:x[-_])?(?:original[-_])?forwarded(?:[-_][^:]*)?"
    rb"|x[-_](?:real[-_]ip|scheme|(?:original|rewrite)[-_]ur[il])|proxy"
)
"""Headers that backends trust because they take them for the proxy's, so a client's are dropped. CGI and WSGI do not
distinguish ``_`` from ``-``, and CGI makes ``proxy`` the variable HTTP_PROXY."""
END_TO_END = frozenset((b"host", b"content-length"))
"""Headers that a "connection" header cannot remove. Without the length a backend would take a body for a request."""
SIMPLE_CONNECTION_VALUES = (None, [b"keep-alive"], [b"close"], [b"Keep-Alive"])
"""The usual values of "connection", which name no header that is not dropped anyway."""

_CANONICAL_HEAD = re.compile(rb"[A-Z].*+\n((?:[!#$%&'*+.^_`|~0-9A-Za-z-]++: [^ \t\n].*+(?<=[^ \t]\r)\n)*)\r\n")
_LINE = re.compile(rb"([^:]++): (.*)\r\n")
_ANY_HEAD = re.compile(rb"[\r\n]*+.*?\n\r?\n", re.DOTALL)


class Headers:
    """The headers of a message, in their order. Immutable."""

    __slots__ = ("_entries", "_forwardable", "_text", "control")
    _CONTROL_NAME: ClassVar[re.Pattern[bytes]]
    _CONTROL_LINE: ClassVar[re.Pattern[bytes]]

    def __init__(self, text: bytes = b"") -> None:
        self._text = text
        self.control: dict[bytes, list[bytes]] = {}
        """The values of the headers that the proxy reads or drops, by their names in lower case."""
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
        """Wrap single headers, as HTTP/2 and filters have them. They are joined into a block only on demand."""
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
        """All headers as a block."""
        return self._text or serialize(self)

    def __iter__(self) -> Iterator[Header]:
        if self._entries is None:
            self._entries = split_lines(self._text)
        return iter(self._entries)

    def end_to_end(self, upgrades: bool = False) -> list[Header]:
        """Return the headers for the next recipient, with "upgrade" if the connection switches protocols."""
        dropped = self.control.keys() - END_TO_END
        if values := self.control.get(b"connection"):
            dropped |= {token.strip().lower() for value in values for token in value.split(b",")} - END_TO_END
            if upgrades:
                dropped.discard(b"upgrade")
        return [entry for entry in self if entry[2] not in dropped]

    def end_to_end_text(self, upgrades: bool = False) -> bytes:
        """Return :meth:`end_to_end` as a block."""
        if upgrades or self.control.get(b"connection") not in SIMPLE_CONNECTION_VALUES:
            return serialize(self.end_to_end(upgrades))
        if self._forwardable is None:  # kept, because the equal requests of an HTTP/2 connection share their headers
            self._forwardable = serialize(self.end_to_end())
        return self._forwardable

    def end_to_end_fields(self) -> list[tuple[bytes, bytes]]:
        """Return :meth:`end_to_end` as HTTP/2 has it: names in lower case, and values.

        They come straight from the block if it has not been split yet, which is faster. A test compares both ways.
        """
        if self._entries is None:
            return [(name.lower(), value) for name, value in _LINE.findall(self.end_to_end_text())]
        return [(name, value) for _, value, name in self.end_to_end()]


class RequestHeaders(Headers):
    """The headers of a request."""

    __slots__ = ()
    _CONTROL_NAME = re.compile(rb"host|content-length|%b|%b" % (HOP_BY_HOP, FORWARDED))
    _CONTROL_LINE = re.compile(rb"\n(%b): .*" % _CONTROL_NAME.pattern)

    @property
    def host(self) -> bytes:
        """The Host header; empty if there is none."""
        return self.control[b"host"][0] if b"host" in self.control else b""


class ResponseHeaders(Headers):
    """The headers of a response."""

    __slots__ = ()
    _CONTROL_NAME = re.compile(rb"content-length|%b" % HOP_BY_HOP)
    _CONTROL_LINE = re.compile(rb"\n(%b): .*" % _CONTROL_NAME.pattern)


def extract_block(data: bytes, parser_type: type[HttpRequestParser | HttpResponseParser]) -> tuple[bytes, int]:
    """Return the canonical header block and the length of the head at the start of ``data``.

    A parser of ``parser_type`` must have accepted that head, because its characters and framing are not checked here.
    Raises HttpParserError if it is incomplete.
    """
    if head := _CANONICAL_HEAD.match(data):
        return head[1], head.end()
    if not (head := _ANY_HEAD.match(data)):
        raise HttpParserError("the head is incomplete")
    # The parser has decided where the body ends. So only the parser may say what unusual lines mean.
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
    """Create a header."""
    return name.encode(), value.encode(), name.lower().encode()


def value_of(headers: Iterable[Header], lower_name: bytes) -> bytes | None:
    """The value of the first header with this name; ``lower_name`` is in lower case."""
    for _, value, name in headers:
        if name == lower_name:
            return value
    return None


def serialize(headers: Iterable[Header]) -> bytes:
    """Join headers into a block."""
    return b"".join([b"%b: %b\r\n" % (spelling, value) for spelling, value, _ in headers])


def split_lines(block: bytes) -> list[Header]:
    """Split a block into its headers."""
    lines = [line.partition(b": ") for line in block.splitlines()]
    return [(name, value, name.lower()) for name, _, value in lines]
