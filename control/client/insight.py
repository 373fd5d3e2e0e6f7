"""The part of the client for questions about the past and the reasons of a cluster (protos/knarr/insight.proto)."""

from typing import TYPE_CHECKING, Any

from control.api.errors import NotImplementedYet
from control.client.calls import Calls

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from protos.knarr import insight_pb2 as pb

ONLY_HERE = "this cluster's API server cannot answer that: only knarr's own keeps the reasons and the history for it"


class Insight(Calls):
    """Only knarr's apiserver answers these calls. For others they raise NotImplementedYet."""

    async def _ask(self, name: str, request: "Message") -> Any:
        method = getattr(self._stub, name, None)
        if method is None:
            raise NotImplementedYet(ONLY_HERE)
        return await self._call(method, request)

    async def moment(self, request: "pb.MomentRequest") -> "pb.Moment":
        """The version that the store had at a moment. Raises Expired if it no longer has it."""
        return await self._ask("Moment", request)

    async def history(self, request: "pb.HistoryRequest") -> "pb.HistoryResponse":
        """The versions of an object, also of one that is gone. Raises NotFound if there never was one."""
        return await self._ask("History", request)

    async def changes(self, request: "pb.ChangesRequest") -> "pb.ChangesResponse":
        """The last writes of all objects."""
        return await self._ask("Changes", request)

    async def why(self, request: "pb.WhyRequest") -> "pb.WhyResponse":
        """Why an object is as it is, or why a user may not do something."""
        return await self._ask("Why", request)

    async def tree(self, request: "pb.TreeRequest") -> "pb.TreeResponse":
        """The objects that an object owns or leads to."""
        return await self._ask("Tree", request)

    async def trace(self, request: "pb.TraceRequest") -> "pb.TraceResponse":
        """The spans of all services for a pod, or for the newest pod of a workload."""
        return await self._ask("Trace", request)
