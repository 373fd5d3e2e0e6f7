"""Starts the container engine on demand: when a client has connected, or a container has exited.

CRI leaves it to the client what happens after a container exits, and an idle engine has exited by then. So the engine
registers its own command when it creates a pod (``extensions.EXIT_HANDLER``). The daemon activates that program when a
container of such a pod has exited and the pod has not been stopped since, and after every start of the daemon. The
daemon also holds the sockets of the node's engine, and activates it when a connection is pending (socket activation).

One process of a program runs at a time. Its standard input is a pipe: a byte in it means that there is work. The
process may exit when it finds no work; unread bytes start the next process. The daemon also replaces the node's engine
if it hangs (see ``engine_pipe.py``).
"""

import asyncio
import logging
import os
import signal
import socket
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from knarr.concurrency.backoff import Backoff
from knarr.concurrency.tasks import TaskGroup, background, race, shielded
from knarr.cri_runtime.pod.engine_pipe import EnginePipe
from knarr.cri_runtime.pod.engine_record import EngineRecord, read_engine_record
from knarr.cri_runtime.pod.events import Kind, Lagging
from knarr.cri_runtime.pod.socket_activation import LISTEN_FDS
from knarr.cri_runtime.pod.state import RuntimeState
from knarr.installation.packages import python_command
from knarr.linux import compat, procfs
from knarr.processes.child import Child
from knarr.processes.subprocesses import stop, wait_for_exit, wait_readable

log = logging.getLogger(__name__)

ACTIVATION_DELAY_S = 0.1
"""The delay between a container's exit and waking the engine, which gives a waiting client time to clean up."""
RESTARTS = Backoff(1.0, 60.0)
STOP_GRACE_S = 3.0
"""How long an engine may take to exit once its daemon has stopped."""


class EngineActivator:
    """Starts the container engine on demand. ``engine`` holds the arguments of the engine that serves ``sockets``."""

    def __init__(
        self, runtime: RuntimeState, engine: tuple[str, ...] = (), sockets: Sequence[socket.socket] = ()
    ) -> None:
        self._runtime = runtime
        self._programs = {engine: _Program(engine, sockets, runtime.state)} if sockets else {}

    async def serve(self) -> None:
        """Start engines as needed until canceled. The runtime must already be serving, since engines connect to it."""
        loop = asyncio.get_running_loop()
        async with TaskGroup() as tasks:
            for program in self._programs.values():
                program.listen(tasks)
            while True:
                for sandbox in self._runtime.sandboxes.values():
                    self._call(sandbox.record.aftercare, tasks)
                with suppress(Lagging):  # events were lost: activate all programs again
                    async for event in self._runtime.events.subscribe():
                        if event.kind is Kind.STOPPED and event.id != event.sandbox_id:
                            loop.call_later(ACTIVATION_DELAY_S, self._activate_if_needed, event.sandbox_id, tasks)

    def _activate_if_needed(self, sandbox_id: str, tasks: TaskGroup) -> None:
        """Wake the engine that owns a pod, unless a client has stopped the pod since its container exited."""
        sandbox = self._runtime.sandboxes.get(sandbox_id)
        if sandbox is None:
            return
        has_died = any(
            container.record.status.reason == "Unknown" for container in self._runtime.containers_of(sandbox_id)
        )
        if sandbox.record.ready or has_died:
            self._call(sandbox.record.aftercare, tasks)

    def _call(self, args: tuple[str, ...], tasks: TaskGroup) -> None:
        if not args:
            return
        program = self._programs.get(args)
        if program is None:
            program = self._programs[args] = _Program(args)
        program.call(tasks)


