"""The client methods for subresources, such as scale, binding, eviction, log and exec."""

from collections.abc import AsyncGenerator
from typing import TYPE_CHECKING

from google.protobuf.message import Message

from knarr.control.client.calls import Calls
from knarr.control.client.grpc_errors import to_api_error
from knarr.control.client.messages import delete_options, pack, type_of, unpack
from knarr.protos.k8s.autoscaling_v1_pb2 import Scale
from knarr.protos.knarr import cluster_pb2 as pb
from knarr.protos.knarr.stream_pb2 import LogChunk, LogRequest, PortForwardResponse, StreamResponse
from knarr.rpc.blocking_client import failure_of
lazy from knarr.protos.k8s.authentication_v1_pb2 import TokenRequest

if TYPE_CHECKING:
    from knarr.protos.calls_pb2 import StreamCall

type Call[Response] = StreamCall[Response]
"""A streaming call. The class exists only for type checkers, and the alias lets programs inspect signatures anyway."""


class Subresources(Calls):
    """The client methods for the subresources of workloads, pods and service accounts."""

    async def get_scale(self, cls: type[Message], name: str, namespace: str = "") -> Scale:
        """The desired and the current number of replicas of a workload."""
        request = pb.GetRequest(type=type_of(cls), namespace=namespace, name=name, subresource="scale")
        return unpack(Scale, (await self._call(self._stub.Get, request)).object)

    async def update_scale(self, cls: type[Message], scale: Scale, dry_run: bool = False) -> Scale:
        """Set spec.replicas of the workload that ``scale.metadata`` names. Raises Conflict."""
        request = pb.UpdateRequest(
            object=pack(scale),
            subresource="scale",
            type=type_of(cls),
            dry_run=dry_run,
            field_manager=self._field_manager,
        )
        return unpack(Scale, (await self._call(self._stub.Update, request)).object)

    async def bind(self, namespace: str, pod: str, node: str, uid: str = "", with_event: bool = False) -> bool:
        """Assign a pod to a node. Raises Conflict when the pod already has a node, or its uid is not ``uid``.

        With ``with_event``, the server also stores the Scheduled event. Returns whether it did.
        """
        request = pb.BindRequest(namespace=namespace, pod=pod, uid=uid, node=node, with_event=with_event)
        response: pb.BindResponse = await self._call(self._stub.Bind, request)
        return response.has_event

    async def evict(self, namespace: str, pod: str, grace_period_seconds: int | None = None) -> None:
        """Delete a pod if its disruption budgets allow it. Raises TooManyRequests if they do not allow it now."""
        options = delete_options(grace_period_seconds)
        await self._call(self._stub.Evict, pb.EvictRequest(namespace=namespace, pod=pod, options=options))

    async def create_token(self, namespace: str, account: str, request: TokenRequest) -> TokenRequest:
        """Create a token for a service account. Returns ``request`` with the token in its status.

        Raises NotFound, Invalid.
        """
        message = pb.CreateTokenRequest(namespace=namespace, service_account=account, request=pack(request))
        return unpack(type(request), (await self._call(self._stub.CreateToken, message)).object)

    async def log(self, request: LogRequest) -> AsyncGenerator[LogChunk]:
        """Stream a container's log in chunks (``chunk.data``)."""
        async for chunk in self._stream(self._stub.Log(request, metadata=self._metadata)):
            yield chunk

    def exec(self) -> Call[StreamResponse]:
        """Open a bidirectional exec stream. It raises gRPC errors, which ``api_error`` converts to ApiError."""
        return self._stub.Exec(metadata=self._metadata)

    def attach(self) -> Call[StreamResponse]:
        """Open a bidirectional stream that sends AttachRequest and receives StreamResponse messages."""
        return self._stub.Attach(metadata=self._metadata)

    def port_forward(self) -> Call[PortForwardResponse]:
        """Open a bidirectional stream that forwards one TCP connection to a pod."""
        return self._stub.PortForward(metadata=self._metadata)

    def api_error(self, err: Exception) -> Exception:
        """The ApiError of a failed exec, attach or port_forward call. Returns any other exception unchanged."""
        failure = failure_of(err)
        return err if failure is None else to_api_error(failure, self.server)
