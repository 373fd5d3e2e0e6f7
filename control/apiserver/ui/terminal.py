"""Runs a command in a Docker container for the web UI's terminal, which speaks Kubernetes' exec protocol."""

import asyncio
import json
from contextlib import closing, suppress

from aiohttp import web

from knarr.concurrency.tasks import race
from knarr.control.api import errors
from knarr.control.apiserver.ui.engine import VERSION, Engine
from knarr.streams import status
from knarr.streams.channels import ERROR, RESIZE, STDIN, STDOUT
from knarr.streams.resize import SizeReader
from knarr.streams.transport import send

DETACH_KEYS = "ctrl-_,ctrl-],ctrl-^"
"""A sequence that nobody types. The default would hold back Ctrl-P, which shells and editors use."""
START = (
    "POST {path} HTTP/1.1\r\nHost: engine\r\nConnection: Upgrade\r\nUpgrade: tcp\r\nKnarr-Hangup: true\r\n"
    'Content-Type: application/json\r\nContent-Length: 12\r\n\r\n{{"Tty":true}}'
)
"""The request that starts the command. aiohttp's client cannot hand over the connection after such an upgrade."""


async def serve_terminal(request: web.Request, engine: Engine, container_id: str) -> web.StreamResponse:
    """Run the command in the query's ``command`` parameters, until it exits or the browser disconnects."""
    browser = web.WebSocketResponse(protocols=["v5.channel.k8s.io"])
    await browser.prepare(request)
    try:
        outcome = status.exited(await _run(browser, engine, container_id, request.query.getall("command", [])))
    except (errors.ApiError, OSError, asyncio.IncompleteReadError) as err:
        outcome = status.failed(str(err))
    with suppress(ConnectionError):
        await browser.send_bytes(bytes([ERROR]) + json.dumps(outcome).encode())
    await browser.close()
    return browser


async def _run(browser: web.WebSocketResponse, engine: Engine, container_id: str, command: list[str]) -> int:
    """Connect the browser to a new command, and return its exit code."""
    config = {"Cmd": command, "Tty": True, "AttachStdin": True, "AttachStdout": True, "DetachKeys": DETACH_KEYS}
    path = "/exec/" + json.loads(await engine.post(f"/containers/{container_id}/exec", config))["Id"]
    reader, writer = await asyncio.open_unix_connection(engine.socket)

    async def copy_output() -> None:
        while data := await reader.read(1 << 16):
            await browser.send_bytes(bytes([STDOUT]) + data)

    async def copy_input() -> None:
        sizes = SizeReader()
        async for message in browser:
            data = message.data if isinstance(message.data, bytes) else b""
            if data.startswith(bytes([STDIN])):
                await send(writer, data[1:])
            elif data.startswith(bytes([RESIZE])):
                for width, height in sizes.feed(data[1:]):
                    with suppress(errors.Unavailable):  # the command has already exited
                        await engine.post(f"{path}/resize?w={width}&h={height}")

    with closing(writer):
        await send(writer, START.format(path=f"{VERSION}{path}/start").encode())
        if not (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 101"):
            raise errors.Unavailable("the command could not be started: check that the container is running")
        await race(copy_output(), copy_input())
    return int((await engine.get_json(f"{path}/json"))["ExitCode"] or 0)
