"""The CSI mounter, which calls storage drivers to mount and unmount the volumes of pods.

Before a driver is called, a file that identifies the volume is written next to the mount point. After a crash, the
restarted kubelet uses these files to unmount the volumes that were mounted earlier.
"""

import asyncio
import hashlib
import json
import logging
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import grpc

from knarr.concurrency.tasks import in_thread
from knarr.control.api.formats import quantity
from knarr.control.api.storage.attachments import attachment_name, needs_attachment
from knarr.control.client import Client, errors
from knarr.control.kubelet.decisions.env import ConfigError
from knarr.control.kubelet.storage.csi.csinode import Driver
from knarr.control.kubelet.storage.csi.inuse import VolumesInUseReporter
from knarr.control.kubelet.storage.csi.ownership import applies_fs_group, group_of, set_volume_ownership
from knarr.control.kubelet.storage.csi.plugins import Plugins
from knarr.control.kubelet.storage.csi.requests import (
    VolumeSpec,
    capability,
    context,
    expanded_claim,
    token_text,
    volume_specs,
)
from knarr.control.kubelet.storage.mounts import is_mounted
from knarr.control.kubelet.storage.records import read_record, write_record
from knarr.control.kubelet.storage.tokenrequests import request_token
from knarr.protos.csi import csi_pb2 as csi
from knarr.protos.csi.csi_pb2_grpc import NodeStub
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.storage_v1_pb2 import CSIDriver, VolumeAttachment
from knarr.rpc.serving import open_channel

log = logging.getLogger(__name__)

CSI_DIR, RECORD, MOUNT = "kubernetes.io~csi", "vol_data.json", "mount"
"""The names of a pod's CSI directory, and of each volume's metadata file and mount point."""
CALL_S = 120.0
ATTACH_S, POLL_S = 10.0, 0.25
"""The seconds to wait for a volume attachment before the pod backs off, and the polling interval."""


class DriverError(Exception):
    """A CSI or DRA driver is not registered, or a call to the driver failed."""


