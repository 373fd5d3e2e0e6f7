"""etcdserverpb.KV: read and write keys."""

import asyncio
from collections.abc import AsyncIterator, Iterable, Iterator

import grpc

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.protos.etcd import rpc_pb2_grpc as rpc
from knarr.raftstore import validate
from knarr.raftstore.command import Kind
from knarr.raftstore.errors import EtcdError, Unimplemented
from knarr.raftstore.member import Member
from knarr.raftstore.mvcc.range import in_key_order, is_long, read_range, read_slices
from knarr.raftstore.mvcc.txn import execute_txn
from knarr.raftstore.server.calls import unary, with_fast_path, write
from knarr.raftstore.server.errors import refuse
from knarr.raftstore.server.identity import identify
from knarr.rpc.http2 import Call, Pieces, UnaryCall
from knarr.rpc.serving import unimplemented

_FIRST_CHUNK_KEYS = 10
_CHUNK_BYTES = 512 * 1024


@unimplemented
class KV(rpc.KVServicer):
    """etcd's KV service. Reads are served from this member's store, and writes are replicated through Raft."""

    def __init__(self, member: Member) -> None:
        self._member = member

    def _read_fast_path(self, request: pb.RangeRequest, encoded: bytes, call: UnaryCall) -> bool:
        """Serve a small read immediately if it need not wait for other members. Return whether it was served."""
        member = self._member
        validate.check_range(request)
        if not request.serializable and not member.is_current():
            return False
        member.state_machine.guard.check_range(identify(member, call), request)
        if is_long(member.store, request):
            return False
        call.reply(self._read(request))
        return True

    @with_fast_path(_read_fast_path)
    @unary
    async def Range(self, request: pb.RangeRequest, context: grpc.aio.ServicerContext) -> pb.RangeResponse | Pieces:
        """Read a range of keys. The read is linearizable unless the request sets ``serializable``."""
        validate.check_range(request)
        if not request.serializable:
            await self._member.linearize()
        self._member.state_machine.guard.check_range(identify(self._member, context), request)
        if is_long(self._member.store, request):
            return await self._long_range(request, context)
        return self._read(request)

    def _read(self, request: pb.RangeRequest) -> pb.RangeResponse:
        response = read_range(self._member.store, request)
        response.header.CopyFrom(self._member.header())
        return response

    async def _long_range(
        self, request: pb.RangeRequest, context: grpc.aio.ServicerContext
    ) -> pb.RangeResponse | Pieces:
        revision, pieces = await self._read_in_slices(request)
        pieces.append(pb.RangeResponse(header=self._member.header(revision)).SerializeToString())
        # grpcio can only send complete messages.
        return Pieces(pieces) if isinstance(context, Call) else pb.RangeResponse.FromString(b"".join(pieces))

    async def _read_in_slices(self, request: pb.RangeRequest) -> tuple[int, list[bytes]]:
        """Read a large range in steps, letting other requests run in between. Return its revision and chunks."""
        slices = read_slices(self._member.store, request)
        while True:
            try:
                next(slices)
            except StopIteration as done:
                result: tuple[int, list[bytes]] = done.value
                return result
            await asyncio.sleep(0)

    async def RangeStream(
        self, request: pb.RangeRequest, context: grpc.aio.ServicerContext
    ) -> AsyncIterator[pb.RangeStreamResponse]:
        """Stream the keys of a range in chunks that all show the same revision."""
        try:
            validate.check_range(request)
            if not in_key_order(request):
                raise Unimplemented("etcdserver: RangeStream does not support sorting or revision filters")
            if not request.serializable:
                await self._member.linearize()
            self._member.state_machine.guard.check_range(identify(self._member, context), request)
            store = self._member.store
            if is_long(store, request):
                revision, pieces = await self._read_in_slices(request)
            else:
                revision, pieces = store.revision, [read_range(store, request).SerializeToString()]
            for chunk in chunks(self._member.header(revision), pieces):
                yield chunk
        except EtcdError as err:
            await refuse(context, err)

    Put = write(Kind.PUT, validate.check_put)
    DeleteRange = write(Kind.DELETE_RANGE, validate.check_delete)

    @unary
    async def Txn(self, request: pb.TxnRequest, context: grpc.aio.ServicerContext) -> pb.TxnResponse:
        """Execute a transaction. Read-only transactions bypass the Raft log."""
        validate.check_txn(request, self._member.config.max_txn_ops)
        if not validate.is_read_only(request):
            response: pb.TxnResponse = await self._member.propose(Kind.TXN, request, identify(self._member, context))
            return response
        if not validate.is_serializable(request):
            await self._member.linearize()
        caller = identify(self._member, context)
        state_machine = self._member.state_machine
        if state_machine.auth.enabled:
            state_machine.guard.check_txn(caller, request)
        store = self._member.store
        response = execute_txn(store, self._member.lessor, store.write(), request)
        response.header.CopyFrom(self._member.header())
        return response

    @unary
    async def Compact(self, request: pb.CompactionRequest, context: grpc.aio.ServicerContext) -> pb.CompactionResponse:
        """Compact the history. If ``physical`` is set, respond only after the old revisions have left the database."""
        response: pb.CompactionResponse = await self._member.propose(
            Kind.COMPACT, request, identify(self._member, context)
        )
        if request.physical:
            await self._member.checkpoints.write()
        return response


def chunks(header: pb.ResponseHeader, pieces: Iterable[bytes]) -> Iterator[pb.RangeStreamResponse]:
    """Split an encoded range response into stream messages. The last one carries ``header``, ``more`` and ``count``."""
    chunk = pb.RangeResponse()
    size = 0
    first = True
    for piece in pieces:
        part = pb.RangeResponse.FromString(piece)
        for kv in part.kvs:
            if size >= _CHUNK_BYTES or (first and len(chunk.kvs) == _FIRST_CHUNK_KEYS):
                yield pb.RangeStreamResponse(range_response=chunk)
                chunk = pb.RangeResponse()
                size = 0
                first = False
            chunk.kvs.append(kv)
            size += kv.ByteSize()
    chunk.MergeFrom(pb.RangeResponse(header=header, more=part.more, count=part.count))
    yield pb.RangeStreamResponse(range_response=chunk)
