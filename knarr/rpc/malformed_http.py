"""Makes aiohttp's servers treat malformed HTTP as Go's do: the client gets an error, and the log gets no traceback."""

import logging
from typing import Any

from aiohttp import web
from aiohttp.http import HttpProcessingError

MALFORMED = (HttpProcessingError, web.RequestPayloadError)
MALFORMED_BODY = "malformed body: it does not match its Transfer-Encoding or Content-Encoding"


def reject_malformed(server: web.Server | None) -> None:
    """Make ``server`` reject malformed requests. Call this before it accepts connections."""
    assert server is not None
    handler = server.request_handler

    async def handle(request: Any) -> web.StreamResponse:
        for name, status in (("Host", 400), ("Expect", 417)):  # responses quote these headers
            if not request.headers.get(name, "").isascii():
                return _refusal(status, f"malformed {name} header")
        try:
            return await handler(request)
        except MALFORMED:
            if request.writer.output_size:  # the response has begun
                raise
            return _refusal(400, MALFORMED_BODY)

    server.request_handler = handle
    logging.getLogger("aiohttp.server").addFilter(_is_server_fault)


def _refusal(status: int, text: str) -> web.Response:
    response = web.Response(status=status, text=f"{text}\n")
    response.force_close()
    return response


def _is_server_fault(record: logging.LogRecord) -> bool:
    return not (record.exc_info and isinstance(record.exc_info[1], MALFORMED))
