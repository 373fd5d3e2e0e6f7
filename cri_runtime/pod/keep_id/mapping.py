"""Choose the user ID mapping for a new rootless container, and adjust the file owners in its volumes to match.

The volumes stay locked until the container is registered as their user. Containers that are created concurrently
therefore see each other, and a volume is never converted while in use.
"""

import logging
from collections.abc import Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, replace
from pathlib import Path, PurePath

from knarr.concurrency.tasks import in_thread
from knarr.containers import id_sharing
from knarr.containers.id_sharing import Member, SharedVolume, Sharing
from knarr.cri_runtime.pod.errors import InvalidConfig
from knarr.cri_runtime.pod.extensions import KEEP_ID, KUBELET_LABEL, NO_KEEP_ID
from knarr.cri_runtime.pod.keep_id import adoption, choice, needs, volume_owners
from knarr.cri_runtime.pod.keep_id.choice import UNMAPPED, Ids
from knarr.cri_runtime.pod.keep_id.volume_owners import Record
from knarr.cri_runtime.pod.records import ContainerRecord
from knarr.cri_runtime.pod.spec_file import read_spec
from knarr.cri_runtime.pod.state import RuntimeState, Sandbox
from knarr.cri_runtime.pod.users import User
from knarr.cri_runtime.shim.spec import Spec
from knarr.linux import owner_records, real_owners
from knarr.linux.layer_formats import layer_format
from knarr.linux.privileges import PRIVILEGES
from knarr.protos.cri import runtime_pb2 as cri

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class Mapping:
    """The user ID mapping chosen for a container, with any warnings."""

    ids: Ids = UNMAPPED
    bind_user: int = 0
    """The UID that the container's bind mounts need mapped to the host user (even if mapping is off), or 0."""
    named_users: Sequence[Ids] = ()
    """The (UID, GID) pairs to add to /etc/passwd and /etc/group if the image lacks them."""
    warnings: Sequence[str] = ()

    @property
    def is_swapped(self) -> bool:
        """Whether the container gets a user namespace of its own."""
        return self.ids != UNMAPPED

    def add_to(self, document: Spec) -> None:
        """Record the mapping and its warnings in the container's spec."""
        if self.is_swapped:
            document["swapped_ids"] = self.ids
        if self.bind_user:
            document["bind_user"] = self.bind_user
        if self.warnings:
            document["id_warnings"] = list(self.warnings)


@dataclass(frozen=True)
class _Use:
    """A volume, and the other containers that mount it."""

    volume: SharedVolume
    record: Record | None
    running: dict[str, Ids]
    """The ID mapping of each running or starting container that mounts the volume, by display name."""


async def assign(
    runtime: RuntimeState,
    sandbox: Sandbox,
    container_id: str,
    config: cri.ContainerConfig,
    user: User,
    tables: needs.Tables,
    lower: Sequence[Path],
) -> Mapping:
    """Choose a new container's user ID mapping, and prepare its volumes for that mapping.

    ``lower`` holds the image's layers. The choice is registered in ``runtime.mapped_in_creation``.
    Raises InvalidConfig, OSError.
    """
    process_user = [(user.uid, user.gid)] if user.uid else []
    if layer_format().has_real_owners and not PRIVILEGES.has_subordinate_ids:
        await _adopt_volumes(runtime, sandbox, container_id, config)
    if not PRIVILEGES.is_confined:
        return Mapping()
    if PRIVILEGES.has_one_id:  # every user is the host user
        is_requested = config.annotations.get(KEEP_ID, NO_KEEP_ID) != NO_KEEP_ID
        return Mapping(named_users=process_user if is_requested else ())
    own = needs.of_container(config, user, tables)
    sharing = _sharing_of(config)
    peers = await _required_by_peers(runtime, sharing.peers, tables)
    volumes = {volume.path: volume for volume in sharing.volumes}
    async with AsyncExitStack() as stack:
        for path in sorted(volumes):
            await stack.enter_async_context(runtime.volume_mapping(path))
        uses = [await _inspect(runtime, volume) for volume in volumes.values()]
        running = [ids for use in uses for ids in use.running.values()]
        recorded = [use.record.ids for use in uses if use.record and not use.record.lacks_owners]
        ids = choice.choose(own, [ids for _, ids in peers], running, recorded, runtime.keeps_id)
        # A placeholder of the engine has no mounts, and never runs.
        may_write = user.uid != 0 and bool(config.mounts)
        warnings = []
        for use in uses:
            record = use.record
            if record and record.lacks_owners and all(other == ids for other in use.running.values()):
                # The volume may be in use, since the mapping stays the same, and only files of root get a new owner.
                warnings += await in_thread(adoption.adopt_volume, use.volume, (user.uid, user.gid), lower, ids)
                record = await in_thread(volume_owners.read, Path(use.volume.path))
            warnings += await _prepare(runtime, replace(use, record=record), ids, may_write)
        runtime.mapped_in_creation[container_id] = config, ids
    warnings = warnings or _peer_conflicts(peers, ids)
    for warning in warnings:
        log.warning(warning, extra={"container": container_id[:13]})
    bind_ids = own.requested or own.bind_ids or UNMAPPED
    named_users = [] if ids == UNMAPPED else [*process_user, ids]
    return Mapping(ids, bind_ids[0], named_users, warnings)


