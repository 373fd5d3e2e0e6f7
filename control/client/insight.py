"""The client methods for history, explanations and traces (protos/knarr/insight.proto)."""

from knarr.control.api.errors import NotImplementedYet
from knarr.control.client.calls import Calls
lazy from knarr.protos.knarr import insight_pb2 as pb
lazy from knarr.protos.knarr.cluster_pb2_grpc import ClusterStub

SUBJECTS = {"Why": "this explanation", "Tree": "this tree", "Trace": "a trace"}


def unsupported(rpc: str) -> NotImplementedYet:
    """Build the error for a diagnostic RPC that is not available over the HTTP API."""
    subject = SUBJECTS.get(rpc, "the history of objects")
    return NotImplementedYet(
        f"{subject} needs knarr's API server ('ctl up' without --kubernetes) and a user with a client certificate"
    )


class Insight(Calls):
    """The client's diagnostic methods. They raise NotImplementedYet unless the client uses knarr's gRPC API."""

    def _stub_with(self, rpc: str) -> ClusterStub:
        if getattr(self._stub, rpc, None) is None:
            raise unsupported(rpc)
        return self._stub

    async def moment(self, request: pb.MomentRequest) -> pb.Moment:
        """The store's version at a point in time. Raises Expired if it has been compacted."""
        return await self._call(self._stub_with("Moment").Moment, request)

    async def history(self, request: pb.HistoryRequest) -> pb.HistoryResponse:
        """The versions of an object, which may have been deleted. Raises NotFound if it never existed."""
        return await self._call(self._stub_with("History").History, request)

    async def changes(self, request: pb.ChangesRequest) -> pb.ChangesResponse:
        """The most recent writes to all objects."""
        return await self._call(self._stub_with("Changes").Changes, request)

    async def why(self, request: pb.WhyRequest) -> pb.WhyResponse:
        """Explain the state of an object, or why a user is not authorized for an action."""
        return await self._call(self._stub_with("Why").Why, request)

    async def tree(self, request: pb.TreeRequest) -> pb.TreeResponse:
        """The objects that an object owns or routes to."""
        return await self._call(self._stub_with("Tree").Tree, request)

    async def trace(self, request: pb.TraceRequest) -> pb.TraceResponse:
        """Return the trace of a pod, or of a workload's newest pod."""
        return await self._call(self._stub_with("Trace").Trace, request)
