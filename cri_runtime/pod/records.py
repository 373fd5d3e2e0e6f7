"""Store sandboxes and containers on disk, as one JSON file each in ``records/{sandboxes,containers}``.

A record is synced before clients can see its object, and is replaced atomically. A file that a crash truncated during
its first write does not count as a record. Each record is assigned to one thread, which keeps its writes in order.
Using several threads lets the file system commit concurrent syncs together.
"""

import asyncio
import base64
import json
import os
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from knarr.concurrency.cancellation import await_protected
from knarr.concurrency.tasks import run_all
from knarr.protos.cri import runtime_pb2 as cri
from knarr.storage.files import make_directory, remove_durably, replace_file, sync_directory, write_all
from knarr.storage.stored_records import NewerFormat, check_version, from_stored

THREADS = 4
VERSION = 1
"""The newest record format that this release can read.

Version 1 records have no version field, because the oldest release would reject the field.
"""


@dataclass(frozen=True)
class SandboxRecord:
    """A pod sandbox. ``config`` is its serialized CRI PodSandboxConfig."""

    id: str
    config: bytes
    runtime_handler: str
    created_at: int
    ready: bool
    host_network: bool
    ips: tuple[str, ...] = ()
    aftercare: tuple[str, ...] = ()
    """The Python arguments of the program to run when one of the pod's containers exits."""

    @property
    def message(self) -> cri.PodSandboxConfig:
        """The sandbox's config, parsed as a protobuf message."""
        return cri.PodSandboxConfig.FromString(self.config)


@dataclass(frozen=True)
class Status:
    """A container's status, as reported by the pod's supervisor. ``state`` is "created", "running" or "exited"."""

    state: str = "created"
    pid: int = 0
    started_at: int = 0
    finished_at: int = 0
    exit_code: int = 0
    reason: str = ""
    message: str = ""
    holder_pid: int = 0
    """The PID of the ``ctl intercept`` process that is intercepting the container, or 0."""
    is_idle: bool = False
    """Whether ``ctl intercept`` has replaced the container's main process with an idle placeholder."""


@dataclass(frozen=True)
class ContainerRecord:
    """The stored record of a container. ``config`` and ``resources`` are serialized CRI messages."""

    id: str
    sandbox_id: str
    config: bytes
    image_id: str
    image_ref: str
    created_at: int
    cgroup: str
    log_path: str
    uid: int
    gid: int
    groups: tuple[int, ...]
    stop_signal: int
    resources: bytes
    tty: bool = False
    stdin: bool = False
    status: Status = field(default_factory=Status)

    @property
    def message(self) -> cri.ContainerConfig:
        """The container's config, parsed as a protobuf message."""
        return cri.ContainerConfig.FromString(self.config)

    def images(self) -> list[str]:
        """Return the IDs of the container's image and of any images mounted as volumes."""
        volumes = [mount.image.image_ref for mount in self.message.mounts if mount.image.image]
        return list(dict.fromkeys([self.image_id, *volumes]))


Record = SandboxRecord | ContainerRecord


def encode(record: Record) -> bytes:
    """Encode a record as JSON, with bytes in base64. A container's status is stored separately and is omitted."""
    row = {name: value for name, value in vars(record).items() if name != "status"}
    return json.dumps(row, default=lambda value: base64.b64encode(value).decode()).encode()


def decode_sandbox(data: bytes) -> SandboxRecord:
    """Parse a sandbox record. Raises ValueError, KeyError or TypeError if the data is malformed."""
    row = {"aftercare": (), **json.loads(data)}  # records of earlier versions have no "aftercare"
    return from_stored(SandboxRecord, _decode_fields(row, ("config",), ("ips", "aftercare")))


def decode_container(data: bytes) -> ContainerRecord:
    """Parse a container record. Raises ValueError, KeyError or TypeError if the data is malformed."""
    return from_stored(ContainerRecord, _decode_fields(json.loads(data), ("config", "resources"), ("groups",)))


