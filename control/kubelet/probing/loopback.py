"""Sends probes and hooks for ``localhost`` to the node's host network, if that is not the kubelet's own network.

hostNetwork pods often listen on 127.0.0.1 only, and name it as the ``host`` of their probes. aiohttp has no option for
the network namespace of its sockets, so such a request runs in its own event loop, in a thread inside the namespace.
"""

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from knarr.concurrency.tasks import race
from knarr.control.kubelet.probing.http import Http
from knarr.linux import resolver
from knarr.network.cluster_addresses import addresses


async def from_node[T](http: Http, host: str, request: Callable[[Http], Awaitable[T]]) -> T:
    """Run ``request`` with an HTTP client, inside the node's network namespace if ``host`` is a local address."""
    if (host == "localhost" or resolver.is_local(host)) and http.host_netns:
        return await _run_in(http.host_netns, request)
    return await request(http)


async def _run_in[T](path: Path, request: Callable[[Http], Awaitable[T]]) -> T:
    loop = asyncio.new_event_loop()
    cancelled = asyncio.Event()

    async def send() -> T:
        async with Http() as http:
            return await request(http)

    async def abort() -> T:
        await cancelled.wait()
        raise asyncio.CancelledError

    def run() -> T:
        with addresses().entered(path), asyncio.Runner(loop_factory=lambda: loop) as runner:
            return runner.run(race(send(), abort()))

    thread = ThreadPoolExecutor(1, "loopback")
    try:
        return await asyncio.wrap_future(thread.submit(run))
    finally:
        with suppress(RuntimeError):  # the request has finished, and the loop is closed
            loop.call_soon_threadsafe(cancelled.set)
        thread.shutdown(wait=False)
