"""Tell the runtime which containers share volumes, so that it can give them the same user ID mapping."""

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager

from knarr.containers import id_sharing
from knarr.containers.id_sharing import SharedVolume, Sharing
from knarr.cri_runtime.engine.errors import BadRequest, NotFound
from knarr.cri_runtime.engine.model import keep_id
from knarr.cri_runtime.engine.model.record import Container, Mount
from knarr.cri_runtime.engine.volumes import Volumes
from knarr.cri_runtime.images.locks import KeyedLocks
from knarr.linux import owner_records
from knarr.linux.layer_formats import layer_format
from knarr.linux.privileges import PRIVILEGES
from knarr.protos.cri import runtime_pb2 as cri


class VolumeSharing:
    """Coordinates the containers that share a volume whose file owners the runtime may have to change.

    On a rootless node with subordinate IDs, the owners depend on the containers' ID mappings. On a node that runs as
    root, they change only if the volume has emulated owners, which the runtime converts to real ones.
    """

    def __init__(self, volumes: Volumes, table: Mapping[str, Container]) -> None:
        self._volumes = volumes
        self._table = table
        self._locks = KeyedLocks()

    @asynccontextmanager
    async def locked(self, container: Container) -> AsyncIterator[None]:
        """Lock a container's volumes, so that no other container changes their file owners while they are populated."""
        names = keep_id.volume_names(container) if PRIVILEGES.has_subordinate_ids else ()
        async with self._locks.all_of(names):
            yield

    def annotate(self, config: cri.ContainerConfig, container: Container) -> None:
        """Annotate a CRI config with the container's volumes and the containers that share them. Raises BadRequest."""
        if not PRIVILEGES.has_subordinate_ids and not _has_emulated_owners(container):
            return
        try:
            # Compose names the services that have no container yet.
            announced = id_sharing.decode(config.annotations.pop(id_sharing.ANNOTATION, ""))
        except ValueError as err:
            raise BadRequest(f"invalid annotation {id_sharing.ANNOTATION}: {err}") from None
        volumes = [self._describe(mount) for mount in container.mounts if mount.kind == "volume"]
        if volumes:
            peers = [*keep_id.peers(container, self._table.values()), *announced.peers]
            config.annotations[id_sharing.ANNOTATION] = Sharing(volumes, peers).encode()

    def _describe(self, mount: Mount) -> SharedVolume:
        """Describe a volume for the runtime, including whether the runtime may change its file owners."""
        try:
            volume = self._volumes.get(mount.name)
        except NotFound:
            return SharedVolume(mount.name, mount.source, mount.readonly)
        # A volume with options is another file system or one of the user's directories, so its owners are left alone.
        is_owned = not volume.options and not volume.is_damaged
        return SharedVolume(
            mount.name, str(volume.data), mount.readonly, is_owned, "" if mount.subpath else mount.target
        )


def _has_emulated_owners(container: Container) -> bool:
    """Return whether the container mounts a volume with emulated file owners, which this node must make real."""
    volumes = (mount.source for mount in container.mounts if mount.kind == "volume")
    return layer_format().has_real_owners and any(map(owner_records.is_volume, volumes))
