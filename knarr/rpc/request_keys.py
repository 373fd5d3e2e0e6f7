"""Keys under which aiohttp's handlers store values in a request."""

from typing import Any

from aiohttp import web


def request_key(name: str) -> Any:
    """Return a key for ``request[key]``. This is a RequestKey from aiohttp 3.14 on, and a string in older versions."""
    return web.RequestKey(name, object) if hasattr(web, "RequestKey") else name
