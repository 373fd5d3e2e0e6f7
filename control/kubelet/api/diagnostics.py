"""The RPCs of node.proto that ``ctl why`` needs. Both the gRPC and the HTTP API serve them.

Over HTTP they are ``GET /knarr/RPC?request=HEX``, with protobuf in both directions, so that a client can reach them
through the node proxy of Kubernetes' API server.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from google.protobuf.message import DecodeError, Message

from knarr.control.kubelet.api import connectivity, inspection, targets, traffic
from knarr.control.kubelet.api.targets import NotVisible, worker_of
from knarr.control.kubelet.kubelet import Kubelet
from knarr.protos.k8s.core_v1_pb2 import Pod
from knarr.protos.knarr import node_pb2 as pb
from knarr.protos.knarr.stream_pb2 import ContainerRef


async def _sockets(kubelet: Kubelet, request: ContainerRef) -> pb.SocketsResponse:
    container = targets.running(worker_of(kubelet, request.namespace, request.pod), request.container)
    try:
        info = await traffic.info_of(kubelet.services.runtime, container.id)
        return pb.SocketsResponse(sockets=await asyncio.to_thread(traffic.sockets, info))
    except OSError as err:  # the runtime reports no pid, or one from another namespace
        raise NotVisible(f"the container's process is not visible: {err}") from err


async def _probe(kubelet: Kubelet, request: pb.ProbeRequest) -> pb.ProbeResponse:
    address = request.cluster_ip or targets.address(worker_of(kubelet, request.namespace, request.pod))
    return await connectivity.probe(address, request)


async def _inspect(kubelet: Kubelet, request: pb.InspectRequest) -> pb.InspectResponse:
    worker = worker_of(kubelet, request.target.namespace, request.target.pod)
    pod = worker.subject.pod or Pod()
    container = targets.instance(worker, request.target.container, previous=False)
    return await inspection.inspect(kubelet.services.runtime, pod, container, request.with_files)


async def _callers(kubelet: Kubelet, request: pb.CallersRequest) -> pb.CallersResponse:
    try:
        return pb.CallersResponse(callers=await asyncio.to_thread(traffic.callers, request))
    except OSError as err:
        raise NotVisible(f"the kernel does not list its connections: {err}") from err


RPCS: dict[str, tuple[type[Message], Callable[[Kubelet, Any], Awaitable[Message]]]] = {
    "Sockets": (ContainerRef, _sockets),
    "Probe": (pb.ProbeRequest, _probe),
    "Inspect": (pb.InspectRequest, _inspect),
    "Callers": (pb.CallersRequest, _callers),
}


def parse_request(rpc: str, text: str) -> Message:
    """Decode a hex-encoded protobuf request.

    Raises FileNotFoundError for an unknown RPC, and ValueError for malformed data.
    """
    if rpc not in RPCS:
        raise FileNotFoundError("404 page not found")
    try:
        return RPCS[rpc][0].FromString(bytes.fromhex(text))
    except DecodeError as err:
        raise ValueError(f"the request cannot be read: {err}") from err


async def call(kubelet: Kubelet, rpc: str, request: Message) -> Message:
    """Run an RPC. Raises TargetNotFound, TargetNotReady, NotVisible, RuntimeCallError."""
    return await RPCS[rpc][1](kubelet, request)
