"""The shared state of this package: the tables of sandboxes and containers, and access to disk, kernel and network."""

import asyncio
import logging
import os
from collections.abc import Coroutine, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Protocol

from knarr.concurrency.tasks import TaskGroup, TaskSet, in_thread, shielded
from knarr.cri_runtime.cgroups import Cgroups
from knarr.cri_runtime.images.locks import KeyedLocks
from knarr.cri_runtime.images.oci.manifest import ImageConfig
from knarr.cri_runtime.network.errors import NetworkError
from knarr.cri_runtime.network.types import HostNetwork, Network
from knarr.cri_runtime.pod.apparmor import AppArmor
from knarr.cri_runtime.pod.cgroup_parents import CgroupParents, default_parent
from knarr.cri_runtime.pod.claims import Claims
from knarr.cri_runtime.pod.errors import AmbiguousId, NotFound, PodError, StartFailed, SupervisorExited, WrongState
from knarr.cri_runtime.pod.events import Events
from knarr.cri_runtime.pod.hooks import Hooks
from knarr.cri_runtime.pod.isolation import isolation
from knarr.cri_runtime.pod.records import ContainerRecord, Record, Records, SandboxRecord
from knarr.cri_runtime.pod.shared_proxy.sharing import SharedProxy
from knarr.cri_runtime.pod.shim_client import Supervisor, Zygote
from knarr.linux.directories import remove_tree
from knarr.protos.cri import runtime_pb2 as cri

log = logging.getLogger(__name__)


REMOVALS_MAX = 64


class ImageLike(Protocol):
    """The part of an image that a container needs."""

    @property
    def id(self) -> str:
        """The digest of the image's config."""

    @property
    def repo_digests(self) -> Sequence[str]:
        """The image's references by digest, such as ``repo@sha256:...``."""

    @property
    def config(self) -> ImageConfig:
        """The image's config, including its entrypoint, environment and user."""


class Images(Protocol):
    """The image store operations that are needed to run containers."""

    def get(self, reference: str, removed: bool = False) -> ImageLike:
        """Look up an image. Raises ImageNotFound.

        If ``removed`` is true, a deleted image that a container still uses can be found by its ID.
        """

    async def lower_dirs(self, image_id: str) -> Sequence[Path]:
        """The directories of the image's layers, topmost first."""

    def pin(self, image_id: str, holder: str) -> None:
        """Keep the image while container ``holder`` uses it."""

    def unpin(self, image_id: str, holder: str) -> None:
        """Undo :meth:`pin`."""


@dataclass(eq=False)
class Container:
    """The in-memory state of a container. ``lock`` serializes changes, and ``exited`` is set when it exits."""

    record: ContainerRecord
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    exited: asyncio.Event = field(default_factory=asyncio.Event)
    cpu_sample: tuple[int, int] = (0, 0)
    """The previous (timestamp, CPU time) sample in nanoseconds, used to compute the CPU usage rate."""
    layer: tuple[int, int, int] | None = None
    """The last measured size of the writable layer: time in nanoseconds, bytes, inodes."""
    pending_measurement: asyncio.Future[tuple[int, int]] | None = None
    """A measurement of the writable layer that is in progress."""
    early_pipes: dict[str, int] = field(default_factory=dict)
    """The output pipes of a client that attached before the container started, by stream name."""

    def close_early(self) -> None:
        """Close the pipes of a client that attached before the start. Idempotent."""
        for fd in self.early_pipes.values():
            os.close(fd)
        self.early_pipes = {}

    def set(self, record: ContainerRecord) -> None:
        """Replace the record."""
        self.record = record
        if record.status.state == "exited":
            self.exited.set()


@dataclass(eq=False)
class Sandbox:
    """A pod sandbox in memory. ``supervisor`` is None once that process is gone."""

    record: SandboxRecord
    supervisor: Supervisor | None = None
    ended: bool = False
    """Whether the sandbox has been fully stopped, leaving only its record and its containers' files."""
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    execs: dict[str, asyncio.Future[int]] = field(default_factory=dict)
    cpu_sample: tuple[int, int] = (0, 0)
    cpu_ns: dict[str, int] = field(default_factory=dict)
    """The last CPU usage of each container, removed ones included, so that the sum never decreases."""

    def require_supervisor(self) -> Supervisor:
        """Return the pod's supervisor, or raise SupervisorExited if that process is gone."""
        if self.supervisor is None:
            raise SupervisorExited
        return self.supervisor


