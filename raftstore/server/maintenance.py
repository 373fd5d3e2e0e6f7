"""etcdserverpb.Maintenance: status, alarms, hashes, snapshots and leadership transfer."""

import hashlib
import os
import re
import tempfile
from collections.abc import AsyncIterator, Iterator

import grpc

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.protos.etcd import rpc_pb2_grpc as rpc
from knarr.raftstore.command import Kind
from knarr.raftstore.errors import DowngradeTargetFormat, EtcdError, InvalidDowngradeTarget, NoDowngrade, NotLeader
from knarr.raftstore.member import Member
from knarr.raftstore.server.calls import unary
from knarr.raftstore.server.errors import refuse
from knarr.raftstore.server.forward import hash_of
from knarr.raftstore.server.identity import identify
from knarr.rpc.serving import unimplemented

ETCD_VERSION = "3.6.0"
"""The etcd version that this server reports. Clients use it to decide which features are available."""


_PIECE_BYTES = 32 * 1024
_VERSION = re.compile(r"\d+\.\d+(\.\d+)?")


@unimplemented
class Maintenance(rpc.MaintenanceServicer):
    """etcd's Maintenance service, for status, alarms, hashes, snapshots and leadership transfer."""

    def __init__(self, member: Member) -> None:
        self._member = member

    @unary
    async def Status(self, request: pb.StatusRequest, context: grpc.aio.ServicerContext) -> pb.StatusResponse:
        """The status of this member."""
        member = self._member
        member.state_machine.auth.check_known(identify(member, context))
        size, used = member.backend.size_bytes()
        return pb.StatusResponse(
            header=member.header(),
            version=ETCD_VERSION,
            dbSize=size,
            dbSizeInUse=used,
            dbSizeQuota=member.config.quota_backend_bytes,
            leader=member.node.leader,
            raftIndex=member.node.log.committed,
            raftTerm=member.node.term,
            raftAppliedIndex=member.state_machine.applied_index,
            storageVersion=ETCD_VERSION,
            isLearner=member.is_learner,
            errors=([] if member.node.leader else ["etcdserver: no leader"])
            + ([member.disk_full_retrier.disk_full_message] if member.disk_full_retrier.disk_full_message else [])
            + [
                f"memberID:{alarm.memberID} alarm:{pb.AlarmType.Name(alarm.alarm)}"
                for alarm in member.state_machine.alarm_members()
            ],
        )

    @unary
    async def Alarm(self, request: pb.AlarmRequest, context: grpc.aio.ServicerContext) -> pb.AlarmResponse:
        """List, raise or clear alarms."""
        if request.action != pb.AlarmRequest.GET:
            response: pb.AlarmResponse = await self._member.propose(
                Kind.ALARM, request, identify(self._member, context)
            )
            return response
        await self._member.linearize()
        self._member.state_machine.auth.check_known(identify(self._member, context))
        alarms = self._member.state_machine.alarm_members(request.memberID, request.alarm)
        return pb.AlarmResponse(header=self._member.header(), alarms=alarms)

    @unary
    async def Defragment(
        self, request: pb.DefragmentRequest, context: grpc.aio.ServicerContext
    ) -> pb.DefragmentResponse:
        """Write a checkpoint. There is nothing to defragment, since the database reuses free pages."""
        self._check_admin(context)
        await self._member.checkpoints.write()
        return pb.DefragmentResponse()

    @unary
    async def Hash(self, request: pb.HashRequest, context: grpc.aio.ServicerContext) -> pb.HashResponse:
        """A checksum of the whole history, for tests."""
        self._check_admin(context)
        report = await hash_of(self._member, 0)
        return pb.HashResponse(header=self._member.header(), hash=report.hash)

    @unary
    async def HashKV(self, request: pb.HashKVRequest, context: grpc.aio.ServicerContext) -> pb.HashKVResponse:
        """A checksum of the history up to a revision, which is equal on members with equal data."""
        self._check_admin(context)
        report = await hash_of(self._member, request.revision)
        return pb.HashKVResponse(
            header=self._member.header(),
            hash=report.hash,
            compact_revision=report.compact_revision,
            hash_revision=report.revision,
        )

    async def Snapshot(
        self, request: pb.SnapshotRequest, context: grpc.aio.ServicerContext
    ) -> AsyncIterator[pb.SnapshotResponse]:
        """Stream an up-to-date copy of the database in chunks, followed by its SHA-256 checksum."""
        try:
            self._check_admin(context)
            await self._member.checkpoints.write()
            with tempfile.TemporaryFile(dir=self._member.config.data_dir) as file:
                await self._member.checkpoints.copy(file)
                for response in _pieces(file.fileno()):
                    yield response
        except EtcdError as err:
            await refuse(context, err)
        except OSError as err:  # for example no disk space for the copy; the store itself still works
            await context.abort(grpc.StatusCode.UNKNOWN, f"etcdserver: cannot make a snapshot: {err}")

    @unary
    async def Downgrade(self, request: pb.DowngradeRequest, context: grpc.aio.ServicerContext) -> pb.DowngradeResponse:
        """Reject every downgrade request with the matching etcd error, because this store cannot be downgraded."""
        self._check_admin(context)
        if request.action == pb.DowngradeRequest.CANCEL:
            raise NoDowngrade("no downgrade is in progress")
        if not _VERSION.fullmatch(request.version):
            raise DowngradeTargetFormat("a target is MAJOR.MINOR, such as 3.5")
        raise InvalidDowngradeTarget("this store cannot be downgraded")

    def _check_admin(self, context: grpc.aio.ServicerContext) -> None:
        self._member.state_machine.auth.check_admin(identify(self._member, context))

    @unary
    async def MoveLeader(
        self, request: pb.MoveLeaderRequest, context: grpc.aio.ServicerContext
    ) -> pb.MoveLeaderResponse:
        """Transfer leadership to another member, and respond once that member has taken over."""
        self._check_admin(context)
        member = self._member
        if not member.leads:
            raise NotLeader("send this request to the leader")
        member.node.transfer_leadership(request.targetID)
        await member.await_leader(request.targetID)
        return pb.MoveLeaderResponse()


def _pieces(fd: int) -> Iterator[pb.SnapshotResponse]:
    digest = hashlib.sha256()
    size = os.fstat(fd).st_size
    for start in range(0, size, _PIECE_BYTES):
        blob = os.pread(fd, _PIECE_BYTES, start)
        digest.update(blob)
        yield pb.SnapshotResponse(blob=blob, remaining_bytes=size - start - len(blob), version=ETCD_VERSION)
    yield pb.SnapshotResponse(blob=digest.digest(), version=ETCD_VERSION)
