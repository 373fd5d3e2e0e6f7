"""Creates, starts and removes the attempts of containers.

CRI starts a container only once, so every start is a new attempt: a pod sandbox with one CRI container, which inherits
the writable layer of the previous attempt.
"""

import asyncio
import json
import os
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path

from knarr.concurrency.tasks import in_thread
from knarr.cri_runtime.engine.containers import systemd, tmpfs
from knarr.cri_runtime.engine.containers.sharing import VolumeSharing
from knarr.cri_runtime.engine.errors import BadRequest, EngineError, NotFound
from knarr.cri_runtime.engine.model import translate
from knarr.cri_runtime.engine.model.mounts import is_engine_socket, with_shm
from knarr.cri_runtime.engine.model.record import Attempt, Container, Mount
from knarr.cri_runtime.engine.model.settings import SHARED_MODES, security_options
from knarr.cri_runtime.engine.model.translate import SandboxConnections
from knarr.cri_runtime.engine.networks.networks import Networks
from knarr.cri_runtime.engine.runtime import Runtime
from knarr.cri_runtime.engine.volumes import Volumes
from knarr.cri_runtime.images.locks import KeyedLocks
from knarr.cri_runtime.pod import extensions
from knarr.cri_runtime.pod.extensions import NVIDIA_HANDLER
from knarr.cri_runtime.pod.rootfs import fill_volumes, settle_volume
from knarr.cri_runtime.pod.users import read_from_layers
from knarr.linux.layer_formats import layer_format
from knarr.linux.paths import Held, open_plain
from knarr.protos.cri import runtime_pb2 as cri
from knarr.rpc.blocking_client import CallFailed
from knarr.storage.files import make_directory, replace_file

ROLLBACK_S = 10
"""How many seconds a starting container waits for the runtime to free the name of a half-created sandbox."""


