"""Requests that only the leader can serve: lease timing and membership changes. Other members forward them.

The member that received a client's request checks the client's permissions. The leader executes the request.
"""

from collections.abc import Awaitable, Callable
from typing import Any

import grpc
from google.protobuf.message import Message

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.protos.knarr import raft_pb2
from knarr.raftstore import membership_changes
from knarr.raftstore.command import Kind
from knarr.raftstore.corruption import Report
from knarr.raftstore.errors import LeaderChanged, LeaseNotFound, NotLeader, Unimplemented
from knarr.raftstore.member import Member
from knarr.raftstore.peers import await_peer_call
from knarr.raftstore.server.errors import from_wire

_ATTEMPTS = 3


async def call_leader[R: Message](member: Member, method: str, request: Message, response: type[R]) -> R:
    """Have the leader serve a client's request. Returns a message of type ``response``.

    Raises the leader's error, or LeaderChanged.
    """
    for _ in range(_ATTEMPTS):
        await member.linearize()  # waits for a leader
        try:
            if member.leads:
                result: R = await _HANDLERS[method](member, request)
                return result
            return await _forward(member, method, request, response)
        except NotLeader:
            continue
    raise LeaderChanged("the leader changed too often to serve the request")


async def _forward[R: Message](member: Member, method: str, request: Message, response: type[R]) -> R:
    stub = member.peers.stub(member.node.leader)
    if stub is None:
        raise LeaderChanged("the leader cannot be reached")
    message = raft_pb2.ForwardRequest(sender=member.identity, method=method, request=request.SerializeToString())
    try:
        forwarded = await await_peer_call(stub.Forward(message, timeout=member.config.request_timeout_s))
    except grpc.aio.AioRpcError as err:
        raise from_wire(err.code(), err.details() or "") from err
    return response.FromString(forwarded.response)


async def serve_forwarded(member: Member, method: str, request: bytes) -> bytes:
    """Serve a request that another member has forwarded. Raises NotLeader and the errors of the request."""
    if method not in _HANDLERS:
        raise Unimplemented(f"this version does not serve forwarded {method} requests")
    await member.linearize()  # a deposed leader must not respond
    if not member.leads:
        raise NotLeader("this member is no longer the leader")
    response: Message = await _HANDLERS[method](member, _REQUESTS[method].FromString(request))
    return response.SerializeToString()


async def hash_of(member: Member, revision: int) -> Report:
    """Return the hash of this member's data up to ``revision``, where 0 means the latest.

    Raises FutureRevision or Compacted.
    """
    await member.checkpoints.finish_compaction()
    store = member.store
    store.check_revision(revision)
    revision = revision or store.revision
    return Report(member.id, revision, store.compact_revision, store.hash_at(revision))


# -- on the leader -----------------------------------------------------------------------------------------------


async def _keep_alive(member: Member, request: pb.LeaseKeepAliveRequest) -> pb.LeaseKeepAliveResponse:
    response = pb.LeaseKeepAliveResponse(ID=request.ID)
    try:
        response.TTL = member.leases.renew(request.ID)
        if member.leases.has_checkpoint(request.ID):  # otherwise a new leader would continue from the old checkpoint
            full = pb.LeaseCheckpointRequest(checkpoints=[pb.LeaseCheckpoint(ID=request.ID)])
            await member.propose_locally(Kind.LEASE_CHECKPOINT, full)
    except LeaseNotFound:
        pass  # the client sees a TTL of 0
    return response


async def _time_to_live(member: Member, request: pb.LeaseTimeToLiveRequest) -> pb.LeaseTimeToLiveResponse:
    response = pb.LeaseTimeToLiveResponse(ID=request.ID)
    try:
        lease = member.lessor.get(request.ID)
        response.TTL = int(member.leases.remaining_s(request.ID))
    except LeaseNotFound:
        response.TTL = -1
        return response
    response.grantedTTL = lease.ttl_s
    if request.keys:
        response.keys.extend(sorted(lease.keys))
    return response


async def _leases(member: Member, request: pb.LeaseLeasesRequest) -> pb.LeaseLeasesResponse:
    return pb.LeaseLeasesResponse(leases=[pb.LeaseStatus(ID=id) for id in member.leases.by_expiry()])


_HANDLERS: dict[str, Callable[[Member, Any], Awaitable[Any]]] = {
    "LeaseKeepAlive": _keep_alive,
    "LeaseTimeToLive": _time_to_live,
    "LeaseLeases": _leases,
    "MemberAdd": membership_changes.add,
    "MemberRemove": membership_changes.remove,
    "MemberPromote": membership_changes.promote,
    "MemberUpdate": membership_changes.update,
}

_REQUESTS: dict[str, type[Message]] = {
    "LeaseKeepAlive": pb.LeaseKeepAliveRequest,
    "LeaseTimeToLive": pb.LeaseTimeToLiveRequest,
    "LeaseLeases": pb.LeaseLeasesRequest,
    "MemberAdd": pb.MemberAddRequest,
    "MemberRemove": pb.MemberRemoveRequest,
    "MemberPromote": pb.MemberPromoteRequest,
    "MemberUpdate": pb.MemberUpdateRequest,
}
