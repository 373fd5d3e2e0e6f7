"""Read and write the header blocks of HTTP/2 (RFC 9113, 8.2 and 8.3).

Backends may get a request in HTTP/1.1, where a line break in a header would begin another header or request. So names
and values are checked strictly.

This module is pure (it does no I/O).
"""

import re
from collections.abc import Iterable
from http import HTTPStatus
from itertools import starmap

from knarr.proxy.ingress.headers import Header, RequestHeaders, ResponseHeaders
from knarr.proxy.ingress.messages import Request, Response
from knarr.rpc.http2.frames import ErrorCode, H2StreamError
from knarr.rpc.http2.headers import literal

Fields = tuple[tuple[bytes, bytes], ...]
"""HTTP/2 header fields as (lowercase name, value) pairs."""

NAME = re.compile(rb"[!#$%&'*+.^_`|~0-9a-z-]+")
VALUE = re.compile(rb"[^\0\r\n]*")
METHOD = re.compile(rb"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
TARGET = re.compile(rb"/[!-~\x80-\xff]*|\*")
HOST = re.compile(rb"[!-~]*")

CONNECTION_HEADERS = frozenset((b"connection", b"keep-alive", b"proxy-connection", b"transfer-encoding", b"upgrade"))
REQUEST_PSEUDO_HEADERS = frozenset((b":method", b":scheme", b":path", b":authority"))

Head = Request | Response | Fields
"""The decoded content of a HEADERS frame: request headers, response headers or trailers."""


def interpret(fields: list[tuple[bytes, bytes]]) -> Head:
    """Validate HTTP/2 header fields and convert them to a request, a response or trailers. Raises H2StreamError."""
    count = next((at for at, (name, _) in enumerate(fields) if not name.startswith(b":")), len(fields))
    pseudo = dict(fields[:count])
    regular = fields[count:]
    if len(pseudo) != count or not all(starmap(_is_allowed, regular)):
        raise H2StreamError(ErrorCode.PROTOCOL_ERROR, "malformed headers")
    if not pseudo:
        return tuple(regular)
    status = pseudo.get(b":status")
    if status is None:
        return _request(pseudo, regular)
    if len(pseudo) > 1 or len(status) != 3 or not status.isdigit():
        raise H2StreamError(ErrorCode.PROTOCOL_ERROR, "malformed status")
    return Response(int(status), _phrase(int(status)), ResponseHeaders.of(_headers(regular)))


def _is_allowed(name: bytes, value: bytes) -> bool:
    if not NAME.fullmatch(name) or not VALUE.fullmatch(value) or name in CONNECTION_HEADERS:
        return False
    return (name != b"te" or value == b"trailers") and (name != b"content-length" or value.isdigit())


def _request(pseudo: dict[bytes, bytes], regular: list[tuple[bytes, bytes]]) -> Request:
    method = pseudo.get(b":method", b"")
    target = pseudo.get(b":path", b"")
    hosts = {value for name, value in regular if name == b"host"}
    host = pseudo.get(b":authority") or next(iter(hosts), b"")
    is_valid = (
        METHOD.fullmatch(method)
        and HOST.fullmatch(host)
        and not hosts - {host}
        and not pseudo.keys() - REQUEST_PSEUDO_HEADERS
    )
    if not is_valid or (method != b"CONNECT" and (not TARGET.fullmatch(target) or b":scheme" not in pseudo)):
        raise H2StreamError(ErrorCode.PROTOCOL_ERROR, "malformed request")
    lengths = [value for name, value in regular if name == b"content-length"]
    if len(set(lengths)) > 1:
        raise H2StreamError(ErrorCode.PROTOCOL_ERROR, "more than one content-length")
    cookies = b"; ".join(value for name, value in regular if name == b"cookie")  # clients may split it (8.2.3)
    headers = [
        (b"host", host),
        *((name, value) for name, value in regular if name not in (b"host", b"cookie", b"content-length")),
    ]
    headers += [(b"cookie", cookies)] if cookies else []
    headers += [(b"content-length", lengths[0])] if lengths else []
    return Request(method, target, RequestHeaders.of(_headers(headers)))


def _headers(fields: Iterable[tuple[bytes, bytes]]) -> list[Header]:
    return [(name, value, name) for name, value in fields]


def _phrase(status: int) -> bytes:
    """The reason phrase, which HTTP/1.1 clients expect and HTTP/2 does not carry."""
    try:
        return HTTPStatus(status).phrase.encode()
    except ValueError:
        return b""


def request_block(
    method: bytes, scheme: bytes, host: bytes, target: bytes, fields: Iterable[tuple[bytes, bytes]]
) -> bytes:
    """Encode request headers as an HTTP/2 header block."""
    head = ((b":method", method), (b":scheme", scheme), (b":authority", host), (b":path", target))
    return b"".join(starmap(literal, (*head, *fields)))


def response_block(status: int, fields: Iterable[tuple[bytes, bytes]]) -> bytes:
    """Encode a response's status and headers as an HTTP/2 header block."""
    return literal(b":status", b"%d" % status) + b"".join(starmap(literal, fields))


def trailers_block(fields: Iterable[tuple[bytes, bytes]]) -> bytes:
    """Encode trailers."""
    return b"".join(starmap(literal, fields))
