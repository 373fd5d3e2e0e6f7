"""Watches the containers' processes from inside the runtime, and checks each start and each signal."""

import signal
from pathlib import Path

from sim.engine.daemon import Daemon
from sim.engine.history import Container, History, Request, Run
from sim.engine.host import IMAGE_FILE, Host
from sim.runtime.daemon import SimulatedRuntime
from sim.runtime.processes import Observer, Process
from sim.world.world import World

SHORT_RUNS = 3
"""How often a short-lived container exits by itself. After that it keeps running, so that its restarts end."""


class Witness(Observer):
    """Records the runs in the history. Each run also leaves a file in its writable layer, and two lines in its log."""

    def __init__(self, world: World, history: History, runtime: SimulatedRuntime, host: Host, daemon: Daemon) -> None:
        self._world = world
        self._history = history
        self._runtime = runtime
        self._host = host
        self._daemon = daemon

    def spawned(self, process: Process) -> None:
        world = self._world
        container = self._container_of(process)
        world.check(not container.process, f"{container.key} runs twice at the same time")
        self._check_files(container, process)
        if container.runs and (stopped_at := container.runs[-1].stopped_at):
            starts = self._history.requests_for(container.key, "start", "restart")
            is_requested = any(start.ended_at >= stopped_at for start in starts)
            world.check(is_requested, f"{container.key} restarts by itself although a client has stopped it")
        container.runs.append(Run(process, world.now))
        self._log(container, "begins")
        if "short-lived" in container.features and len(container.runs) <= SHORT_RUNS:
            code = world.random.choice([0, len(container.runs)])
            world.timeline.after(10 ** world.random.uniform(-3.5, -0.5), process.crash, code)

    def exited(self, process: Process) -> None:
        container = self._container_of(process)
        container.runs[-1].exited_at = self._world.now
        self._log(container, "ends")
        self._daemon.report_exit(process.record.sandbox_id)
        self._daemon.disturb(0.02)

    def signaled(self, process: Process, number: int) -> None:
        world = self._world
        container = self._container_of(process)
        run = container.runs[-1]
        name = signal.Signals(number).name
        world.note(f"{container.key} gets {name}")
        if number == signal.SIGTERM:
            run.stop_signals.append(world.now)
        elif number == signal.SIGKILL:  # with cgroup v1, a frozen process does not die
            world.check(not self._host.is_frozen(process.record.cgroup), f"{container.key} is killed while frozen")
        requests = self._history.requests_for(container.key, "stop", "restart", "kill", "signal", "rm")
        is_requested = any(request.ended_at >= world.now and self._allows(request, run, number) for request in requests)
        world.check(
            is_requested or (number == signal.SIGKILL and process.record.id in self._history.unconfirmed_starts),
            f"{container.key} got {name}, but nobody had asked for that, or its grace period was not over",
        )
        if number != signal.SIGHUP and process.record.id not in self._history.unconfirmed_starts:
            run.stopped_at = run.stopped_at or world.now
        world.after_call("engine", name, share=0.25)

    def _allows(self, request: Request, run: Run, number: int) -> bool:
        if request.verb == "signal":
            return number == signal.SIGHUP
        if request.verb in ("kill", "rm"):
            return number == signal.SIGKILL and request.options.get("force", True)
        latest = self._world.now - request.options["t"]
        return number == signal.SIGTERM or any(request.sent_at <= at <= latest for at in run.stop_signals)

    def _check_files(self, container: Container, process: Process) -> None:
        check = self._world.check
        layer = self._runtime.state.container_home(process.record.id) / "upper"
        check(len(list(layer.iterdir())) == len(container.runs), f"{container.key} has lost its writable layer")
        (layer / str(len(container.runs))).touch()
        for mount in process.config.mounts:
            if mount.container_path == "/data":
                check(Path(mount.host_path, IMAGE_FILE).exists(), f"{container.key} starts with an empty volume")
        is_being_undone = not self._runtime.state.sandbox(process.record.sandbox_id).record.ready
        if container.volume == "tmpfs" and not is_being_undone:
            check(self._host.mounted, f"{container.key} starts although its volume is not mounted")

    def _container_of(self, process: Process) -> Container:
        return self._history.containers[process.config.labels["key"]]

    def _log(self, container: Container, text: str) -> None:
        record = container.runs[-1].process.record
        line = f"run {len(container.runs)} {text}"
        self._history.active_at = self._world.now
        self._world.note(f"{container.key}: {line} (container {record.id[:6]}, sandbox {record.sandbox_id[:6]})")
        with Path(record.log_path).open("a") as log:
            log.write(f"2027-01-15T08:00:00.000000000Z stdout F {line}\n")
