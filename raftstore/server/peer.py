"""knarr.raft.v1.Raft: the service for other members, on the peer URLs."""

import hashlib
import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import NoReturn

import grpc

from knarr.concurrency.tasks import in_thread
from knarr.protos.knarr import raft_pb2 as pb
from knarr.protos.knarr import raft_pb2_grpc as rpc
from knarr.raftstore import snapshot
from knarr.raftstore.config import PEER_URLS, split_urls
from knarr.raftstore.errors import EtcdError, InvariantBroken
from knarr.raftstore.member import Member
from knarr.raftstore.peers import REMOVED, Traffic
from knarr.raftstore.server.errors import refuse
from knarr.raftstore.server.forward import hash_of, serve_forwarded

_VERSION = "0.1.0"


class Raft(rpc.RaftServicer):
    """The Raft service."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self._received = 0

    async def Step(self, requests: AsyncIterator[pb.StepRequest], context: grpc.aio.ServicerContext) -> pb.StepResponse:
        """Receive Raft messages from another member until it disconnects. The first request identifies the sender."""
        member = self._member
        sender = 0
        traffic = Traffic()
        async for request in requests:
            if not sender:
                await self._check(request.sender, request.to, context)
                sender = request.sender.member_id
                traffic = member.peers.traffic(sender)
                member.peers.called_by(sender)
            elif sender in member.state_machine.membership.removed:
                await _refuse(context, REMOVED)
            traffic.received_bytes += request.ByteSize()
            try:
                member.receive(request.messages)
            except InvariantBroken as err:
                member.fail(err)
                raise
            except ValueError as err:
                await _refuse(context, f"a message that this version does not understand: {err}")
        return pb.StepResponse()

    async def Probe(self, request: pb.ProbeRequest, context: grpc.aio.ServicerContext) -> pb.ProbeResponse:
        """Identify this member, and learn the sender's peer URLs."""
        member = self._member
        await self._check(request.sender, request.to or member.id, context)
        urls = str(dict(context.invocation_metadata() or ()).get(PEER_URLS, ""))
        member.peer_tracker.learn_urls(request.sender.member_id, split_urls(urls))
        return pb.ProbeResponse(
            identity=member.identity,
            version=_VERSION,
            term=member.node.term,
            leader=member.node.leader,
            applied_index=member.state_machine.applied_index,
        )

    async def Members(self, request: pb.MembersRequest, context: grpc.aio.ServicerContext) -> pb.MembersResponse:
        """The members of the cluster, as far as this member knows."""
        members = [member.SerializeToString() for member in self._member.state_machine.membership.list()]
        return pb.MembersResponse(cluster_id=self._member.cluster_id, members=members)

    async def Snapshot(
        self, requests: AsyncIterator[pb.SnapshotRequest], context: grpc.aio.ServicerContext
    ) -> pb.SnapshotResponse:
        """Receive a snapshot for this member."""
        head = (await anext(aiter(requests))).header
        await self._check(head.sender, head.message.to, context)
        self._received += 1
        path = self._member.directory / f"incoming-{self._received}"
        try:
            await _receive(requests, path, head.size_bytes)
            contents = await in_thread(snapshot.contents, path)
            self._member.peer_tracker.receive_snapshot(head.message, contents, path)
        except BaseException as err:
            path.unlink(missing_ok=True)
            if isinstance(err, OSError):
                await _refuse(context, f"cannot receive the snapshot: {err}")
            raise
        return pb.SnapshotResponse()

    async def Forward(self, request: pb.ForwardRequest, context: grpc.aio.ServicerContext) -> pb.ForwardResponse:
        """Serve a client request that another member has forwarded to the leader."""
        await self._check(request.sender, self._member.id, context)
        try:
            return pb.ForwardResponse(response=await serve_forwarded(self._member, request.method, request.request))
        except EtcdError as err:
            await refuse(context, err)

    async def HashKV(self, request: pb.HashRequest, context: grpc.aio.ServicerContext) -> pb.HashResponse:
        """The hash of this member's data."""
        await self._check(request.sender, self._member.id, context)
        try:
            report = await hash_of(self._member, request.revision)
        except EtcdError as err:
            await refuse(context, err)
        return pb.HashResponse(hash=report.hash, revision=report.revision, compact_revision=report.compact_revision)

    async def _check(self, sender: pb.Identity, to: int, context: grpc.aio.ServicerContext) -> None:
        if text := _rejection_reason(self._member, sender, to):
            await _refuse(context, text)


def _rejection_reason(member: Member, sender: pb.Identity, to: int) -> str:
    """Return why a peer's request must be rejected, such as a wrong cluster ID, or an empty string to accept it."""
    if sender.cluster_id != member.cluster_id:
        return (
            f"cluster ID mismatch: the member {sender.member_id:x} belongs to cluster {sender.cluster_id:x}, "
            f"this one to {member.cluster_id:x}"
        )
    if sender.member_id in member.state_machine.membership.removed:
        return REMOVED
    return "" if to == member.id else f"this is member {member.id:x}, not {to:x}"


async def _receive(requests: AsyncIterator[pb.SnapshotRequest], path: Path, size: int) -> None:
    """Write a streamed snapshot to a file and sync it. Raises OSError if that fails or the data is damaged."""
    digest = hashlib.sha256()
    sent = b""
    with path.open("wb") as file:

        def write(piece: bytes) -> None:
            file.write(piece)
            digest.update(piece)

        async for request in requests:
            sent = request.digest
            await in_thread(write, request.data)
        file.flush()
        await in_thread(os.fsync, file.fileno())
    if path.stat().st_size != size:
        raise OSError(f"received {path.stat().st_size} of {size} bytes")
    if sent != digest.digest():
        raise OSError("it is damaged: its checksum is wrong")


async def _refuse(context: grpc.aio.ServicerContext, text: str) -> NoReturn:
    await context.abort(grpc.StatusCode.FAILED_PRECONDITION, text)
    raise AssertionError("abort raises")
