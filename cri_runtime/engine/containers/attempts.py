"""Makes, starts and removes the attempts of containers.

CRI starts a container only once. So each start is a new attempt: a pod sandbox with one CRI container in it, which
takes over the writable layer of the attempt before.
"""

import asyncio
import json
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from cri_runtime.engine.containers import translate
from cri_runtime.engine.containers.mounts import with_shm
from cri_runtime.engine.containers.record import Attempt, Container, Mount
from cri_runtime.engine.containers.settings import SHARED_MODES, security_options
from cri_runtime.engine.containers.translate import Wiring
from cri_runtime.engine.errors import BadRequest, NotFound
from cri_runtime.engine.networks.networks import Networks
from cri_runtime.engine.runtime import Runtime
from cri_runtime.engine.streams.roots import fill_volumes
from cri_runtime.engine.volumes import Volumes
from cri_runtime.pod import extensions
from cri_runtime.pod.documents import read_spec
from cri_runtime.pod.users import read_from_layers
from knarr.files import make_directory, replace_file, sync_directory
from knarr.linux.constants import MNT_DETACH, MS_NOATIME, MS_NODEV, MS_NOEXEC, MS_NOSUID
from knarr.linux.mount import mount, umount2
from knarr.linux.syncing import sync_tree
from protos.cri import runtime_pb2 as cri

RESTRICTIONS = {"exec": MS_NOEXEC, "suid": MS_NOSUID, "dev": MS_NODEV}
"""The flags of a tmpfs, by the option that lifts each."""


