"""A small HTTP client that records each request in the history."""

import asyncio
import json
from contextlib import suppress

from sim.engine.daemon import Daemon
from sim.engine.history import History, Request
from sim.world.world import World


class Client:
    """Sends each request on its own connection."""

    def __init__(self, world: World, history: History, daemon: Daemon) -> None:
        self._world = world
        self._history = history
        self._daemon = daemon

    async def send(self, request: Request, line: str, body: object = None) -> Request:
        """Send a request such as ``GET /events``, and read the response. Sometimes, disconnect early."""
        world = self._world
        reader, writer = await self._daemon.connect()
        engine = self._daemon.process
        data = "" if body is None else json.dumps(body)
        headers = f"Host: docker\r\nConnection: close\r\nContent-Length: {len(data)}"
        writer.write(f"{line} HTTP/1.1\r\n{headers}\r\n\r\n{data}".encode())
        request.sent_at = world.now
        self._history.requests.append(request)
        world.note(f"> {request}")
        if world.faults.happens("client disconnects", 0.1):
            engine.after_steps(int(2 ** world.random.uniform(1, 6)), writer.close)
        try:
            with suppress(ConnectionError, asyncio.IncompleteReadError):
                await self._read(reader, request)
                is_hijacked = request.verb in ("attach", "exec start")
                is_disturbed = engine in self._daemon.interrupted and (request.status >= 500 or is_hijacked)
                request.has_result = not (writer.is_closing() or is_disturbed or "simulated fault" in request.error)
        finally:
            request.is_open = False
            writer.close()
        if request.has_result:
            request.ended_at = world.now
        if request.has_succeeded:
            world.count(request.verb)
            world.after_call("engine", f"the response to {request.verb}", share=0.04)
        world.note(f"< {request}: {request.status if request.has_result else 'no result'} {request.error}")
        return request

    async def _read(self, reader: asyncio.StreamReader, request: Request) -> None:
        head = await reader.readuntil(b"\r\n\r\n")
        request.accepted_at = self._world.now
        request.status = int(head.split()[1])
        if b"Transfer-Encoding: chunked" in head:
            while size := int(await reader.readuntil(b"\r\n"), 16):
                request.body += (await reader.readexactly(size + 2))[:size]
        elif length := head.partition(b"Content-Length: ")[2]:
            request.body = await reader.readexactly(int(length.split()[0]))
        elif request.status == 200:  # the engine has hijacked the connection
            request.body = await reader.read()
