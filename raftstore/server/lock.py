"""etcd's Lock service. Locks are stored as ordinary keys, and the server waits for them on the client's behalf."""

import grpc

from knarr.protos.etcd import lock_pb2 as pb
from knarr.protos.etcd import lock_pb2_grpc as rpc
from knarr.protos.etcd import rpc_pb2
from knarr.raftstore.command import Kind
from knarr.raftstore.member import Member
from knarr.raftstore.server.calls import unary
from knarr.raftstore.server.identity import identify
from knarr.raftstore.server.queue import Queue, abandon


class Lock(rpc.LockServicer):
    """The Lock service."""

    def __init__(self, member: Member) -> None:
        self._member = member

    @unary
    async def Lock(self, request: pb.LockRequest, context: grpc.aio.ServicerContext) -> pb.LockResponse:
        """Wait until the caller holds the lock. If the call is canceled, its key is deleted."""
        queue = Queue(self._member, context, request.name)
        key, existing, response = await queue.enter(await queue.lease(request.lease))
        created = existing.create_revision if existing else response.header.revision
        try:
            await queue.wait_for_turn(key, created)
        except BaseException:
            await abandon(queue, key, created)
            raise
        return pb.LockResponse(header=response.header, key=key)

    @unary
    async def Unlock(self, request: pb.UnlockRequest, context: grpc.aio.ServicerContext) -> pb.UnlockResponse:
        """Release a lock by deleting its key. This succeeds even if the key does not exist."""
        delete = rpc_pb2.DeleteRangeRequest(key=request.key)
        response = await self._member.propose(Kind.DELETE_RANGE, delete, identify(self._member, context))
        return pb.UnlockResponse(header=response.header)
