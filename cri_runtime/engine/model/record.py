"""The record of a container: its settings, its state, and the attempts in which the runtime runs it.

The settings are stored in an annotation of each attempt's sandbox, which the runtime persists. Once they change,
``settings.json`` in the container's directory overrides the annotation. ``state.json`` holds the state that the runtime
does not track. Both files are replaced durably.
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
"""JSON without a type: a response that is being built, or a stored record that is being read."""
NamespaceMode = Literal["NetworkMode", "PidMode", "IpcMode"]
_SETTINGS_FIELDS = ("id", "name", "created_ns", "image_id", "config", "host", "endpoints")
_WRITERS = [ThreadPoolExecutor(1, f"state-{number}") for number in range(4)]
"""Each container uses one of these threads, so its writes happen in order."""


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
    """The options of a tmpfs; for the other kinds, the text after the second colon."""
    nocopy: bool = False
    """Whether a new volume stays empty instead of being populated from the image."""
    subpath: str = ""
    is_kept: bool = False
    """Whether the user named the volume, so that it is never removed with the container."""


@dataclass(frozen=True)
class Attempt:
    """A pod sandbox and its CRI container, which is missing after a crash between the two."""

    number: int
    sandbox_id: str
    cri_id: str = ""


@dataclass
class State:
    """The state of a container. Times are in nanoseconds."""

    status: str = "created"
    """created, running, paused, restarting or exited."""
    started_at: int = 0
    finished_at: int = 0
    exit_code: int = 0
    error: str = ""
    is_oom_killed: bool = False
    stopped_at: int = 0
    """When its user stopped it; 0 once the user has started it again."""
    restarts: int = 0
    delay_ms: int = 0
    """The delay of the last restart."""
    ports: list[Port] = field(default_factory=list)
    """The ports of the last start."""
    health: Health | None = None
    cri_id: str = ""
    """The CRI container of the last start. It locates the writable layer if the runtime's record is damaged."""


@dataclass(eq=False)
class Container:
    """A container."""

    id: str
    name: str
    created_ns: int
    image_id: str
    config: Config
    host: HostConfig
    endpoints: dict[str, Endpoint]
    """Its settings by the name of the network."""
    mounts: list[Mount]
    directory: Path
    state: State = field(default_factory=State)
    attempts: list[Attempt] = field(default_factory=list)
    """Newest first. There are several only while the writable layer is being moved."""
    pid: int = 0
    cgroup: str = ""
    interceptor: str = ""
    """Describes the program of the host that has its place, if there is one (``ctl intercept``)."""
    is_prepared: bool = False
    """Whether the newest attempt is ready to start."""
    is_removing: bool = False
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    """Held while an attempt is created, started, cleaned up or removed."""
    saved_state: str = ""
    """The content of its state file."""

    def set_paused(self, is_paused: bool) -> None:
        """Record whether it is paused or running. As in Docker, a pause makes it unhealthy until a check succeeds."""
        self.state.status = "paused" if is_paused else "running"
        if is_paused and self.state.health:
            self.state.health["Status"] = "unhealthy"

    def set_process(self, status: cri.ContainerStatus, pid: int, cgroup: str) -> None:
        """Record the first process of the running attempt."""
        self.pid = pid
        self.cgroup = cgroup
        self.state.started_at = status.started_at
        self.interceptor = status.message if status.reason == interception.REASON else ""

    @property
    def sandbox_id(self) -> str:
        """The newest attempt's pod sandbox."""
        return self.attempts[0].sandbox_id if self.attempts else ""

    @property
    def cri_id(self) -> str:
        """The newest attempt's CRI container; empty if it was never created."""
        return self.attempts[0].cri_id if self.attempts else ""

    @property
    def is_running(self) -> bool:
        """Whether it has processes, including paused ones."""
        return self.state.status in ("running", "paused")

    @property
    def is_paused(self) -> bool:
        """Whether its processes are frozen."""
        return self.state.status == "paused"

    @property
    def is_restarting(self) -> bool:
        """Whether it has exited and its restart policy will start it again."""
        return self.state.status == "restarting"

    @property
    def labels(self) -> dict[str, str]:
        """Its own labels and those of its image."""
        return self.config["Labels"] or {}

    @property
    def command(self) -> list[str]:
        """The program and its arguments."""
        return [*(self.config["Entrypoint"] or ()), *(self.config["Cmd"] or ())]

    @property
    def joined(self) -> str:
        """The container whose network it shares; empty if there is none."""
        return self.donor("NetworkMode")

    def donor(self, field: NamespaceMode) -> str:
        """The container whose namespace it shares by NetworkMode, PidMode or IpcMode; empty if there is none."""
        mode = self.host[field]
        return mode.removeprefix("container:") if mode.startswith("container:") else ""

    @property
    def log_path(self) -> Path:
        """The log of all its runs, in CRI's format."""
        return self.directory / LOG_NAME

    def encode(self) -> str:
        """The settings as JSON."""
        return stored.encode(
            {**{name: getattr(self, name) for name in _SETTINGS_FIELDS}, "mounts": [*map(asdict, self.mounts)]}
        )

    def save_settings(self) -> None:
        """Save changed settings durably. The next start creates a new attempt from them. Raises OSError."""
        self.is_prepared = False
        replace_file(self.directory / SETTINGS, self.encode(), 0o600, durable=True)

    def save_state(self) -> None:
        """Save the state durably. Blocks. Errors are only logged: a full disk must not prevent a container's exit."""
        self._submit(self._write_state, stored.encode(asdict(self.state))).result()

    async def commit_state(self) -> None:
        """Like :meth:`save_state`, but without blocking the event loop."""
        await self.on_disk(self._write_state, stored.encode(asdict(self.state)))

    async def on_disk(self, work: Callable[..., None], *args: object) -> None:
        """Run blocking disk work in a thread, after the container's earlier work."""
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
