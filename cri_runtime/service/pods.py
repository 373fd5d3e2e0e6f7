"""The gRPC service for changes to pod sandboxes that CRI has no call for."""

import asyncio

import grpc

from cri_runtime.pod.resources import limit_pod
from cri_runtime.pod.sandboxes import Sandboxes
from cri_runtime.pod.state import RuntimeState
from cri_runtime.service.errors import translate_errors
from protos.knarr import pods_pb2
from protos.knarr.pods_pb2_grpc import PodsServicer


class PodsService(PodsServicer):
    """``knarr.pods.v1.Pods``, see pods.proto."""

    def __init__(self, runtime: RuntimeState, sandboxes: Sandboxes) -> None:
        self._runtime, self._sandboxes = runtime, sandboxes

    @translate_errors
    async def SetNetwork(
        self, request: pods_pb2.SetNetworkRequest, context: grpc.aio.ServicerContext
    ) -> pods_pb2.SetNetworkResponse:
        """Connect a sandbox to the pod network or disconnect it, and replace its host ports."""
        work = self._sandboxes.set_network(request.pod_sandbox_id, request.is_attached, request.port_mappings)
        return pods_pb2.SetNetworkResponse(ips=await asyncio.shield(work))

    @translate_errors
    async def SetLimits(
        self, request: pods_pb2.SetLimitsRequest, context: grpc.aio.ServicerContext
    ) -> pods_pb2.SetLimitsResponse:
        """Set the limits that the containers of a sandbox share."""
        limit_pod(self._runtime, request.pod_sandbox_id, request.resources)
        return pods_pb2.SetLimitsResponse()
