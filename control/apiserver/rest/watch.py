"""A watch over HTTP: one JSON event per line, flushed one by one, until the timeout or until the client disconnects.

A client that asks for a WebSocket gets a message per event. Browsers need that: they open few HTTP connections at once.
"""

import asyncio
import random
import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing, suppress
from typing import Any

from aiohttp import web

from knarr.concurrency.cpu_budget import check_size
from knarr.concurrency.offload import compute
from knarr.concurrency.tasks import race
from knarr.control.api import errors
from knarr.control.api.kind import Kind
from knarr.control.api.serialization.encode import to_json
from knarr.control.apiserver.objects.reader import Event
from knarr.control.apiserver.rest.json_cache import STORED, dumps
from knarr.control.apiserver.rest.negotiation import JSON, Form
from knarr.control.apiserver.rest.responses import status_json
from knarr.control.apiserver.rest.tables import partial, table
from knarr.control.apiserver.rest.websocket import ClientMessages, accept, offered_protocols

LIMIT_S_MIN, LIMIT_S_MAX = 1800.0, 3600.0
INITIAL_END = {"k8s.io/initial-events-end": "true"}


class Renderer:
    """Encodes the events of one watch as JSON.

    In Table format, only the first event includes the column definitions.
    """

    def __init__(self, kind: Kind, form: Form, include: str) -> None:
        self._kind = kind
        self._form = form
        self._include = include
        self._columns = True

    async def render(self, event: Event) -> bytes:
        """Encode a watch event as a JSON object with ``type`` and ``object`` fields."""
        if event.type == "BOOKMARK":
            return dumps({"type": "BOOKMARK", "object": self._bookmark(event)})
        is_last = event.type == "DELETED"
        obj = event.initial
        if event.change is not None:
            obj = event.change.last() if is_last else event.change.now
        text = await compute(lambda: self._object(obj, is_last))
        self._columns = False
        return b'{"type":"%b","object":%b}' % (event.type.encode(), text)

    def _bookmark(self, event: Event) -> dict[str, Any]:
        metadata: dict[str, Any] = {"resourceVersion": str(event.revision), "creationTimestamp": None}
        if event.initial_end:
            metadata["annotations"] = INITIAL_END
        return {"kind": self._kind.kind, "apiVersion": self._kind.api_version, "metadata": metadata}

    def _object(self, obj: Any, is_last: bool) -> bytes:
        """Encode the object of a watch event. ``is_last`` is true for a DELETED event."""
        if not self._form.transform and not is_last:
            return STORED.encode_object(obj)  # the size matters only if the object is not in the cache
        check_size(obj)
        if self._form.transform == "Table":
            metadata = {"resourceVersion": obj.metadata.resourceVersion}
            return dumps(table(self._kind, [obj], time.time(), self._include, metadata, columns=self._columns))
        if self._form.transform:
            return dumps(partial(obj))
        # A DELETED event has the old content with the new resourceVersion, so it must bypass the cache. An object that
        # merely stopped matching the selector has the same version, but different content.
        return dumps(to_json(obj))


async def stream_events(
    request: web.Request, events: AsyncGenerator[Event], renderer: Renderer, timeout_s: float
) -> web.StreamResponse:
    """Respond to ``request`` with ``events``. An error during the stream becomes the last event, of type ERROR."""
    if request.headers.get("Upgrade", "").lower() == "websocket":
        return await _stream_messages(request, events, renderer, timeout_s)
    response = web.StreamResponse(headers={"Content-Type": JSON})
    response.enable_chunked_encoding()
    await response.prepare(request)

    async def send(event: bytes) -> None:
        await response.write(event + b"\n")

    if await _send_all(events, renderer, timeout_s, send):
        await response.write_eof()
    return response


async def _stream_messages(
    request: web.Request, events: AsyncGenerator[Event], renderer: Renderer, timeout_s: float
) -> web.WebSocketResponse:
    """Send watch events over a WebSocket. Stop when the client closes the socket, even if no events arrive."""
    socket = await accept(request, offered_protocols(request))

    async def send(event: bytes) -> None:
        await socket.send_str(event.decode())

    with suppress(ConnectionError):
        await race(_send_all(events, renderer, timeout_s, send), ClientMessages(socket).receive())
    await socket.close()
    return socket


async def _send_all(
    events: AsyncGenerator[Event],
    renderer: Renderer,
    timeout_s: float,
    send: Callable[[bytes], Awaitable[None]],
) -> bool:
    """Send every event until the timeout. Returns whether the client is still connected."""
    try:
        limit_s = timeout_s or random.uniform(LIMIT_S_MIN, LIMIT_S_MAX)
        async with asyncio.timeout(limit_s), aclosing(events) as stream:
            async for event in stream:
                await send(await renderer.render(event))
    except TimeoutError:
        pass
    except errors.ApiError as err:
        await send(dumps({"type": "ERROR", "object": status_json(err)}))
    except ConnectionResetError:
        return False
    return True
