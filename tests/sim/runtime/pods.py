"""Replaces the parts of ``cri_runtime/pod`` that need a kernel: the pods' supervisors, and the steps of creation."""

import asyncio
import errno
import json
import secrets
import signal
from dataclasses import replace
from pathlib import Path
from typing import Any

from sim.runtime import programs
from sim.runtime.processes import KILLED, Kernel, Process

from knarr.cri_runtime.pod import creation, extensions, lifecycle, spec
from knarr.cri_runtime.pod.containers import Containers
from knarr.cri_runtime.pod.errors import NameTaken, ShimFailed, SupervisorExited
from knarr.cri_runtime.pod.events import Kind
from knarr.cri_runtime.pod.records import SandboxRecord
from knarr.cri_runtime.pod.sandboxes import Sandboxes, _has_own_address
from knarr.cri_runtime.pod.state import Container, RuntimeState, Sandbox, container_name
from knarr.cri_runtime.pod.users import User
from knarr.cri_runtime.pod.validate import validate_container
from knarr.cri_runtime.shim.failures import EXEC
from knarr.protos.cri import runtime_pb2 as cri

ROOT = User(0, 0, (0,), "/")


def require_program(command: list[str]) -> programs.Program:
    """Return the program of a command. Raises ShimFailed if the image has no such program."""
    program = programs.parse(command)
    if program is None:
        raise ShimFailed(EXEC, errno.ENOENT, command[0], "no such program in $PATH")
    return program


class Supervisor:
    """Answers the requests that the runtime sends to a pod's supervisor, in order, and reports exits."""

    def __init__(self, state: RuntimeState, kernel: Kernel, on_event, on_death) -> None:
        self.pid = next(kernel.pids)
        self.connection = self
        self.closed = False
        self._state = state
        self._kernel = kernel
        self._on_event = on_event
        self._on_death = on_death
        self._turn = asyncio.Lock()
        self._processes: dict[str, Process] = {}

    async def request(self, verb: str, fds: tuple[int, ...] = (), **fields: Any) -> tuple[dict[str, Any], tuple]:
        async with self._turn:
            await self._kernel.work()
        if self.closed:
            raise SupervisorExited
        match verb:
            case "start":
                return self._start(fields["container"]), ()
            case "signal":
                self._processes[fields["target"]].signal(fields["signal"])
            case "kill":
                self._processes[fields["container"]].signal(signal.SIGKILL)
        return {}, ()

    def _start(self, container_id: str) -> dict[str, Any]:
        record = self._state.container(container_id).record
        config = record.message
        program = require_program(spec.command_of(config, self._state.images.get(record.image_id).config))
        has_namespace = config.linux.security_context.namespace_options.pid == cri.CONTAINER
        is_init = has_namespace and config.annotations.get(extensions.INIT) != "true"
        if record.log_path:
            Path(record.log_path).touch()
        process = self._processes[container_id] = self._kernel.spawn(record, program, is_init)
        process.on_exit.append(lambda: self._report_exit(process))
        return {"state": "running", "pid": process.pid, "started_at": process.started_at, "warnings": []}

    def _report_exit(self, process: Process) -> None:
        if not self.closed:
            times = {"started_at": process.started_at, "finished_at": process.finished_at}
            status = {"state": "exited", "exit_code": process.exit_code, **times}
            self._on_event({"event": "exited", "container": process.record.id, "status": status})

    async def kill_containers(self) -> None:
        async with self._turn:
            for process in self._processes.values():
                process.signal(signal.SIGKILL)
            await self._wait_for_containers()

    async def quit(self) -> None:
        self.closed = True

    def die(self) -> None:
        """End unexpectedly, which makes the kernel kill the pod's containers."""
        self.closed = True
        for process in self._processes.values():
            process.crash(KILLED)
        self._state.spawn(self._report_death())

    async def _report_death(self) -> None:
        await self._wait_for_containers()
        self._on_death()

    async def _wait_for_containers(self) -> None:
        for process in list(self._processes.values()):
            await process.gone.wait()


class SimulatedSandboxes(Sandboxes):
    """The real life cycle of sandboxes, without namespaces, mounts or a pool."""

    def __init__(self, state: RuntimeState, containers: Containers, kernel: Kernel) -> None:
        super().__init__(state, containers)
        self._kernel = kernel

    def prepare_next(self, container_name: str) -> None:
        """Keep the pool empty."""

    async def _make(self, sandbox: Sandbox, requested: SandboxRecord) -> None:
        joined = self._network_donor(requested.message)
        if donor := creation.ipc_donor(self._runtime, requested.message):
            lifecycle.require_ready(donor.record)
        sandbox.supervisor = Supervisor(self._runtime, self._kernel, *self.callbacks(sandbox))
        if _has_own_address(requested):
            await self._attach(sandbox)
        if joined:
            sandbox.record = replace(requested, ips=joined.ips)
        await self._kernel.work()

    async def _stop_supervisor(self, sandbox: Sandbox) -> None:
        supervisor, sandbox.supervisor = sandbox.supervisor, None
        if supervisor is not None:
            await supervisor.quit()

    async def discard_leftover(self, state) -> None:
        """Do nothing, because a simulated sandbox has no directory."""


async def create_container(state: RuntimeState, kernel: Kernel, sandbox_id: str, config: cri.ContainerConfig) -> str:
    """Make the checks of ``creation.create_container``, and create the container with an empty writable layer."""
    sandbox = state.sandbox(sandbox_id)
    lifecycle.require_ready(sandbox.record)
    validate_container(config)
    creation._require_target(state, sandbox, config.linux.security_context.namespace_options)
    image = state.images.get(config.image.image)
    container_id = secrets.token_hex(32)
    record = creation._new_record(container_id, sandbox, config, image, ROOT, f"/simulated/{container_id}")
    name = container_name(record)
    if name in state.names:
        raise NameTaken(
            f'container "{config.metadata.name}" attempt {config.metadata.attempt} already exists in pod sandbox '
            f"{sandbox.record.id[:13]}: remove it or increase the attempt"
        )
    state.names.add(name)
    try:
        await kernel.work()
        lifecycle.require_ready(sandbox.record)
    except BaseException:
        state.names.discard(name)
        raise
    home = state.container_home(container_id)
    home.mkdir()
    (home / "upper").mkdir()
    mounts = [{"source": mount.host_path, "target": mount.container_path} for mount in config.mounts]
    layers = {"upper": f"{home}/upper", "work": f"{home}/work", "lower": [f"{state.root}/layer"]}
    document = {
        **layers,
        "mounts": mounts,
        "process": {"uid": 0, "gid": 0},
        "pid": "container",
        "cgroup": {"tasks": []},
    }
    (home / "spec.json").write_text(json.dumps(document))
    state.containers[container_id] = Container(record)
    state.events.publish(container_id, sandbox.record.id, Kind.CREATED)
    state.hooks.created(record)
    return container_id
