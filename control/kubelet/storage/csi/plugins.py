"""The plugin watcher: discovers the storage (CSI) and device (DRA) drivers of this node by their registration sockets.

Source: Kubernetes' plugin registration; the design "CSI Volume Plugins in Kubernetes", registration of drivers.
"""

import asyncio
import logging
import math
import os
import time
from contextlib import suppress
from pathlib import Path

import grpc

from knarr.concurrency.tasks import race
from knarr.control.client import Client, errors
from knarr.control.kubelet.decisions.hostpaths import relocate
from knarr.control.kubelet.storage.csi.csinode import Driver, publish_drivers
from knarr.protos.csi import csi_pb2 as csi
from knarr.protos.csi import registration_pb2 as registration
from knarr.protos.csi.csi_pb2_grpc import NodeStub
from knarr.protos.csi.registration_pb2_grpc import RegistrationStub
from knarr.rpc.serving import open_channel
lazy from knarr.processes import inotify  # the simulated kubelet imports this module, also outside Linux
lazy from knarr.protos.k8s.resource_v1_pb2 import ResourceSlice

log = logging.getLogger(__name__)

CSI_PLUGIN = "CSIPlugin"
DEVICE_PLUGIN = "DRAPlugin"
DEVICE_API = "v1.DRAPlugin"
"""The version of the DRA plugin API that this kubelet supports."""
POLL_S = 1.0
"""The interval between scans of the plugin registration directory, in seconds."""
TIMEOUT_S = 10.0
WIPE_DELAY_S = 30.0
"""The seconds for which a DRA driver may be absent, as during an update, before its ResourceSlices are deleted."""


