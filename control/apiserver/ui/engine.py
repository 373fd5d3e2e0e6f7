"""The web UI's client for the Docker engine."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

lazy import aiohttp

from knarr.control.api import errors

if TYPE_CHECKING:
    from aiohttp import ClientResponse

VERSION = "/v1.45"
TIMEOUT_S = 30.0
BODY_BYTES_MAX = 16 << 20


class Engine:
    """Sends requests to the engine's socket. All methods raise NotFound and Unavailable."""

    def __init__(self, socket: Path | None) -> None:
        self.socket = socket

    async def get_json(self, path: str) -> Any:
        """Return the parsed response to a GET."""
        return json.loads((await self.get(path))[0])

    async def get(self, path: str) -> tuple[bytes, str]:
        """Return the body and the media type of the response to a GET."""
        body = bytearray()
        async with self.request(path, TIMEOUT_S) as response:
            async for chunk in response.content.iter_any():
                body += chunk
                if len(body) > BODY_BYTES_MAX:
                    raise errors.Unavailable("the Docker engine's response is too large: use 'ctl container'")
            return bytes(body), response.content_type

    async def post(self, path: str, body: object = None) -> bytes:
        """Send a POST, and return the response's body. It has no time limit, since a container may be slow to stop."""
        async with self.request(path, None, "POST", body) as response:
            return await response.read()

    @asynccontextmanager
    async def request(
        self, path: str, timeout_s: float | None, method: str = "GET", body: object = None
    ) -> AsyncIterator[ClientResponse]:
        """Send a request, and yield the response."""
        connector = aiohttp.UnixConnector(str(self.socket))
        try:
            async with (
                aiohttp.ClientSession(connector=connector, timeout=aiohttp.ClientTimeout(timeout_s)) as http,
                http.request(method, f"http://engine{VERSION}{path}", json=body) as response,
            ):
                if response.status == 404:
                    raise errors.NotFound("the container does not exist")
                if not response.ok:
                    raise errors.Unavailable((await response.json())["message"])
                yield response
        except (aiohttp.ClientError, TimeoutError) as err:
            raise errors.Unavailable(f"the request to the Docker engine failed: {str(err) or 'timeout'}") from err
