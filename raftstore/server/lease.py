"""etcdserverpb.Lease: leases, whose keys are deleted when their owner stops renewing them."""

import random
from collections.abc import AsyncIterator

import grpc

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.protos.etcd import rpc_pb2_grpc as rpc
from knarr.raftstore.command import Kind
from knarr.raftstore.errors import EtcdError, LearnerOnly, LeaseTTLTooLarge
from knarr.raftstore.limits import LEASE_TTL_S_MAX
from knarr.raftstore.member import Member
from knarr.raftstore.server.calls import unary
from knarr.raftstore.server.errors import refuse
from knarr.raftstore.server.forward import call_leader
from knarr.raftstore.server.identity import identify
from knarr.raftstore.server.stream_guards import while_running


class Lease(rpc.LeaseServicer):
    """etcd's Lease service. Grants and revocations are replicated through Raft, and the leader tracks expiry."""

    def __init__(self, member: Member) -> None:
        self._member = member

    @unary
    async def LeaseGrant(
        self, request: pb.LeaseGrantRequest, context: grpc.aio.ServicerContext
    ) -> pb.LeaseGrantResponse:
        """Grant a lease with at least the requested TTL."""
        if request.TTL > LEASE_TTL_S_MAX:
            raise LeaseTTLTooLarge(f"the maximum lease TTL is {LEASE_TTL_S_MAX} s")
        granted = pb.LeaseGrantRequest(
            ID=request.ID or free_lease_id(self._member), TTL=max(request.TTL, self._member.config.lease_ttl_s_min)
        )
        response: pb.LeaseGrantResponse = await self._member.propose(
            Kind.LEASE_GRANT, granted, identify(self._member, context)
        )
        return response

    @unary
    async def LeaseRevoke(
        self, request: pb.LeaseRevokeRequest, context: grpc.aio.ServicerContext
    ) -> pb.LeaseRevokeResponse:
        """Revoke a lease and delete its keys."""
        response: pb.LeaseRevokeResponse = await self._member.propose(
            Kind.LEASE_REVOKE, request, identify(self._member, context)
        )
        return response

    async def LeaseKeepAlive(
        self, requests: AsyncIterator[pb.LeaseKeepAliveRequest], context: grpc.aio.ServicerContext
    ) -> AsyncIterator[pb.LeaseKeepAliveResponse]:
        """Renew a lease for every request. A response with a TTL of 0 means that the lease no longer exists."""
        try:
            if self._member.is_learner:
                raise LearnerOnly("a learner renews no leases")
            async with while_running(self._member):
                async for request in requests:
                    response = pb.LeaseKeepAliveResponse(header=self._member.header(), ID=request.ID)
                    response.TTL = await self._renew(request.ID, context)
                    yield response
        except EtcdError as err:
            await refuse(context, err)

    async def _renew(self, id: int, context: grpc.aio.ServicerContext) -> int:
        await self._member.linearize()
        state_machine = self._member.state_machine
        caller = identify(self._member, context)
        state_machine.auth.check_known(caller)
        state_machine.guard.check_lease_write(caller, id)
        request = pb.LeaseKeepAliveRequest(ID=id)
        return (await call_leader(self._member, "LeaseKeepAlive", request, pb.LeaseKeepAliveResponse)).TTL

    @unary
    async def LeaseTimeToLive(
        self, request: pb.LeaseTimeToLiveRequest, context: grpc.aio.ServicerContext
    ) -> pb.LeaseTimeToLiveResponse:
        """The remaining and the granted TTL of a lease. A TTL of -1 means that it does not exist."""
        await self._member.linearize()
        state_machine = self._member.state_machine
        caller = identify(self._member, context)
        state_machine.auth.check_known(caller)
        if request.keys:
            state_machine.guard.check_lease_read(caller, request.ID)
        response = await call_leader(self._member, "LeaseTimeToLive", request, pb.LeaseTimeToLiveResponse)
        response.header.CopyFrom(self._member.header())
        return response

    @unary
    async def LeaseLeases(
        self, request: pb.LeaseLeasesRequest, context: grpc.aio.ServicerContext
    ) -> pb.LeaseLeasesResponse:
        """All leases, in the order in which they expire."""
        await self._member.linearize()
        self._member.state_machine.guard.check_leases_read(identify(self._member, context))
        response = await call_leader(self._member, "LeaseLeases", request, pb.LeaseLeasesResponse)
        response.header.CopyFrom(self._member.header())
        return response


def free_lease_id(member: Member) -> int:
    """Return a random positive lease ID that is not in use."""
    while True:
        id = random.getrandbits(63)
        if id and not member.lessor.exists(id):
            return id
