"""Volumes: directories below the state directory that outlive containers.

``NAME/_data`` is what containers see, and ``NAME/volume.json`` holds the labels and options. Volumes that predate that
file, or were created manually, lack it. A volume with options is a filesystem that is mounted while it is in use.
A volume exists once ``_data`` does, which is created last. Its removal begins with a rename of its directory.
"""

import asyncio
import os
import re
import secrets
import socket
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from knarr.concurrency.tasks import TaskSet, in_thread
from knarr.cri_runtime.engine import stored
from knarr.cri_runtime.engine.errors import BadRequest, Conflict, EngineError, NotFound
from knarr.cri_runtime.engine.events import Events
from knarr.cri_runtime.engine.filters import Filters
from knarr.cri_runtime.engine.model.record import Container
from knarr.cri_runtime.engine.model.response_types import JsonObject
from knarr.cri_runtime.images.locks import KeyedLocks
from knarr.cri_runtime.pod.isolation import isolation
from knarr.cri_runtime.pod.rootfs import settle_volume
from knarr.formats.rfc3339 import format_time
from knarr.linux import constants as linux
from knarr.linux.directories import disk_usage, make_top, remove_tree
from knarr.linux.layer_formats import layer_format
from knarr.linux.mount import mount
from knarr.linux.unmounting import unmount
from knarr.storage.files import make_directory, replace_file, sync_directory

DATA = "_data"
METADATA_FILE = "volume.json"
ANONYMOUS = "com.docker.volume.anonymous"
"""The label with which Docker marks anonymous volumes, whose names are random."""
_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{0,254}")  # Docker requires two characters; here one is enough
_REMOVED = ".removed-"
_FLAGS = {
    "ro": linux.MS_RDONLY,
    "nosuid": linux.MS_NOSUID,
    "nodev": linux.MS_NODEV,
    "noexec": linux.MS_NOEXEC,
    "noatime": linux.MS_NOATIME,
    "relatime": linux.MS_RELATIME,
    "strictatime": linux.MS_STRICTATIME,
    "bind": linux.MS_BIND,
    "rbind": linux.MS_BIND,
    **dict.fromkeys(("", "defaults", "rw", "suid", "dev", "exec", "atime", "diratime", "nodiratime", "async"), 0),
}
"""Maps the mount options in ``--opt o=...`` to mount(2) flags. Other options are passed to the file system."""


@dataclass(frozen=True)
class Volume:
    """A Docker volume. ``options`` holds the local driver's ``type``, ``device`` and ``o`` options, if any."""

    name: str
    data: Path
    created_s: float
    labels: Mapping[str, str]
    options: Mapping[str, str]
    is_damaged: bool = False
    """Whether the volume's metadata file is unreadable, so that its labels and options are unknown."""

    @property
    def document(self) -> JsonObject:
        """The response for ``docker volume inspect``."""
        return {
            "CreatedAt": format_time(int(self.created_s)),
            "Driver": "local",
            "Labels": dict(self.labels) or None,
            "Mountpoint": str(self.data),
            "Name": self.name,
            "Options": dict(self.options) or None,
            "Scope": "local",
        }

    @property
    def flags(self) -> int:
        """The mount(2) flags that the volume's options request."""
        return sum({_FLAGS.get(word, 0) for word in self.options.get("o", "").split(",")})

    def is_prunable(self, filters: Filters, with_named: bool) -> bool:
        """Return whether ``docker volume prune`` should remove this volume when it is unused.

        As in Docker, volumes with driver options are never pruned. Volumes with unreadable metadata are also kept.
        """
        if self.options or self.is_damaged:
            return False
        return (with_named or ANONYMOUS in self.labels) and filters.has_labels(self.labels)

    async def size_bytes(self) -> int:
        """Return the disk space that the volume uses in the state directory."""
        return 0 if self.options else (await asyncio.to_thread(disk_usage, self.data))[0]


