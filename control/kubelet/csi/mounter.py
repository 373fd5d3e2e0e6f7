"""Has storage drivers mount the volumes of pods, and unmount them.

Crash-only: a record beside each mount says what it is, and is written before the driver is called. So a restarted
kubelet unmounts what its predecessor mounted.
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

from control.api import quantity
from control.api.attachments import attachment_name, needs_attachment
from control.client import Client, errors
from control.kubelet.csi.inuse import InUse
from control.kubelet.csi.ownership import give, group_of, is_ours
from control.kubelet.csi.plugins import Driver, Plugins
from control.kubelet.csi.requests import Wanted, capability, context, grown_claim, token_text, wanted_volumes
from control.kubelet.decisions.env import ConfigError
from control.kubelet.storage.mounts import is_mounted
from control.kubelet.storage.records import read_record, write_record
from control.kubelet.storage.tokenrequests import request_token
from knarr.rpc.serving import open_channel
from protos.csi import csi_pb2 as csi
from protos.csi.csi_pb2_grpc import NodeStub
from protos.k8s import core_v1_pb2 as core
from protos.k8s.storage_v1_pb2 import CSIDriver, VolumeAttachment

log = logging.getLogger(__name__)

FOLDER, RECORD, MOUNT = "kubernetes.io~csi", "vol_data.json", "mount"
"""Below the directory of a pod's volumes: the volumes of drivers, and what the directory of each has."""
CALL_S = 120.0
ATTACH_S, LOOK_S = 10.0, 0.25
"""How long to wait for an attachment before the pod's back-off begins, and the interval between two looks, seconds."""


class DriverFailed(Exception):
    """A driver is missing, or did not unmount a volume."""