class Attempts:
    """Operations on attempts. The caller holds the container's lock. All raise EngineError, CallFailed, OSError."""

    def __init__(self, runtime: Runtime, volumes: Volumes, networks: Networks, program: tuple[str, ...]) -> None:
        self._runtime, self._cri, self.volumes, self.networks = runtime, runtime.cri, volumes, networks
        self._aftercare = [(extensions.AFTERCARE, json.dumps(program))]

    async def make_first(self, container: Container) -> None:
        """Give a new container an attempt, which holds its image and its files.

        Other containers and the sources of mounts need only be there at the start. The attempt of a container
        that depends on them is a stand-in without network and mounts.
        """
        host = container.host
        await container.on_disk(make_directory, container.folder, 0o700)
        if not (profile := security_options(host).get("seccomp", "/")).startswith(("/", "builtin", "unconfined")):
            await container.on_disk(replace_file, container.folder / translate.SECCOMP_FILE, profile)
        is_late = self.networks.is_late(container) or host["GroupAdd"] or any(map(container.donor, SHARED_MODES))
        if is_late or any(each.kind == "volume" for each in container.mounts):
            await self._create_stand_in(container)
        else:
            await self._make(container, await self.networks.wiring(container), await self._sources(container), [])
            container.is_prepared = True
        await self._fill_volumes(container)

    async def _create_stand_in(self, container: Container) -> None:
        await self._make(container, Wiring("host" if container.host["NetworkMode"] == "host" else "none"), [], [])

    async def repair(self, container: Container) -> None:
        """Give a stopped container a new attempt if the runtime cannot read the record or the spec of its last."""
        if not (container.cri_id and read_spec(self._runtime.container_directory(container.cri_id))):
            await self._create_stand_in(container)
            await self.hand_over(container)
            await self.release(container)

    async def prepare(self, container: Container) -> None:
        """Give a container that does not run an attempt that can be started, connected to its networks."""
        if not container.is_prepared:
            await self._renew(container)
        container.is_prepared = False
        _end_last_line(container.log_path)
        await self.networks.attach(container)

    async def _renew(self, container: Container) -> None:
        groups = _group_ids(container, await self._spec(container.attempts[0]) if container.host["GroupAdd"] else {})
        await self._cri.StopPodSandbox(cri.StopPodSandboxRequest(pod_sandbox_id=container.sandbox_id))
        await self._make(container, await self._wiring(container), await self._sources(container), groups)
        await self.hand_over(container)

    async def _wiring(self, container: Container) -> Wiring:
        """The network of the next attempt, and the namespaces of other containers that it joins."""
        ipc = pid_target = ""
        if name := container.donor("PidMode"):
            pid_target = self.networks.require_running(name, "failed to join PID namespace").cri_id
        donor = container
        while name := donor.donor("IpcMode"):
            donor = self.networks.require_running(name, "failed to join IPC namespace")
            if donor.host["IpcMode"] in ("private", "none"):
                hint = "hint: use IpcMode:shareable for the donor container"
                raise BadRequest(f"failed to join IPC namespace: container {donor.name}: non-shareable IPC ({hint})")
            ipc = "host" if donor.host["IpcMode"] == "host" else donor.sandbox_id
        return replace(await self.networks.wiring(container), ipc=ipc, pid_target=pid_target)

    async def hand_over(self, container: Container) -> None:
        """Leave a container one attempt: the newest that is complete, with the writable layer. Idempotent.

        The layer moves by one rename, which is durable before the old attempt is removed. So it belongs to one attempt
        whenever the engine is killed or the power is cut.
        """
        while len(attempts := container.attempts) > 1:
            if not attempts[0].cri_id:
                await self._remove(container, attempts[0])
                continue
            if holder := attempts[-1].cri_id or container.state.cri_id:
                directories = map(self._runtime.container_directory, (holder, attempts[0].cri_id))
                await container.on_disk(_move_layer, *directories)
            await self._remove(container, attempts[-1])

    async def _make(self, container: Container, wiring: Wiring, mounts: list[Mount], groups: list[int]) -> None:
        number = container.attempts[0].number + 1 if container.attempts else 0
        pod = translate.sandbox_config(container, number, wiring)
        config = translate.container_config(container, number, wiring, mounts, groups)
        made = await self._cri.RunPodSandbox(cri.RunPodSandboxRequest(config=pod), metadata=self._aftercare)
        attempt = Attempt(number, made.pod_sandbox_id)
        container.attempts.insert(0, attempt)
        try:
            request = cri.CreateContainerRequest(pod_sandbox_id=attempt.sandbox_id, config=config, sandbox_config=pod)
            container.attempts[0] = replace(attempt, cri_id=(await self._cri.CreateContainer(request)).container_id)
        except Exception:
            await self._remove(container, attempt)
            raise

    async def _spec(self, attempt: Attempt) -> dict[str, Any]:
        """The runtime's spec of an attempt, which names its layers; empty if it has no container."""
        return await self._runtime.spec(attempt.cri_id) if attempt.cri_id else {}

    async def _sources(self, container: Container) -> list[Mount]:
        """A container's mounts, each with a source that exists on the node. Missing directories are made."""
        (sign := container.folder / "dockerenv").touch()
        mounts = [Mount("bind", "/.dockerenv", str(sign), readonly=True)]  # by this file programs detect a container
        for index, each in enumerate(with_shm(container)):
            if each.kind == "volume":
                source = part_of_volume(Path(await self.volumes.mount(each.name, container.id)), each.subpath)
            elif not (source := _tmpfs_place(container, index) if each.kind == "tmpfs" else Path(each.source)).exists():
                source.mkdir(parents=True)
            mounts.append(replace(each, source=str(source)))
        return mounts

    async def _fill_volumes(self, container: Container) -> None:
        """Copy into empty volumes what the image has at their targets."""
        names = {each.target: each.name for each in container.mounts if each.kind == "volume" and not each.nocopy}
        try:
            places = [(target, await self.volumes.mount(name, container.id)) for target, name in names.items()]
            if empty := [(target, place) for target, place in places if not any(Path(place).iterdir())]:
                await asyncio.to_thread(fill_volumes, await self._spec(container.attempts[0]), empty)
                for _, place in empty:
                    await asyncio.to_thread(sync_tree, Path(place))
        finally:
            await self._unmount_volumes(container)

    async def start(self, container: Container) -> None:
        """Start the prepared attempt."""
        height, width = [*container.host["ConsoleSize"], 0, 0][:2]
        size = [(extensions.TERMINAL_SIZE, f"{width}x{height}")] if container.config["Tty"] and width else []
        with _tmpfs_mounted(container):
            await self._cri.StartContainer(cri.StartContainerRequest(container_id=container.cri_id), metadata=size)

    async def release(self, container: Container) -> None:
        """Free the addresses, ports and volumes of a container that does not run. Idempotent."""
        container.is_prepared = False
        await self.networks.detach(container)
        await self._cri.StopPodSandbox(cri.StopPodSandboxRequest(pod_sandbox_id=container.sandbox_id))
        await self._unmount_volumes(container)

    async def _unmount_volumes(self, container: Container) -> None:
        for each in container.mounts:
            if each.kind == "volume":
                await self.volumes.unmount(each.name, container.id)

    async def find_lost(self, container: Container) -> None:
        """Add to a container's attempts the sandboxes that the runtime has created although the call has failed."""
        own = cri.PodSandboxFilter(label_selector={translate.ID_LABEL: container.id})
        known = {attempt.sandbox_id for attempt in container.attempts}
        sandboxes = (await self._cri.ListPodSandbox(cri.ListPodSandboxRequest(filter=own))).items
        container.attempts += [Attempt(pod.metadata.attempt, pod.id) for pod in sandboxes if pod.id not in known]

    async def remove_all(self, container: Container) -> None:
        """Remove all attempts of a container that does not run."""
        await self.networks.detach(container)
        for attempt in reversed(list(container.attempts)):
            await self._remove(container, attempt)
        await self._unmount_volumes(container)

    async def _remove(self, container: Container, attempt: Attempt) -> None:
        await self._cri.RemovePodSandbox(cri.RemovePodSandboxRequest(pod_sandbox_id=attempt.sandbox_id))
        container.attempts.remove(attempt)


