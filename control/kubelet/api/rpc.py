"""The node API (protos/knarr/node.proto), which the apiserver calls for logs, exec, attach, port-forward and stats.

Only this module maps exceptions to gRPC status codes.
"""

import logging
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing
from functools import partial
from pathlib import Path
from typing import Any

import grpc
from google.protobuf.message import Message
lazy from cryptography import x509
lazy from cryptography.x509.oid import NameOID

from knarr.control.api.kind import MessageLike
from knarr.control.api.security.nodecertificates import GROUP as NODES
from knarr.control.kubelet.api import targets
from knarr.control.kubelet.api.stats import Stats
from knarr.control.kubelet.api.targets import NotVisible, TargetNotFound, TargetNotReady, worker_of
from knarr.control.kubelet.cri.peer_images import NotShared, export_image
from knarr.control.kubelet.cri.runtime import Runtime, RuntimeCallError
from knarr.control.kubelet.kubelet import Kubelet
from knarr.control.kubelet.logs.reader import Position
from knarr.control.kubelet.node import apiservers
from knarr.control.kubelet.probing.http import Http
from knarr.control.relay import StreamFailed, deliver, remote_command
from knarr.control.spdystreams import forward_to_runtime
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.knarr import node_pb2, node_pb2_grpc
from knarr.protos.knarr import stream_pb2 as pb
from knarr.rpc.http2.call import authenticated_once, keeps_requests
lazy from knarr.control.kubelet.api import diagnostics

log = logging.getLogger(__name__)

SERVICE = "knarr.node.v1.Node"
MASTERS = "system:masters"


STATUS_CODES: dict[type[Exception], grpc.StatusCode] = {
    NotShared: grpc.StatusCode.NOT_FOUND,
    TargetNotFound: grpc.StatusCode.NOT_FOUND,
    TargetNotReady: grpc.StatusCode.FAILED_PRECONDITION,
    NotVisible: grpc.StatusCode.UNIMPLEMENTED,
    FileNotFoundError: grpc.StatusCode.NOT_FOUND,
    RuntimeCallError: grpc.StatusCode.INTERNAL,
    StreamFailed: grpc.StatusCode.INTERNAL,
}
MAPPED_ERRORS: tuple[type[Exception], ...] = tuple(STATUS_CODES)


