"""The containers of a node: lookup, creation and updates, and reconciling their records with the runtime."""

import asyncio
import json
import logging
import random
import secrets
import socket
import time
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import cast

from knarr.concurrency.tasks import run_all, shielded
from knarr.containers import interception
from knarr.cri_runtime.cgroups import detect
from knarr.cri_runtime.engine import own_socket, stored
from knarr.cri_runtime.engine.containers.attempts import Attempts
from knarr.cri_runtime.engine.containers.journal import Journal, JournalEntry
from knarr.cri_runtime.engine.containers.lifecycle import Lifecycle, log_errors
from knarr.cri_runtime.engine.containers.limits import NodeLimits
from knarr.cri_runtime.engine.containers.removals import anonymous_volumes
from knarr.cri_runtime.engine.containers.tmpfs import unmount_tmpfs
from knarr.cri_runtime.engine.errors import BadRequest, Conflict, NotFound
from knarr.cri_runtime.engine.events import Events
from knarr.cri_runtime.engine.model import keep_id, legacy_format, record, settings, support, translate
from knarr.cri_runtime.engine.model.docker_types import (
    Config,
    Endpoint,
    HostConfig,
    OciImage,
)
from knarr.cri_runtime.engine.model.mounts import MountRequest, requested_mounts
from knarr.cri_runtime.engine.model.names import check_name, random_name
from knarr.cri_runtime.engine.model.platforms import matches_platform
from knarr.cri_runtime.engine.model.record import Attempt, Container, Document, Mount
from knarr.cri_runtime.engine.model.request_types import ContainerUpdate
from knarr.cri_runtime.engine.model.restarts import check_policy, has_policy
from knarr.cri_runtime.engine.runtime import Runtime
from knarr.cri_runtime.engine.volumes import ANONYMOUS
from knarr.cri_runtime.pod.extensions import CONTAINER, is_restartable
from knarr.cri_runtime.pod.keep_id.needs import host_ids
from knarr.linux.privileges import PRIVILEGES
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.knarr import images_pb2
from knarr.rpc.blocking_client import CallFailed

log = logging.getLogger(__name__)

PENDING = "containers.pending"