def _decode_fields(row: dict[str, Any], binary: tuple[str, ...], tuples: tuple[str, ...]) -> dict[str, Any]:
    changed = {name: base64.b64decode(row[name]) for name in binary}
    return {**row, **changed, **{name: tuple(row[name]) for name in tuples}}


class Records:
    """The on-disk store of sandbox and container records. Call :meth:`close` when done."""

    def __init__(self, root: Path) -> None:
        self._sandboxes = root / "records" / "sandboxes"
        self._containers = root / "records" / "containers"
        for directory in (self._sandboxes, self._containers):
            make_directory(directory, 0o700)
        self._threads = [ThreadPoolExecutor(1, thread_name_prefix=f"records-{n}") for n in range(THREADS)]

    def create(self, record: Record, *also: Callable[[], None]) -> asyncio.Future[None]:
        """Write a new record, and return a future that completes when the record is synced to disk.

        The callbacks in ``also`` run in a worker thread before the sync. Raises OSError.
        """
        path = self._path(record)
        fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        try:
            write_all(fd, encode(record))
        except OSError:
            os.close(fd)
            path.unlink()
            raise
        return self._run(record, _sync, fd, path.parent, also)

    async def save(self, record: Record) -> None:
        """Replace the record, durably. A canceled save still happens. Raises OSError."""
        write = partial(replace_file, self._path(record), encode(record), 0o600, durable=True)
        await await_protected(self._run(record, write))

    async def delete(self, *records: Record) -> None:
        """Delete the records. Idempotent. Raises OSError."""
        removals = [self._run(record, remove_durably, self._path(record)) for record in records]
        await run_all(*map(await_protected, removals))

    def _run[T](self, record: Record, function: Callable[..., T], *args: object) -> asyncio.Future[T]:
        """Run blocking disk work in the record's thread, after earlier work for the same record."""
        thread = self._threads[hash(record.id) % THREADS]
        return asyncio.get_running_loop().run_in_executor(thread, function, *args)

    def load(self) -> tuple[list[SandboxRecord], list[ContainerRecord], list[Path]]:
        """Return all sandbox records, all container records, and the paths of unreadable files.

        This blocks, so call it only at startup. Raises OSError on I/O errors, or if a record has a newer format.
        """
        unreadable: list[Path] = []
        sandboxes = _load(self._sandboxes, decode_sandbox, unreadable)
        return sandboxes, _load(self._containers, decode_container, unreadable), unreadable

    def load_container(self, container_id: str) -> list[ContainerRecord]:
        """Return a list with the container's record, or an empty list if there is no record."""
        try:
            return [decode_container((self._containers / f"{container_id}.json").read_bytes())]
        except FileNotFoundError:
            return []

    def close(self) -> None:
        """Finish all disk work."""
        for thread in self._threads:
            thread.shutdown()

    def _path(self, record: Record) -> Path:
        home = self._sandboxes if isinstance(record, SandboxRecord) else self._containers
        return home / f"{record.id}.json"


def _load[T](directory: Path, decode: Callable[[bytes], T], unreadable: list[Path]) -> list[T]:
    records: list[T] = []
    for path in sorted(directory.iterdir()):
        try:
            if path.suffix != ".json":
                raise ValueError(path)
            check_version(json.loads(data := path.read_bytes()), VERSION, path)
            records.append(decode(data))
        except NewerFormat as err:
            raise OSError(str(err)) from None
        except ValueError, KeyError, TypeError:
            unreadable.append(path)
    return records


def _sync(fd: int, directory: Path, callbacks: Sequence[Callable[[], None]]) -> None:
    """Run the ``callbacks``, then make the new file durable and close it. Raises OSError."""
    try:
        for work in callbacks:
            work()
        os.fsync(fd)
    finally:
        os.close(fd)
    sync_directory(directory)