class Volumes:
    """Manages the volumes in ``directory``. ``table`` maps container IDs to containers.

    If ``background`` is given, the files of a removed volume are deleted in a background task, so that the client does
    not have to wait.
    """

    def __init__(
        self, directory: Path, table: dict[str, Container], events: Events, background: TaskSet | None
    ) -> None:
        self._background = background
        self._directory = directory
        self._table = table
        self._events = events
        self._holders: set[tuple[str, str]] = set()  # the volume and the holder of each call of mount()
        self._mounting = KeyedLocks()

    async def recover(self) -> None:
        """Clean up the incomplete volumes and copies that a killed engine left, and unmount the unused volumes."""
        for directory in list(self._directory.glob("*")):
            if directory.name.startswith(_REMOVED):
                await in_thread(remove_tree, directory)
            elif self._exists(directory.name):
                await self.unmount(directory.name, "")
                volume = self.get(directory.name)
                if not (volume.options or volume.is_damaged):  # a network mount could hang
                    with suppress(OSError):  # this is tried again when a container with the volume is created
                        settle_volume(volume.data)
            elif _is_half_created(directory):
                remove_tree(directory)

    def all(self) -> list[Volume]:
        """All volumes, by name."""
        return [self.get(path.name) for path in sorted(self._directory.glob("*")) if self._exists(path.name)]

    def get(self, name: str) -> Volume:
        """Look up a volume by name. Raises NotFound, UnsupportedVersion."""
        if not self._exists(name):
            raise NotFound(f"get {name}: no such volume")
        directory = self._directory / name
        try:
            metadata = stored.read(directory / METADATA_FILE)
        except FileNotFoundError:
            metadata = {}
        except (OSError, *stored.DAMAGED):
            return Volume(name, directory / DATA, directory.stat().st_mtime, {}, {}, is_damaged=True)
        labels = metadata.get("labels", {ANONYMOUS: ""} if re.fullmatch(r"[0-9a-f]{64}", name) else {})
        return Volume(name, directory / DATA, directory.stat().st_mtime, labels, metadata.get("options", {}))

    def _exists(self, name: str) -> bool:
        # Only list the directory: a stat would hang if the server of a network mount does not respond.
        return bool(_NAME.fullmatch(name)) and any(path.name == DATA for path in (self._directory / name).glob("_*"))

    def users(self, name: str) -> list[Container]:
        """The running and stopped containers that use a volume."""
        return [
            container for container in self._table.values() if any(mount.name == name for mount in container.mounts)
        ]

    def create(self, name: str, labels: Mapping[str, str], options: Mapping[str, str]) -> Volume:
        """Return the volume ``name``, creating it if necessary. Without a name, create an anonymous volume.

        Raises BadRequest, OSError.
        """
        if not name:
            name = secrets.token_hex(32)
            labels = {**labels, ANONYMOUS: ""}
        if not self._exists(name):
            _check(name, options)
            directory = self._directory / name
            make_directory(self._directory, 0o700)
            make_top(self._directory)
            make_directory(directory, 0o701)
            metadata = stored.encode({"labels": labels, "options": options})
            replace_file(directory / METADATA_FILE, metadata, 0o600)  # may contain a password
            make_directory(directory / DATA)
            if not options:
                layer_format().chown(directory / DATA)
            self._publish("create", name)
        return self.get(name)

    async def mount(self, name: str, holder: str) -> str:
        """Mount a volume if necessary, and return its host directory. Idempotent. Raises EngineError.

        ``holder`` identifies the user of the mount, and must later be passed to :meth:`unmount`.
        """
        volume = self.get(name) if self._exists(name) else self.create(name, {}, {})
        source = str(volume.data)
        if not volume.options:
            layer_format().mark_volume(source)
        async with self._mounting(name):
            try:
                if volume.flags & (linux.MS_BIND | linux.MS_RDONLY) == linux.MS_BIND:
                    # Do not mount it here: deleting the state directory would then delete the user's files.
                    source = str(Path(volume.options["device"]).resolve(strict=True))
                elif volume.options:
                    await in_thread(_mount, volume)
            except OSError as err:
                raise EngineError(
                    f"error while mounting volume '{volume.data}': failed to mount local volume: mount "
                    f"{volume.options['device']}:{volume.data}: {(err.strerror or '').removeprefix('mount: ').lower()}"
                ) from err
            self._holders.add((name, holder))
        return source

    async def unmount(self, name: str, holder: str) -> None:
        """Undo :meth:`mount`. The filesystem is unmounted when it is no longer in use. Idempotent."""
        self._holders.discard((name, holder))
        async with self._mounting(name):
            is_held = any(held == name for held, _ in self._holders)
            # Containers that were started by an earlier engine are not among the holders.
            if not is_held and not any(
                container.is_running and container.id != holder for container in self.users(name)
            ):
                with suppress(NotFound):
                    _unmount(self.get(name))

    async def remove(self, name: str) -> None:
        """Remove a volume and its data in the state directory. Raises NotFound, Conflict, OSError."""
        volume = self.get(name)
        if users := self.users(name):
            raise Conflict(f"remove {name}: volume is in use - [{', '.join(container.id for container in users)}]")
        _unmount(volume)
        renamed = volume.data.parent.rename(self._directory / f"{_REMOVED}{secrets.token_hex(8)}")
        self._publish("destroy", name)
        if self._background is None:
            await in_thread(_remove_renamed, renamed)
        else:
            self._background.start(in_thread(_remove_renamed, renamed))

    async def prune(self, filters: Filters, with_named: bool) -> tuple[list[str], int]:
        """Remove unused anonymous volumes, or all unused volumes. Return their names and the bytes freed."""
        names: list[str] = []
        freed = 0
        for volume in self.all():
            if volume.is_prunable(filters, with_named) and not self.users(volume.name):
                size = await volume.size_bytes()
                with suppress(Conflict, NotFound):  # a concurrent request used or removed it
                    if self.get(volume.name).is_prunable(filters, with_named):  # another volume may have the name now
                        await self.remove(volume.name)
                        names.append(volume.name)
                        freed += size
        self._events.publish("volume", "prune", "", {"reclaimed": str(freed)})
        return names, freed

    def announce(self, container: Container, action: Literal["mount", "unmount"]) -> None:
        """Publish an event for each volume of a container. Filling a new volume from the image causes no event."""
        for entry in container.mounts:
            if entry.kind == "volume":
                details = {
                    "destination": entry.target,
                    "propagation": "",
                    "read/write": str(not entry.readonly).lower(),
                }
                self._publish(action, entry.name, container=container.id, **(details if action == "mount" else {}))

    def _publish(self, action: str, name: str, **attributes: str) -> None:
        self._events.publish("volume", action, name, {"driver": "local", **attributes})


