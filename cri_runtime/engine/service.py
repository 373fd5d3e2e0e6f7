"""Serves the API until the engine is idle or its runtime stops.

The engine may be killed at any time: containers keep running, and the next engine reads their records and converges.
"""

import asyncio
import logging
import os
import socket
import ssl
import time
from contextlib import AsyncExitStack, suppress
from pathlib import Path

from aiohttp import web

from knarr.concurrency.connections import accept_into
from knarr.concurrency.tasks import TaskSet
from knarr.cri_runtime.engine.api.app import application, unavailable_application
from knarr.cri_runtime.engine.engine import Engine
from knarr.cri_runtime.engine.networks.networks import Networks
from knarr.cri_runtime.engine.runtime import Runtime
from knarr.cri_runtime.engine.stored import UnsupportedVersion
from knarr.cri_runtime.engine.tls import Connection
from knarr.rpc.blocking_client import CallFailed
from knarr.rpc.malformed_http import reject_malformed

log = logging.getLogger(__name__)

POLL_S = 1.0


async def serve(
    endpoint: str,
    state_dir: Path,
    program: tuple[str, ...],
    sockets: list[socket.socket],
    tls: ssl.SSLContext | None,
    idle_s: float,
    networks: type[Networks] = Networks,
) -> None:
    """Serve on ``sockets``, of which the first is a Unix socket. TCP sockets use ``tls``. Raises OSError."""
    async with AsyncExitStack() as stack:
        runtime = Runtime(endpoint)
        stack.push_async_callback(runtime.aclose)
        try:
            await runtime.connect()
            engine = Engine(runtime, state_dir, program, Path(sockets[0].getsockname()).absolute(), networks)
            stack.push_async_callback(engine.aclose)
            watching = engine.tasks.submit(engine.containers.watch())  # before recovery, so that no exit is missed
            await engine.recover()
        except CallFailed as err:
            raise OSError(f"the runtime at {endpoint} does not respond: {err.details}") from err
        except UnsupportedVersion as err:
            await stack.aclose()
            await _refuse(str(err), sockets, tls)
            return
        server = await _listen(stack, application(engine), sockets, tls)
        log.info("serving", extra={"runtime": endpoint, "containers": len(engine.containers.all())})
        requests = 0
        used_at = time.monotonic()
        while not watching.done() and time.monotonic() - used_at < idle_s:
            _drain_activations()
            # An engine that is needed cannot exit before ``idle_s`` has passed, so it checks less often.
            await asyncio.wait([watching], timeout=idle_s / 4 if engine.is_needed else min(POLL_S, idle_s))
            if server.connections or server.requests_count != requests or engine.is_needed:
                requests = server.requests_count
                used_at = time.monotonic()
        log.info("exiting", extra={"cause": watching.result() if watching.done() else "the engine is idle"})


async def _listen(
    stack: AsyncExitStack, app: web.Application, sockets: list[socket.socket], tls: ssl.SSLContext | None
) -> web.Server:
    """Serve ``app`` until ``stack`` closes."""
    runner = web.AppRunner(app, access_log=None, handler_cancellation=True, shutdown_timeout=0.1)
    await runner.setup()
    reject_malformed(runner.server)
    stack.push_async_callback(runner.cleanup)
    server = runner.server
    assert server is not None
    loop = asyncio.get_running_loop()
    connections = await stack.enter_async_context(TaskSet())

    async def serve_tls(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        assert tls is not None
        await Connection(tls, reader, writer).serve(server)

    for listener in sockets:
        if listener.family == socket.AF_UNIX:
            listening = await loop.create_server(server, sock=listener)
        else:
            listening = await asyncio.start_server(accept_into(connections, serve_tls), sock=listener)
        stack.callback(listening.close)
    return server


async def _refuse(reason: str, sockets: list[socket.socket], tls: ssl.SSLContext | None) -> None:
    """Answer every request with the error ``reason``, and return once there are no more clients."""
    log.error("cannot serve", extra={"cause": reason})
    async with AsyncExitStack() as stack:
        server = await _listen(stack, unavailable_application(reason), sockets, tls)
        requests = -1
        while server.connections or server.requests_count != requests:
            requests = server.requests_count
            _drain_activations()
            await asyncio.sleep(POLL_S)


def _drain_activations() -> None:
    """Discard the wake-up messages that the runtime writes to stdin when containers exit.

    Unread messages would make the runtime start the engine again. The engine learns of the exits from CRI events.
    """
    if not os.isatty(0) and not os.get_blocking(0):
        with suppress(OSError):
            os.read(0, 1 << 16)