class Mounter:
    """``pods`` is the directory of pods' files, ``stages`` that of volumes that are prepared for this node."""

    def __init__(self, client: Client, node: str, plugins: Plugins, pods: Path, stages: Path) -> None:
        self._client, self._node, self.plugins = client, node, plugins
        self._pods, self._stages = pods, stages
        self.in_use = InUse(client, node, pods, f"*/volumes/{FOLDER}/*/{RECORD}")
        self._busy: defaultdict[tuple[str, str], asyncio.Lock] = defaultdict(asyncio.Lock)
        """By driver and handle: held while a volume is mounted or unmounted, so no pod loses one that it just gets."""

    async def mount(self, pod: core.Pod, claimed: Mapping[str, core.PersistentVolume | None]) -> dict[str, str]:
        """Mount the pod's volumes that drivers have; returns their directories by volume name. Raises ConfigError."""
        wanted = wanted_volumes(pod, claimed)
        if not wanted:
            return {}
        places = {}
        for each in wanted:
            async with self._busy[each.driver, each.handle]:
                places[each.name] = str(await self._mount(pod, each))
        return places

    async def release(self, uid: str) -> None:
        """Unmount all volumes of a pod without containers. Raises DriverFailed."""
        for place in sorted(self._pods.glob(f"{uid}/volumes/{FOLDER}/*")):
            record = place / RECORD
            if record.exists():
                known = json.loads(record.read_text())
                async with self._busy[known["driverName"], known["volumeHandle"]]:
                    await self._unmount(place, known["driverName"], known["volumeHandle"])
            place.rmdir()
        folder = self._pods / uid / "volumes" / FOLDER
        if folder.exists():
            folder.rmdir()

    async def _mount(self, pod: core.Pod, wanted: Wanted) -> Path:
        place = self._pods / pod.metadata.uid / "volumes" / FOLDER / wanted.name
        target, record = place / MOUNT, place / RECORD
        known = read_record(record)
        driver = self.plugins.drivers.get(wanted.driver)
        if known.get("mounted") and is_mounted(target):  # a reboot has removed the mount, but not the record
            if driver is not None and known.get("republish"):
                await self._publish_again(pod, wanted, driver, target, known)
            if driver is not None and known.get("size") != wanted.capacity:
                await self._grow(wanted, driver, target, record, known)
            return target
        if driver is None:
            raise ConfigError(
                f"volume {wanted.name}: driver name {wanted.driver} not found in the list of registered CSI drivers"
            )
        csi_driver = await self._about(wanted.driver)
        mode, modes = "Ephemeral" if wanted.is_ephemeral else "Persistent", csi_driver.spec.volumeLifecycleModes
        if modes and mode not in modes:
            raise ConfigError(f"volume {wanted.name}: volumeLifecycleModes of CSIDriver {wanted.driver} lacks {mode}")
        place.mkdir(parents=True, exist_ok=True)
        is_attached = needs_attachment(csi_driver) and not wanted.is_ephemeral
        known = {"driverName": wanted.driver, "volumeHandle": wanted.handle, "nodeName": self._node}
        known |= {"attached": is_attached, "republish": csi_driver.spec.requiresRepublish}
        write_record(record, known)
        if is_attached:
            await self.in_use.tell()  # before the mount: from now on, the volume must not be detached
        attached = await self._attached(wanted) if is_attached else {}
        group = group_of(pod)
        try:
            async with _calling(driver) as stub:
                if driver.stages and not wanted.is_ephemeral:
                    secrets = await secret_of(self._client, wanted.stage_secret)
                    stage = self._stage_of(wanted.driver, wanted.handle)
                    stage.mkdir(parents=True, exist_ok=True)
                    await stub.NodeStageVolume(
                        csi.NodeStageVolumeRequest(
                            volume_id=wanted.handle, staging_target_path=str(stage), publish_context=attached,
                            volume_capability=capability(wanted, group if driver.sets_group else None),
                            volume_context=wanted.attributes, secrets=secrets,
                        ),
                        timeout=CALL_S,
                    )  # fmt: skip
                await self._publish(stub, pod, wanted, driver, csi_driver, target, attached)
        except DriverFailed as err:
            raise ConfigError(f"volume {wanted.name}: {err}") from err
        if group is not None and not driver.sets_group and is_ours(csi_driver, wanted):
            only_if_needed = pod.spec.securityContext.fsGroupChangePolicy == "OnRootMismatch"
            await asyncio.to_thread(give, target, group, only_if_needed)
        known["mounted"] = True
        write_record(record, known)
        await self._grow(wanted, driver, target, record, known)
        return target

    async def _publish(
        self, stub: NodeStub, pod: core.Pod, wanted: Wanted, driver: Driver, csi_driver: CSIDriver, target: Path,
        attached: Mapping[str, str],
    ) -> None:  # fmt: skip
        """Have the driver mount the volume for the pod. Raises ConfigError, AioRpcError."""
        staged = self._stage_of(wanted.driver, wanted.handle) if driver.stages and not wanted.is_ephemeral else ""
        tokens, about = (
            await tokens_of(self._client, pod, csi_driver),
            csi_driver.spec.podInfoOnMount or wanted.is_ephemeral,
        )
        is_secret = csi_driver.spec.serviceAccountTokenInSecrets
        await stub.NodePublishVolume(
            csi.NodePublishVolumeRequest(
                volume_id=wanted.handle, staging_target_path=str(staged), target_path=str(target),
                publish_context=attached, readonly=wanted.read_only,
                volume_capability=capability(wanted, group_of(pod) if driver.sets_group else None),
                volume_context={**context(wanted, pod, about), **({} if is_secret else tokens)},
                secrets={**await secret_of(self._client, wanted.publish_secret), **(tokens if is_secret else {})},
            ),
            timeout=CALL_S,
        )  # fmt: skip

    async def _publish_again(
        self, pod: core.Pod, wanted: Wanted, driver: Driver, target: Path, known: Mapping[str, Any]
    ) -> None:
        """Give a driver that asks for it (``requiresRepublish``) news of the volume, such as fresh tokens."""
        try:
            csi_driver = await self._about(wanted.driver)
            attached = await self._attached(wanted) if known["attached"] else {}
            async with _calling(driver) as stub:
                await self._publish(stub, pod, wanted, driver, csi_driver, target, attached)
        except (DriverFailed, ConfigError, errors.ApiError) as err:
            log.warning("cannot publish a volume again, will retry", extra={"volume": wanted.handle, "cause": str(err)})

    async def _grow(self, wanted: Wanted, driver: Driver, target: Path, record: Path, known: Mapping[str, Any]) -> None:
        """Grow the file system to the size of its volume, and write that size to the claim.

        The pod can use the volume in any case, so a failure is retried later.
        """
        if wanted.claim is None:
            return
        namespace, name = wanted.claim
        try:
            claim = await self._client.get(core.PersistentVolumeClaim, name, namespace)
            if grown := grown_claim(claim, wanted.capacity):
                if driver.grows:
                    await self._expand(wanted, driver, target)
                await self._client.update_status(grown)
            write_record(record, {**known, "size": wanted.capacity})
        except (DriverFailed, ConfigError, errors.ApiError) as err:
            log.warning("cannot grow a volume, will retry", extra={"volume": wanted.handle, "cause": str(err)})

    async def _expand(self, wanted: Wanted, driver: Driver, target: Path) -> None:
        stage = self._stage_of(wanted.driver, wanted.handle) if driver.stages else ""
        async with _calling(driver) as stub:
            await stub.NodeExpandVolume(
                csi.NodeExpandVolumeRequest(
                    volume_id=wanted.handle, volume_path=str(target), staging_target_path=str(stage),
                    capacity_range=csi.CapacityRange(required_bytes=quantity.whole(wanted.capacity)),
                    volume_capability=capability(wanted), secrets=await secret_of(self._client, wanted.grow_secret),
                ),
                timeout=CALL_S,
            )  # fmt: skip

    async def _unmount(self, place: Path, name: str, handle: str) -> None:
        driver = self.plugins.drivers.get(name)
        if driver is None:
            raise DriverFailed(f"driver {name} is not registered, so its volume {handle} stays mounted")
        async with _calling(driver) as stub:
            request = csi.NodeUnpublishVolumeRequest(volume_id=handle, target_path=str(place / MOUNT))
            await stub.NodeUnpublishVolume(request, timeout=CALL_S)
            stage = self._stage_of(name, handle)
            if stage.exists() and not self._is_used(name, handle, place):
                unstage = csi.NodeUnstageVolumeRequest(volume_id=handle, staging_target_path=str(stage))
                await stub.NodeUnstageVolume(unstage, timeout=CALL_S)
                if stage.exists():
                    stage.rmdir()
        if (place / MOUNT).exists():
            (place / MOUNT).rmdir()
        (place / RECORD).unlink()
        self.in_use.changed()

    def _is_used(self, driver: str, handle: str, but: Path) -> bool:
        """Whether another pod of this node has the volume."""
        records = (path for path in self._pods.glob(f"*/volumes/{FOLDER}/*/{RECORD}") if path.parent != but)
        known = (json.loads(path.read_text()) for path in records)
        return any((each["driverName"], each["volumeHandle"]) == (driver, handle) for each in known)

    def _stage_of(self, driver: str, handle: str) -> Path:
        return self._stages / driver / hashlib.sha256(handle.encode()).hexdigest() / "globalmount"

    async def _about(self, driver: str) -> CSIDriver:
        """The cluster's CSIDriver object of a driver."""
        try:
            return await self._client.get(CSIDriver, driver)
        except errors.NotFound:
            return CSIDriver()

    async def _attached(self, wanted: Wanted) -> dict[str, str]:
        """Wait until the volume is attached to this node; returns what the driver's controller says of it.

        Raises ConfigError.
        """
        name, until = attachment_name(wanted.driver, wanted.handle, self._node), time.monotonic() + ATTACH_S
        while True:
            try:
                attachment = await self._client.get(VolumeAttachment, name)
            except errors.NotFound:
                attachment = VolumeAttachment()
            if attachment.status.attached:
                return dict(attachment.status.attachmentMetadata)
            if time.monotonic() > until:
                why = attachment.status.attachError.message or (
                    f"if driver {wanted.driver} attaches no volumes, create its CSIDriver with attachRequired: false"
                )
                raise ConfigError(f"volume {wanted.name} is not attached to node {self._node}: {why}")
            await asyncio.sleep(LOOK_S)