def gives_real_owners(sandbox: Sandbox) -> bool:
    """Return whether the containers of a pod can give files real owners.

    With ptrace, the supervisors that knarr 0.10 has started cannot do that, because they have dropped CAP_CHOWN.
    """
    if not layer_format().emulates_owners:
        return True
    return layer_format().has_real_owners and (
        not sandbox.supervisor or real_owners.are_possible(sandbox.supervisor.pid)
    )


async def _adopt_volumes(
    runtime: RuntimeState, sandbox: Sandbox, container_id: str, config: cri.ContainerConfig
) -> None:
    """On a node that runs as root, convert the emulated file owners in a container's volumes to real owners.

    A volume keeps its emulated owners while another container relies on them. The new container then uses them too.
    """
    for volume in _sharing_of(config).volumes:
        async with runtime.volume_mapping(volume.path):
            use = await _inspect(runtime, volume)
            if not (use.record and use.record.lacks_owners):
                continue
            is_needed = not gives_real_owners(sandbox) or _relies_on_records(runtime, volume, container_id)
            if layer_format().emulates_owners and is_needed:
                runtime.mapped_in_creation[container_id] = config, UNMAPPED
            else:
                await in_thread(adoption.adopt_as_root, Path(volume.path))


def _relies_on_records(runtime: RuntimeState, volume: SharedVolume, own_id: str) -> bool:
    """Return whether another container uses a volume with emulated owners, or may restart in a pod that needs them."""
    if any(_mounts(config, volume) for key, (config, _) in runtime.mapped_in_creation.items() if key != own_id):
        return True
    top = Path(volume.path).resolve()
    for container in runtime.containers.values():
        sandbox = runtime.sandboxes.get(container.record.sandbox_id)
        if _is_active(runtime, container.record) or (sandbox and not gives_real_owners(sandbox)):
            spec = read_spec(runtime.container_home(container.record.id))
            if spec and any(Path(row["source"]).resolve().is_relative_to(top) for row in spec["mounts"]):
                return True
    return False


def with_volume_group(user: User, ids: Ids, config: cri.ContainerConfig, pod: cri.PodSandboxConfig) -> User:
    """Add group 0 to the user if the pod's ``fsGroup`` is the GID that is swapped with root's.

    The kubelet gives volume files the ``fsGroup`` GID on the node, which then appears as GID 0 in the container.
    """
    is_volume_group = KUBELET_LABEL in pod.labels and ids[1] in config.linux.security_context.supplemental_groups
    if not is_volume_group or 0 in user.groups:
        return user
    return replace(user, groups=(*user.groups, 0))


def _sharing_of(config: cri.ContainerConfig) -> Sharing:
    try:
        return id_sharing.decode(config.annotations.get(id_sharing.ANNOTATION, ""))
    except ValueError as err:
        text = f"must be a JSON object with volumes and peers: {err}"
        raise InvalidConfig(f'config.annotations["{id_sharing.ANNOTATION}"]', text) from None


async def _required_by_peers(
    runtime: RuntimeState, peers: Sequence[Member], tables: needs.Tables
) -> list[tuple[Member, Ids]]:
    required = []
    for peer in peers:
        if not runtime.keeps_id and not peer.is_adjacent:
            continue
        peer_needs = await needs.of_peer(peer, runtime.images, tables)
        ids = peer_needs.required(runtime.keeps_id) if peer_needs else None
        if ids is not None:
            required.append((peer, ids))
    return required