class Attempts:
    """Manages the pod sandbox and CRI container (together an "attempt") for each start of a Docker container.

    The caller must hold the container's lock. Methods raise EngineError, CallFailed, OSError.
    """

    def __init__(
        self,
        runtime: Runtime,
        volumes: Volumes,
        sharing: VolumeSharing,
        networks: Networks,
        program: tuple[str, ...],
        engine_socket: Path,
    ) -> None:
        self._engine_socket = engine_socket
        self._sharing = sharing
        self._filling = KeyedLocks()  # by the directory of a volume
        self._runtime = runtime
        self._cri = runtime.cri
        self.volumes = volumes
        self.networks = networks
        self._activation_metadata = [(extensions.EXIT_HANDLER, json.dumps(program))]

    async def create_first(self, container: Container) -> None:
        """Create the first pod sandbox and CRI container for a new Docker container.

        Some dependencies, such as other containers, need not exist until the container starts. A container with such
        dependencies first gets a placeholder without networks or mounts.
        """
        host = container.host
        await container.on_disk(make_directory, container.directory, 0o700)
        if not (profile := security_options(host).get("seccomp", "/")).startswith(("/", "builtin", "unconfined")):
            await container.on_disk(replace_file, container.directory / translate.SECCOMP_FILE, profile)
        is_late = self.networks.defers_sandbox(container) or host["GroupAdd"] or any(map(container.donor, SHARED_MODES))
        if is_late or any(mount.kind == "volume" for mount in container.mounts):
            async with self._sharing.locked(container):
                await self._create_placeholder(container)
                await self._fill_volumes(container)
        else:
            await self._make(
                container, await self.networks.sandbox_connections(container), await self._resolve_mounts(container), []
            )
            container.is_prepared = True

    async def _create_placeholder(self, container: Container) -> None:
        await self._make(
            container, SandboxConnections("host" if container.host["NetworkMode"] == "host" else "none"), [], []
        )

    async def repair(self, container: Container) -> None:
        """Recreate a stopped container's CRI container if the runtime cannot read its record or spec."""
        if not (container.cri_id and await self._runtime.find_layout(container.cri_id)):
            await self._create_placeholder(container)
            await self.hand_over(container)
            await self.release(container)

    async def prepare(self, container: Container) -> None:
        """Prepare a stopped container to start, by creating a CRI container if needed and attaching its networks."""
        # A GPU's driver may have been updated since the CRI container was created.
        if not container.is_prepared or container.host["DeviceRequests"] or container.host["Runtime"] == NVIDIA_HANDLER:
            await self._renew(container)
        await systemd.check_cgroups(self._runtime, container)
        container.is_prepared = False
        _end_last_line(container.log_path)
        await self.networks.attach(container)

    async def _renew(self, container: Container) -> None:
        await self.hand_over(container)  # an earlier start may have failed halfway
        layout = await self._runtime.find_layout(container.cri_id) if container.host["GroupAdd"] else None
        groups = _group_ids(container, layout.lower_dirs if layout else [])
        await self._cri.StopPodSandbox(cri.StopPodSandboxRequest(pod_sandbox_id=container.sandbox_id))
        if tmpfs.has_tmpfs(container):  # a link that is left from before a reboot must not be followed
            await in_thread(tmpfs.discard_tmpfs, container.directory)
        wiring = await self._connections(container)
        mounts = await self._resolve_mounts(container)
        async with self._sharing.locked(container):
            await self._make(container, wiring, mounts, groups)
        await self.hand_over(container)

    async def _connections(self, container: Container) -> SandboxConnections:
        """Return the network settings and shared namespaces for the container's next pod sandbox."""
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
        return replace(await self.networks.sandbox_connections(container), ipc=ipc, pid_target=pid_target)

    async def hand_over(self, container: Container) -> None:
        """Move the writable layer to the newest CRI container, and remove the container's other sandboxes. Idempotent.

        The move is atomic and is synced before the old sandbox is removed, so a crash cannot lose the layer.
        """
        while len(attempts := container.attempts) > 1:
            if not attempts[0].cri_id:
                await self._remove(container, attempts[0])
                continue
            if layer_owner := attempts[-1].cri_id or container.state.cri_id:
                await self._runtime.move_writable_layer(layer_owner, attempts[0].cri_id)
            await self._remove(container, attempts[-1])

    async def _make(
        self, container: Container, wiring: SandboxConnections, mounts: list[Mount], groups: list[int]
    ) -> None:
        number = container.attempts[0].number + 1 if container.attempts else 0
        pod = translate.sandbox_config(container, number, wiring)
        config = translate.container_config(container, number, wiring, mounts, groups)
        self._sharing.annotate(config, container)
        attempt = Attempt(number, await self._run_sandbox(pod, container.host["Runtime"]))
        container.attempts.insert(0, attempt)
        try:
            request = cri.CreateContainerRequest(pod_sandbox_id=attempt.sandbox_id, config=config, sandbox_config=pod)
            container.attempts[0] = replace(attempt, cri_id=(await self._cri.CreateContainer(request)).container_id)
        except Exception:
            await self._remove(container, attempt)
            raise

    async def _run_sandbox(self, config: cri.PodSandboxConfig, runtime: str) -> str:
        """Create a sandbox, and return its ID.

        If an earlier engine exited during the same call, the name stays taken until the runtime has rolled that back.
        """
        request = cri.RunPodSandboxRequest(config=config, runtime_handler=runtime if runtime == NVIDIA_HANDLER else "")
        deadline = time.monotonic() + ROLLBACK_S
        while True:
            try:
                response: cri.RunPodSandboxResponse = await self._cri.RunPodSandbox(
                    request, metadata=self._activation_metadata
                )
                return response.pod_sandbox_id
            except CallFailed as err:
                if err.code != "ALREADY_EXISTS" or time.monotonic() > deadline:
                    raise
            await asyncio.sleep(0.1)

    async def _resolve_mounts(self, container: Container) -> list[Mount]:
        """Return a container's mounts with sources that exist on the node. Missing directories are created."""
        (marker := container.directory / "dockerenv").touch(0o755)
        mounts = [Mount("bind", "/.dockerenv", str(marker), readonly=True)]  # programs detect containers by this file
        for index, entry in enumerate(with_shm(container)):
            if entry.kind == "volume":
                source = resolve_subpath(Path(await self.volumes.mount(entry.name, container.id)), entry.subpath)
            elif entry.kind == "bind" and is_engine_socket(entry.source):
                source = self._engine_socket
            elif entry.kind == "tmpfs":
                source = tmpfs.tmpfs_path(container, index)
                source.mkdir(parents=True, exist_ok=True)
                # Mark the directory as a volume now, because the runtime checks this before the tmpfs is mounted.
                layer_format().mark_volume(source)
            else:
                source = _ensure_bind_source(entry)
            mounts.append(replace(entry, source=str(source)))
        return mounts

    async def _fill_volumes(self, container: Container) -> None:
        """Populate empty volumes, and empty subpaths of volumes, with the image's files at their mount points."""
        mounts = [mount for mount in container.mounts if mount.kind == "volume" and not mount.nocopy]
        try:
            volumes = {mount.name: await self.volumes.mount(mount.name, container.id) for mount in mounts}
            async with self._filling.all_of(volumes.values()):
                for mount in mounts:
                    with _pinned(Path(volumes[mount.name]), mount.subpath) as path:
                        await in_thread(settle_volume, path)
                        if path.is_dir() and not any(path.iterdir()):
                            layout = await self._runtime.layout(container.cri_id)
                            await in_thread(fill_volumes, layout, [(mount.target, str(path))])
        finally:
            await self._unmount_volumes(container)

    async def start(self, container: Container) -> None:
        """Start the CRI container that :meth:`prepare` has set up."""
        height, width = [*container.host["ConsoleSize"], 0, 0][:2]
        size = [(extensions.TERMINAL_SIZE, f"{width}x{height}")] if container.config["Tty"] and width else []
        self.volumes.announce(container, "mount")
        with ExitStack() as stack:
            if tmpfs.has_tmpfs(container):
                layout = await self._runtime.layout(container.cri_id)
                stack.enter_context(tmpfs.mounted(container, layout))
            await self._cri.StartContainer(cri.StartContainerRequest(container_id=container.cri_id), metadata=size)

    async def release(self, container: Container) -> None:
        """Release the addresses, ports and volumes of a stopped container. Idempotent."""
        container.is_prepared = False
        await self.networks.detach(container)
        await self._cri.StopPodSandbox(cri.StopPodSandboxRequest(pod_sandbox_id=container.sandbox_id))
        await self._unmount_volumes(container)
        if tmpfs.has_tmpfs(container):
            await in_thread(tmpfs.discard_tmpfs, container.directory)
        await self.hand_over(container)  # a failed start may have left two sandboxes

    async def _unmount_volumes(self, container: Container) -> None:
        for entry in container.mounts:
            if entry.kind == "volume":
                await self.volumes.unmount(entry.name, container.id)

    async def _adopt_orphans(self, container: Container) -> None:
        """Adopt the sandboxes that the runtime created for a container even though the call failed."""
        selector = cri.PodSandboxFilter(label_selector={translate.ID_LABEL: container.id})
        sandboxes = (await self._cri.ListPodSandbox(cri.ListPodSandboxRequest(filter=selector))).items
        container.attempts = [Attempt(pod.metadata.attempt, pod.id) for pod in sandboxes]

    async def remove_all(self, container: Container) -> None:
        """Remove all pod sandboxes of a stopped container, and release its networks and volumes."""
        await self.networks.detach(container)
        if not container.attempts:  # its creation has failed
            await self._adopt_orphans(container)
        for attempt in reversed(list(container.attempts)):
            await self._remove(container, attempt)
        await self._unmount_volumes(container)

    async def _remove(self, container: Container, attempt: Attempt) -> None:
        await self._cri.RemovePodSandbox(cri.RemovePodSandboxRequest(pod_sandbox_id=attempt.sandbox_id))
        container.attempts.remove(attempt)