class Mounter:
    """Mounts and unmounts CSI volumes.

    ``pods`` contains the per-pod directories, and ``stages`` contains the staging directories.
    """

    def __init__(self, client: Client, node: str, plugins: Plugins, pods: Path, stages: Path) -> None:
        self._client = client
        self._node = node
        self.plugins = plugins
        self._pods = pods
        self._stages = stages
        self.in_use = VolumesInUseReporter(client, node, pods, f"*/volumes/{CSI_DIR}/*/{RECORD}")
        self._busy: defaultdict[tuple[str, str], asyncio.Lock] = defaultdict(asyncio.Lock)
        """One lock per (driver, volume handle), so that one pod's unmount cannot race with another pod's mount."""

    async def mount(self, pod: core.Pod, claimed: Mapping[str, core.PersistentVolume | None]) -> dict[str, str]:
        """Mount the pod's CSI volumes and return their directories by volume name. Raises ConfigError."""
        volumes = volume_specs(pod, claimed)
        if not volumes:
            return {}
        paths = {}
        for volume in volumes:
            async with self._busy[volume.driver, volume.handle]:
                paths[volume.name] = str(await self._mount(pod, volume))
        return paths

    async def release(self, uid: str) -> None:
        """Unmount all CSI volumes of a pod whose containers have stopped. Raises DriverError."""
        for volume_dir in sorted(self._pods.glob(f"{uid}/volumes/{CSI_DIR}/*")):
            record = volume_dir / RECORD
            if record.exists():
                known = json.loads(record.read_text())
                async with self._busy[known["driverName"], known["volumeHandle"]]:
                    await self._unmount(volume_dir, known["driverName"], known["volumeHandle"])
            volume_dir.rmdir()
        directory = self._pods / uid / "volumes" / CSI_DIR
        if directory.exists():
            directory.rmdir()

    async def _mount(self, pod: core.Pod, volume: VolumeSpec) -> Path:
        volume_dir = self._pods / pod.metadata.uid / "volumes" / CSI_DIR / volume.name
        target = volume_dir / MOUNT
        record = volume_dir / RECORD
        known = read_record(record)
        driver = self.plugins.drivers.get(volume.driver)
        if known.get("mounted") and is_mounted(target):  # a reboot has removed the mount, but not the record
            if driver is not None and known.get("republish"):
                await self._publish_again(pod, volume, driver, target, known)
            if driver is not None and known.get("size") != volume.capacity:
                await self._grow(volume, driver, target, record, known)
            return target
        if driver is None:
            raise ConfigError(
                f"volume {volume.name}: driver name {volume.driver} not found in the list of registered CSI drivers"
            )
        csi_driver = await self._get_csi_driver(volume.driver)
        mode = "Ephemeral" if volume.is_ephemeral else "Persistent"
        modes = csi_driver.spec.volumeLifecycleModes
        if modes and mode not in modes:
            raise ConfigError(f"volume {volume.name}: volumeLifecycleModes of CSIDriver {volume.driver} lacks {mode}")
        volume_dir.mkdir(parents=True, exist_ok=True)
        is_attached = needs_attachment(csi_driver) and not volume.is_ephemeral
        known = {"driverName": volume.driver, "volumeHandle": volume.handle, "nodeName": self._node}
        known |= {"attached": is_attached, "republish": csi_driver.spec.requiresRepublish}
        write_record(record, known)
        if is_attached:
            await self.in_use.report()  # before the mount: from now on, the volume must not be detached
        attached = await self._wait_for_attachment(volume) if is_attached else {}
        group = group_of(pod)
        try:
            async with _driver_stub(driver) as stub:
                if driver.stages and not volume.is_ephemeral:
                    secrets = await secret_of(self._client, volume.stage_secret)
                    stage = self._stage_of(volume.driver, volume.handle)
                    stage.mkdir(parents=True, exist_ok=True)
                    await stub.NodeStageVolume(
                        csi.NodeStageVolumeRequest(
                            volume_id=volume.handle, staging_target_path=str(stage), publish_context=attached,
                            volume_capability=capability(volume, group if driver.sets_group else None),
                            volume_context=volume.attributes, secrets=secrets,
                        ),
                        timeout=CALL_S,
                    )  # fmt: skip
                await self._publish(stub, pod, volume, driver, csi_driver, target, attached)
        except DriverError as err:
            raise ConfigError(f"volume {volume.name}: {err}") from err
        if group is not None and not driver.sets_group and applies_fs_group(csi_driver, volume):
            only_if_needed = pod.spec.securityContext.fsGroupChangePolicy == "OnRootMismatch"
            await in_thread(set_volume_ownership, target, group, only_if_needed)
        known["mounted"] = True
        write_record(record, known)
        await self._grow(volume, driver, target, record, known)
        return target

    async def _publish(
        self, stub: NodeStub, pod: core.Pod, volume: VolumeSpec, driver: Driver, csi_driver: CSIDriver, target: Path,
        attached: Mapping[str, str],
    ) -> None:  # fmt: skip
        """Call the driver to mount the volume for the pod. Raises ConfigError, AioRpcError."""
        staged = self._stage_of(volume.driver, volume.handle) if driver.stages and not volume.is_ephemeral else ""
        tokens = await tokens_of(self._client, pod, csi_driver)
        with_pod_info = csi_driver.spec.podInfoOnMount or volume.is_ephemeral
        is_secret = csi_driver.spec.serviceAccountTokenInSecrets
        await stub.NodePublishVolume(
            csi.NodePublishVolumeRequest(
                volume_id=volume.handle, staging_target_path=str(staged), target_path=str(target),
                publish_context=attached, readonly=volume.read_only,
                volume_capability=capability(volume, group_of(pod) if driver.sets_group else None),
                volume_context={**context(volume, pod, with_pod_info), **({} if is_secret else tokens)},
                secrets={**await secret_of(self._client, volume.publish_secret), **(tokens if is_secret else {})},
            ),
            timeout=CALL_S,
        )  # fmt: skip

    async def _publish_again(
        self, pod: core.Pod, volume: VolumeSpec, driver: Driver, target: Path, known: Mapping[str, Any]
    ) -> None:
        """Publish the volume again for a driver with ``requiresRepublish``, for example to pass fresh tokens."""
        try:
            csi_driver = await self._get_csi_driver(volume.driver)
            attached = await self._wait_for_attachment(volume) if known["attached"] else {}
            async with _driver_stub(driver) as stub:
                await self._publish(stub, pod, volume, driver, csi_driver, target, attached)
        except (DriverError, ConfigError, errors.ApiError) as err:
            log.warning("cannot republish a volume, will retry", extra={"volume": volume.handle, "cause": str(err)})

    async def _grow(
        self, volume: VolumeSpec, driver: Driver, target: Path, record: Path, known: Mapping[str, Any]
    ) -> None:
        """Expand the file system to the size of its volume, and write that size to the claim.

        The pod can use the volume in any case, so a failure is retried later.
        """
        if volume.claim is None:
            return
        namespace, name = volume.claim
        try:
            claim = await self._client.get(core.PersistentVolumeClaim, name, namespace)
            if grown := expanded_claim(claim, volume.capacity):
                if driver.grows:
                    await self._expand(volume, driver, target)
                await self._client.update_status(grown)
            write_record(record, {**known, "size": volume.capacity})
        except (DriverError, ConfigError, errors.ApiError) as err:
            log.warning("cannot expand a volume, will retry", extra={"volume": volume.handle, "cause": str(err)})

    async def _expand(self, volume: VolumeSpec, driver: Driver, target: Path) -> None:
        stage = self._stage_of(volume.driver, volume.handle) if driver.stages else ""
        async with _driver_stub(driver) as stub:
            await stub.NodeExpandVolume(
                csi.NodeExpandVolumeRequest(
                    volume_id=volume.handle, volume_path=str(target), staging_target_path=str(stage),
                    capacity_range=csi.CapacityRange(required_bytes=quantity.ceil_value(volume.capacity)),
                    volume_capability=capability(volume), secrets=await secret_of(self._client, volume.grow_secret),
                ),
                timeout=CALL_S,
            )  # fmt: skip

    async def _unmount(self, volume_dir: Path, name: str, handle: str) -> None:
        driver = self.plugins.drivers.get(name)
        if driver is None:
            raise DriverError(f"driver {name} is not registered, so its volume {handle} stays mounted")
        async with _driver_stub(driver) as stub:
            request = csi.NodeUnpublishVolumeRequest(volume_id=handle, target_path=str(volume_dir / MOUNT))
            await stub.NodeUnpublishVolume(request, timeout=CALL_S)
            stage = self._stage_of(name, handle)
            if stage.exists() and not self._is_used(name, handle, volume_dir):
                unstage = csi.NodeUnstageVolumeRequest(volume_id=handle, staging_target_path=str(stage))
                await stub.NodeUnstageVolume(unstage, timeout=CALL_S)
                if stage.exists():
                    stage.rmdir()
        if (volume_dir / MOUNT).exists():
            (volume_dir / MOUNT).rmdir()
        (volume_dir / RECORD).unlink()
        self.in_use.changed()

    def _is_used(self, driver: str, handle: str, excluded: Path) -> bool:
        """Return whether another pod on this node uses the volume."""
        records = (path for path in self._pods.glob(f"*/volumes/{CSI_DIR}/*/{RECORD}") if path.parent != excluded)
        known = (json.loads(path.read_text()) for path in records)
        return any((record["driverName"], record["volumeHandle"]) == (driver, handle) for record in known)

    def _stage_of(self, driver: str, handle: str) -> Path:
        return self._stages / driver / hashlib.sha256(handle.encode()).hexdigest() / "globalmount"

    async def _get_csi_driver(self, driver: str) -> CSIDriver:
        """Fetch a CSIDriver object, or return an empty object if it does not exist."""
        try:
            return await self._client.get(CSIDriver, driver)
        except errors.NotFound:
            return CSIDriver()

    async def _wait_for_attachment(self, volume: VolumeSpec) -> dict[str, str]:
        """Wait until the volume is attached to this node, and return the attachment's metadata.

        Raises ConfigError.
        """
        name = attachment_name(volume.driver, volume.handle, self._node)
        until = time.monotonic() + ATTACH_S
        while True:
            try:
                attachment = await self._client.get(VolumeAttachment, name)
            except errors.NotFound, errors.Forbidden:  # the node authorizer denies access until the object exists
                attachment = VolumeAttachment()
            if attachment.status.attached:
                return dict(attachment.status.attachmentMetadata)
            if time.monotonic() > until:
                cause = attachment.status.attachError.message or (
                    f"if driver {volume.driver} attaches no volumes, create its CSIDriver with attachRequired: false"
                )
                raise ConfigError(f"volume {volume.name} is not attached to node {self._node}: {cause}")
            await asyncio.sleep(POLL_S)


