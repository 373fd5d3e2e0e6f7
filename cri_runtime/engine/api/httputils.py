"""HTTP helpers for all handlers: query parameters, request bodies, JSON streams and connection hijacking."""

import asyncio
import json
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager, suppress
from typing import Any

from aiohttp import web

from knarr.cri_runtime.engine.engine import Engine
from knarr.cri_runtime.engine.errors import BadRequest, discard_warning
from knarr.cri_runtime.engine.filters import Filters
from knarr.cri_runtime.engine.model.record import Container
from knarr.formats.go_json import decode, discarded_fields, loads
from knarr.streams.transport import LosslessProtocol, send_nowait

NEWEST, OLDEST = "1.56", "1.24"
"""The range of supported API versions. Newer clients negotiate down."""
ENGINE = web.AppKey("engine", Engine)
DISCARDED = web.RequestKey[Any]("discarded")
RESPONSE_STARTED = web.RequestKey[Any]("response_started")
RAW = "application/vnd.docker.raw-stream"
MULTIPLEXED = "application/vnd.docker.multiplexed-stream"
JSON_SEQUENCE = "application/json-seq"
"""The media type of RFC 7464, in which each line starts with a record separator."""
JSON_LINES = "application/jsonl"
STREAM_TYPES = (JSON_LINES, "application/x-ndjson", JSON_SEQUENCE)


def engine_of(request: web.Request) -> Engine:
    """The engine that serves the request."""
    return request.app[ENGINE]


def container_of(request: web.Request) -> Container:
    """The container that the route's ``{name}`` refers to. Raises NotFound, BadRequest."""
    return engine_of(request).containers.find(request.match_info["name"])


def version_of(request: web.Request) -> tuple[int, ...]:
    """Return the API version in the request's path, such as ``(1, 44)``. The default is the newest version."""
    return parse_version(request.match_info.get("version", NEWEST))


def parse_version(text: str) -> tuple[int, ...]:
    """Parse a version such as ``1.44`` into ``(1, 44)``."""
    return tuple(int(part or 0) for part in text.split("."))


def bool_param(request: web.Request, name: str, default: bool = False) -> bool:
    """Parse a boolean query parameter."""
    if name not in request.query:
        return default
    return request.query[name].strip().lower() not in ("", "0", "no", "false", "none")


def int_param(request: web.Request, name: str) -> int | None:
    """Parse an integer query parameter. Return None if it is absent or empty. Raises BadRequest."""
    text = request.query.get(name)
    try:
        if text and not -(2**63) <= int(text) < 2**63:
            raise BadRequest(f'invalid value for {name}: "{text[:40]}" is out of range')
        return int(text) if text else None
    except ValueError:
        raise BadRequest(f'invalid value for {name}: "{text}" is not an integer') from None


def filters_of(request: web.Request, allowed: Collection[str]) -> Filters:
    """Parse the ``filters`` query parameter. Raises BadRequest."""
    return Filters.parse(request.query.get("filters", ""), allowed)


def discarded_input(request: web.Request) -> list[str]:
    """Return the mutable list of request parameters and fields that the engine ignores.

    The client receives a warning for each name in the list.
    """
    names: list[str] = request.setdefault(DISCARDED, [])
    return names


def warnings_of(request: web.Request) -> list[str]:
    """Return a warning message for each ignored parameter or field of the request."""
    return [discard_warning(name) for name in dict.fromkeys(discarded_input(request))]


async def body_of[T](request: web.Request, kind: type[T]) -> T:
    """Decode the JSON request body as the type ``kind``. Raises BadRequest.

    An empty body counts as null. Unknown fields are recorded so that the client gets a warning.
    """
    try:
        document = loads((await request.read()).strip() or b"null")
        body = decode(document, kind)
    except ValueError as err:
        raise BadRequest(f"invalid JSON: {err}") from None
    names = discarded_input(request)
    names[:] = [name for name in names if name not in (document or ())]  # dockerode repeats the body in the query
    names += discarded_fields(document, kind)
    return body


def stream_type_of(request: web.Request, default: str) -> str:
    """Choose the media type for a stream of JSON documents, according to the request's Accept header.

    As in Docker, wildcards are ignored, and the first of ``STREAM_TYPES`` wins if several have the same quality.
    """
    qualities = dict.fromkeys((default, *STREAM_TYPES), 0.0)
    for entry in ",".join(request.headers.getall("Accept", ())).replace(" ", "").split(","):
        name, _, quality = entry.partition(";q=")
        if name in STREAM_TYPES:
            with suppress(ValueError):
                qualities[name] = float(quality or 1)
    return max(qualities, key=qualities.__getitem__)


def json_response(document: object, status: int = 200) -> web.Response:
    return web.Response(body=_line(document), status=status, content_type="application/json")


def no_content() -> web.Response:
    return web.Response(status=204)


def _line(document: object) -> bytes:
    return json.dumps(document, ensure_ascii=False, separators=(",", ":")).encode(errors="replace") + b"\n"


class JsonLinesResponse(web.StreamResponse):
    """A stream of JSON lines. Until the first line is sent, an error in the handler still sets the HTTP status."""

    def __init__(self, request: web.Request, content_type: str = "application/json") -> None:
        super().__init__(headers={"Content-Type": content_type})
        self._prefix = b"\x1e" if content_type == JSON_SEQUENCE else b""
        self._request = request

    async def begin(self) -> None:
        """Send the headers if they have not been sent yet."""
        await self.prepare(self._request)

    async def send(self, document: object) -> None:
        """Send one line as one chunk, because docker-py parses each chunk separately."""
        await self.begin()
        await self.write(self._prefix + _line(document))


class HijackedResponse(web.StreamResponse):
    """A response that sends nothing, for handlers that have taken over the raw connection."""

    async def prepare(self, request: web.BaseRequest) -> None:
        """Send nothing."""

    async def write_eof(self, data: bytes = b"") -> None:
        """Send nothing."""


class _HijackedProtocol(LosslessProtocol):
    """An asyncio protocol that takes over a connection from aiohttp, and tells aiohttp when the connection ends."""

    def __init__(self, reader: asyncio.StreamReader, previous: asyncio.BaseProtocol) -> None:
        super().__init__(reader)
        self._before = previous

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self._before.connection_lost(exc)


@asynccontextmanager
async def hijack(
    request: web.Request, content_type: str = RAW
) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    """Respond with 101 if the client requests an upgrade, otherwise with 200, and yield the raw connection.

    The caller must read the body first. The client may half-close the connection. The connection is closed after the
    block, and the handler must return ``HijackedResponse()``.
    """
    transport: Any = request.transport
    if transport is None:
        raise ConnectionResetError("the client has disconnected")
    reader = asyncio.StreamReader(1 << 18)
    protocol = _HijackedProtocol(reader, request.protocol)
    reader.feed_data(getattr(request.protocol, "_message_tail", b""))  # data that aiohttp has already received
    transport.set_protocol(protocol)
    protocol.connection_made(transport)
    transport.resume_reading()
    writer = asyncio.StreamWriter(transport, protocol, reader, asyncio.get_running_loop())
    upgrade = request.headers.get("Upgrade")
    head = f"101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: {upgrade}" if upgrade else "200 OK"
    send_nowait(writer, f"HTTP/1.1 {head}\r\nContent-Type: {content_type}\r\nApi-Version: {NEWEST}\r\n\r\n".encode())
    try:
        yield reader, writer
    finally:
        writer.close()
        with suppress(OSError):
            await writer.wait_closed()
