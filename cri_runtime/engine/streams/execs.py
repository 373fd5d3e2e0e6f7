"""Exec: runs additional commands in running containers. As in Docker, exec instances are kept only in memory."""

import asyncio
import json
import os
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from knarr.concurrency.tasks import TaskSet, in_thread, race
from knarr.cri_runtime.engine.containers.lifecycle import Lifecycle
from knarr.cri_runtime.engine.errors import EXPECTED_ERRORS, BadRequest, Conflict, NotFound, to_engine_error
from knarr.cri_runtime.engine.model.docker_types import (
    ExecConfig,
)
from knarr.cri_runtime.engine.model.record import Container
from knarr.cri_runtime.engine.model.response_types import JsonObject
from knarr.cri_runtime.engine.model.start_errors import exec_error
from knarr.cri_runtime.engine.runtime import Runtime
from knarr.cri_runtime.engine.streams.client_io import Client, OutputBuffer, forward_input, parse_keys
from knarr.cri_runtime.engine.streams.connection import OPEN_IMMEDIATELY, StreamConnection, open_connection
from knarr.cri_runtime.pod import users
from knarr.cri_runtime.pod.errors import InvalidConfig, UnknownUser
from knarr.formats.go_json import decode
from knarr.protos.cri import runtime_pb2 as cri
from knarr.streams.channels import STDERR, STDOUT
from knarr.streams.transport import in_background

RETENTION_S = 300.0
"""How long an exec instance is kept after it has exited, or if it is never started."""
RESIZE_TIMEOUT_S = 10.0
OPTIONS_BYTES_MAX = 6000
"""The size limit for exec options. They are sent as gRPC metadata, and oversized metadata closes the connection."""
LOST = 255


@dataclass
class Exec:
    """An exec instance."""

    container: Container
    config: ExecConfig
    id: str = field(default_factory=lambda: os.urandom(32).hex())
    pid: int = 0
    exit_code: int | None = None
    failure: str = ""
    """The error message if the command could not be run."""
    task: asyncio.Task[None] | None = None
    """The asyncio task that runs the command, or None before the command is started."""
    link: StreamConnection | None = None
    start_attempted: asyncio.Event = field(default_factory=asyncio.Event)
    """Set once the command has either started or failed to start."""
    used_at: float = field(default_factory=time.monotonic)

    @property
    def is_running(self) -> bool:
        return self.task is not None and self.exit_code is None

    @property
    def streams(self) -> list[int]:
        """The output streams (stdout, stderr) that the client asked to attach to."""
        attached = {STDOUT: self.config["AttachStdout"], STDERR: self.config["AttachStderr"]}
        return [stream for stream, is_attached in attached.items() if is_attached]

    def document(self) -> JsonObject:
        """Build the response for ``GET /exec/ID/json``."""
        config = self.config
        process = {"tty": config["Tty"], "entrypoint": config["Cmd"][0], "arguments": config["Cmd"][1:]}
        process["privileged"] = config["Privileged"]
        user = config["User"] or self.container.config["User"]
        return {
            "ID": self.id,
            "Running": self.is_running,
            "ExitCode": self.exit_code,
            "ProcessConfig": process | ({"user": user} if user else {}),
            "OpenStdin": config["AttachStdin"],
            "OpenStderr": config["AttachStderr"],
            "OpenStdout": config["AttachStdout"],
            "CanRemove": False,
            "ContainerID": self.container.id,
            "DetachKeys": "",
            "Pid": self.pid,
        }

    async def resize(self, width: int, height: int) -> None:
        """Resize the command's terminal. Raises Conflict if the command is not running."""
        # Clients send the resize request concurrently with the start request.
        with suppress(TimeoutError):
            async with asyncio.timeout(RESIZE_TIMEOUT_S):
                await self.start_attempted.wait()
        if self.link is None:
            raise Conflict(f"exec {self.id} is not running")
        await self.link.resize(width, height)


