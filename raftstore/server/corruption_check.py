"""The leader regularly compares its data with the other members' and raises a CORRUPT alarm for those that differ.

Every member updates a hash with each write, so a comparison does not read the data (``mvcc/digest.py``).
"""

import asyncio
import logging

import grpc

from knarr.concurrency.tasks import gather
from knarr.protos.etcd import rpc_pb2 as pb
from knarr.protos.knarr import raft_pb2, raft_pb2_grpc
from knarr.raftstore.command import Kind
from knarr.raftstore.corruption import Report, suspects
from knarr.raftstore.errors import EtcdError, StorageError
from knarr.raftstore.identity import CLUSTER
from knarr.raftstore.limits import HASH_COMPARE_INTERVAL_S
from knarr.raftstore.member import Member
from knarr.raftstore.peers import await_peer_call, open_peer
from knarr.raftstore.raft.types import MemberId
from knarr.raftstore.server.forward import hash_of

log = logging.getLogger(__name__)

_TIMEOUT_S = 10.0
_STARTUP_TIMEOUT_S = 5.0
"""How long a starting member waits for the response of each other member, which may be down."""


async def compare_repeatedly(member: Member, interval_s: float = HASH_COMPARE_INTERVAL_S) -> None:
    """Compare the members' data hashes periodically while this member is the leader. Runs until canceled."""
    while True:
        await asyncio.sleep(interval_s)
        if member.leads and len(member.node.conf_state.members) > 1:
            await compare(member)


async def compare(member: Member) -> None:
    """Compare the hashes of all members that respond, at the current revision."""
    revision = member.store.revision
    await asyncio.sleep(2 * member.config.heartbeat_interval_ms / 1000)  # so that the others have applied the revision
    others = sorted(member.node.conf_state.members - {member.id})
    responses = await gather([_fetch_hash(member, id, revision) for id in others])
    try:
        reports = [await hash_of(member, revision), *(report for report in responses if report is not None)]
    except EtcdError:
        return  # the revision has been compacted; the next comparison uses a newer one
    for id in sorted(suspects(reports)):
        if (id, pb.CORRUPT) not in member.state_machine.alarms:
            await _raise_alarm(member, id, revision)


async def _fetch_hash(member: Member, id: MemberId, revision: int) -> Report | None:
    stub = member.peers.stub(id)
    if stub is None:
        return None
    request = raft_pb2.HashRequest(sender=member.identity, revision=revision)
    try:
        response = await await_peer_call(stub.HashKV(request, timeout=_TIMEOUT_S))
    except grpc.aio.AioRpcError:
        return None  # the member lags or is unreachable
    return Report(id, response.revision, response.compact_revision, response.hash)


async def check_at_start(member: Member) -> None:
    """Compare this member's data with the others' before it serves clients. Raises StorageError if it differs.

    Ignores members that do not respond or whose history begins at another revision.
    """
    if not member.is_bootstrapped:
        return
    own = await hash_of(member, member.store.revision)
    others = [other for id, other in sorted(member.state_machine.membership.members.items()) if id != member.id]
    responses = await gather([_fetch_hash_by_url(member, other, own.revision) for other in others])
    if member.id in suspects([own, *(report for report in responses if report is not None)]):
        raise StorageError(
            f"--data-dir {member.config.data_dir}: at revision {own.revision} the data differ from those of the other "
            f"members: remove this member and add it again with an empty directory"
        )


async def _fetch_hash_by_url(member: Member, other: pb.Member, revision: int) -> Report | None:
    request = raft_pb2.HashRequest(sender=member.identity, revision=revision)
    for url in other.peerURLs:
        try:
            async with open_peer(member.config, url) as channel:
                response = await raft_pb2_grpc.RaftStub(channel).HashKV(request, timeout=_STARTUP_TIMEOUT_S)
        except grpc.aio.AioRpcError as err:
            log.info(
                "cannot get the hash of a member's data", extra={"member": f"{other.ID:x}", "cause": err.details()}
            )
            continue
        return Report(other.ID, response.revision, response.compact_revision, response.hash)
    return None


async def _raise_alarm(member: Member, id: MemberId, revision: int) -> None:
    log.error("a member's data differs: all writes are refused", extra={"member": f"{id:x}", "revision": revision})
    alarm = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=id, alarm=pb.CORRUPT)
    try:
        await member.propose(Kind.ALARM, alarm, CLUSTER)
    except EtcdError as err:
        log.warning("cannot raise the CORRUPT alarm", extra={"cause": str(err)})
