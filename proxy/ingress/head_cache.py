"""Caches of parsed HTTP/1.1 message heads, so that a repeated head is parsed only once.

A client sends the same headers with most of its requests, and a backend with most of its responses within one second. A
head is looked up byte for byte, so only heads that the parser has accepted before are found.
"""

import re
from typing import Generic, TypeVar

from proxy.ingress.messages import WITHOUT_BODY, Request, Response, request_lines, value_of

T = TypeVar("T")

CACHED_MAX, SEEN_MAX = 256, 4096
HEAD_BYTES_MAX = 2048


class HeadCache(dict[bytes, T], Generic[T]):
    """A cache of parsed heads. It is cleared when it is full."""

    def __init__(self) -> None:
        super().__init__()
        self._hashes: set[int] = set()

    def is_repeated(self, head: bytes) -> bool:
        """Whether the head was seen before. Only a repeated head is worth caching."""
        key = hash(head)
        if key in self._hashes:
            return len(head) <= HEAD_BYTES_MAX
        if len(self._hashes) >= SEEN_MAX:
            self._hashes.clear()
        self._hashes.add(key)
        return False

    def keep(self, head: bytes, parsed: T) -> None:
        """Cache a parsed head."""
        if len(self) >= CACHED_MAX:
            self.clear()
        self[head] = parsed


class ResponseCache(HeadCache[Response]):
    """The complete heads of responses whose bodies have a known length."""

    def learn(self, head: bytes, response: Response | None, length: int) -> None:
        """Remember the head of a complete response whose body had ``length`` bytes."""
        if response is None or response.length != length or response.status < 200 or response.status in WITHOUT_BODY:
            return
        if self.is_repeated(head):
            self.keep(head, response)


class RequestCache(HeadCache[tuple[Request, int]]):
    """The headers of requests that arrived complete, without their request lines, and the lengths of their bodies."""

    def find(self, data: bytes) -> tuple[Request, bytes] | None:
        """Return the request and the body if ``data`` is one whole request with known headers."""
        start, end = data.find(b"\r\n") + 2, data.find(b"\r\n\r\n") + 4
        entry = self.get(data[start:end])
        if entry is None or entry[1] != len(data) - end:
            return None
        cached, first_line = entry[0], FIRST_LINE.match(data)
        if first_line is None:
            return None
        method, target = first_line.groups()
        return Request(method, target, cached.headers, True, cached.is_last, False, cached.lines), data[end:]

    def learn(self, data: bytes, request: Request) -> None:
        """Remember the headers of ``request``, which the parser has read from ``data``, if that is all there was."""
        start, end = data.find(b"\r\n") + 2, data.find(b"\r\n\r\n") + 4
        head = data[start:end]
        if self.is_repeated(head) and FIRST_LINE.match(data) and not request.upgrades:
            length = int(value_of(request.headers, b"content-length") or 0)
            if length == len(data) - end and value_of(request.headers, b"transfer-encoding") is None:
                self.keep(head, (request._replace(lines=request_lines(request)), length))


FIRST_LINE = re.compile(rb"(GET|HEAD|POST|PUT|PATCH|DELETE|OPTIONS) (/[!-~]*) HTTP/1\.1\r\n")
REQUESTS = RequestCache()
RESPONSES = ResponseCache()
