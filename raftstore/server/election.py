"""v3electionpb.Election: elect one leader among the candidates of a named election."""

from collections.abc import AsyncIterator

import grpc

from knarr.protos.etcd import election_pb2 as pb
from knarr.protos.etcd import election_pb2_grpc as rpc
from knarr.protos.etcd import rpc_pb2
from knarr.protos.etcd.kv_pb2 import KeyValue
from knarr.raftstore.command import Kind
from knarr.raftstore.errors import EtcdError, MissingLeader, NoElection, NotElected
from knarr.raftstore.member import Member
from knarr.raftstore.server.calls import unary
from knarr.raftstore.server.errors import refuse
from knarr.raftstore.server.queue import Queue, abandon, leave


class Election(rpc.ElectionServicer):
    """The Election service."""

    def __init__(self, member: Member) -> None:
        self._member = member

    @unary
    async def Campaign(self, request: pb.CampaignRequest, context: grpc.aio.ServicerContext) -> pb.CampaignResponse:
        """Enter an election, and wait until the caller has won it.

        Campaigning again with the same lease keeps the caller's place in the queue, and updates its value.
        """
        queue = Queue(self._member, context, request.name)
        lease = await queue.lease(request.lease)
        key, existing, response = await queue.enter(lease, request.value)
        created = existing.create_revision if existing else response.header.revision
        leader = pb.LeaderKey(name=request.name, key=key, rev=created, lease=lease)
        try:
            if existing is not None and existing.value != request.value:
                await _proclaim(queue, leader, request.value)
            await queue.wait_for_turn(key, created)
        except BaseException:
            await abandon(queue, key, created)
            raise
        return pb.CampaignResponse(header=response.header, leader=leader)

    @unary
    async def Proclaim(self, request: pb.ProclaimRequest, context: grpc.aio.ServicerContext) -> pb.ProclaimResponse:
        """Change the leader's value. Raises NotElected."""
        leader = _leader_of(request)
        queue = Queue(self._member, context, leader.name)
        return pb.ProclaimResponse(header=await _proclaim(queue, leader, request.value))

    @unary
    async def Leader(self, request: pb.LeaderRequest, context: grpc.aio.ServicerContext) -> pb.LeaderResponse:
        """The current leader's key-value pair. Raises NoElection."""
        await self._member.linearize()
        leading = Queue(self._member, context, request.name).first()
        if leading is None:
            raise NoElection("election: no leader")
        return pb.LeaderResponse(header=self._member.header(), kv=leading)

    async def Observe(
        self, request: pb.LeaderRequest, context: grpc.aio.ServicerContext
    ) -> AsyncIterator[pb.LeaderResponse]:
        """Stream the leader's key-value pair, now and whenever the leader or its value changes."""
        try:
            await self._member.linearize()
            queue = Queue(self._member, context, request.name)
            last: KeyValue | None = None
            while True:
                leading = queue.first()
                if leading is not None and leading != last:
                    last = leading
                    yield pb.LeaderResponse(header=self._member.header(), kv=leading)
                if leading == queue.first():  # no change while the response was sent
                    await queue.changed(queue.prefix, queue.end)
        except EtcdError as err:
            await refuse(context, err)

    @unary
    async def Resign(self, request: pb.ResignRequest, context: grpc.aio.ServicerContext) -> pb.ResignResponse:
        """Give up leadership of an election. This succeeds even if the caller is no longer the leader."""
        leader = _leader_of(request)
        response = await leave(Queue(self._member, context, leader.name), leader.key, leader.rev)
        return pb.ResignResponse(header=response.header)


def _leader_of(request: pb.ProclaimRequest | pb.ResignRequest) -> pb.LeaderKey:
    if not request.HasField("leader"):
        raise MissingLeader('"leader" field must be provided')
    return request.leader


async def _proclaim(queue: Queue, leader: pb.LeaderKey, value: bytes) -> rpc_pb2.ResponseHeader:
    unchanged = rpc_pb2.Compare(
        key=leader.key, target=rpc_pb2.Compare.CREATE, result=rpc_pb2.Compare.EQUAL, create_revision=leader.rev
    )
    put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=leader.key, value=value, lease=leader.lease))
    transaction = rpc_pb2.TxnRequest(compare=[unchanged], success=[put])
    response: rpc_pb2.TxnResponse = await queue.propose(Kind.TXN, transaction)
    if not response.succeeded:
        raise NotElected("election: not leader")
    return response.header
