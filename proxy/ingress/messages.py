"""Represents HTTP requests and responses, and rewrites their headers for forwarding (RFC 9110, 7.6).

The results depend only on the arguments, except for the random ID that each request gets.
"""

import re
from collections.abc import Sequence
from functools import lru_cache
from http import HTTPStatus
from random import getrandbits
from typing import NamedTuple

from knarr.proxy.ingress.headers import Header, RequestHeaders, ResponseHeaders, header, split_lines, value_of

SWITCHING = 101
WITHOUT_BODY = frozenset((204, 304))
UPGRADE = b"connection: upgrade\r\n"
CLOSE = b"connection: close\r\n"
CHUNKED = b"transfer-encoding: chunked\r\n"
LAST_CHUNK = b"0\r\n\r\n"

FORWARDED_LINES = (
    b"x-forwarded-for: %b\r\nx-real-ip: %b\r\nx-forwarded-host: %b\r\nx-forwarded-port: %b\r\nx-forwarded-proto: %b\r\n"
    b"x-forwarded-scheme: %b\r\nx-scheme: %b\r\n"
)
HOST = re.compile(rb"(?:\[[0-9A-Za-z:.%]+\]|[^\0- :/?#@\[\\\]]*)(?::[0-9]{0,5})?")
"""Matches a valid Host header. Invalid headers are rejected, because a backend might parse them differently."""
ABSOLUTE_URL = re.compile(rb"https?://([^/?#]*)(.*)", re.IGNORECASE)


class Request(NamedTuple):
    """An HTTP request's method, URL and headers, without its body."""

    method: bytes = b""
    target: bytes = b""
    headers: RequestHeaders = RequestHeaders()
    is_modern: bool = True
    """Whether the client uses HTTP/1.1 or later, and so supports 1xx responses and chunked bodies."""
    is_last: bool = False
    """Whether this is the last request on the client's connection."""
    upgrades: bool = False
    """Whether the client requests an upgrade to another protocol, such as WebSocket."""
    is_prepared: bool = False
    """Whether ``headers`` has already been rewritten for the backend, including the X-Forwarded-* headers."""


class Response:
    """An HTTP response's status and headers, without its body."""

    __slots__ = ("headers", "length", "reason", "status")

    def __init__(self, status: int, reason: bytes, headers: ResponseHeaders) -> None:
        self.status = status
        self.reason = reason
        self.headers = headers
        declared = headers.control.get(b"content-length")
        is_counted = not any(headers.control.get(b"transfer-encoding", ()))
        self.length = int(declared[0]) if is_counted and declared and declared[0].isdigit() else None
        """The length of the body in bytes, or None if the headers do not declare it."""


class LocalResponse(NamedTuple):
    """A response that the proxy generates itself: a status, a message for the body, and additional headers."""

    status: int
    text: str
    headers: Sequence[Header] = ()

    @property
    def body(self) -> bytes:
        """The body of the response."""
        return f"{self.text}\n".encode() if self.text else b""

    @property
    def all_headers(self) -> list[Header]:
        """The response headers, including Content-Type and Content-Length."""
        length = header("content-length", str(len(self.body)))
        return [header("content-type", "text/plain; charset=utf-8"), length, *self.headers]


def validate_request(request: Request) -> LocalResponse | None:
    """Return an error response if the request is unsupported or ambiguous, or None if it can be forwarded."""
    control = request.headers.control
    hosts = control.get(b"host", ())
    codings = control.get(b"transfer-encoding")
    if request.method == b"CONNECT":
        return LocalResponse(501, "the CONNECT method is not supported")
    if len(hosts) > 1 or (request.is_modern and not hosts):  # RFC 9112, 3.2
        return LocalResponse(400, "a request must have exactly one Host header")
    if codings and not request.is_modern:  # RFC 9112, 6.1
        return LocalResponse(400, "HTTP/1.0 has no transfer-encoding")
    if codings and [coding.lower() for coding in codings] != [b"chunked"]:
        return LocalResponse(501, "the only supported transfer-encoding is chunked")
    return None


def redirect_to_tls(request: Request) -> LocalResponse:
    """Return the response to a plain HTTP request on an HTTPS port.

    The redirect is temporary, because another program may serve plain HTTP on that port later.
    """
    text = "a plain HTTP request was sent to an HTTPS port: use https://"
    if not request.headers.host or not request.target.startswith(b"/"):
        return LocalResponse(400, text)
    return LocalResponse(307, text, [(b"location", b"https://" + request.headers.host + request.target, b"location")])