class Plugins:
    """Discovers CSI and DRA drivers through their sockets in ``registry_dir``."""

    def __init__(self, client: Client, node: str, registry_dir: Path) -> None:
        self._client = client
        self._node = node
        self._registry_dir = registry_dir
        self.drivers: dict[str, Driver] = {}
        self.device_drivers: dict[str, str] = {}
        """The socket path of each DRA driver, by driver name."""
        self._wipe_at = math.inf
        self._known: dict[Path, tuple[int, str]] = {}
        """The inode and driver name of each known registration socket.

        The name is empty for an unsupported plugin type.
        """
        self._must_publish = asyncio.Event()

    def publish_soon(self) -> None:
        """Schedule an update of the CSI drivers listed in the CSINode and the Node, even if there are no drivers."""
        self._must_publish.set()

    async def run(self) -> None:
        """Register and forget drivers until canceled."""
        self._registry_dir.mkdir(parents=True, exist_ok=True)
        with inotify.DirectoryWatcher(inotify.ENTRIES, POLL_S) as watcher:
            while True:
                directories = self._directories()
                watcher.watch(*directories)
                # A directory that has appeared meanwhile is not watched yet, so its sockets would cause no event.
                is_settled = await self._reconcile() and directories == self._directories()
                await (race(watcher.changed(), self._must_publish.wait()) if is_settled else asyncio.sleep(POLL_S))

    def _directories(self) -> set[Path]:
        return {self._registry_dir, *(Path(directory) for directory, _, _ in os.walk(self._registry_dir))}

    def _sockets(self) -> dict[Path, int]:
        """Return the inode of each socket in the plugin registration directory."""
        sockets = {}
        for directory, _, names in os.walk(self._registry_dir):
            for path in (Path(directory, name) for name in names):
                with suppress(FileNotFoundError):  # its plugin has just removed it
                    if path.is_socket():
                        sockets[path] = path.stat().st_ino
        return sockets

    async def _reconcile(self) -> bool:
        """Register new drivers and forget removed drivers. Return False if another attempt is needed."""
        sockets = self._sockets()
        # A plugin that restarts creates its socket at the same path, so the inodes are compared.
        for path in [path for path, (inode, _) in self._known.items() if sockets.get(path) != inode]:
            self._forget(path)
        for path, inode in sockets.items():
            if path not in self._known:
                await self._register(path, inode)
        if time.monotonic() >= self._wipe_at:
            await self._delete_stale_slices()
        if self._must_publish.is_set():
            await self._publish()
        return sockets.keys() == self._known.keys() and self._wipe_at == math.inf and not self._must_publish.is_set()

    async def _delete_stale_slices(self) -> None:
        """Delete the ResourceSlices of drivers that are gone, so that no pod is scheduled to their devices."""
        self._wipe_at = math.inf
        try:
            for resource_slice in (
                await self._client.list(ResourceSlice, field_selector=f"spec.nodeName={self._node}")
            ).items:
                if resource_slice.spec.driver not in self.device_drivers:
                    with suppress(errors.NotFound, errors.Conflict):
                        metadata = resource_slice.metadata
                        await self._client.delete(ResourceSlice, metadata.name, uid=metadata.uid)
        except errors.NotFound:
            log.debug("the API server does not serve ResourceSlices")  # v1 is new in Kubernetes 1.34
        except errors.ApiError as err:
            log.info("cannot delete the devices of a driver that is gone, will retry", extra={"cause": err.message})
            self._wipe_at = time.monotonic() + WIPE_DELAY_S

    def _endpoint(self, info: registration.PluginInfo, path: Path) -> str:
        """Return the path of a driver's gRPC socket, which defaults to its registration socket ``path``."""
        return str(relocate(info.endpoint, self._registry_dir.parent) if info.endpoint else path)

    async def _register(self, path: Path, inode: int) -> None:
        async with open_channel(f"unix://{path}") as channel:
            stub = RegistrationStub(channel)
            try:
                info = await stub.GetInfo(registration.InfoRequest(), timeout=TIMEOUT_S)
                if info.type == DEVICE_PLUGIN:
                    await self._register_devices(stub, info, path, inode)
                    return
                if info.type != CSI_PLUGIN:
                    log.info("unsupported plugin type", extra={"plugin": info.name, "type": info.type})
                    self._known[path] = inode, ""
                    return
                driver = await describe(info.name, self._endpoint(info, path))
                self.drivers[info.name] = driver
                self.publish_soon()
                self._known[path] = inode, info.name
                await stub.NotifyRegistrationStatus(
                    registration.RegistrationStatus(plugin_registered=True), timeout=TIMEOUT_S
                )
                log.info("storage driver registered", extra={"driver": info.name, "node": driver.node_id})
            except grpc.aio.AioRpcError as err:  # it may still be starting
                log.info("a plugin is not responding", extra={"socket": str(path), "cause": err.details()})

    async def _register_devices(
        self, stub: RegistrationStub, info: registration.PluginInfo, path: Path, inode: int
    ) -> None:
        """Register a driver for devices. Raises AioRpcError."""
        status = registration.RegistrationStatus(plugin_registered=DEVICE_API in info.supported_versions)
        if status.plugin_registered:
            self.device_drivers[info.name] = self._endpoint(info, path)
            log.info("device driver registered", extra={"driver": info.name})
        else:
            status.error = f"this kubelet needs a driver with {DEVICE_API}"
            log.warning("device driver is too old", extra={"driver": info.name, "versions": [*info.supported_versions]})
        self._known[path] = inode, f"{DEVICE_PLUGIN} {info.name}"
        await stub.NotifyRegistrationStatus(status, timeout=TIMEOUT_S)

    def _forget(self, path: Path) -> None:
        _, name = self._known.pop(path)
        driver = name.removeprefix(f"{DEVICE_PLUGIN} ")
        if driver != name and self.device_drivers.pop(driver, None) is not None:
            log.info("device driver is gone", extra={"driver": name})
            self._wipe_at = time.monotonic() + WIPE_DELAY_S
        if self.drivers.pop(name, None) is not None:
            log.info("storage driver is gone", extra={"driver": name})
            self.publish_soon()

    async def _publish(self) -> None:
        self._must_publish.clear()
        try:
            await publish_drivers(self._client, self._node, list(self.drivers.values()))
        except errors.ApiError as err:
            log.info("cannot write CSINode, will retry", extra={"node": self._node, "cause": err.message})
            self.publish_soon()


async def describe(name: str, endpoint: str) -> Driver:
    """Query a driver for its node information and capabilities. Raises AioRpcError."""
    async with open_channel(f"unix://{endpoint}") as channel:
        stub = NodeStub(channel)
        info = await stub.NodeGetInfo(csi.NodeGetInfoRequest(), timeout=TIMEOUT_S)
        response = await stub.NodeGetCapabilities(csi.NodeGetCapabilitiesRequest(), timeout=TIMEOUT_S)
    supported = {capability.rpc.type for capability in response.capabilities}
    RPC = csi.NodeServiceCapability.RPC
    return Driver(
        name, endpoint, info.node_id, RPC.STAGE_UNSTAGE_VOLUME in supported, RPC.EXPAND_VOLUME in supported,
        RPC.VOLUME_MOUNT_GROUP in supported, info.max_volumes_per_node, dict(info.accessible_topology.segments),
    )  # fmt: skip