class Execs:
    """The exec instances of all containers."""

    def __init__(self, runtime: Runtime, containers: Lifecycle, tasks: TaskSet) -> None:
        self._tasks = tasks
        self._runtime = runtime
        self._containers = containers
        self._execs: dict[str, Exec] = {}
        self._swept_at = 0.0

    @property
    def is_needed(self) -> bool:
        """Whether a command is running or waiting to be started."""
        self._sweep()
        return any(command.exit_code is None for command in self._execs.values())

    def ids_in(self, container: Container) -> list[str]:
        """The IDs of a container's exec instances that have not exited."""
        return [
            command.id
            for command in self._execs.values()
            if command.container is container and command.exit_code is None
        ]

    async def check_user(self, container: Container, text: str) -> None:
        """Raise BadRequest if ``USER[:GROUP]`` cannot be resolved in the container.

        Also raises Conflict, CallFailed.
        """
        _require_runnable(container)
        user, _, group = text.partition(":")
        layout = await self._runtime.layout(container.cri_id)
        tables = await in_thread(users.read_tables, [Path(layer) for layer in (layout.upper_dir, *layout.lower_dirs)])
        try:
            users.resolve(users.UserRequest(user, group), *tables)
        except UnknownUser:
            raise BadRequest(f"unable to find user {user}: no matching entries in passwd file") from None
        except InvalidConfig:
            raise BadRequest(f"unable to find group {group}: no matching entries in group file") from None

    def create(self, container: Container, request: Mapping[str, object]) -> Exec:
        """Create an exec instance. ``request`` has fields of ExecConfig. Raises BadRequest, Conflict, Unsupported."""
        config = decode(request, ExecConfig)
        if not config["Cmd"]:
            raise BadRequest("No exec command specified")
        _require_runnable(container)
        parse_keys(config["DetachKeys"])
        if len(json.dumps(_overrides(config))) > OPTIONS_BYTES_MAX:
            raise BadRequest(f"User and WorkingDir of an exec must have fewer than {OPTIONS_BYTES_MAX} bytes")
        self._sweep()
        command = Exec(container, config)
        self._execs[command.id] = command
        self.publish(command, f"exec_create: {_command_line(command)}")
        return command

    def find(self, id: str) -> Exec:
        """Look up an exec instance by ID. Raises NotFound."""
        if id not in self._execs:
            raise NotFound(f"No such exec instance: {id}")
        return self._execs[id]

    def forget(self, *commands: Exec) -> None:
        """Discard the given exec instances."""
        for command in commands:
            self._execs.pop(command.id, None)

    def forget_all_in(self, container: Container) -> None:
        """Discard all exec instances of a removed container."""
        self.forget(*(command for command in self._execs.values() if command.container is container))

    def _sweep(self) -> None:
        if (now := time.monotonic()) - self._swept_at > RETENTION_S / 10:
            self._swept_at = now
            self.forget(
                *(
                    command
                    for command in self._execs.values()
                    if not command.is_running and now - command.used_at > RETENTION_S
                )
            )

    def publish(self, command: Exec, action: str, **attributes: str) -> None:
        """Publish an event of the command's container."""
        self._containers.announce(command.container, action, execID=command.id, **attributes)

    def start(self, command: Exec, tap: OutputBuffer | None, stays: bool = True) -> asyncio.Task[None]:
        """Start an exec instance, sending its output to ``tap``. If ``tap`` is None, the command runs detached.

        If ``stays`` is false, the command is killed when the returned task is canceled or the engine exits. Raises
        Conflict. Later errors are stored in ``command.failure``.
        """
        if command.task is not None:
            state = "is already running" if command.is_running else "has already run"
            raise Conflict(f"exec command {command.id} {state}")
        _require_runnable(command.container)
        self.publish(command, f"exec_start: {_command_line(command)}")
        command.task = self._tasks.start(self._run(command, tap, stays), name="exec")
        return command.task

    async def serve(self, command: Exec, tap: OutputBuffer, client: Client) -> None:
        """Attach a client to a started command, until the command exits or the client disconnects or detaches.

        As in Docker, a start error is sent as the command's output. The client's input is delivered even if the client
        disconnects first. Raises ConnectionError.
        """
        delivery = in_background(_deliver_input(command, client))
        try:
            await race(tap.drain_to(client), self._listen(command, client, delivery))
        finally:
            tap.end()  # the command may not read its input until its output is consumed
        if command.failure:
            await client.write(STDERR if STDERR in command.streams else STDOUT, f"{command.failure}\r\n".encode())

    def hang_up(self, command: Exec) -> None:
        """Make the runtime hang up a command's terminal, as soon as the command has started."""

        async def disconnect() -> None:
            await command.start_attempted.wait()
            if command.link is not None and command.task is not None:
                await command.link.resize(80, 24, hangup=True)
                command.task.cancel()

        self._tasks.start(disconnect(), name="exec-hangup")

    async def _listen(self, command: Exec, client: Client, delivery: asyncio.Task[bool]) -> None:
        if await asyncio.shield(delivery):
            return self.publish(command, "exec_detach")
        return await client.wait_closed()

    async def _run(self, command: Exec, tap: OutputBuffer | None, stays: bool) -> None:
        code = LOST
        try:
            code = await self._execute(command, tap, stays)
        except EXPECTED_ERRORS as err:
            message = str(to_engine_error(err))
            config = command.config
            if command.pid:
                command.failure = f"the runtime has lost the command: {message}"
            else:
                failure = self._runtime.start_failure(err)
                command.failure, code = exec_error(failure, message, config["Cmd"][0], config["WorkingDir"])
        finally:
            command.exit_code = code
            command.link = None
            command.used_at = time.monotonic()
            command.start_attempted.set()
            if command.pid or not command.failure:  # it has run
                self.publish(command, "exec_die", exitCode=str(code))
            if tap is not None:
                tap.end()

    async def _execute(self, command: Exec, tap: OutputBuffer | None, stays: bool) -> int:
        config = command.config
        tty = command.config["Tty"]
        streams = command.streams if tap is not None else []
        has_input = tap is not None and config["AttachStdin"]
        request = cri.ExecRequest(container_id=command.container.cri_id, cmd=[*_env(config), *config["Cmd"]], tty=tty)
        request.stdout, request.stderr = tty or STDOUT in streams, not tty and STDERR in streams
        request.stdin = has_input or not (request.stdout or request.stderr)  # CRI requires at least one stream
        metadata = [OPEN_IMMEDIATELY, ("knarr-exec", json.dumps({**_overrides(config), "stays": stays}))]
        if tty and len(size := config["ConsoleSize"] or []) == 2:
            metadata.append(("knarr-terminal-size", f"{size[1]}x{size[0]}"))
        url, _, pid = (await self._runtime.cri.Exec(request, metadata=metadata)).url.partition("#")
        command.pid = int(pid or 0)
        async with open_connection(url) as link:
            command.link = link
            command.start_attempted.set()
            if request.stdin and not has_input:
                await link.close_input()
            async for stream, data in link.output():
                if tap is not None:
                    await tap.put(stream, data)
            return link.exit_code()