def _ensure_bind_source(mount: Mount) -> Path:
    """Return the source of a bind mount, after creating it as a directory if it is missing. Raises EngineError."""
    source = Path(mount.source)
    try:
        if not source.exists():
            source.mkdir(parents=True)
    except OSError as err:
        raise EngineError(
            f"error while creating mount source path '{source}' for {mount.target}: {err.filename}: "
            f"{(err.strerror or '').lower()}: create the directory so that you can access it, or mount another one"
        ) from err
    return source


def _end_last_line(log: Path) -> None:
    """Terminate a line that a power failure truncated, so that it does not corrupt the next entry."""
    with suppress(OSError), log.open("r+b") as file:  # it may be missing or empty, or the disk full
        file.seek(-1, os.SEEK_END)
        if file.read(1) != b"\n":
            file.write(b"\n")


def _group_ids(container: Container, layers: Sequence[str]) -> list[int]:
    """Resolve ``--group-add`` names to IDs using the image's ``layers``, because CRI only accepts IDs.

    Raises BadRequest.
    """
    ids = []
    for name in container.host["GroupAdd"] or ():
        table = "" if translate.is_id(name) else read_from_layers([*map(Path, layers)], "etc/group")
        rows = [line.split(":") for line in table.splitlines()]
        number = next((row[2] for row in rows if row[0] == name and len(row) > 2), name)
        if not translate.is_id(number):
            raise BadRequest(f"Unable to find group {name}: no matching entries in group file")
        ids.append(int(number))
    return ids


@contextmanager
def _pinned(volume: Path, subpath: str) -> Iterator[Path]:
    """Yield a path to a volume's subpath that a running container cannot redirect by replacing it with a symlink."""
    if not subpath:
        yield volume
        return
    with Held(open_plain(str(resolve_subpath(volume, subpath)))) as fd:
        yield Path(f"/proc/self/fd/{fd}")


def resolve_subpath(volume: Path, subpath: str) -> Path:
    """Resolve a subpath of a volume. Symlinks written by containers must not escape it. Raises NotFound, BadRequest."""
    path = (volume / subpath).resolve()
    if not path.is_relative_to(volume.resolve()):
        raise BadRequest(f"path concatenation escapes the base directory: {subpath}")
    if not path.exists():
        raise NotFound(f"cannot access path {volume / subpath}: no such file or directory")
    return path
