"""The gRPC methods that relay a stream to a pod's node: logs, exec, attach and port forwarding."""

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing

import grpc
from google.protobuf.message import Message

from knarr.control.api import errors
from knarr.control.api.kinds import by_name
from knarr.control.api.serialization.scalars import JSON
from knarr.control.apiserver.identity import User
from knarr.control.apiserver.nodes.relay import NodeRelay
from knarr.control.apiserver.rpc.callers import Callers
from knarr.control.apiserver.rpc.decorators import stream_handler
from knarr.protos.knarr import stream_pb2 as stream
from knarr.rpc.http2.call import authenticated_once, keeps_requests

PODS = by_name("pods")


class PodStreams(Callers):
    """Authorizes and admits the streams, and passes them to the relay."""

    _relay: NodeRelay

    @authenticated_once
    @stream_handler
    async def Log(
        self, request: stream.LogRequest, context: grpc.aio.ServicerContext
    ) -> AsyncGenerator[stream.LogChunk]:
        """Stream a container's log from its node."""
        target = request.target
        self._authorize(context, "get", PODS, target.namespace, target.pod, "log")
        async for chunk in self._relay.log(request):
            yield chunk

    @authenticated_once
    @keeps_requests
    @stream_handler
    async def Exec(
        self, request_iterator: AsyncIterator[stream.ExecRequest], context: grpc.aio.ServicerContext
    ) -> AsyncGenerator[stream.StreamResponse]:
        """Run a command in a container, on its node."""
        first = await _first(request_iterator, "start")
        target = first.start.target
        user = self._authorize(context, "create", PODS, target.namespace, target.pod, "exec")
        await self._admit_stream(user, "exec", target, command=list(first.start.command))
        async with aclosing(self._relay.exec(first, request_iterator)) as messages:
            async for message in messages:
                yield message

    @authenticated_once
    @keeps_requests
    @stream_handler
    async def Attach(
        self, request_iterator: AsyncIterator[stream.AttachRequest], context: grpc.aio.ServicerContext
    ) -> AsyncGenerator[stream.StreamResponse]:
        """Attach to the main process of a container, on its node."""
        first = await _first(request_iterator, "start")
        target = first.start.target
        user = self._authorize(context, "create", PODS, target.namespace, target.pod, "attach")
        await self._admit_stream(user, "attach", target)
        async with aclosing(self._relay.attach(first, request_iterator)) as messages:
            async for message in messages:
                yield message

    @authenticated_once
    @stream_handler
    async def PortForward(
        self, request_iterator: AsyncIterator[stream.PortForwardRequest], context: grpc.aio.ServicerContext
    ) -> AsyncGenerator[stream.PortForwardResponse]:
        """Forward one TCP connection to a pod, through its node."""
        first = await _first(request_iterator, "start")
        user = self._authorize(context, "create", PODS, first.start.namespace, first.start.pod, "portforward")
        await self._registry.connect(
            PODS, first.start.namespace, first.start.pod, "portforward", user, {"ports": [first.start.port]}
        )
        async for message in self._relay.port_forward(first, request_iterator):
            yield message

    async def _admit_stream(self, user: User, subresource: str, target: stream.ContainerRef, **options: JSON) -> None:
        """Run admission for an exec or attach request. Raises ApiError if it is denied."""
        options = {"container": target.container, **options}
        await self._registry.connect(PODS, target.namespace, target.pod, subresource, user, options)


async def _first[Start: Message](requests: AsyncIterator[Start], member: str) -> Start:
    """Return a stream's first message. Raises BadRequest unless its ``member`` field is set."""
    async for request in requests:
        if request.WhichOneof("message") == member:
            return request
        break
    raise errors.BadRequest("the first message of the stream must be start")
