"""The gRPC service for operations on pod sandboxes and containers that CRI has no call for."""

import asyncio
import json
import re

import grpc

from knarr.concurrency.tasks import in_thread
from knarr.cri_runtime.pod.containers import Containers
from knarr.cri_runtime.pod.diagnosis import diagnose
from knarr.cri_runtime.pod.errors import InvalidConfig, WrongState
from knarr.cri_runtime.pod.interception import intercept
from knarr.cri_runtime.pod.layout import has_layer, layout_of, move_layer
from knarr.cri_runtime.pod.resources import limit_pod
from knarr.cri_runtime.pod.sandboxes import Sandboxes
from knarr.cri_runtime.pod.spec_file import read_spec
from knarr.cri_runtime.pod.state import RuntimeState
from knarr.cri_runtime.service.errors import translate_errors
from knarr.protos.knarr import pods_pb2
from knarr.protos.knarr.pods_pb2_grpc import PodsServicer


class PodsService(PodsServicer):
    """``knarr.pods.v1.Pods``, see pods.proto."""

    def __init__(self, runtime: RuntimeState, sandboxes: Sandboxes) -> None:
        self._runtime = runtime
        self._sandboxes = sandboxes

    @translate_errors
    async def SetNetwork(
        self, request: pods_pb2.SetNetworkRequest, context: grpc.aio.ServicerContext
    ) -> pods_pb2.SetNetworkResponse:
        """Connect a sandbox to the pod network or disconnect it, and replace its host ports."""
        work = self._sandboxes.set_network(request.pod_sandbox_id, request.is_attached, request.port_mappings)
        return pods_pb2.SetNetworkResponse(ips=await self._runtime.operations.run(work))

    @translate_errors
    async def SetLimits(
        self, request: pods_pb2.SetLimitsRequest, context: grpc.aio.ServicerContext
    ) -> pods_pb2.SetLimitsResponse:
        """Set the limits that the containers of a sandbox share."""
        limit_pod(self._runtime, request.pod_sandbox_id, request.resources)
        return pods_pb2.SetLimitsResponse()

    @translate_errors
    async def InspectContainer(
        self, request: pods_pb2.InspectContainerRequest, context: grpc.aio.ServicerContext
    ) -> pods_pb2.ContainerLayout:
        """Return where a container's files are."""
        container_id = self._runtime.container(request.container_id).record.id
        if not (spec := read_spec(self._runtime.container_home(container_id))):
            raise WrongState(f'cannot read the spec of container "{container_id[:13]}"')
        layout = layout_of(spec)
        if request.with_diagnosis:
            layout.diagnosis = json.dumps(await asyncio.to_thread(diagnose, spec))
        return layout

    @translate_errors
    async def MoveWritableLayer(
        self, request: pods_pb2.MoveWritableLayerRequest, context: grpc.aio.ServicerContext
    ) -> pods_pb2.MoveWritableLayerResponse:
        """Give the writable layer of one container to another."""
        if not re.fullmatch("[0-9a-f]{64}", request.from_container_id):  # it becomes part of a path
            raise InvalidConfig("from_container_id", "must be the complete ID of a container")
        await self._runtime.operations.run(self._move_layer(request.from_container_id, request.to_container_id))
        return pods_pb2.MoveWritableLayerResponse()

    @translate_errors
    async def Intercept(
        self, request: pods_pb2.InterceptRequest, context: grpc.aio.ServicerContext
    ) -> pods_pb2.InterceptResponse:
        """Temporarily replace containers with a process that runs on the host."""
        return await self._runtime.operations.run(intercept(self._runtime, Containers(self._runtime), request))

    async def _move_layer(self, source_id: str, target_name: str) -> None:
        target = self._runtime.container(target_name)
        ids = source_id, target.record.id
        source_home, target_home = map(self._runtime.container_home, ids)
        async with target.lock:  # it must not start meanwhile
            self._runtime.container(target.record.id)  # raises NotFound if it was removed
            if source_home != target_home and has_layer(source_home):
                for container in filter(None, map(self._runtime.containers.get, ids)):
                    if container.record.status.state == "running":
                        raise WrongState(f'container "{container.record.id[:13]}" is running: stop it first')
            await in_thread(move_layer, source_home, target_home)
