"""Replaces what differs between two runs of a Python program: clocks, random numbers, threads and addresses.

Modules bind functions such as ``time.time`` when they are imported, so :func:`install` must run before knarr is
imported. It cannot be undone, which is why the simulation has its own process.
"""

import asyncio
import importlib.machinery
import os
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from types import SimpleNamespace
from typing import Any

from sim.world import threads
from sim.world.timeline import Timeline

world: Any = SimpleNamespace(timeline=Timeline(), random=random.Random(0))
"""The world that is running. The initial value serves code that runs during an import."""


def install() -> None:
    """Connect this interpreter to whichever world is running."""
    _replace_clocks()
    _replace_threads()
    _replace_hashes()
    os.fsync = os.fdatasync = lambda descriptor: None  # processes crash, but the host does not
    os.urandom = random._urandom = lambda size: world.random.randbytes(size)
    seed = random.Random.seed
    random.Random.seed = lambda self, value=None: seed(self, os.urandom(8) if value is None else value)
    random.seed(0)
    _replace_listeners()


def _replace_clocks() -> None:
    time.time = lambda: world.timeline.read_wall_clock()
    time.time_ns = lambda: int(time.time() * 1e9)
    time.monotonic = time.perf_counter = lambda: world.timeline.now
    time.monotonic_ns = lambda: int(time.monotonic() * 1e9)
    time.thread_time = time.process_time = lambda: 0.0

    def block(seconds: float) -> None:
        world.timeline.now += seconds

    time.sleep = block


def _replace_threads() -> None:
    def submit(executor: ThreadPoolExecutor, function: Any, /, *args: object, **kwargs: object) -> threads.Job:
        return threads.submit(world, executor, partial(function, *args, **kwargs))

    def start(thread: Any) -> None:
        job = threads.Job(world, thread.run)
        thread.join = job.result
        thread.is_alive = lambda: not job.done()

    ThreadPoolExecutor.submit = submit
    threading.Thread.start = start


def _replace_hashes() -> None:
    """Hash objects by a serial number instead of their address, so that a set of them has the same order every time."""
    numbers: dict[int, tuple[int, object]] = {}  # this holds the objects, so that no address is used twice
    real_execute = importlib.machinery.SourceFileLoader.exec_module

    def serial_hash(value: object) -> int:
        return numbers.setdefault(id(value), (len(numbers) * 40503 % 65521, value))[0]

    def execute(loader: Any, module: Any) -> None:
        real_execute(loader, module)
        if not module.__name__.startswith(("knarr.", "sim.")):
            return
        # A set or dict of the module may already hold one of its global instances, so those keep their hash.
        in_use = {cls for value in vars(module).values() for cls in type(value).__mro__}
        for cls in vars(module).values():
            is_own = isinstance(cls, type) and cls.__module__ == module.__name__
            if is_own and cls.__hash__ is object.__hash__ and cls not in in_use and not getattr(cls, "_is_protocol", 0):
                cls.__hash__ = serial_hash

    importlib.machinery.SourceFileLoader.exec_module = execute
    asyncio.Event.__hash__ = asyncio.Queue.__hash__ = serial_hash


def _replace_listeners() -> None:
    """Make knarr's gRPC server, which binds its own sockets, pass plain addresses to the loop."""
    from knarr.rpc.http2 import server

    def listeners(address: str) -> list[SimpleNamespace]:
        if address.startswith("unix:"):
            path = address.removeprefix("unix:").removeprefix("//")
            return [SimpleNamespace(socket=path, path=path, port=1, unlink=lambda: None)]
        host, _, port = address.rpartition(":")
        return [SimpleNamespace(socket=(host, int(port)), path=None, port=int(port), unlink=lambda: None)]

    server.listeners = listeners
