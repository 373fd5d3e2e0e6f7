"""Lists all objects of a kind, with pagination."""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable

    from knarr.control.api.kind import Kind
    from knarr.control.client import Client

page_size = ContextVar("page_size", default=500)
"""The number of objects per list request, which ``--chunk-size`` sets; 0 for no limit."""


async def run_inline(function: Callable[..., Any], *args: Any) -> Any:
    """Call a function inline. The apiserver passes ``offload.compute`` instead, to keep its event loop free."""
    return function(*args)


async def list_all(
    client: Client, kind: Kind, namespace: str, selector: str = "", field_selector: str = "", version: str = ""
) -> list[Any]:
    """All objects of a kind, read page by page at one version: the newest, or ``version``."""
    items: list[Any] = []
    token = ""
    while True:
        at = (version, "Exact") if version and not token else ("", "")
        page = await client.list(kind.message, namespace or None, selector, field_selector, page_size.get(), token, *at)
        items += page.items
        token = page.continue_token
        if not token:
            return items
