"""The client methods for history, explanations and traces (protos/knarr/insight.proto)."""

from typing import TYPE_CHECKING, Any

from control.api.errors import NotImplementedYet
from control.client.calls import Calls

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from protos.knarr import insight_pb2 as pb

SUBJECTS = {"Why": "this explanation", "Tree": "this tree", "Trace": "a trace"}


def unsupported(rpc: str) -> NotImplementedYet:
    """The error for a call over HTTP."""
    subject = SUBJECTS.get(rpc, "the history of objects")
    return NotImplementedYet(
        f"{subject} needs knarr's API server ('ctl up' without --kubernetes) and a user with a client certificate"
    )


class Insight(Calls):
    """Only knarr's apiserver implements these calls. With other servers they raise NotImplementedYet."""

    async def _query(self, name: str, request: "Message") -> Any:
        method = getattr(self._stub, name, None)
        if method is None:
            raise unsupported(name)
        return await self._call(method, request)

    async def moment(self, request: "pb.MomentRequest") -> "pb.Moment":
        """The store's version at a point in time. Raises Expired if it has been compacted."""
        response: pb.Moment = await self._query("Moment", request)
        return response

    async def history(self, request: "pb.HistoryRequest") -> "pb.HistoryResponse":
        """The versions of an object, which may have been deleted. Raises NotFound if it never existed."""
        response: pb.HistoryResponse = await self._query("History", request)
        return response

    async def changes(self, request: "pb.ChangesRequest") -> "pb.ChangesResponse":
        """The most recent writes to all objects."""
        response: pb.ChangesResponse = await self._query("Changes", request)
        return response

    async def why(self, request: "pb.WhyRequest") -> "pb.WhyResponse":
        """Explain the state of an object, or why a user is not authorized for an action."""
        response: pb.WhyResponse = await self._query("Why", request)
        return response

    async def tree(self, request: "pb.TreeRequest") -> "pb.TreeResponse":
        """The objects that an object owns or routes to."""
        response: pb.TreeResponse = await self._query("Tree", request)
        return response

    async def trace(self, request: "pb.TraceRequest") -> "pb.TraceResponse":
        """The spans of all services for a pod, or for the newest pod of a workload."""
        response: pb.TraceResponse = await self._query("Trace", request)
        return response