def _end_last_line(log: Path) -> None:
    """End a line that a power cut has truncated, so that it does not corrupt the next entry."""
    with suppress(OSError), log.open("r+b") as file:  # it may be missing or empty, or the disk full
        file.seek(-1, os.SEEK_END)
        if file.read(1) != b"\n":
            file.write(b"\n")


def _move_layer(source: Path, target: Path) -> None:
    """Move the writable layer between the directories of two CRI containers, unless it has moved. Blocks."""
    with suppress(FileNotFoundError):
        (source / "upper").rename(target / "upper")  # over an empty directory
    sync_directory(target)
    with suppress(FileNotFoundError):
        sync_directory(source)


def _group_ids(container: Container, spec: dict[str, Any]) -> list[int]:
    """GroupAdd as numbers, since CRI has no names. ``spec`` names the image's layers. Raises BadRequest."""
    ids = []
    for name in container.host["GroupAdd"] or ():
        table = "" if translate.is_id(name) else read_from_layers([*map(Path, spec.get("lower", ()))], "etc/group")
        rows = [line.split(":") for line in table.splitlines()]
        number = next((row[2] for row in rows if row[0] == name and len(row) > 2), name)
        if not translate.is_id(number):
            raise BadRequest(f"Unable to find group {name}: no matching entries in group file")
        ids.append(int(number))
    return ids


def part_of_volume(volume: Path, subpath: str) -> Path:
    """A part of a volume. Containers write its links, so they must not lead out. Raises NotFound, BadRequest."""
    place = (volume / subpath).resolve()
    if not place.is_relative_to(volume.resolve()):
        raise BadRequest(f"path concatenation escapes the base directory: {subpath}")
    if not place.exists():
        raise NotFound(f"cannot access path {volume / subpath}: no such file or directory")
    return place


def tmpfs_flags(options: list[str]) -> int:
    """Pure: the mount flags for the options of a tmpfs. Of two options that contradict each other, the last counts."""
    flags = sum(RESTRICTIONS.values())
    for option in options:
        flags &= ~{**RESTRICTIONS, "relatime": MS_NOATIME}.get(option, 0)
        flags |= {**RESTRICTIONS, "atime": MS_NOATIME}.get(option[2:], 0) if option.startswith("no") else 0
    return flags


def _tmpfs_place(container: Container, index: int) -> Path:
    return container.folder / f"tmpfs-{index}"


def unmount_tmpfs(directory: Path) -> None:
    """Unmount each tmpfs that an engine left in a container's directory when it was killed during the start."""
    for place in directory.glob("tmpfs-*"):
        with suppress(OSError):  # nothing is mounted there any more
            while True:
                umount2(str(place), MNT_DETACH)


@contextmanager
def _tmpfs_mounted(container: Container) -> Iterator[None]:
    """Mount each tmpfs on the node while the container starts. The container binds them, and so keeps them."""
    with ExitStack() as stack:
        for index, each in enumerate(with_shm(container)):
            if each.kind == "tmpfs":
                words, place = each.options.split(","), str(_tmpfs_place(container, index))
                flags = tmpfs_flags(words)
                mount("tmpfs", place, "tmpfs", flags, ",".join(["mode=1777", *(each for each in words if "=" in each)]))
                stack.callback(umount2, place, MNT_DETACH)
        yield
