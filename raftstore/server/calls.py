"""Helpers for all services: convert errors to gRPC statuses, and stop the member when an invariant is broken."""

from collections.abc import Awaitable, Callable
from functools import wraps
from typing import TYPE_CHECKING, Any, Protocol

import grpc

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.raftstore.command import Kind
from knarr.raftstore.errors import EtcdError, InvariantBroken, LearnerOnly, NoLeader
from knarr.raftstore.member import Member
from knarr.raftstore.server.errors import refuse, to_wire
from knarr.raftstore.server.identity import identify
from knarr.rpc.http2 import UnaryCall, fast_path

if TYPE_CHECKING:
    from google.protobuf.message import Message

_HAS_LEADER = ("hasleader", "true")


def requires_leader(context: grpc.aio.ServicerContext) -> bool:
    """Whether the caller requests that the call fail, rather than wait, if there is no leader."""
    return any((key, value) == _HAS_LEADER for key, value in context.invocation_metadata() or ())


def require_leader(context: grpc.aio.ServicerContext) -> None:
    """Raise NoLeader if the client asked not to wait for a leader. Call this only when no leader is known."""
    if requires_leader(context):
        raise NoLeader("this member knows no leader")


_FOR_LEARNERS = (pb.StatusRequest, pb.AlarmRequest, pb.HashKVRequest, pb.HashRequest, pb.DefragmentRequest)


def _is_allowed_on_learner(request: Message) -> bool:
    """Whether a learner, which may lag far behind, serves the request."""
    return isinstance(request, _FOR_LEARNERS) or (isinstance(request, pb.RangeRequest) and request.serializable)


def _admit(member: Member, request: Message, context: grpc.aio.ServicerContext) -> None:
    """Raise LearnerOnly or NoLeader if this member must not serve the request."""
    if member.is_learner and not _is_allowed_on_learner(request):
        raise LearnerOnly("a learner serves only serializable reads and requests about itself")
    if not member.node.leader:
        require_leader(context)


class Service(Protocol):
    """A gRPC service of a member."""

    _member: Member


type Method[S: Service] = Callable[[S, Any, grpc.aio.ServicerContext], Awaitable[Any]]


def unary[S: Service](method: Method[S]) -> Method[S]:
    """Decorate a unary RPC handler so that an EtcdError ends the call with the matching gRPC status."""

    @wraps(method)
    async def call(self: S, request: Message, context: grpc.aio.ServicerContext) -> object:
        try:
            _admit(self._member, request, context)
            return await method(self, request, context)
        except EtcdError as err:
            await refuse(context, err)
        except InvariantBroken as err:
            self._member.fail(err)  # gRPC would only return UNKNOWN and continue
            raise

    return call


def with_fast_path[S: Service](handle: Callable[[S, Any, bytes, UnaryCall], bool]) -> Callable[[Method[S]], Method[S]]:
    """Add ``handle`` to an RPC handler as a synchronous fast path (see ``knarr.rpc.http2.fast_path``).

    If ``handle`` raises an EtcdError, the call ends with the matching gRPC status.
    """

    def attempt(self: S, request: Message, encoded: bytes, call: UnaryCall) -> bool:
        try:
            _admit(self._member, request, call)
            return handle(self, request, encoded, call)
        except EtcdError as err:
            call.finish(*to_wire(err))
            return True
        except InvariantBroken as err:
            self._member.fail(err)
            raise

    return fast_path(attempt)


def write(kind: Kind, check: Callable[[Any], None]) -> Method[Service]:
    """Create an RPC handler that validates its request, replicates it through Raft, and returns the result."""

    def submit[S: Service](self: S, request: Message, encoded: bytes, call: UnaryCall) -> bool:
        def on_result(outcome: Message | EtcdError) -> None:
            if isinstance(outcome, EtcdError):
                call.finish(*to_wire(outcome))
            else:
                call.reply(outcome)

        check(request)
        self._member.submit(kind, request, encoded, identify(self._member, call), on_result)
        return True

    @with_fast_path(submit)
    @unary
    async def call[S: Service](self: S, request: Message, context: grpc.aio.ServicerContext) -> object:
        check(request)
        return await self._member.propose(kind, request, identify(self._member, context))

    return call
