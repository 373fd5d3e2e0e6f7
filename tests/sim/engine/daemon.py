"""Starts the real engine on demand, as the runtime does, and injects the faults that hit the engine."""

import asyncio
import socket
from contextlib import suppress
from typing import Any

import grpc
from sim.engine.history import History
from sim.runtime.daemon import SimulatedRuntime
from sim.world.calls import FAILURE_CHANCE, Unreliable
from sim.world.process import Process
from sim.world.world import World

from knarr.cri_runtime.engine import arguments, service
from knarr.cri_runtime.engine.containers.attempts import Attempts
from knarr.cri_runtime.pod.engine_activation import ACTIVATION_DELAY_S
from knarr.rpc.http2.call import Aborted

CHANGES = (
    *("RunPodSandbox", "CreateContainer", "StartContainer", "StopContainer", "StopPodSandbox", "RemovePodSandbox"),
    *("UpdateContainerResources", "MoveWritableLayer", "SetNetwork"),
)
"""The runtime's calls that change something."""


class Socket(str):
    """The address of a simulated Unix socket, with the attributes of a listening socket that the engine reads."""

    family = socket.AF_UNIX

    def getsockname(self) -> str:
        return str(self)


SOCKET = Socket("/simulated/docker.sock")


class Daemon:
    """Runs one engine process at a time. ``process`` is the latest one."""

    def __init__(self, world: World, history: History, runtime: SimulatedRuntime) -> None:
        self.directory = world.directory.resolve() / "engine"
        self.directory.mkdir()
        self.idle_s = world.random.choice([2, 12, 12, 12, 12, 12])
        self.process: Process | None = None
        self.interrupted: list[Process] = []
        """The processes that were killed, were terminated or lost their runtime."""
        self._world = world
        self._history = history
        self._runtime = runtime
        self._has_work = False
        world.crashes["engine"] = lambda process: self._interrupt(process.kill)
        world.patch(service, "_drain_activations", lambda: setattr(self, "_has_work", False))
        world.patch(Attempts, "start", _recording_starts(Attempts.start, history))

    @property
    def is_running(self) -> bool:
        return self.process is not None and self.process.is_alive

    async def connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Connect to the engine, after starting it if necessary."""
        while True:
            with suppress(ConnectionRefusedError):
                return await asyncio.open_unix_connection(SOCKET)
            self._activate()
            await asyncio.sleep(0.2)

    def report_exit(self, sandbox_id: str) -> None:
        """Activate the engine shortly after a container's exit, unless the engine has stopped the sandbox by then."""

        def activate_if_needed() -> None:
            sandbox = self._runtime.state.sandboxes.get(sandbox_id)
            if sandbox and sandbox.record.ready:
                self._activate()

        self._world.timeline.after(ACTIVATION_DELAY_S, activate_if_needed)

    def disturb(self, chance: float) -> None:
        """Decide for each kind of fault whether it hits the engine during its next steps."""
        world = self._world
        process = self.process
        faults = {
            "engine is killed": lambda: self._interrupt(process.kill),
            "engine is terminated": lambda: self._interrupt(process.terminate),
            "engine stalls": lambda: process.stall(world.random.uniform(0.05, 3)),
            "clock jumps": lambda: world.jump_clock(world.random.choice([-3600, -2, 2, 3600])),
        }
        for kind, action in faults.items():
            if self.is_running and world.faults.happens(kind, chance):
                steps = int(2 ** world.random.uniform(2, 6.5))
                process.after_steps(steps, lambda action=action: world.faults.have_ended or action())

    def lose_runtime(self) -> None:
        """Reset the engine's connection to the runtime."""
        for transport in self._world.network.transports:
            if transport.loop is self.process.loop and str(transport.get_extra_info("peername")).endswith("cri.sock"):
                self._world.note("the engine loses its connection to the runtime")
                self._interrupt(transport.reset)

    def _interrupt(self, action: Any) -> None:
        self.interrupted.append(self.process)
        self._history.active_at = self._world.now
        action()

    def _activate(self) -> None:
        self._has_work = True
        if not self.is_running:
            self.process = self._world.spawn("engine", self._serve)
            self.process.on_exit.append(self._on_exit)
            self.disturb(0.1 if self.interrupted else 0)

    async def _serve(self) -> None:
        await asyncio.sleep(0.1)  # Python takes longer than that to start
        endpoint = self._runtime.endpoint
        try:
            await service.serve(
                endpoint, self.directory, arguments(endpoint, self.directory), [SOCKET], None, self.idle_s
            )
        except OSError:
            if self.process not in self.interrupted:
                raise

    def _on_exit(self) -> None:
        world = self._world
        if self.process in self.interrupted:
            self._history.active_at = world.now
            unanswered = [request.sent_at for request in self._history.requests if request.ended_at > world.now]
            for request in self._history.requests:
                request.is_doubtful |= request.ended_at >= min(unanswered, default=world.now)
        else:
            world.count("engine is idle")
            tasks = [task.get_coro() for task in self.process.tasks()]
            world.check(not tasks, f"tasks have outlived the engine: {tasks}")
        if self._has_work or self.process in self.interrupted:
            world.timeline.after(0, self._activate)


def _recording_starts(start: Any, history: History) -> Any:
    """Wrap ``Attempts.start``, to record which starts the engine has never had confirmed."""

    async def recorded(attempts: Attempts, container: Any) -> None:
        history.unconfirmed_starts.add(cri_id := container.cri_id)
        await start(attempts, container)
        history.unconfirmed_starts.remove(cri_id)

    return recorded


class RuntimeCalls(Unreliable):
    """Injects the faults that calls over a Unix socket and without deadlines can have.

    A change or a request for a status can fail. But a reply or a stream is lost only with the whole connection.
    """

    crash_share = 0.06

    def __init__(self, world: World, servicer: object, history: History, daemon: Daemon) -> None:
        super().__init__(world, servicer, self._describe_change, lambda method, request: method in CHANGES)
        self._history = history
        self._daemon = daemon
        self._refused: set[str] = set()

    async def ContainerStatus(self, request: Any, context: Any) -> Any:
        """Fail at most once for each container."""
        if request.container_id not in self._refused and self._world.faults.happens("failed status", 0.03):
            self._refused.add(request.container_id)
            self._history.active_at = self._world.now
            self._world.note(f"ContainerStatus {request.container_id[:6]} fails")
            raise Aborted(grpc.StatusCode.INTERNAL, "simulated fault: failed status")
        return await self._serve("ContainerStatus", request, context)

    async def GetContainerEvents(self, request: Any, context: Any) -> None:
        """Subscribe without a delay, because the runtime begins the calls of a connection in order."""
        await self._stream(self._servicer.GetContainerEvents, request, context, 0)

    def _describe_change(self, method: str, request: Any) -> str | None:
        if method not in CHANGES:
            return None
        self._history.active_at = self._world.now
        ids = [value[:6] for field, value in request.ListFields() if field.name.endswith("_id")]
        return " ".join([method, *(ids or [request.config.labels["key"]])])

    async def _disturb(self, delay: str, failure: str, chance: float) -> None:
        await super()._disturb(delay, failure, 2 * chance if failure == "failed call" else 0)
        if failure != "failed call" and self._world.faults.happens(failure, FAILURE_CHANCE / 4):
            self._daemon.lose_runtime()
