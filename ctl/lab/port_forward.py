"""Forwards a port of the host to a machine's loopback address, so that a browser can reach the web UI."""

import asyncio
import socket
from contextlib import suppress

from ctl.lab.machine import Machine
from knarr.streams.pump import pump


async def forward(machine: Machine, port: int) -> asyncio.Server:
    """Listen on the same port on the host, or on another if it is in use, and forward connections to the machine."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        inside = machine.socket(socket.SOCK_STREAM)
        inside.setblocking(False)
        try:
            await asyncio.get_running_loop().sock_connect(inside, ("127.0.0.1", port))
        except OSError:  # nothing is listening there any more
            inside.close()
            writer.close()
            return
        responses, requests = await asyncio.open_connection(sock=inside)
        await asyncio.gather(_copy(reader, requests), _copy(responses, writer))

    try:
        return await asyncio.start_server(serve, "127.0.0.1", port)
    except OSError:
        return await asyncio.start_server(serve, "127.0.0.1", 0)


async def _copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
    """Copy until one side closes the connection."""
    with suppress(OSError):
        await pump(source, target)
    target.close()
