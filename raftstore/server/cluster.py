"""etcdserverpb.Cluster: list and change the members. Response headers have revision 0, as in etcd."""

import grpc
from google.protobuf.message import Message

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.protos.etcd import rpc_pb2_grpc as rpc
from knarr.raftstore.member import Member
from knarr.raftstore.server.calls import unary
from knarr.raftstore.server.forward import call_leader
from knarr.raftstore.server.identity import identify


class Cluster(rpc.ClusterServicer):
    """etcd's Cluster service. It lists members locally, and forwards membership changes to the leader."""

    def __init__(self, member: Member) -> None:
        self._member = member

    @unary
    async def MemberList(
        self, request: pb.MemberListRequest, context: grpc.aio.ServicerContext
    ) -> pb.MemberListResponse:
        """List the cluster's members."""
        if request.linearizable:
            await self._member.linearize()
        self._member.state_machine.auth.check_known(identify(self._member, context))
        return pb.MemberListResponse(
            header=self._member.header(0), members=self._member.state_machine.membership.list()
        )

    @unary
    async def MemberAdd(self, request: pb.MemberAddRequest, context: grpc.aio.ServicerContext) -> pb.MemberAddResponse:
        """Add a member as a voter or a learner."""
        return await self._change("MemberAdd", request, pb.MemberAddResponse, context)

    @unary
    async def MemberRemove(
        self, request: pb.MemberRemoveRequest, context: grpc.aio.ServicerContext
    ) -> pb.MemberRemoveResponse:
        """Remove a member."""
        return await self._change("MemberRemove", request, pb.MemberRemoveResponse, context)

    @unary
    async def MemberUpdate(
        self, request: pb.MemberUpdateRequest, context: grpc.aio.ServicerContext
    ) -> pb.MemberUpdateResponse:
        """Change the peer URLs of a member."""
        return await self._change("MemberUpdate", request, pb.MemberUpdateResponse, context)

    @unary
    async def MemberPromote(
        self, request: pb.MemberPromoteRequest, context: grpc.aio.ServicerContext
    ) -> pb.MemberPromoteResponse:
        """Make a learner a voter."""
        return await self._change("MemberPromote", request, pb.MemberPromoteResponse, context)

    async def _change[R: Message](
        self, method: str, request: Message, response: type[R], context: grpc.aio.ServicerContext
    ) -> R:
        self._member.state_machine.auth.check_admin(identify(self._member, context))
        changed = await call_leader(self._member, method, request, response)
        changed.header.CopyFrom(self._member.header(0))  # type: ignore[attr-defined]
        return changed