@asynccontextmanager
async def _calling(driver: Driver) -> AsyncIterator[NodeStub]:
    """A stub for a driver. Raises DriverFailed with the driver's own text."""
    async with open_channel(f"unix://{driver.endpoint}") as channel:
        try:
            yield NodeStub(channel)
        except grpc.aio.AioRpcError as err:
            raise DriverFailed(f"driver {driver.name}: {err.details()}") from err


async def secret_of(client: Client, reference: tuple[str, str] | None) -> dict[str, str]:
    """The data of a secret, by (namespace, name). Raises ConfigError."""
    if reference is None:
        return {}
    namespace, name = reference
    try:
        secret = await client.get(core.Secret, name, namespace=namespace)
    except errors.NotFound as err:
        raise ConfigError(f"secret {namespace}/{name} for a storage driver not found") from err
    return {key: value.decode() for key, value in secret.data.items()}


async def tokens_of(client: Client, pod: core.Pod, driver: CSIDriver) -> dict[str, str]:
    """The tokens that the driver asks for (``tokenRequests``), as it gets them. Raises ConfigError."""
    tokens = {
        wish.audience: (await request_token(client, pod, wish.audience, wish.expirationSeconds)).status
        for wish in driver.spec.tokenRequests
    }
    return token_text(tokens)
