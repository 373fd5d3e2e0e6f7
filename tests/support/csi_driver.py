"""A CSI driver whose volumes are directories on the host. It registers with a kubelet like a real driver.

``Sidecars`` stands in for the sidecar containers that users run next to a driver.
"""

import asyncio
import contextlib
import shutil
import sys
from pathlib import Path
from typing import Any

import grpc

from knarr.control.api import meta
from knarr.control.api.storage import claims
from knarr.control.client import Client, Informer, errors
from knarr.control.client.events import reference_to
from knarr.control.kubelet.storage.mounts import bind
from knarr.linux.unmounting import unmount
from knarr.protos.csi import csi_pb2 as csi
from knarr.protos.csi import registration_pb2 as registration
from knarr.protos.csi.csi_pb2_grpc import NodeServicer, add_NodeServicer_to_server
from knarr.protos.csi.registration_pb2_grpc import RegistrationServicer, add_RegistrationServicer_to_server
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.storage_v1_pb2 import CSIDriver, StorageClass, VolumeAttachment

NAME = "hostpath.test"
ZONE = "test/zone"


class HostPath(NodeServicer, RegistrationServicer):
    """``data`` has a directory for each volume. ``received`` lists the calls."""

    def __init__(self, data: Path, socket: Path) -> None:
        self.data = data
        self.socket = socket
        self.received: list[tuple[str, Any]] = []
        self.server = grpc.aio.server()
        add_NodeServicer_to_server(self, self.server)
        add_RegistrationServicer_to_server(self, self.server)

    async def start(self) -> None:
        self.socket.parent.mkdir(parents=True, exist_ok=True)
        self.server.add_insecure_port(f"unix://{self.socket}")
        await self.server.start()

    def calls(self) -> list[str]:
        return [name for name, _ in self.received]

    async def GetInfo(self, request: Any, context: Any) -> registration.PluginInfo:
        return registration.PluginInfo(type="CSIPlugin", name=NAME, supported_versions=["1.0.0"])

    async def NotifyRegistrationStatus(self, request: Any, context: Any) -> registration.RegistrationStatusResponse:
        self.received.append(("registered", request.plugin_registered))
        return registration.RegistrationStatusResponse()

    async def NodeGetInfo(self, request: Any, context: Any) -> csi.NodeGetInfoResponse:
        return csi.NodeGetInfoResponse(
            node_id="here", max_volumes_per_node=9, accessible_topology=csi.Topology(segments={ZONE: "z1"})
        )

    async def NodeGetCapabilities(self, request: Any, context: Any) -> csi.NodeGetCapabilitiesResponse:
        response = csi.NodeGetCapabilitiesResponse()
        response.capabilities.add().rpc.type = csi.NodeServiceCapability.RPC.STAGE_UNSTAGE_VOLUME
        response.capabilities.add().rpc.type = csi.NodeServiceCapability.RPC.EXPAND_VOLUME
        return response

    async def NodeExpandVolume(self, request: Any, context: Any) -> csi.NodeExpandVolumeResponse:
        self.received.append(("expand", request))
        return csi.NodeExpandVolumeResponse(capacity_bytes=request.capacity_range.required_bytes)

    async def NodeStageVolume(self, request: Any, context: Any) -> csi.NodeStageVolumeResponse:
        self.received.append(("stage", request))
        if not (self.data / request.volume_id).is_dir():
            await context.abort(grpc.StatusCode.NOT_FOUND, f"no volume {request.volume_id}")
        return csi.NodeStageVolumeResponse()

    async def NodePublishVolume(self, request: Any, context: Any) -> csi.NodePublishVolumeResponse:
        self.received.append(("publish", request))
        source, target = self.data / request.volume_id, Path(request.target_path)
        if request.volume_context.get("csi.storage.k8s.io/ephemeral") == "true":
            source.mkdir()
        target.mkdir(exist_ok=True)
        bind(str(source), target, request.volume_id)
        return csi.NodePublishVolumeResponse()

    async def NodeUnpublishVolume(self, request: Any, context: Any) -> csi.NodeUnpublishVolumeResponse:
        self.received.append(("unpublish", request))
        unmount(Path(request.target_path))
        Path(request.target_path).rmdir()
        if request.volume_id.startswith("csi-"):
            shutil.rmtree(self.data / request.volume_id)
        return csi.NodeUnpublishVolumeResponse()

    async def NodeUnstageVolume(self, request: Any, context: Any) -> csi.NodeUnstageVolumeResponse:
        self.received.append(("unstage", request))
        return csi.NodeUnstageVolumeResponse()


