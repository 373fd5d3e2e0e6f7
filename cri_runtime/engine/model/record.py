"""The engine's record of a container: its settings, its state and its pod sandboxes.

The settings are stored in a sandbox annotation, which the runtime persists. If they change later, ``settings.json`` in
the container's directory overrides the annotation. ``state.json`` holds the state that the runtime does not track. Both
files are replaced durably.
"""

import asyncio
import logging
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Literal

from knarr.containers import interception
from knarr.cri_runtime.engine import stored
from knarr.cri_runtime.engine.model.docker_types import (
    Config,
    Endpoint,
    Health,
    HostConfig,
)
from knarr.protos.cri import runtime_pb2 as cri
from knarr.storage.files import replace_file
from knarr.storage.stored_records import from_stored

log = logging.getLogger(__name__)

LOG_NAME = "container.log"
SETTINGS = "settings.json"
STATE = "state.json"
Document = dict[str, Any]
"""An untyped JSON object, used while building a response or reading a stored record."""
NamespaceMode = Literal["NetworkMode", "PidMode", "IpcMode"]
_SETTINGS_FIELDS = ("id", "name", "created_ns", "image_id", "config", "host", "endpoints")
_WRITERS = [ThreadPoolExecutor(1, f"state-{number}") for number in range(4)]
"""Single-threaded executors for disk writes. A container always uses the same executor, so its writes stay in order."""


@dataclass(frozen=True)
class Port:
    """A published port. ``host_ip`` is empty for all addresses."""

    container_port: int
    host_port: int
    host_ip: str = ""
    protocol: str = "tcp"

    @property
    def inside(self) -> str:
        """The container port with its protocol, such as ``8080/tcp``."""
        return f"{self.container_port}/{self.protocol}"


@dataclass(frozen=True)
class Mount:
    """A bind, volume or tmpfs mount. ``source`` is the path on the node, and ``name`` is the name of a volume."""

    kind: str
    target: str
    source: str = ""
    readonly: bool = False
    name: str = ""
    propagation: str = "rprivate"
    options: str = ""
    """The comma-separated mount options, such as ``ro,z`` or ``size=64m``."""
    nocopy: bool = False
    """Whether a new volume stays empty instead of being populated from the image."""
    subpath: str = ""
    is_kept: bool = False
    """Whether the user named the volume, so that it is never removed with the container."""


@dataclass(frozen=True)
class Attempt:
    """The pod sandbox and CRI container for one start of a Docker container.

    ``cri_id`` is empty if the CRI container does not exist, for example after a crash during creation.
    """

    number: int
    sandbox_id: str
    cri_id: str = ""


@dataclass
class State:
    """The state of a container. Times are in nanoseconds."""

    status: str = "created"
    """One of "created", "running", "paused", "restarting" or "exited"."""
    started_at: int = 0
    finished_at: int = 0
    exit_code: int = 0
    error: str = ""
    is_oom_killed: bool = False
    stopped_at: int = 0
    """The time at which the user stopped the container. Starting the container resets the value to 0."""
    is_shut_down: bool = False
    """Whether the engine's shutdown stopped the container. Unlike ``stopped_at``, it prevents no restart."""
    restarts: int = 0
    delay_ms: int = 0
    """The backoff delay before the most recent automatic restart."""
    ports: list[Port] = field(default_factory=list)
    """The ports that were published when the container last started."""
    health: Health | None = None
    cri_id: str = ""
    """The ID of the last CRI container started. It is used to find the writable layer if a record is damaged."""

    @property
    def was_stopped(self) -> bool:
        """Whether the last run ended because the container was told to stop."""
        return self.status == "exited" and (self.is_shut_down or 0 < self.stopped_at <= self.finished_at)