def _peer_conflicts(peers: Sequence[tuple[Member, Ids]], own: Ids) -> list[str]:
    """Return warnings about containers that share a volume but will need a different user ID mapping.

    This includes stopped containers, because clients show warnings only when they create a container.
    """
    return [
        choice.conflict_warning("their common volumes", own, f"container {peer.name}", ids)
        for peer, ids in peers
        if peer.is_adjacent and ids[0] != own[0]
    ]


async def _inspect(runtime: RuntimeState, volume: SharedVolume) -> _Use:
    record = await in_thread(volume_owners.read, Path(volume.path)) if volume.is_owned else None
    # A volume with emulated owners may also have been restored from the backup of a node with a single ID.
    if volume.is_owned and owner_records.is_volume(volume.path):
        record = Record(UNMAPPED, lacks_owners=True)
    running = {}
    for config, ids in runtime.mapped_in_creation.values():
        if _mounts(config, volume):
            running[_describe(config)] = ids
    for container in runtime.containers.values():
        if _is_active(runtime, container.record) and _mounts(container.record.message, volume):
            running[_describe(container.record.message)] = _mapping_of(runtime, container.record)
    return _Use(volume, record, running)


def _is_active(runtime: RuntimeState, record: ContainerRecord) -> bool:
    if record.status.state != "created":
        return record.status.state == "running"
    sandbox = runtime.sandboxes.get(record.sandbox_id)
    return sandbox is not None and sandbox.record.ready


def _mounts(config: cri.ContainerConfig, volume: SharedVolume) -> bool:
    """Return whether a container mounts a volume or a subpath of the volume."""
    if any(PurePath(mount.host_path).is_relative_to(volume.path) for mount in config.mounts):
        return True
    if not config.mounts:
        return False
    # The kubelet mounts subpaths from another directory, so check the container's annotation too.
    shared = _sharing_of(config).volumes
    return any(other.path == volume.path for other in shared)


def _describe(config: cri.ContainerConfig) -> str:
    pod = config.labels.get("io.kubernetes.pod.name")
    return f"container {config.metadata.name}" + (f" of pod {pod}" if pod else "")


def _mapping_of(runtime: RuntimeState, record: ContainerRecord) -> Ids:
    spec = read_spec(runtime.container_home(record.id))
    uid, gid = spec.get("swapped_ids", UNMAPPED) if spec else UNMAPPED
    return uid, gid


async def _prepare(runtime: RuntimeState, use: _Use, ids: Ids, may_write: bool) -> list[str]:
    """Convert a volume's file owners to the mapping ``ids``, unless the volume is in use. Return any warnings."""
    volume = use.volume
    path = Path(volume.path)
    others = {name: other for name, other in use.running.items() if other != ids}
    if others:
        if volume.is_owned and may_write and not volume.is_readonly:
            highest = max(ids, *others.values())
            await in_thread(volume_owners.write, path, Record(highest, is_mixed=True))
        return [choice.conflict_warning(f"volume {volume.name}", ids, *other) for other in others.items()]
    if not volume.is_owned or use.record in (Record(ids), Record(ids, lacks_owners=True)):
        return []
    if use.record is None and _is_known_to_fit(runtime, use, ids):
        await in_thread(volume_owners.write, path, Record(ids), (), ids != UNMAPPED)
        return []
    if use.running:
        return []
    source = use.record.ids if use.record and not use.record.is_mixed else None
    count = await in_thread(volume_owners.convert, path, source, ids)
    if source is not None or not count:
        return []
    return [
        f"Volume {volume.name} was written with another mapping of IDs. To keep it usable with keep-id, its files of "
        f"root and of {choice.describe(ids)} now all belong to {choice.describe(ids)} ({count} changed)."
    ]


def _is_known_to_fit(runtime: RuntimeState, use: _Use, ids: Ids) -> bool:
    """Return whether a volume with no recorded ID mapping can be used with ``ids`` without changing file owners.

    This is true if the volume is new, or if all of its containers from older releases used the same mapping.
    """
    if volume_owners.is_new(Path(use.volume.path)):
        return True
    earlier = set()
    for container in runtime.containers.values():
        config = container.record.message
        if id_sharing.ANNOTATION not in config.annotations and _mounts(config, use.volume):
            earlier.add(_mapping_of(runtime, container.record))
    return ids != UNMAPPED and earlier == {ids}