def _is_half_created(directory: Path) -> bool:
    """Whether a volume's creation was interrupted, leaving only its metadata file or a temporary version of it."""
    is_volume = _NAME.fullmatch(directory.name) and directory.is_dir()
    return bool(is_volume) and all(path.stem == Path(METADATA_FILE).stem for path in directory.iterdir())


def _remove_renamed(directory: Path) -> None:
    sync_directory(directory.parent)  # so that a power failure cannot restore a partially deleted volume
    remove_tree(directory)


def _check(name: str, options: Mapping[str, str]) -> None:
    if not _NAME.fullmatch(name):
        raise BadRequest(
            f'create {name}: "{name}" includes invalid characters for a local volume name, only '
            f'"[a-zA-Z0-9][a-zA-Z0-9_.-]" are allowed. If you intended to pass a host directory, use absolute path'
        )
    if "size" in options:
        raise BadRequest(f"create {name}: quota size requested but no quota support")
    for unknown in sorted(options.keys() - {"type", "device", "o"}):
        raise BadRequest(f'create {name}: invalid option: "{unknown}"')
    for required in ("device", "type"):
        if options and required not in options:
            raise BadRequest(f'create {name}: missing required option: "{required}"')


def _mount(volume: Volume) -> None:
    """Mount a volume's file system, unless it is mounted. Blocks. Raises OSError."""
    if volume.data.is_mount() or os.statvfs(volume.data).f_flag & os.ST_RDONLY:  # a bind mount has the same device
        return
    isolation().check_may_mount()
    words = [word for word in volume.options.get("o", "").split(",") if word not in _FLAGS]
    # With a single ID, the kernel would refuse any other owner, so it is stored like that of any file.
    is_recorded = volume.options["type"] == "tmpfs" and layer_format().emulates_owners
    owner = dict(word.split("=") for word in words if is_recorded and re.fullmatch("[ug]id=[0-9]+", word))
    words = [word for word in words if word.partition("=")[0] not in owner]
    data = ",".join(f"addr={_address(word[5:])}" if word.startswith("addr=") else word for word in words)
    mount(volume.options["device"], str(volume.data), volume.options["type"], volume.flags, data)
    if owner:
        layer_format().chown(volume.data, int(owner.get("uid", 0)), int(owner.get("gid", 0)))
    if volume.flags & linux.MS_BIND:  # the kernel ignores the other flags of a new bind mount
        try:
            mount("", str(volume.data), "", volume.flags | linux.MS_REMOUNT)
        except OSError:
            _unmount(volume)
            raise


def _address(server: str) -> str:
    """Resolve the address of an NFS or CIFS server, because the kernel does not resolve names."""
    return str(socket.getaddrinfo(server, None)[0][4][0])


def _unmount(volume: Volume) -> None:
    if volume.options:
        with suppress(OSError):  # 'ctl down' reports a mount that is left
            unmount(volume.data)