@dataclass(eq=False)
class Container:
    """The settings and current state of a Docker container."""

    id: str
    name: str
    created_ns: int
    image_id: str
    config: Config
    host: HostConfig
    endpoints: dict[str, Endpoint]
    """The container's endpoint settings, by network name."""
    mounts: list[Mount]
    directory: Path
    state: State = field(default_factory=State)
    attempts: list[Attempt] = field(default_factory=list)
    """The container's pod sandboxes, newest first. Several exist only while an old sandbox is being replaced."""
    pid: int = 0
    cgroup: str = ""
    interceptor: str = ""
    """A description of the host program that ``ctl intercept`` runs in place of the container, if any."""
    is_prepared: bool = False
    """Whether a CRI container with the current settings has been created and is ready to start."""
    is_removing: bool = False
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    """Serializes the creation, start, cleanup and removal of the container."""
    saved_state: str = ""
    """The last content written to the state file, used to skip redundant writes."""

    def set_process(self, status: cri.ContainerStatus, pid: int, cgroup: str) -> None:
        """Record the PID, cgroup and start time of the container's main process."""
        self.pid = pid
        self.cgroup = cgroup
        self.state.started_at = status.started_at
        self.interceptor = status.message if status.reason == interception.REASON else ""

    @property
    def sandbox_id(self) -> str:
        """The ID of the container's current pod sandbox, or an empty string if there is none."""
        return self.attempts[0].sandbox_id if self.attempts else ""

    @property
    def cri_id(self) -> str:
        """The ID of the current CRI container, or an empty string if there is none."""
        return self.attempts[0].cri_id if self.attempts else ""

    @property
    def is_running(self) -> bool:
        """Whether the container is running or paused."""
        return self.state.status in ("running", "paused")

    @property
    def is_paused(self) -> bool:
        return self.state.status == "paused"

    @property
    def is_restarting(self) -> bool:
        """Whether the container has exited and is waiting for an automatic restart."""
        return self.state.status == "restarting"

    @property
    def labels(self) -> dict[str, str]:
        """The container's labels, including labels inherited from the image."""
        return self.config["Labels"] or {}

    @property
    def command(self) -> list[str]:
        """The program and its arguments."""
        return [*(self.config["Entrypoint"] or ()), *(self.config["Cmd"] or ())]

    @property
    def joined(self) -> str:
        """The ID or name in ``--network container:X``, or an empty string for other network modes."""
        return self.donor("NetworkMode")

    def donor(self, field: NamespaceMode) -> str:
        """Return X if the given HostConfig field is ``container:X``, and otherwise an empty string."""
        mode = self.host[field]
        return mode.removeprefix("container:") if mode.startswith("container:") else ""

    @property
    def log_path(self) -> Path:
        """The path of the container's log file, which uses the CRI log format and persists across restarts."""
        return self.directory / LOG_NAME

    def encode(self) -> str:
        """The settings as JSON."""
        return stored.encode(
            {**{name: getattr(self, name) for name in _SETTINGS_FIELDS}, "mounts": [*map(asdict, self.mounts)]}
        )

    def save_settings(self) -> None:
        """Save changed settings durably, so that they apply when the container next starts. Raises OSError."""
        self.is_prepared = False
        replace_file(self.directory / SETTINGS, self.encode(), 0o600, durable=True)

    def save_state(self) -> None:
        """Save the container's state durably. Does blocking I/O.

        Errors are only logged, because a full disk must not prevent the engine from handling a container's exit.
        """
        self._submit(self._write_state, stored.encode(asdict(self.state))).result()

    async def commit_state(self) -> None:
        """Like :meth:`save_state`, but without blocking the event loop."""
        await self.on_disk(self._write_state, stored.encode(asdict(self.state)))

    async def on_disk(self, work: Callable[..., None], *args: object) -> None:
        """Run a blocking disk operation in a thread. Operations for the same container run in order."""
        await asyncio.wrap_future(self._submit(work, *args))

    def _submit(self, work: Callable[..., None], *args: object) -> Future[None]:
        return _WRITERS[hash(self.id) % len(_WRITERS)].submit(work, *args)

    def _write_state(self, text: str) -> None:
        try:
            if text != self.saved_state:
                replace_file(self.directory / STATE, text, 0o600)
                self.saved_state = text
        except OSError as err:
            log.warning("cannot save a container's state", extra={"container": self.name, "cause": str(err)})


def read(row: Document, directory: Path) -> Container:
    """Load a container from its directory. ``row`` holds the settings from its sandbox annotation.

    If the settings file is unreadable, the settings of the last start apply. If the state is unreadable, it is rebuilt
    from the runtime's status. Raises UnsupportedVersion, OSError, and ``stored.DAMAGED`` for ``row``.
    """
    try:
        container = _from_settings(stored.read(directory / SETTINGS), directory)
    except (FileNotFoundError, *stored.DAMAGED) as err:
        if not isinstance(err, FileNotFoundError):
            log.warning("ignoring damaged settings", extra={"path": str(directory / SETTINGS), "cause": repr(err)})
        container = _from_settings(row, directory)
    with suppress(FileNotFoundError, *stored.DAMAGED):  # older releases could leave it empty after a power failure
        state = stored.read(directory / STATE)
        container.state = from_stored(State, {**state, "ports": [from_stored(Port, port) for port in state["ports"]]})
        container.saved_state = stored.encode(asdict(container.state))
    return container


def _from_settings(row: Document, directory: Path) -> Container:
    mounts = [from_stored(Mount, mount) for mount in row["mounts"]]
    return from_stored(
        Container, {**{name: row[name] for name in _SETTINGS_FIELDS}, "mounts": mounts, "directory": directory}
    )