async def _deliver_input(command: Exec, client: Client) -> bool:
    """Pass a client's input to a command, and then close its stdin. Returns whether the client has detached."""
    await command.start_attempted.wait()
    config = command.config
    link = command.link
    if link is None or not config["AttachStdin"]:
        return False
    has_detached = await forward_input(client, link, parse_keys(config["DetachKeys"]) if config["Tty"] else b"")
    await link.close_input()
    return has_detached


def require_running(container: Container) -> None:
    """Raise Conflict unless the container is running or paused."""
    if container.is_restarting:
        raise Conflict(f"Container {container.id} is restarting, wait until the container is running")
    if not container.is_running:
        raise Conflict(f"container {container.id} is not running")


def _require_runnable(container: Container) -> None:
    require_running(container)
    if container.is_paused:
        raise Conflict(f"Container {container.id} is paused, unpause the container before exec")


def _overrides(config: ExecConfig) -> dict[str, object]:
    """Return the exec options that CRI has no fields for, such as the user and the working directory."""
    options = {"user": config["User"], "cwd": config["WorkingDir"], "privileged": config["Privileged"]}
    options["env_words"] = len(_env(config))
    return {name: value for name, value in options.items() if value}


def _env(config: ExecConfig) -> list[str]:
    return [entry for entry in config["Env"] or () if "=" in entry]


def _command_line(command: Exec) -> str:
    program, *arguments = command.config["Cmd"]
    return f"{program} {' '.join(arguments)}"
