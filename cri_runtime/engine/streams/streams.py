"""The entry point for attaching to containers, and for reading their logs and statistics."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Collection
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from dataclasses import dataclass
from functools import partial

from knarr.concurrency.tasks import TaskSet, race
from knarr.containers.docker_responses import Processes, Stats
from knarr.cri_runtime.cgroups import detect
from knarr.cri_runtime.engine.containers.containers import Containers
from knarr.cri_runtime.engine.errors import Conflict, Unsupported
from knarr.cri_runtime.engine.model.record import Container
from knarr.cri_runtime.engine.runtime import Runtime
from knarr.cri_runtime.engine.streams import stats
from knarr.cri_runtime.engine.streams.attach import Console
from knarr.cri_runtime.engine.streams.client_io import Client, OutputBuffer
from knarr.cri_runtime.engine.streams.execs import Execs, require_running
from knarr.cri_runtime.engine.streams.files import Files
from knarr.cri_runtime.engine.streams.logs import LogOptions, read_log
from knarr.cri_runtime.engine.volumes import Volumes

SAMPLE_S = 1.0


@dataclass(frozen=True)
class AttachOptions:
    """The options of an attach request."""

    outputs: Collection[int]
    stdin: bool
    keys: bytes
    logs: bool
    """Whether to send the container's existing log first."""
    stream: bool
    """Whether to stay attached until the container exits."""


class Streams:
    """Provides attach, exec, logs, file access and statistics for containers.

    Methods raise EngineError, CallFailed, OSError.
    """

    def __init__(self, runtime: Runtime, containers: Containers, volumes: Volumes, tasks: TaskSet) -> None:
        self._tasks = tasks
        self._runtime = runtime
        self._containers = containers
        self.execs = Execs(runtime, containers, tasks)
        self.files = Files(runtime, volumes)
        self._consoles: dict[Container, Console] = {}

    def _console(self, container: Container) -> Console:
        if container not in self._consoles:
            self._consoles[container] = Console(self._runtime, container, self._tasks)
        return self._consoles[container]

    async def before_start(self, container: Container) -> None:
        """Connect to the container's output before it starts, so that attached clients miss nothing."""
        await self._console(container).before_start()

    def started(self, container: Container) -> None:
        """Start forwarding the clients' input."""
        self._console(container).started()

    async def ended(self, container: Container) -> None:
        """Drain the remaining output before the sandbox is stopped."""
        if console := self._consoles.pop(container, None):
            await console.finish()

    def removed(self, container: Container) -> None:
        """Close the streams of clients that are waiting for a start."""
        self.execs.forget_all_in(container)
        if console := self._consoles.pop(container, None):
            console.close()

    @asynccontextmanager
    async def attached(
        self, container: Container, options: AttachOptions
    ) -> AsyncIterator[Callable[[Client], Awaitable[None]]]:
        """Start buffering a container's output, and yield a function that streams it to a client.

        The two steps let the caller send the HTTP response only after the attach has taken effect.
        """
        if container.is_paused:
            raise Conflict(f"container {container.id} is paused, unpause the container before attach")
        if container.is_restarting:
            raise Conflict(f"container {container.id} is restarting, wait until the container is running")
        console = self._console(container)
        async with AsyncExitStack() as stack:
            tap = await stack.enter_async_context(console.subscribe_output(options.outputs)) if options.stream else None
            self._containers.announce(container, "attach")
            yield partial(self._serve, container, options, console, tap)

    async def _serve(
        self, container: Container, options: AttachOptions, console: Console, tap: OutputBuffer | None, client: Client
    ) -> None:
        async def listen() -> None:
            config = container.config
            if options.stdin and config["OpenStdin"]:
                if await console.take_input(client, options.keys):
                    return self._containers.announce(container, "detach")
                if config["Tty"] or not config["StdinOnce"]:  # the container's stdin stays open, so disconnect
                    return None
            return await client.wait_closed()

        if options.logs:
            async with aclosing(read_log(container.log_path, LogOptions(options.outputs))) as batches:
                async for batch in batches:
                    for stream, data in batch:
                        await client.write(stream, data)
        if tap is not None:
            await race(tap.drain_to(client), listen())

    async def resize(self, container: Container, width: int, height: int) -> None:
        """Set the size of a container's terminal."""
        require_running(container)
        await self._console(container).resize(width, height)
        self._containers.announce(container, "resize", height=str(height), width=str(width))

    def log_of(
        self, container: Container, options: LogOptions, follow: bool
    ) -> AsyncGenerator[list[tuple[int, bytes]]]:
        """Stream a container's log in batches. With ``follow``, continue until the container exits."""
        if container.host["LogConfig"]["Type"] == "none":
            raise Unsupported("configured logging driver does not support reading")
        ended = self._console(container).ended if follow and container.is_running else None
        return read_log(container.log_path, options, ended)

    async def stats_of(self, container: Container) -> AsyncGenerator[Stats]:
        """Yield Docker's stats immediately and then every second, until the container is removed."""
        cgroups = detect()
        has_network = container.host["NetworkMode"] != "host"
        previous = stats.sample(cgroups, "", 0, has_network)
        removed = self._containers.wait(container, "removed")
        try:
            while not removed.done():
                now = stats.sample(cgroups, container.cgroup, container.pid, has_network)
                yield {
                    **now,
                    "preread": previous["read"],
                    "precpu_stats": previous["cpu_stats"],
                    "name": f"/{container.name}",
                    "id": container.id,
                }
                previous = now
                await asyncio.wait([removed], timeout=SAMPLE_S)
        finally:
            removed.cancel()

    async def top(self, container: Container, ps_args: str) -> Processes:
        """List the processes in a container's cgroup. Processes that only share its PID namespace are left out."""
        require_running(container)
        processes = await stats.top(detect().pids(container.cgroup) if container.cgroup else [], ps_args)
        self._containers.announce(container, "top")
        return processes
