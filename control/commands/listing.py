"""Lists all objects of a kind, with pagination."""

from contextvars import ContextVar
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable

    from knarr.control.api.kind import Kind
    from knarr.control.client import Client

page_size = ContextVar("page_size", default=500)
"""The number of objects per list request, as set by ``--chunk-size``. Zero means no limit."""


async def run_inline(function: Callable[..., Any], *args: Any) -> Any:
    """Call a function directly on the event loop.

    This is the default for ``run`` parameters. The API server passes ``offload.compute`` instead, to avoid blocking its
    event loop.
    """
    return function(*args)


async def list_all(
    client: Client, kind: Kind, namespace: str, selector: str = "", field_selector: str = "", version: str = ""
) -> list[Any]:
    """Fetch all objects of a kind, page by page. If ``version`` is given, list them at that exact resourceVersion."""
    items: list[Any] = []
    token = ""
    while True:
        at = (version, "Exact") if version and not token else ("", "")
        page = await client.list(kind.message, namespace or None, selector, field_selector, page_size.get(), token, *at)
        items += page.items
        token = page.continue_token
        if not token:
            return items
