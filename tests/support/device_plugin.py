"""A device plugin for fake dongles. Like real ones, it registers again when the kubelet removes its socket."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import grpc

from knarr.protos.deviceplugin import deviceplugin_pb2 as pb
from knarr.protos.deviceplugin.deviceplugin_pb2_grpc import (
    DevicePluginServicer,
    RegistrationStub,
    add_DevicePluginServicer_to_server,
)

RESOURCE = "example.test/dongle"


class Dongles(DevicePluginServicer):
    """``place`` is the kubelet's plugin directory. ``started`` records the devices of each started container."""

    def __init__(self, place: Path, *devices: str) -> None:
        self.place = place
        self.health = dict.fromkeys(devices, "Healthy")
        self.changed = asyncio.Event()
        self.started: list[list[str]] = []

    async def run(self) -> None:
        """Serve until canceled."""
        while True:
            server = grpc.aio.server()
            socket = self.place / "dongle.sock"
            add_DevicePluginServicer_to_server(self, server)
            server.add_insecure_port(f"unix://{socket}")
            await server.start()
            try:
                async with grpc.aio.insecure_channel(f"unix://{self.place}/kubelet.sock") as channel:
                    request = pb.RegisterRequest(version="v1beta1", endpoint=socket.name, resource_name=RESOURCE)
                    await RegistrationStub(channel).Register(request, wait_for_ready=True)
                while socket.exists():  # noqa: ASYNC110
                    await asyncio.sleep(0.05)
            finally:
                await server.stop(None)

    async def GetDevicePluginOptions(self, request: Any, context: Any) -> pb.DevicePluginOptions:
        return pb.DevicePluginOptions(pre_start_required=True, get_preferred_allocation_available=True)

    async def ListAndWatch(self, request: Any, context: Any) -> AsyncIterator[pb.ListAndWatchResponse]:
        while True:
            self.changed.clear()
            yield pb.ListAndWatchResponse(
                devices=[pb.Device(ID=name, health=health) for name, health in self.health.items()]
            )
            await self.changed.wait()

    async def GetPreferredAllocation(self, request: Any, context: Any) -> pb.PreferredAllocationResponse:
        """Prefer the last devices."""
        [container] = request.container_requests
        response = pb.PreferredAllocationResponse()
        response.container_responses.add(deviceIDs=sorted(container.available_deviceIDs)[-container.allocation_size :])
        return response

    async def Allocate(self, request: Any, context: Any) -> pb.AllocateResponse:
        [container] = request.container_requests
        response = pb.AllocateResponse()
        allocation = response.container_responses.add(envs={"DONGLES": ",".join(container.devices_ids)})
        allocation.devices.add(container_path="/dev/dongle", host_path="/dev/zero", permissions="rw")
        allocation.mounts.add(container_path="/firmware", host_path=__file__, read_only=True)
        return response

    async def PreStartContainer(self, request: Any, context: Any) -> pb.PreStartContainerResponse:
        self.started.append([*request.devices_ids])
        return pb.PreStartContainerResponse()