class Sidecars:
    """Provisions, attaches and expands the volumes of ``NAME``, each a directory under ``data``."""

    def __init__(self, client: Client, data: Path) -> None:
        self.client = client
        self.data = data
        self._changed = asyncio.Event()
        self.claims = Informer(client, core.PersistentVolumeClaim)
        self.attachments = Informer(client, VolumeAttachment)
        for informer in (self.claims, self.attachments):
            informer.add_handler(lambda old, new: self._changed.set())

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.claims.run())
            tasks.create_task(self.attachments.run())
            while True:
                await self._changed.wait()
                self._changed.clear()
                for claim in self.claims.list():
                    with contextlib.suppress(errors.AlreadyExists, errors.Conflict):
                        await (self._grow(claim) if claim.spec.volumeName else self._provision(claim))
                for attachment in self.attachments.list():
                    if not attachment.status.attached:
                        updated = meta.copy_of(attachment)
                        updated.status.attached = True
                        updated.status.attachmentMetadata["device"] = "/dev/made-up"
                        with contextlib.suppress(errors.NotFound, errors.Conflict):
                            await self.client.update_status(updated)

    async def _provision(self, claim: core.PersistentVolumeClaim) -> None:
        annotations = claim.metadata.annotations
        if annotations.get(claims.PROVISIONER) != NAME or claims.SELECTED_NODE not in annotations:
            return
        node = await self.client.get(core.Node, annotations[claims.SELECTED_NODE])
        class_ = await self.client.get(StorageClass, claim.spec.storageClassName)
        handle = f"vol-{claim.metadata.uid}"
        (self.data / handle).mkdir()
        volume = core.PersistentVolume(metadata={"name": f"pvc-{claim.metadata.uid}"})
        volume.spec.capacity["storage"].CopyFrom(claim.spec.resources.requests["storage"])
        volume.spec.accessModes.extend(claim.spec.accessModes)
        volume.spec.storageClassName = class_.metadata.name
        volume.spec.persistentVolumeReclaimPolicy = "Delete"
        source = volume.spec.persistentVolumeSource.csi
        source.driver = NAME
        source.volumeHandle = handle
        source.fsType = "ext4"
        volume.spec.claimRef.CopyFrom(reference_to(claim))
        term = volume.spec.nodeAffinity.required.nodeSelectorTerms.add()
        term.matchExpressions.add(key=ZONE, operator="In", values=[node.metadata.labels[ZONE]])
        await self.client.create(volume)

    async def _grow(self, claim: core.PersistentVolumeClaim) -> None:
        volume = await self.client.get(core.PersistentVolume, claim.spec.volumeName)
        if claims.size(volume.spec.capacity) < claims.size(claim.spec.resources.requests):
            volume.spec.capacity["storage"].CopyFrom(claim.spec.resources.requests["storage"])
            await self.client.update(volume)
            pending = meta.copy_of(claim)
            meta.set_condition(pending.status.conditions, "FileSystemResizePending", "True")
            await self.client.update_status(pending)


async def serve(state_dir: Path, data: Path) -> None:
    """Run the driver and its sidecars in a cluster until the CSIDriver is deleted. Then print the kubelet's calls."""
    driver = HostPath(data, state_dir / "kubelet/plugins_registry/hostpath.sock")
    await driver.start()
    async with Client.from_config(state_dir / "kubeconfig") as client, asyncio.TaskGroup() as tasks:
        sidecars = tasks.create_task(Sidecars(client, data).run())
        while (await client.list(CSIDriver)).items:  # noqa: ASYNC110
            await asyncio.sleep(0.5)
        sidecars.cancel()
    await driver.server.stop(None)
    print(*driver.calls())


if __name__ == "__main__":
    asyncio.run(serve(*map(Path, sys.argv[1:])))
