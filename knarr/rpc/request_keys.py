"""Keys under which aiohttp's handlers store values in a request."""

from typing import Any

from aiohttp import web


def request_key(name: str) -> Any:
    """A key for ``request[key]``. aiohttp warns about a string since 3.14, and supports nothing else before."""
    return web.RequestKey(name, object) if hasattr(web, "RequestKey") else name