@dataclass
class RuntimeState:
    """The runtime's shared state: all sandboxes and containers on the node, and the services that manage them."""

    root: Path
    state: Path
    records: Records
    cgroups: Cgroups
    images: Images
    network: Network
    zygote: Zygote
    cgroup_parent: str = field(init=False)
    """The default parent cgroup for pods. It is unique to this runtime, so it can be removed with the last pod."""
    ancestors: CgroupParents = field(init=False)
    events: Events = field(default_factory=Events)
    claims: Claims = field(default_factory=Claims)
    hooks: Hooks = field(default_factory=Hooks)
    shared_proxy: SharedProxy = field(default_factory=SharedProxy)
    sandboxes: dict[str, Sandbox] = field(default_factory=dict)
    containers: dict[str, Container] = field(default_factory=dict)
    names: set[tuple[Any, ...]] = field(default_factory=set)
    """The sandbox and container names that are taken, including those still being created."""
    available_capabilities: int = field(default_factory=lambda: isolation().capabilities())
    emulates_ids: bool = False
    """Whether to emulate user and group IDs with seccomp, for rootless nodes that have no subordinate IDs."""
    keeps_id: bool = False
    """Whether to map a container's user to the host user automatically when its bind mounts need that."""
    layer_copying: KeyedLocks = field(default_factory=KeyedLocks)
    volume_mapping: KeyedLocks = field(default_factory=KeyedLocks)
    """Locks by volume path, held while choosing the user ID mapping of a container that mounts the volume."""
    mapped_in_creation: dict[str, tuple[cri.ContainerConfig, tuple[int, int]]] = field(default_factory=dict)
    """The config and user ID mapping of each container that is still being created, by container ID."""
    apparmor: AppArmor = field(default_factory=AppArmor)
    cdi_directories: Sequence[Path] = ()
    """The directories with CDI device specs."""
    host_network: HostNetwork | None = None
    """The network namespace for hostNetwork pods, or None if they use the host's real network."""
    unreadable: list[Path] = field(default_factory=list)
    """The paths of damaged records that were kept at startup to protect their containers' files."""

    volume_filling: asyncio.Lock = field(default_factory=asyncio.Lock)
    """A lock held while populating volumes from an image, because two pods may share a new volume."""
    removals: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(REMOVALS_MAX))
    """Limits how many directories are removed at the same time."""
    tasks: TaskGroup | None = None
    """The task group for background work, or None if the runtime is not serving."""
    operations: TaskSet = field(default_factory=lambda: TaskSet(_log_abandoned))
    """The starts, stops and removals in progress, which go on if their clients disconnect."""

    def __post_init__(self) -> None:
        self.cgroup_parent = default_parent(self.root)
        self.state = self.state.resolve()  # the shim follows no links
        self.ancestors = CgroupParents(self.state, self.cgroups)

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Future[None] | None:
        """Run ``work`` in the background, and log any error.

        If the runtime is not serving, return None without running ``work``.
        """
        if self.tasks is None or (task := self.tasks.create_task(_log_errors(work))).cancelling():
            work.close()
            return None
        task.add_done_callback(lambda _: work.close())  # it has not started if the task was canceled immediately
        return task

    async def erase(self, *records: Record) -> None:
        """Delete sandbox or container records, and remove their directories in the background.

        This waits if too many removals are in progress. Recovery removes any directories that a crash leaves. Raises
        OSError.
        """
        await self.records.delete(*records)
        for record in records:
            is_sandbox = isinstance(record, SandboxRecord)
            directory = self.sandbox_state(record.id) if is_sandbox else self.container_home(record.id)
            await self.removals.acquire()
            if self.spawn(self._remove_tree(directory)) is None:
                await self._remove_tree(directory)

    async def _remove_tree(self, directory: Path) -> None:
        try:
            # Not in the records' threads: a large tree takes long, and would delay other records.
            await in_thread(remove_tree, directory)
        finally:
            self.removals.release()

    def sandbox(self, name: str) -> Sandbox:
        """Find a sandbox by id or unique prefix. Raises NotFound, AmbiguousId."""
        return _find(self.sandboxes, name, "pod sandbox")

    def container(self, name: str) -> Container:
        """Find a container by id or unique prefix. Raises NotFound, AmbiguousId."""
        return _find(self.containers, name, "container")

    def containers_of(self, sandbox_id: str) -> list[Container]:
        """The sandbox's containers, oldest first."""
        return [container for container in self.containers.values() if container.record.sandbox_id == sandbox_id]

    def sweep_cgroup_parents(self) -> None:
        """Remove the parent cgroups that have become empty. After an error, the next call tries again."""
        try:
            self.ancestors.sweep(container.record.cgroup for container in self.containers.values())
        except OSError as err:
            log.warning("cannot remove empty parent cgroups", extra={"cause": str(err)})

    def sandbox_state(self, sandbox_id: str) -> Path:
        """The directory of a sandbox's socket, pinned namespace and small files. It is gone after a reboot."""
        return self.state / "pods" / sandbox_id

    def container_home(self, container_id: str) -> Path:
        """The directory of a container's spec, status and writable layer."""
        return self.root / "containers" / container_id


async def roll_back(undo: Coroutine[Any, Any, None]) -> None:
    """Undo a failed or canceled creation. An error is only logged, so that it cannot replace the original cause."""
    await shielded(_log_errors(undo))


async def _log_errors(work: Coroutine[Any, Any, None]) -> None:
    try:
        await work
    except Exception as err:
        _log_error(err)


def _log_abandoned(error: BaseException) -> None:
    if isinstance(error, NotFound | WrongState | StartFailed):  # these concern only the client
        log.info("an operation failed after its client had left", extra={"cause": str(error)})
    else:
        _log_error(error)


def _log_error(error: BaseException) -> None:
    if isinstance(error, PodError | NetworkError | OSError):
        log.error("background task failed", extra={"cause": str(error)})
    else:
        log.error("background task failed", exc_info=error)


def _find[T](table: dict[str, T], name: str, kind: str) -> T:
    entry = table.get(name)
    if entry is not None:
        return entry
    matches = [key for key in table if key.startswith(name)] if name else []
    if len(matches) > 1:
        raise AmbiguousId(f'"{name}" matches {len(matches)} {kind} ids; use a longer prefix')
    if not matches:
        raise NotFound(kind, name)
    return table[matches[0]]


def sandbox_name(record: SandboxRecord) -> tuple[Any, ...]:
    """The name that must be unique among sandboxes."""
    meta = record.message.metadata
    return ("sandbox", meta.name, meta.namespace, meta.uid, meta.attempt)


def container_name(record: ContainerRecord) -> tuple[Any, ...]:
    """The name that must be unique among containers."""
    meta = record.message.metadata
    return ("container", record.sandbox_id, meta.name, meta.attempt)
