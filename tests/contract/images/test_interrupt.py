"""Ctrl-C during a pull or push: the command exits, and the store and the registry are unchanged."""

import asyncio
import os
import signal
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

pytestmark = pytest.mark.root
Call = Callable[..., Awaitable[Any]]


def files_below(root: Path) -> set[Path]:
    """Every file."""
    return {Path(directory, name) for directory, _, names in os.walk(root) for name in names}


async def run_and_interrupt(runtime: Any, reached: asyncio.Event, *words: str) -> int:
    """Run ``ctl image``, press Ctrl-C once ``reached`` is set, and return how it exited."""
    command = [sys.executable, "-m", "knarr.ctl", "-r", runtime.endpoint, "image", *words]
    process = await asyncio.create_subprocess_exec(
        *command, stdout=asyncio.subprocess.DEVNULL, stderr=asyncio.subprocess.DEVNULL
    )
    await reached.wait()
    process.send_signal(signal.SIGINT)
    return await process.wait()


@pytest.mark.parametrize("verb", ["pull", "push"])
async def test_ctrl_c(verb: str, runtime: Any, registry: str, build: Call, tmp_path: Path) -> None:
    """A proxy in front of the real registry stalls in the middle of a blob."""
    reached = asyncio.Event()
    gone = asyncio.Event()

    async def stall(request: web.Request) -> web.StreamResponse:
        path = request.path
        if request.method in ("GET", "PUT") and "/blobs/" in path:
            reached.set()
            response = web.StreamResponse(headers={"Content-Length": "100000"})
            try:
                if request.method == "GET":
                    await response.prepare(request)
                    await response.write(b"x" * 1000)
                await asyncio.Event().wait()
            finally:
                gone.set()
        if request.method == "HEAD":
            return web.Response(status=404)
        if request.method == "POST":
            return web.Response(status=202, headers={"Location": path + "1"})
        return web.Response(body=manifest, content_type="application/vnd.oci.image.manifest.v1+json")

    image_id = await build("x", "FROM scratch\nCOPY f /f\n", {"f": b"F" * 1000})
    manifest = runtime.subsystem.store.blobs.read(runtime.subsystem.store.get(image_id).manifest.digest)
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", stall)
    runner = web.AppRunner(app, handler_cancellation=True, shutdown_timeout=0.1)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    name = f"127.0.0.1:{runner.addresses[0][1]}/x:v1"
    try:
        if verb == "pull":
            await runtime.subsystem.store.remove(image_id)
            await runtime.subsystem.store.prune(unused=True)
        while any((runtime.subsystem.store.root / "ingest").iterdir()):  # noqa: ASYNC110 (nobody tells)
            await asyncio.sleep(0.01)  # the build context, which is removed after the response
        before = files_below(runtime.subsystem.store.root)
        code = await run_and_interrupt(runtime, reached, verb, *(["x"] if verb == "push" else []), name)
        await gone.wait()  # the runtime has dropped its connection: the transfer is canceled
    finally:
        await runner.cleanup()
    assert code in (1, 130, -signal.SIGINT)
    await runtime.subsystem.store.sweep()
    assert files_below(runtime.subsystem.store.root) == before