class _Program:
    """An engine process that is started on demand, and is notified of new work through a pipe on its stdin."""

    def __init__(self, args: tuple[str, ...], sockets: Sequence[socket.socket] = (), state: Path | None = None) -> None:
        self._command = python_command(args)
        self._sockets = sockets
        self._pipe = EnginePipe()
        self._state = state
        self._record = EngineRecord()
        if state is not None:
            earlier = read_engine_record(state)
            self._note(pid=earlier.pid, started_ticks=earlier.started_ticks)
        self._is_idle = asyncio.Event()
        self._is_idle.set()

    def listen(self, tasks: TaskGroup) -> None:
        """Watch the engine's sockets, and start the engine if a client connects while it is not running."""

        async def watch(listener: socket.socket) -> None:
            while await self._is_idle.wait():
                await wait_readable(listener.fileno())
                if self._is_idle.is_set():
                    self.call(tasks)

        tasks.create_task(self._end_orphan(self._record), name="orphaned engine")
        for listener in self._sockets:
            tasks.create_task(watch(listener), name="engine")

    def call(self, tasks: TaskGroup) -> None:
        """Notify the engine that there is work, starting it first if necessary."""
        self._pipe.announce_work()
        if self._is_idle.is_set():
            self._is_idle.clear()
            tasks.create_task(self._run(), name="aftercare")

    async def _run(self) -> None:
        failures = 0
        try:
            while failures or self._pipe.has_work():
                code, outcome = await self._process()
                failures = failures + 1 if code else 0
                if code:
                    log.warning("engine process failed", extra={"program": " ".join(self._command), "cause": outcome})
                    self._note(restarts=self._record.restarts + 1, reason=outcome, ended_at=time.time())
                if code < 0:  # it was killed, so the next one may well work
                    failures = 1
                if failures > 1:
                    self._refuse_waiting()
                    delay_s = RESTARTS.delay_s(failures - 1)
                    self._note(starts_at=time.time() + delay_s)
                    await asyncio.sleep(delay_s)
        finally:
            self._is_idle.set()

    def _refuse_waiting(self) -> None:
        """Close pending connections after the engine has failed, so that clients do not hang."""
        for listener in self._sockets:
            listener.setblocking(False)
            with suppress(OSError):
                while True:
                    listener.accept()[0].close()

    async def _process(self) -> tuple[int, str]:
        """Run an engine process until it exits, and return its exit code and a description of how it exited."""
        fds = [listener.fileno() for listener in self._sockets]
        env = {**os.environ, LISTEN_FDS: " ".join(map(str, fds))}
        try:
            process = Child(
                self._command, stdin=self._pipe.stdin, cwd="/", env=env, pass_fds=fds, start_new_session=True
            )
        except OSError as err:
            return 1, f"cannot be started: {err}"
        kill_reason = ""

        async def kill_if_hung() -> None:
            nonlocal kill_reason
            if self._sockets:  # another program need not read its pipe regularly
                kill_reason = await self._pipe.until_hung(process.pid)
                process.kill()

        try:
            self._note(pid=process.pid, started_ticks=procfs.Stat(process.pid).started_ticks, starts_at=0.0)
            async with background(kill_if_hung()):
                code = await wait_for_exit(process)
        finally:
            await shielded(stop(process, STOP_GRACE_S))  # it is still running only if the daemon is stopping
        return code, kill_reason or (f"exited with code {code}" if code >= 0 else f"was killed by signal {-code}")

    async def _end_orphan(self, orphan: EngineRecord) -> None:
        """Kill an earlier daemon's engine unless it exits by itself, because it holds the lock for a new engine."""
        with suppress(OSError), ExitStack() as stack:  # normally, it has exited long ago
            pidfd = compat.pidfd_open(orphan.pid)
            stack.callback(os.close, pidfd)
            if orphan.is_running() and procfs.command_line(orphan.pid)[1:] == self._command[1:]:
                await race(wait_readable(pidfd), asyncio.sleep(STOP_GRACE_S))
                compat.pidfd_send_signal(pidfd, signal.SIGKILL)

    def _note(self, **changes: Any) -> None:
        """Update fields of the engine's status record, and save the record if this is the node's own engine."""
        self._record = replace(self._record, **changes)
        if self._state is not None:
            self._record.write(self._state)
