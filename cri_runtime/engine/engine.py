"""The Engine class, which creates and connects the engine's components."""

import asyncio
from pathlib import Path

from knarr.concurrency.tasks import TaskSet
from knarr.containers import exit_records
from knarr.cri_runtime.engine.containers.attempts import Attempts
from knarr.cri_runtime.engine.containers.containers import Containers
from knarr.cri_runtime.engine.containers.sharing import VolumeSharing
from knarr.cri_runtime.engine.events import Events
from knarr.cri_runtime.engine.model.record import Container
from knarr.cri_runtime.engine.networks.networks import Networks
from knarr.cri_runtime.engine.runtime import Runtime
from knarr.cri_runtime.engine.streams.exits import ExitRecorder
from knarr.cri_runtime.engine.streams.health import HealthMonitor
from knarr.cri_runtime.engine.streams.streams import Streams
from knarr.cri_runtime.engine.volumes import METADATA_FILE, Volumes


class Engine:
    """Holds the components behind the Docker API: containers, volumes, networks, streams and events.

    ``program`` is the command with which the runtime starts the engine when a container exits. ``socket`` is the path
    of the API socket.
    """

    def __init__(
        self, runtime: Runtime, state_dir: Path, program: tuple[str, ...], socket: Path, networks: type[Networks]
    ) -> None:
        self.runtime = runtime
        self.cri = runtime.cri
        self.images = runtime.images
        self.state_dir = state_dir
        self.tasks = TaskSet()
        """The tasks that outlive requests, such as exec commands and health checks."""
        self.image_removal = asyncio.Lock()
        """Serializes ``docker rmi``, so that an image is deleted even if its last two tags are removed at once."""
        table: dict[str, Container] = {}
        self.events = Events(state_dir / "events.jsonl")
        is_test_run = (state_dir / exit_records.DIRECTORY).is_dir()
        self.volumes = Volumes(state_dir / "volumes", table, self.events, self.tasks if is_test_run else None)
        self.networks = networks(runtime, state_dir, table, self.events, self.tasks)
        sharing = VolumeSharing(self.volumes, table)
        attempts = Attempts(runtime, self.volumes, sharing, self.networks, program, socket)
        self.containers = Containers(runtime, state_dir / "containers", table, attempts, self.events)
        self.streams = Streams(runtime, self.containers, self.volumes, self.tasks)
        self._health = HealthMonitor(self.containers, self.streams.execs, self.tasks)
        self.containers.observers += [self._health, self.streams]
        if is_test_run:
            self.containers.observers.append(ExitRecorder(state_dir / exit_records.DIRECTORY))

    async def aclose(self) -> None:
        """Cancel the engine's tasks, and wait for them. Containers keep running."""
        async with self.tasks:
            await self.containers.aclose()

    async def recover(self) -> None:
        """Read the records, query the runtime, and perform the work that became due while no engine was running.

        Raises CallFailed, and UnsupportedVersion before it changes a container, volume or network.
        """
        self.volumes.all()
        await self.containers.load()
        await self.networks.recover()
        await self.containers.converge()
        await self.volumes.recover()

    @property
    def warnings(self) -> list[str]:
        """The warnings about damaged records that ``docker info`` shows."""
        volumes = [str(volume.data.with_name(METADATA_FILE)) for volume in self.volumes.all() if volume.is_damaged]
        paths = [*self.containers.unreadable, *self.networks.catalog.unreadable, *volumes]
        return [
            f"WARNING: the record {path} is unreadable, and its data is kept: restore or delete it" for path in paths
        ]

    @property
    def is_needed(self) -> bool:
        """Whether the engine has work although no client is connected."""
        return any(part.is_needed for part in (self.containers, self.networks, self._health, self.streams.execs))
