"""Tells the runtime which volumes a container shares with which others, so that keep-id gives them one mapping."""

from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager

from knarr.containers import id_sharing
from knarr.containers.id_sharing import SharedVolume, Sharing
from knarr.cri_runtime.engine.errors import BadRequest, NotFound
from knarr.cri_runtime.engine.model import keep_id
from knarr.cri_runtime.engine.model.record import Container, Mount
from knarr.cri_runtime.engine.volumes import Volumes
from knarr.cri_runtime.images.locks import KeyedLocks
from knarr.linux.privileges import PRIVILEGES
from knarr.protos.cri import runtime_pb2 as cri


class VolumeSharing:
    """``table`` holds the containers by ID. The methods do nothing on a node where keep-id has no effect."""

    def __init__(self, volumes: Volumes, table: Mapping[str, Container]) -> None:
        self._volumes = volumes
        self._table = table
        self._locks = KeyedLocks()

    @asynccontextmanager
    async def locked(self, container: Container) -> AsyncIterator[None]:
        """Keep other containers from changing the mapping of its volumes, which may still need the image's files."""
        names = keep_id.volume_names(container) if PRIVILEGES.has_subordinate_ids else ()
        async with AsyncExitStack() as stack:
            for name in sorted(names):
                await stack.enter_async_context(self._locks(name))
            yield

    def annotate(self, config: cri.ContainerConfig, container: Container) -> None:
        """Add the volumes and the peers of a container to the config of its next attempt. Raises BadRequest."""
        if not PRIVILEGES.has_subordinate_ids:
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
        """A volume with options is another filesystem or a directory of the user, so its owners are left alone."""
        try:
            volume = self._volumes.get(mount.name)
        except NotFound:
            return SharedVolume(mount.name, mount.source, mount.readonly)
        is_owned = not volume.options and not volume.is_damaged
        return SharedVolume(mount.name, str(volume.data), mount.readonly, is_owned)