@asynccontextmanager
async def _driver_stub(driver: Driver) -> AsyncIterator[NodeStub]:
    """Connect to a CSI driver and yield its gRPC stub. Failed calls are raised as DriverError."""
    async with open_channel(f"unix://{driver.endpoint}") as channel:
        try:
            yield NodeStub(channel)
        except grpc.aio.AioRpcError as err:
            raise DriverError(f"driver {driver.name}: {err.details()}") from err


async def secret_of(client: Client, reference: tuple[str, str] | None) -> dict[str, str]:
    """Fetch the data of the Secret ``(namespace, name)``, or return {} if there is no reference. Raises ConfigError."""
    if reference is None:
        return {}
    namespace, name = reference
    try:
        secret = await client.get(core.Secret, name, namespace=namespace)
    except errors.NotFound as err:
        raise ConfigError(f"secret {namespace}/{name} for a storage driver not found") from err
    return {key: value.decode() for key, value in secret.data.items()}


async def tokens_of(client: Client, pod: core.Pod, driver: CSIDriver) -> dict[str, str]:
    """Request the service account tokens in a CSIDriver's ``tokenRequests``, and encode them for the driver.

    Raises ConfigError.
    """
    tokens = {
        token_request.audience: (
            await request_token(client, pod, token_request.audience, token_request.expirationSeconds)
        ).status
        for token_request in driver.spec.tokenRequests
    }
    return token_text(tokens)
