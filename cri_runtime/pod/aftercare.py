"""Starts the container engine when it has work: a client has connected, or a container has ended ("aftercare").

CRI leaves it to the client what happens after a container's end, and an idle engine has exited by then. So the engine
names itself when it creates a pod (``extensions.AFTERCARE``). The daemon calls that program when a container of such a
pod has ended and nobody has stopped the pod since, and after every start of the daemon. The daemon also holds the
sockets of the node's engine, and calls it when a connection waits there.

One process of a program runs at a time. Its standard input is a pipe: a byte in it means that there is work. The
process may exit when it finds no work; unread bytes start the next process.
"""

import asyncio
import logging
import os
import select
import socket
import sys
from collections.abc import Sequence
from contextlib import suppress

from cri_runtime.engine import LISTEN_FDS
from cri_runtime.pod.events import Kind, Lagging
from cri_runtime.pod.world import World
from knarr.programs import ended, start, wait_readable

log = logging.getLogger(__name__)

PAUSE_S = 0.1
"""Delay before the program is called, seconds: a client that waits for the container's end can clean up itself."""
AGAIN_S_MAX = 60.0


class Aftercare:
    """Calls the programs of all pods. ``engine``: the program that serves ``sockets``."""

    def __init__(self, world: World, engine: tuple[str, ...] = (), sockets: Sequence[socket.socket] = ()) -> None:
        self._world = world
        self._programs = {engine: _Program(engine, sockets)} if sockets else {}

    async def serve(self) -> None:
        """Call programs until cancelled. Start it when the daemon answers, since the programs use it."""
        loop = asyncio.get_running_loop()
        async with asyncio.TaskGroup() as tasks:
            for program in self._programs.values():
                program.listen(tasks)
            while True:
                for sandbox in self._world.sandboxes.values():
                    self._call(sandbox.record.aftercare, tasks)
                with suppress(Lagging):  # events were lost: call all programs again
                    async for event in self._world.events.subscribe():
                        if event.kind is Kind.STOPPED and event.id != event.sandbox_id:
                            loop.call_later(PAUSE_S, self._consider, event.sandbox_id, tasks)

    def _consider(self, sandbox_id: str, tasks: asyncio.TaskGroup) -> None:
        """Call a pod's program, unless the pod was stopped on request since its container ended."""
        sandbox = self._world.sandboxes.get(sandbox_id)
        if sandbox is None:
            return
        has_died = any(each.record.status.reason == "Unknown" for each in self._world.containers_of(sandbox_id))
        if sandbox.record.ready or has_died:
            self._call(sandbox.record.aftercare, tasks)

    def _call(self, words: tuple[str, ...], tasks: asyncio.TaskGroup) -> None:
        if not words:
            return
        program = self._programs.get(words)
        if program is None:
            program = self._programs[words] = _Program(words)
        program.call(tasks)


class _Program:
    """One program, and the pipe that all its processes read from."""

    def __init__(self, words: tuple[str, ...], sockets: Sequence[socket.socket] = ()) -> None:
        self._command = [sys.executable, "-P", *words]
        self._sockets = sockets
        self._calls, self._caller = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
        self._is_idle = asyncio.Event()
        self._is_idle.set()

    def listen(self, tasks: asyncio.TaskGroup) -> None:
        """From now on, call the program when it does not run and a connection waits at one of its sockets."""

        async def watch(listener: socket.socket) -> None:
            while await self._is_idle.wait():
                await wait_readable(listener.fileno())
                if self._is_idle.is_set():
                    self.call(tasks)

        for listener in self._sockets:
            tasks.create_task(watch(listener), name="engine")

    def call(self, tasks: asyncio.TaskGroup) -> None:
        """Tell the program that there is work; start it if it does not run."""
        with suppress(BlockingIOError):  # the pipe is full of unread calls: one more adds nothing
            os.write(self._caller, b"\n")
        if self._is_idle.is_set():
            self._is_idle.clear()
            tasks.create_task(self._run(), name="aftercare")

    async def _run(self) -> None:
        failures = 0
        try:
            while failures or self._is_called():
                code = await self._process()
                failures = failures + 1 if code else 0
                if code:
                    log.warning("aftercare failed", extra={"program": " ".join(self._command), "exit_code": code})
                if code < 0:  # it was killed, so the next one may well work
                    failures = 1
                if failures > 1:
                    self._refuse_waiting()
                    await asyncio.sleep(min(2.0 ** (failures - 2), AGAIN_S_MAX))
        finally:
            self._is_idle.set()

    def _refuse_waiting(self) -> None:
        """Close the connections that wait for a program that has failed, so that their clients do not hang."""
        for listener in self._sockets:
            listener.setblocking(False)
            with suppress(OSError):
                while True:
                    listener.accept()[0].close()

    def _is_called(self) -> bool:
        unread = select.poll()
        unread.register(self._calls, select.POLLIN)
        return bool(unread.poll(0))

    async def _process(self) -> int:
        """Run the program once; returns its exit code."""
        fds = [listener.fileno() for listener in self._sockets]
        env = {**os.environ, LISTEN_FDS: " ".join(map(str, fds))}
        try:
            process = start(self._command, stdin=self._calls, cwd="/", env=env, pass_fds=fds, start_new_session=True)
        except OSError as err:
            log.warning("aftercare cannot be started", extra={"cause": str(err)})
            return 1
        try:
            return await ended(process)
        finally:
            process.terminate()  # the daemon stops; nothing happens to a process that has ended
