"""The stand-ins for pods in the proxy's tests: handlers for ``asyncio.start_server``."""

import asyncio
from collections.abc import Awaitable, Callable

VIP = "10.96.0.10"
"""The address of the service in front of them."""


def named(name: str) -> Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]:
    """Says its name, and waits for the client to leave."""

    async def handler(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(name.encode())
        await writer.drain()
        await reader.read()

    return handler


async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Sends back what it gets."""
    while data := await reader.read(1 << 16):
        writer.write(data)
        await writer.drain()
