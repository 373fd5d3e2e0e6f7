"""What all handlers share: parameters, bodies, streams of JSON, and connections that leave HTTP."""

import asyncio
import json
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager, suppress
from typing import Any

from aiohttp import web

from cri_runtime.engine.containers.record import Container
from cri_runtime.engine.engine import Engine
from cri_runtime.engine.errors import BadRequest, discard_warning
from cri_runtime.engine.filters import Filters
from cri_runtime.engine.shapes import conform, unknown_fields
from knarr.streams.transport import LosslessProtocol

NEWEST, OLDEST = "1.51", "1.24"
"""The versions of the API that the engine speaks. Newer clients negotiate down."""
ENGINE = web.AppKey("engine", Engine)
RAW, MULTIPLEXED = "application/vnd.docker.raw-stream", "application/vnd.docker.multiplexed-stream"


def engine_of(request: web.Request) -> Engine:
    """The engine that serves the request."""
    return request.app[ENGINE]


def container_of(request: web.Request) -> Container:
    """The container that ``{name}`` in the route means. Raises NotFound, BadRequest."""
    return engine_of(request).containers.find(request.match_info["name"])


def version_of(request: web.Request) -> tuple[int, ...]:
    """The version in the request's path, as ``(1, 44)``; without one, the newest."""
    return parse_version(request.match_info.get("version", NEWEST))


def parse_version(text: str) -> tuple[int, ...]:
    """Pure: ``1.44`` as ``(1, 44)``."""
    return tuple(int(part or 0) for part in text.split("."))


def flag(request: web.Request, name: str, default: bool = False) -> bool:
    """A parameter that is true or false."""
    if name not in request.query:
        return default
    return request.query[name].strip().lower() not in ("", "0", "no", "false", "none")


def number(request: web.Request, name: str) -> int | None:
    """A parameter that is a whole number; None if it is absent or empty. Raises BadRequest."""
    text = request.query.get(name)
    try:
        return int(text) if text else None
    except ValueError:
        raise BadRequest(f'invalid value for {name}: "{text}" is not a whole number') from None


def filters_of(request: web.Request, allowed: Collection[str]) -> Filters:
    """The parameter ``filters``. Raises BadRequest."""
    return Filters.parse(request.query.get("filters", ""), allowed)


def discarded(request: web.Request) -> list[str]:
    """The request's parameters and fields that have no effect. A handler may add to the list.

    The response names them in ``Warning`` headers, and also in its body where Docker's API has a place for warnings.
    """
    names: list[str] = request.setdefault("discarded", [])
    return names


def warnings_of(request: web.Request) -> list[str]:
    """A warning for each of :func:`discarded`."""
    return [discard_warning(name) for name in dict.fromkeys(discarded(request))]


async def body_of(request: web.Request, shape: Any) -> Any:
    """The request's JSON in a shape of ``shapes.py``. An empty body is null. Raises BadRequest.

    The fields that the shape lacks are added to :func:`discarded`.
    """
    try:
        given = json.loads((await request.read()).strip() or b"null")
        body = conform(given, shape)
    except (ValueError, RecursionError) as err:
        raise BadRequest(f"invalid JSON: {err}") from None
    names = discarded(request)
    names[:] = [name for name in names if name not in (given or ())]  # dockerode repeats the body in the query
    names += unknown_fields(given, shape)
    return body


def answer(document: Any, status: int = 200) -> web.Response:
    """A response with one JSON document."""
    return web.Response(body=_line(document), status=status, content_type="application/json")


def done() -> web.Response:
    """A response without content."""
    return web.Response(status=204)


def _line(document: Any) -> bytes:
    return json.dumps(document, ensure_ascii=False, separators=(",", ":")).encode(errors="replace") + b"\n"


class Lines(web.StreamResponse):
    """A response of JSON lines. Until the first is sent, an error of the handler still becomes the status."""

    def __init__(self, request: web.Request) -> None:
        super().__init__(headers={"Content-Type": "application/json"})
        self._asked = request

    async def begin(self) -> None:
        """Send the headers, unless they are sent."""
        await self.prepare(self._asked)

    async def send(self, document: Any) -> None:
        """Send one line, as one chunk: docker-py parses each chunk alone."""
        await self.begin()
        await self.write(_line(document))


class Hijacked(web.StreamResponse):
    """What a handler returns after :func:`hijack`: there is nothing more to send."""

    async def prepare(self, request: web.BaseRequest) -> None:
        """Send nothing."""

    async def write_eof(self, data: bytes = b"") -> None:
        """Send nothing."""


class _Taken(LosslessProtocol):
    """Reads a connection in the place of aiohttp, which still has to learn of its end."""

    def __init__(self, reader: asyncio.StreamReader, before: asyncio.BaseProtocol) -> None:
        super().__init__(reader)
        self._before = before

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self._before.connection_lost(exc)


@asynccontextmanager
async def hijack(
    request: web.Request, content_type: str = RAW
) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    """Answer with 101 if the client asks for an upgrade, else with 200, and yield the bare connection.

    Read the body before. The client may close its half while the other stays open. The connection is closed after the
    block, and the handler returns ``Hijacked()``.
    """
    transport: Any = request.transport
    if transport is None:
        raise ConnectionResetError("the client has gone")
    reader = asyncio.StreamReader(1 << 18)
    protocol = _Taken(reader, request.protocol)
    reader.feed_data(getattr(request.protocol, "_message_tail", b""))  # what the client has sent ahead
    transport.set_protocol(protocol)
    protocol.connection_made(transport)
    transport.resume_reading()
    writer = asyncio.StreamWriter(transport, protocol, reader, asyncio.get_running_loop())
    upgrade = request.headers.get("Upgrade")
    head = f"101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: {upgrade}" if upgrade else "200 OK"
    writer.write(f"HTTP/1.1 {head}\r\nContent-Type: {content_type}\r\nApi-Version: {NEWEST}\r\n\r\n".encode())
    try:
        yield reader, writer
    finally:
        writer.close()
        with suppress(OSError):
            await writer.wait_closed()