class NodeService(node_pb2_grpc.NodeServicer):
    """The kubelet's gRPC service, which is defined in node.proto.

    If ``secure`` is true, callers need a client certificate of the group system:masters, as the API server has. Other
    nodes may only download images.
    """

    def __init__(self, kubelet: Kubelet, http: Http, secure: bool, servers: Path | None = None) -> None:
        """``servers`` is the file that stores the addresses of the API servers."""
        self.kubelet = kubelet
        self.http = http
        self.secure = secure
        self.servers = servers
        self.runtime: Runtime = kubelet.services.runtime
        self.stats = Stats(self.runtime)

    @authenticated_once
    async def Log(self, request: pb.LogRequest, context: grpc.aio.ServicerContext) -> AsyncIterator[pb.LogChunk]:
        """Stream a container's log."""
        await self._authorize(context)
        try:
            position = Position()
            async with aclosing(targets.open_log(self.kubelet, request, position)) as chunks:
                async for data in chunks:
                    yield pb.LogChunk(data=data, last_time_ns=position.time_ns)
        except MAPPED_ERRORS as err:
            await _abort(context, err)

    @authenticated_once
    @keeps_requests
    async def Exec(
        self, requests: AsyncIterator[pb.ExecRequest], context: grpc.aio.ServicerContext
    ) -> AsyncIterator[pb.StreamResponse]:
        """Run a command in a container."""
        async with aclosing(self._stream_process(requests, context, "Exec", _exec_request)) as messages:
            async for message in messages:
                yield message

    @authenticated_once
    @keeps_requests
    async def Attach(
        self, requests: AsyncIterator[pb.AttachRequest], context: grpc.aio.ServicerContext
    ) -> AsyncIterator[pb.StreamResponse]:
        """Attach to a container's first process."""
        async with aclosing(self._stream_process(requests, context, "Attach", _attach_request)) as messages:
            async for message in messages:
                yield message

    async def _stream_process(
        self,
        requests: AsyncIterator[pb.ExecRequest | pb.AttachRequest],
        context: grpc.aio.ServicerContext,
        rpc: str,
        request_of: Callable[[Any, str], cri.ExecRequest | cri.AttachRequest],
    ) -> AsyncGenerator[pb.StreamResponse]:
        """Relay input and output of the process that the runtime's ``rpc`` (Exec or Attach) opens."""
        await self._authorize(context)
        try:
            first = await _first(requests)
            target = first.start.target
            container = targets.running(worker_of(self.kubelet, target.namespace, target.pod), target.container)
            relay = partial(self._relay, rpc, request_of(first.start, container.id))
            async with aclosing(deliver(relay, first, requests)) as messages:
                async for message in messages:
                    yield message
        except MAPPED_ERRORS as err:
            await _abort(context, err)

    async def _relay(
        self, rpc: str, request: cri.ExecRequest | cri.AttachRequest, inputs: AsyncIterator[Any]
    ) -> AsyncGenerator[pb.StreamResponse]:
        url = (await self.runtime.call(rpc, request)).url  # type: ignore[call-overload]  # the rpc varies
        # No heartbeat: the runtime does not see a ping behind input that the process has not read yet.
        async with aclosing(remote_command(self.http, url, inputs, request.stdin, heartbeat_s=None)) as messages:
            async for message in messages:
                yield message

    @authenticated_once
    async def PortForward(
        self, requests: AsyncIterator[pb.PortForwardRequest], context: grpc.aio.ServicerContext
    ) -> AsyncIterator[pb.PortForwardResponse]:
        """Relay one TCP connection into a pod."""
        await self._authorize(context)
        try:
            start = (await _first(requests)).start
            sandbox = targets.sandbox(worker_of(self.kubelet, start.namespace, start.pod))
            request = cri.PortForwardRequest(pod_sandbox_id=sandbox, port=[start.port])
            response = await self.runtime.call("PortForward", request)
            async with aclosing(forward_to_runtime(response.url, start.port, requests)) as messages:
                async for message in messages:
                    yield message
        except MAPPED_ERRORS as err:
            await _abort(context, err)

    async def Stats(self, request: node_pb2.StatsRequest, context: grpc.aio.ServicerContext) -> node_pb2.StatsResponse:
        """Return the CPU and memory usage of the node and its pods."""
        await self._authorize(context)
        try:
            return await self.stats.read(self.kubelet.reporter.machine.simulated)
        except RuntimeCallError as err:
            await _abort(context, err)
            raise

    async def Spans(self, request: node_pb2.SpansRequest, context: grpc.aio.ServicerContext) -> node_pb2.SpansResponse:
        """Return the timings of the recent runtime calls for one pod."""
        await self._authorize(context)
        return node_pb2.SpansResponse(spans=self.runtime.spans.of(request.uid))

    async def Sockets(self, request: pb.ContainerRef, context: grpc.aio.ServicerContext) -> Message:
        """Return the listening sockets in a container's network namespace."""
        return await self._diagnose("Sockets", request, context)

    async def Probe(self, request: node_pb2.ProbeRequest, context: grpc.aio.ServicerContext) -> Message:
        """Connect to a pod or a Service."""
        return await self._diagnose("Probe", request, context)

    async def Inspect(self, request: node_pb2.InspectRequest, context: grpc.aio.ServicerContext) -> Message:
        """Return details of a container's image, environment variables and files."""
        return await self._diagnose("Inspect", request, context)

    async def Callers(self, request: node_pb2.CallersRequest, context: grpc.aio.ServicerContext) -> Message:
        """Return the clients that have recently connected to the given addresses."""
        return await self._diagnose("Callers", request, context)

    async def _diagnose(self, rpc: str, request: Message, context: grpc.aio.ServicerContext) -> Message:
        await self._authorize(context)
        try:
            return await diagnostics.call(self.kubelet, rpc, request)
        except MAPPED_ERRORS as err:
            await _abort(context, err)
            raise

    async def Image(
        self, request: node_pb2.ImageRequest, context: grpc.aio.ServicerContext
    ) -> AsyncIterator[node_pb2.ImageChunk]:
        """Stream a local image to another node as an archive."""
        await self._authorize(context, MASTERS, NODES)
        try:
            async for data in export_image(self.runtime, request.reference):
                yield node_pb2.ImageChunk(data=data)
        except MAPPED_ERRORS as err:
            await _abort(context, err)

    async def Moved(self, request: node_pb2.MovedRequest, context: grpc.aio.ServicerContext) -> node_pb2.MovedResponse:
        """Record the new address of an API server."""
        await self._authorize(context)
        if self.servers is not None and self.servers.exists():
            apiservers.move(self.servers, request.before, request.now)
        return node_pb2.MovedResponse()

    async def _authorize(self, context: grpc.aio.ServicerContext, *groups: str) -> None:
        """Abort the call unless the client belongs to one of ``groups``. The default group is system:masters."""
        if self.secure and not {*(groups or (MASTERS,))}.intersection(_organizations(context)):
            await context.abort(grpc.StatusCode.PERMISSION_DENIED, "only the apiserver may call the node API")


def _organizations(context: grpc.aio.ServicerContext) -> list[str]:
    pems = context.auth_context().get("x509_pem_cert") or []
    if not pems:
        return []
    subject = x509.load_pem_x509_certificate(pems[0]).subject
    return [str(entry.value) for entry in subject.get_attributes_for_oid(NameOID.ORGANIZATION_NAME)]


async def _first[MessageT: MessageLike](requests: AsyncIterator[MessageT]) -> MessageT:
    async for request in requests:
        return request
    raise TargetNotReady("the stream ended before its start message")


async def _abort(context: grpc.aio.ServicerContext, err: BaseException) -> None:
    code = next(code for kind, code in STATUS_CODES.items() if isinstance(err, kind))
    await context.abort(code, str(err))


def _exec_request(start: pb.ExecStart, container_id: str) -> cri.ExecRequest:
    return cri.ExecRequest(container_id=container_id, cmd=start.command, **_channels(start))


def _attach_request(start: pb.AttachStart, container_id: str) -> cri.AttachRequest:
    return cri.AttachRequest(container_id=container_id, **_channels(start))


def _channels(start: pb.ExecStart | pb.AttachStart) -> dict[str, bool]:
    """Return which standard streams to open. The default is stdout. With a terminal, stderr is merged into stdout."""
    return {
        "tty": start.tty,
        "stdin": start.stdin,
        "stdout": start.stdout or not (start.stdin or start.stderr),
        "stderr": start.stderr and not start.tty,
    }