def can_switch(request: Request) -> bool:
    """Return whether a request to upgrade the connection's protocol is allowed.

    A request with a body cannot upgrade. An upgrade to HTTP/2 is refused because later requests would bypass the
    routing.
    """
    length, protocol = (value_of(request.headers, name) or b"" for name in (b"content-length", b"upgrade"))
    has_body = length.strip(b"0") != b"" or value_of(request.headers, b"transfer-encoding") is not None
    return not has_body and b"h2c" not in protocol.lower()


def without_upgrade(request: Request) -> bytes:
    """Serialize the request line and headers, leaving out the Upgrade header."""
    lines = (b"%b: %b\r\n" % (spelling, value) for spelling, value, name in request.headers if name != b"upgrade")
    return b"%b %b HTTP/1.%d\r\n%b\r\n" % (request.method, request.target, request.is_modern, b"".join(lines))


def to_origin_form(request: Request) -> Request:
    """Convert a request target from absolute form, as clients send it to a proxy, to origin form. The host is taken
    from the URL (RFC 9112, 3.2.2)."""
    url = ABSOLUTE_URL.fullmatch(request.target)
    if url is None:
        return request
    host, target = url.groups()
    headers = [(spelling, host if name == b"host" else value, name) for spelling, value, name in request.headers]
    return request._replace(
        target=target if target.startswith(b"/") else b"/" + target, headers=RequestHeaders.of(headers)
    )


def prepare(request: Request, client: str, scheme: bytes) -> Request:
    """Return the request with the headers that the backend would receive, so that filters can modify any of them."""
    return request._replace(headers=RequestHeaders(_backend_lines(request, client, scheme)), is_prepared=True)


def _backend_lines(request: Request, client: str, scheme: bytes) -> bytes:
    """Return the serialized headers to send to the backend."""
    headers = request.headers
    if request.is_prepared:
        return headers.text
    return headers.end_to_end_text(request.upgrades) + _added_lines(headers, client, scheme)


def _added_lines(headers: RequestHeaders, client: str, scheme: bytes) -> bytes:
    """Return the header lines that the proxy adds to a request. A client's own X-Request-ID is kept."""
    lines = _forwarded_lines(client, headers.host, scheme)
    return lines if b"x-request-id" in headers.control else b"%bx-request-id: %032x\r\n" % (lines, getrandbits(128))


@lru_cache(maxsize=64)
def _forwarded_lines(client: str, host: bytes, scheme: bytes) -> bytes:
    """Return the X-Forwarded-*, X-Scheme and X-Real-IP header lines.

    The port comes from the Host header, because a node port or a port forwarder makes it differ from the listening
    port.
    """
    _, colon, port = host.rpartition(b":")
    if not (colon and port.isdigit()):
        port = b"443" if scheme == b"https" else b"80"
    return FORWARDED_LINES % (client.encode(), client.encode(), host, port, scheme, scheme, scheme)


def request_head(request: Request, client: str, scheme: bytes, more: bytes = b"") -> bytes:
    """Serialize the request line and headers for an HTTP/1.1 backend. ``more`` holds extra header lines."""
    if request.upgrades:
        more += UPGRADE
    lines = _backend_lines(request, client, scheme)
    return b"".join((request.method, b" ", request.target, b" HTTP/1.1\r\n", lines, more, b"\r\n"))


def request_fields(request: Request, client: str, scheme: bytes) -> list[tuple[bytes, bytes]]:
    """Return the request headers for an HTTP/2 backend, as (lowercase name, value) pairs."""
    if request.is_prepared:
        headers = list(request.headers)
    else:
        headers = request.headers.end_to_end() + split_lines(_added_lines(request.headers, client, scheme))
    return [(name, value) for _, value, name in headers if name not in (b"host", b"upgrade")]


def response_head(response: Response, more: bytes = b"") -> bytes:
    """Serialize the status line and headers for an HTTP/1.1 client. ``more`` holds extra header lines."""
    if upgrades := response.status == SWITCHING:
        more += UPGRADE
    lines = response.headers.end_to_end_text(upgrades)
    return b"HTTP/1.1 %d %b\r\n%b%b\r\n" % (response.status, response.reason, lines, more)


def chunk(data: bytes) -> bytes:
    """Encode a chunk of a body (RFC 9112, 7.1)."""
    return b"%x\r\n%b\r\n" % (len(data), data)


def serialize_local_response(response: LocalResponse, method: bytes, is_last: bool) -> bytes:
    """Serialize a proxy-generated response as HTTP/1.1. If ``is_last`` is true, add ``Connection: close``."""
    reason = HTTPStatus(response.status).phrase.encode()
    headers = ResponseHeaders.of(response.all_headers)
    head = response_head(Response(response.status, reason, headers), CLOSE if is_last else b"")
    return head if method == b"HEAD" else head + response.body