class Containers(Lifecycle):
    """All operations on containers. ``table`` holds them by ID, and is shared with the engine's other components."""

    def __init__(
        self, runtime: Runtime, directory: Path, table: dict[str, Container], attempts: Attempts, events: Events
    ) -> None:
        engine_id = own_socket(runtime.endpoint, directory.parent).stem  # several engines may share a directory
        super().__init__(runtime, table, attempts, events, Journal(directory.parent / PENDING / engine_id))
        self._directory = directory
        self._interrupted: dict[str, JournalEntry] = {}
        self._has_converged = asyncio.Event()
        self.unreadable: list[str] = []
        """The paths of container records that could not be loaded."""

    def all(self) -> list[Container]:
        """All containers, newest first."""
        created = (container for container in self._table.values() if container.attempts)
        return sorted(created, key=lambda container: -container.created_ns)

    def find(self, name: str) -> Container:
        """Look up a container by ID, name or ID prefix. Raises NotFound, BadRequest."""
        plain = name.removeprefix("/")
        matches = [self._table[name]] if name in self._table else [c for c in self._table.values() if c.name == plain]
        matches = matches or [container for container in self._table.values() if name and container.id.startswith(name)]
        if not matches:
            raise NotFound(f"No such container: {name}")
        if len(matches) > 1:
            raise BadRequest(f"multiple IDs found with provided prefix: {name}")
        return matches[0]

    @property
    def is_needed(self) -> bool:
        """Whether the engine must keep running, because work is pending or a running container has a restart policy."""
        # The runtime starts an engine when a container exits, but an automatic restart should not wait for that.
        return self.has_work or any(
            container.is_running and has_policy(container.host) for container in self._table.values()
        )

    # --- create and update

    @cached_property
    def _cgroup_version(self) -> str:
        return detect().version

    async def create(
        self, name: str, config: Config, host: HostConfig, endpoints: dict[str, Endpoint], platform: str = ""
    ) -> tuple[Container, list[str]]:
        """Create a container, and return it with the warnings. Raises EngineError, CallFailed, OSError."""
        host = settings.with_defaults(host, self._cgroup_version)
        node = self._runtime.config
        host = settings.with_log_defaults(
            host, node.get("engine_log_max_size", ""), node.get("engine_log_max_files", "")
        )
        settings.check_config(config)
        settings.check_host(host)
        warnings = support.check(config, host) + NodeLimits.read(self._cgroup_version).warnings(host)
        if config["Hostname"] and host["UTSMode"]:
            raise BadRequest("conflicting options: hostname and the UTS mode")
        image_id, image = await self._image(config["Image"])
        if not matches_platform(image, platform):
            raise NotFound(
                f"image with reference {config['Image']} was found but does not match the specified platform: "
                f"wanted {platform}, actual: {image.get('os')}/{image.get('architecture')}"
            )
        id = secrets.token_hex(32)
        container = Container(id, "", time.time_ns(), image_id, config, host, endpoints, [], self._directory / id)
        warnings += self._attempts.networks.check(container)
        if container.joined:
            with suppress(NotFound):  # as in Docker, the other container must exist only at the start
                container.host["NetworkMode"] = f"container:{(other := self.find(container.joined)).id}"
                config = {**config, "Hostname": other.config["Hostname"]}
        for mode in settings.SHARED_MODES:
            if donor := container.donor(mode):
                host[mode] = f"container:{self._find_donor(donor).id}"
        if config["Domainname"] and host["UTSMode"]:
            warnings.append("Domainname does not change the host's UTS namespace, and is used only in /etc/hosts.")
        if host["NetworkMode"] == "host":
            config = {**config, "Hostname": config["Hostname"] or socket.gethostname()}
        container.config = settings.merge_image_config(config, image.get("config") or {}, id)
        if keep_id.is_requested(host) and not container.config["User"]:
            container.config["User"] = keep_id.requested_user(host, host_ids())
        mounts = [*map(_with_volume_name, requested_mounts(container.config, host, self._find_donor))]
        container.mounts = [request.mount for request in mounts]  # this protects the volumes from removal
        container.name = name.removeprefix("/") or random_name(self._names(), random.SystemRandom())
        check_name(container.name, self._names())
        self._table[id] = container
        async with container.lock:  # no other request can take it first
            await shielded(self._make(container, mounts))
        return container, warnings + await self._keep_id_warnings(container)

    def _find_donor(self, name: str) -> Container:
        """Look up a container that a new one refers to. Raises BadRequest, as clients take 404 for a missing image."""
        try:
            return self.find(name)
        except NotFound as err:
            raise BadRequest(str(err)) from None

    async def _keep_id_warnings(self, container: Container) -> list[str]:
        host = container.host
        if keep_id.is_requested(host) and not PRIVILEGES.is_confined:
            return ["keep-id maps no IDs, because this engine runs as root: containers have the host's users."]
        warnings = []
        if PRIVILEGES.has_subordinate_ids and keep_id.volume_names(container):
            warnings += await self._runtime.id_warnings(container.cri_id)
        if keep_id.has_limited_capabilities(host) and (await self._runtime.id_swap(container.cri_id)).uid:
            warnings.append(
                "With keep-id, capabilities do not apply to the network and to mounts: use --userns host for that."
            )
        return warnings

    async def _make(self, container: Container, mounts: list[MountRequest]) -> None:
        try:
            await container.on_disk(self._pending.add, container.id, JournalEntry(anonymous_volumes(container.mounts)))
            container.mounts = [*map(self._ensure_volume, mounts)]
            await self._attempts.create_first(container)
            await container.on_disk(self._pending.commit, container.id)
        except BaseException:
            with suppress(CallFailed):  # a retry or the next engine completes the removal
                await self._removals.remove(container, with_volumes=True)
            raise
        self.announce(container, "create")

    def _ensure_volume(self, request: MountRequest) -> Mount:
        if request.mount.kind != "volume":
            return request.mount
        volume = self._attempts.volumes.create(request.mount.name, request.labels, request.options)
        return replace(request.mount, name=volume.name, source=str(volume.data))

    async def _image(self, name: str) -> tuple[str, OciImage]:
        """The id and the OCI config of an image. Raises NotFound, BadRequest, CallFailed."""
        if not name:
            raise BadRequest("config cannot be empty in order to create a container: it needs an Image")
        try:
            found = await self._runtime.images.Inspect(images_pb2.InspectRequest(image=name))
        except CallFailed as err:
            if err.code != "NOT_FOUND":
                raise
            raise NotFound(f"No such image: {name if ':' in name.rpartition('/')[2] else f'{name}:latest'}") from None
        return found.image.id, json.loads(found.config)

    def _names(self) -> dict[str, str]:
        return {container.name: container.id for container in self._table.values()}

    def rename(self, container: Container, name: str) -> None:
        """Rename a container whose lock the caller holds. Its sandbox keeps the old name until the next start."""
        old_name = container.name
        name = name.removeprefix("/")
        if name == old_name:
            raise BadRequest("Renaming a container with the same name as its current name")
        check_name(name, self._names())
        container.name = name
        try:
            container.save_settings()
        except OSError:
            container.name = old_name
            raise
        self.announce(container, "rename", oldName=f"/{old_name}")

    async def update(self, container: Container, update: ContainerUpdate) -> list[str]:
        """Update the limits and the restart policy, and return warnings. Fields that are zero are left unchanged."""
        return await self._tasks.run(self._update(container, update))

    async def _update(self, container: Container, update: ContainerUpdate) -> list[str]:
        policy = update["RestartPolicy"]
        check_policy(policy)
        changes = {name: value for name, value in update.items() if value or (name, value) == ("PidsLimit", 0)}
        del changes["RestartPolicy"]
        async with self.locked(container):
            host = cast(HostConfig, {**container.host, **changes})  # the changes are fields of Resources
            if update["Memory"] and not update["MemorySwap"]:
                host["MemorySwap"] = settings.swap_after_update(container.host, update["Memory"])
            if policy["Name"]:
                host["RestartPolicy"] = policy
            if host["AutoRemove"] and has_policy(host):
                raise Conflict("Restart policy cannot be updated because AutoRemove is enabled for the container")
            settings.check_resources(host)
            if changes and container.is_running:
                limits = translate.resources(host)
                if "PidsLimit" in changes and not limits.unified:
                    limits.unified["pids.max"] = "max"
                await self._apply_limits(container, limits)
            if policy["Name"] and not container.is_running and not (container.is_restarting and has_policy(host)):
                await self._mark_stopped(container)
            container.host = host
            container.save_settings()
        self.announce(container, "update")
        return support.discard_warnings(changes) + NodeLimits.read(self._cgroup_version).warnings(changes)

    async def _apply_limits(self, container: Container, limits: cri.LinuxContainerResources) -> None:
        """Change the limits of a running container. It is not an error if the container has just exited."""
        request = cri.UpdateContainerResourcesRequest(container_id=container.cri_id, linux=limits)
        try:
            await self._runtime.cri.UpdateContainerResources(request)
        except CallFailed:
            status, _ = await self._status(container)
            if status.state != cri.CONTAINER_EXITED:
                raise

    async def _mark_stopped(self, container: Container) -> None:
        """Prevent a new restart policy from starting a stopped container."""
        container.state.stopped_at = container.state.stopped_at or self._now()
        await self._call_off_restart(container)

    # --- records and runtime

    async def load(self) -> None:
        """Read the records of all containers that the runtime has. Raises CallFailed, UnsupportedVersion."""
        self.unreadable += self._runtime.config.get("unreadable_records", ())
        self._interrupted = self._pending.load()
        sandboxes = (await self._runtime.cri.ListPodSandbox(cri.ListPodSandboxRequest())).items
        cri_containers = (await self._runtime.cri.ListContainers(cri.ListContainersRequest())).containers
        cri_ids = {container.pod_sandbox_id: container.id for container in cri_containers}
        for sandbox in sorted(filter(is_restartable, sandboxes), key=lambda sandbox: -sandbox.metadata.attempt):
            id = sandbox.metadata.uid
            if not (self._directory / id).is_dir():  # it belongs to an engine with another state directory
                continue
            try:
                if id not in self._table:
                    row = stored.decode(sandbox.annotations[CONTAINER], f"the record of container {id[:12]}")
                    self._table[id] = await self._read(row, self._directory / id)
            except (*stored.DAMAGED, OSError, BadRequest) as err:
                self.unreadable.append(str(self._directory / id))
                log.warning("cannot read a container's record", extra={"sandbox": sandbox.id[:13], "cause": repr(err)})
                continue
            self._table[id].attempts.append(Attempt(sandbox.metadata.attempt, sandbox.id, cri_ids.get(sandbox.id, "")))

    async def _read(self, row: Document, directory: Path) -> Container:
        if "config" not in row and not (directory / record.SETTINGS).exists():
            image: dict[str, object] = {}
            with suppress(NotFound):
                image = (await self._image(row["image_id"]))[1].get("config") or {}
            legacy_format.convert(row, image, directory)
        return record.read(row, directory)

    async def converge(self) -> None:
        """Catch up on the container exits, restarts and removals that were missed while the engine was not running."""
        await run_all(*(log_errors(container, self._converge(container)) for container in self._table.values()))
        self._has_converged.set()
        for id, entry in self._interrupted.items():  # those without a sandbox
            await self._removals.remove_remains(self._directory / id, entry)

    async def _converge(self, container: Container) -> None:
        with self._retries.after_failure(container):
            await self._recover(container)

    async def _recover(self, container: Container) -> None:
        async with container.lock:
            if entry := self._interrupted.pop(container.id, None):
                if container.state.started_at <= entry.started_at:
                    await self._removals.complete(container, entry)
                    return
                await container.on_disk(self._pending.commit, container.id)
            await self._attempts.hand_over(container)
        await self.observe(container, is_recovery=True)
        async with container.lock:
            unmount_tmpfs(container.directory)
            if container.id in self._table and not container.is_running:
                await self._attempts.repair(container)

    async def watch(self) -> str:
        """Reconcile each container that exits, until the runtime stops. Return the reason why it stopped."""
        try:
            async for event in self._runtime.cri.GetContainerEvents(cri.GetEventsRequest()):
                await self._has_converged.wait()  # recovery restores the networks without the containers' locks
                if event.container_event_type in (cri.CONTAINER_STOPPED_EVENT, cri.CONTAINER_DELETED_EVENT):
                    self._on_exit(event.container_id, event.container_event_type == cri.CONTAINER_DELETED_EVENT)
                elif event.container_event_type == cri.CONTAINER_STARTED_EVENT:
                    self._on_start(event)
        except CallFailed as err:
            if err.code == "RESOURCE_EXHAUSTED":
                raise OSError("runtime events were lost; the next engine checks all containers") from err
            # Calls may have taken effect without a reply, so only a new engine can safely act on the containers.
            await self._runtime.aclose()
            return f"the runtime is gone: {err.details}"
        return "the runtime has stopped"

    def _on_start(self, event: cri.ContainerEventResponse) -> None:
        """Refresh a container's status when ``ctl intercept`` starts or stops, which also causes a CRI start event."""
        is_intercepted = any(status.reason == interception.REASON for status in event.containers_statuses)
        for container in self._table.values():
            if event.container_id == container.cri_id and (is_intercepted or container.interceptor):
                self.spawn(container, self.observe(container))

    def _on_exit(self, id: str, is_removed: bool) -> None:
        """Handle the exit or removal of a CRI container or sandbox, whether the engine or another client caused it."""
        for container in self._table.values():
            if id == container.cri_id:
                self.spawn(container, self.observe(container))
            elif id == container.sandbox_id:
                container.is_prepared = False
                if is_removed:
                    self.spawn(container, self.lose(container, id))


def _with_volume_name(request: MountRequest) -> MountRequest:
    """Generate a name for an anonymous volume, so that the name can be journaled before the volume is created."""
    if request.mount.kind != "volume" or request.mount.name:
        return request
    mount = replace(request.mount, name=secrets.token_hex(32))
    return replace(request, mount=mount, labels={**request.labels, ANONYMOUS: ""})
