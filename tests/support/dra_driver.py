"""A DRA driver for fake devices. It registers with a kubelet, and sets an environment variable in containers."""

import json
from pathlib import Path
from typing import Any

import grpc

from knarr.control.api.codec import from_json
from knarr.protos.csi import registration_pb2 as registration
from knarr.protos.csi.registration_pb2_grpc import RegistrationServicer, add_RegistrationServicer_to_server
from knarr.protos.dra import dra_pb2 as dra
from knarr.protos.dra.dra_pb2_grpc import DRAPluginServicer, add_DRAPluginServicer_to_server
from knarr.protos.k8s.resource_v1_pb2 import ResourceClaim

NAME = "gpu.test"


class Gpus(DRAPluginServicer, RegistrationServicer):
    """``specs`` is the runtime's directory of specs (CDI). ``received`` lists the calls, with the names of claims."""

    def __init__(self, client: Any, specs: Path, socket: Path) -> None:
        self.client = client
        self.specs = specs
        self.socket = socket
        self.received: list[tuple[str, list[str]]] = []
        self.server = grpc.aio.server()
        add_DRAPluginServicer_to_server(self, self.server)
        add_RegistrationServicer_to_server(self, self.server)

    async def start(self, node: str, *devices: str) -> None:
        """Serve, and offer devices on a node."""
        self.specs.mkdir(parents=True, exist_ok=True)
        edits = [{"name": name, "containerEdits": {"env": [f"GPU_{name}=yes"]}} for name in devices]
        spec = {"cdiVersion": "0.6.0", "kind": f"{NAME}/gpu", "devices": edits}
        (self.specs / "gpu.json").write_text(json.dumps(spec))
        self.socket.parent.mkdir(parents=True, exist_ok=True)
        self.server.add_insecure_port(f"unix://{self.socket}")
        await self.server.start()
        head = {"apiVersion": "resource.k8s.io/v1", "metadata": {"name": "gpu"}}
        selector = {"cel": {"expression": f'device.driver == "{NAME}"'}}
        await self.client.create(from_json({**head, "kind": "DeviceClass", "spec": {"selectors": [selector]}}))
        pool = {"name": node, "generation": 1, "resourceSliceCount": 1}
        offer = {"driver": NAME, "nodeName": node, "pool": pool, "devices": [{"name": name} for name in devices]}
        await self.client.create(from_json({**head, "kind": "ResourceSlice", "spec": offer}))

    async def GetInfo(self, request: Any, context: Any) -> registration.PluginInfo:
        return registration.PluginInfo(type="DRAPlugin", name=NAME, supported_versions=["v1.DRAPlugin"])

    async def NotifyRegistrationStatus(self, request: Any, context: Any) -> registration.RegistrationStatusResponse:
        self.received.append(("registered", [request.error]))
        return registration.RegistrationStatusResponse()

    async def NodePrepareResources(self, request: Any, context: Any) -> dra.NodePrepareResourcesResponse:
        self.received.append(("prepare", [claim.name for claim in request.claims]))
        response = dra.NodePrepareResourcesResponse()
        for reference in request.claims:
            claim = await self.client.get(ResourceClaim, reference.name, reference.namespace)
            for result in claim.status.allocation.devices.results:
                response.claims[reference.uid].devices.add(
                    request_names=[result.request], pool_name=result.pool, device_name=result.device,
                    cdi_device_ids=[f"{NAME}/gpu={result.device}"],
                )  # fmt: skip
        return response

    async def NodeUnprepareResources(self, request: Any, context: Any) -> dra.NodeUnprepareResourcesResponse:
        self.received.append(("unprepare", [claim.name for claim in request.claims]))
        return dra.NodeUnprepareResourcesResponse(
            claims={claim.uid: dra.NodeUnprepareResourceResponse() for claim in request.claims}
        )
