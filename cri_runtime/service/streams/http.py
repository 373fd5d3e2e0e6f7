"""The part of HTTP/1.1 that a server needs to upgrade connections: reads the head of one request and responds.

Source: RFC 9112. No library is used, since a library's server owns the socket, which the upgrade to SPDY needs.
"""

import asyncio
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from http import HTTPStatus

from knarr.formats import http_head

HEAD_BYTES = 64 << 10
"""The maximum combined size of the request line and headers."""


class BadRequest(Exception):
    """The bytes are not an HTTP/1.1 request."""


@dataclass(frozen=True)
class Request:
    """An HTTP request line and its headers. Header names are lowercase, and repeated headers are kept."""

    method: str
    path: str
    headers: Sequence[tuple[str, str]]

    def values(self, name: str) -> list[str]:
        """Return the comma-separated values of a header, combining repeated headers."""
        lines = [value for header, value in self.headers if header == name]
        return [element.strip() for line in lines for element in line.split(",") if element.strip()]

    def value(self, name: str) -> str:
        """The last value of a header, or the empty string."""
        return next((value for header, value in reversed(self.headers) if header == name), "")

    def has(self, name: str, token: str) -> bool:
        """True if a list header contains ``token``, in any case."""
        return token.lower() in (value.lower() for value in self.values(name))


async def read_request(reader: asyncio.StreamReader) -> Request | None:
    """Read an HTTP request line and headers. Return None if the client disconnects first. Raises BadRequest."""
    try:
        head = await reader.readuntil(b"\r\n\r\n")
    except asyncio.IncompleteReadError:
        return None
    except asyncio.LimitOverrunError as err:
        raise BadRequest("the request's head is too long") from err
    return parse_head(head)


def parse_head(head: bytes) -> Request:
    """Decode a request line and its headers. Raises BadRequest."""
    try:
        (method, target, version), headers = http_head.parse_head(head.decode("latin-1"))
    except ValueError as err:
        raise BadRequest(str(err)) from err
    if version not in ("HTTP/1.0", "HTTP/1.1"):
        raise BadRequest("the request line does not end with HTTP/1.1")
    return Request(method, target.partition("?")[0], headers)


def response(status: int, headers: Iterable[tuple[str, str]] = (), body: str = "") -> bytes:
    """Encode an HTTP response. All responses except 101 Switching Protocols include ``Connection: close``."""
    lines = [f"HTTP/1.1 {status} {HTTPStatus(status).phrase}"]
    lines += [f"{name}: {value}" for name, value in headers]
    if status != HTTPStatus.SWITCHING_PROTOCOLS:
        lines += ["Content-Type: text/plain; charset=utf-8", f"Content-Length: {len(body.encode())}"]
        lines += ["Connection: close"]
    return ("\r\n".join(lines) + "\r\n\r\n" + body).encode()
