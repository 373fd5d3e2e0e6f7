"""Lets the connections of an event loop finish closing before the loop is closed.

An unclosed connection fails its test. But closing takes several iterations of the loop, and with TLS a response from
the peer. Without this module, the result would depend on how far that had got when the test returned.
"""

import asyncio
import time
from asyncio.selector_events import BaseSelectorEventLoop

GRACE_S = 3.0
"""Only a test that is going to fail waits this long."""


def install() -> None:
    """Extend the step of ``asyncio.Runner.close`` that follows the cancellation of all tasks."""

    async def shutdown_asyncgens(loop: BaseSelectorEventLoop) -> None:
        await asyncio.BaseEventLoop.shutdown_asyncgens(loop)
        await _finish_closing(loop)

    BaseSelectorEventLoop.shutdown_asyncgens = shutdown_asyncgens


async def _finish_closing(loop: BaseSelectorEventLoop) -> None:
    deadline = time.monotonic() + GRACE_S
    while transports := [transport for transport in loop._transports.values() if transport._sock is not None]:
        for transport in filter(_is_released, transports):
            transport.abort()
        await asyncio.sleep(0)
        if time.monotonic() > deadline:
            return


def _is_released(transport: asyncio.Transport) -> bool:
    """Whether the owner has closed the connection, or the server that accepted it."""
    tls_state = getattr(transport.get_protocol(), "_state", None)
    is_closing = transport.is_closing() or getattr(tls_state, "name", "") in ("FLUSHING", "SHUTDOWN")
    return is_closing or (transport._server is not None and not transport._server.is_serving())
