"""Creates aiohttp sessions that accept response headers as large as Go's net/http does.

aiohttp accepts only 8 kB for each header, and has no limit for their total size. Raising its limits alone would let a
server use gigabytes of the client's memory, so the connection also counts the bytes.
"""

import asyncio
from functools import partial
from typing import Any

import aiohttp
from aiohttp.client_proto import ResponseHandler
from aiohttp.http import HttpProcessingError

RESPONSE_HEAD_BYTES_MAX = 10 << 20
"""The maximum size of a response's status line and headers, and also of its trailers."""
RESPONSE_HEADERS_MAX = 10_000


class _Connection(ResponseHandler):
    """A client connection that fails if too many bytes arrive that are not part of a body."""

    _body: object = None
    _head_bytes = 0

    def set_response_params(self, **options: Any) -> None:
        options["max_line_size"] = options["max_field_size"] = RESPONSE_HEAD_BYTES_MAX
        options["max_headers"] = RESPONSE_HEADERS_MAX
        self._head_bytes = 0
        super().set_response_params(**options)

    def feed_data(self, data: Any, size: int = 0) -> None:
        _, self._body = data
        super().feed_data(data, size)

    def data_received(self, data: bytes) -> None:
        body_bytes = getattr(self._body, "total_bytes", 0)
        super().data_received(data)
        has_progressed = self.upgraded or getattr(self._body, "total_bytes", 0) != body_bytes
        self._head_bytes = 0 if has_progressed else self._head_bytes + len(data)
        if self._head_bytes > RESPONSE_HEAD_BYTES_MAX and self.transport is not None:
            self.transport.abort()
            self.set_exception(HttpProcessingError(message=f"the headers exceed {RESPONSE_HEAD_BYTES_MAX} bytes"))


def create_session(**options: Any) -> aiohttp.ClientSession:
    """Create an ``aiohttp.ClientSession`` with these options, and with Go's limit for response headers."""
    session = aiohttp.ClientSession(**options)
    # aiohttp has no public way to choose the protocol. If it stops using this attribute, its own lower limits apply.
    session.connector._factory = partial(_Connection, asyncio.get_running_loop())  # type: ignore[union-attr]
    return session
