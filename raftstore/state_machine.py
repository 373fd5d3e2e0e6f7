"""The replicated state machine: applies commands in log order, with the same result on every member.

It therefore uses no clock and no randomness, and never waits."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.raftstore.auth.commands import AuthCommands
from knarr.raftstore.auth.guard import Guard
from knarr.raftstore.auth.store import AuthStore
from knarr.raftstore.auth.tokens import Tokens
from knarr.raftstore.command import Kind
from knarr.raftstore.errors import Corrupt, EtcdError, NoSpace
from knarr.raftstore.identity import ANONYMOUS, Identity
from knarr.raftstore.lease import Lessor
from knarr.raftstore.membership import Membership
from knarr.raftstore.mvcc.backend import Backend
from knarr.raftstore.mvcc.store import Event, Store, Write
from knarr.raftstore.mvcc.txn import check_put, execute_delete, execute_put, execute_txn

if TYPE_CHECKING:
    from google.protobuf.message import Message

FACT_APPLIED = b"raft/applied"
_FACT_ALARM = b"alarm/"

_CHANGES = {Kind.PUT, Kind.DELETE_RANGE, Kind.TXN, Kind.COMPACT, Kind.LEASE_GRANT, Kind.LEASE_REVOKE}
"""Commands that are refused while a CORRUPT alarm is raised."""


class StateMachine:
    """The state of the store: keys, leases, alarms, users, roles and members."""

    def __init__(self, backend: Backend, tokens: Tokens) -> None:
        """Load the state from the last checkpoint. Login commands will store their tokens in ``tokens``."""
        self.backend = backend
        self._tokens = tokens
        self.store = Store(backend)
        self.lessor = Lessor(backend, self.store)
        self.auth = AuthStore(backend)
        self.guard = Guard(self.auth, self.lessor)
        self.membership = Membership(backend)
        self._load_metadata()
        self._handlers: dict[Kind, Callable[[Any, Write], Any]] = {
            Kind.PUT: self._put,
            Kind.DELETE_RANGE: self._delete_range,
            Kind.TXN: self._txn,
            Kind.COMPACT: self._compact,
            Kind.LEASE_GRANT: self._lease_grant,
            Kind.LEASE_REVOKE: self._lease_revoke,
            Kind.ALARM: self._alarm,
            Kind.LEASE_CHECKPOINT: self._lease_checkpoint,
            Kind.MEMBER_UPDATE: self._member_update,
            Kind.MEMBER_ATTRIBUTES: self._member_attributes,
            **AuthCommands(self.auth, tokens, lambda: self.applied_index).handlers(),
        }

    def _load_metadata(self) -> None:
        applied = self.backend.stored_facts(FACT_APPLIED).get(FACT_APPLIED, b"0 0").split()
        self.applied_index, self.applied_term = int(applied[0]), int(applied[1])
        self.alarms: set[tuple[int, int]] = {_alarm_of(name) for name in self.backend.stored_facts(_FACT_ALARM)}

    def reload(self) -> None:
        """Load the state again after the database has been replaced.

        All users must log in again: the skipped entries may have revoked tokens, for example by a changed password.
        """
        self._tokens.clear()
        self.store.reload()
        self.lessor.reload()
        self.auth.reload()
        self.membership.reload()
        self._load_metadata()

    def apply(
        self, index: int, term: int, kind: Kind, request: Message, caller: Identity = ANONYMOUS
    ) -> tuple[Any, list[Event]]:
        """Apply the command in log entry ``index`` on behalf of ``caller``.

        Return the response or error, and the resulting events. Both are the same on every member, so the
        member-specific header fields are left unset.
        """
        self.applied_index, self.applied_term = index, term
        write = Write(self.store)
        try:
            if self.alarms and kind in _CHANGES:
                self._check_healthy()
            if self.auth.enabled:
                self.guard.check_command(caller, kind, request)
            response = self._handlers[kind](request, write)
        except EtcdError as err:
            return err, []
        events = write.end()
        response.header.revision = self.store.revision
        return response, events

    def note_applied(self, index: int, term: int) -> None:
        """Advance the applied index and term for a log entry that contains no command."""
        self.applied_index, self.applied_term = index, term

    def before_checkpoint(self) -> None:
        """Prepare the next checkpoint: finish any compaction, and store the revision and the applied index."""
        self.store.finish_compaction()
        self.store.note_revision()
        self.backend.set_fact(FACT_APPLIED, b"%d %d" % (self.applied_index, self.applied_term))

    # -- commands ------------------------------------------------------------------------------------------------

    def _put(self, request: pb.PutRequest, write: Write) -> pb.PutResponse:
        if self.alarms:
            self._check_space()
        check_put(self.store, self.lessor, request)
        return execute_put(self.store, self.lessor, write, request)

    def _delete_range(self, request: pb.DeleteRangeRequest, write: Write) -> pb.DeleteRangeResponse:
        return execute_delete(self.lessor, write, request)

    def _txn(self, request: pb.TxnRequest, write: Write) -> pb.TxnResponse:
        if self.alarms and has_put(request):
            self._check_space()
        return execute_txn(self.store, self.lessor, write, request)

    def _compact(self, request: pb.CompactionRequest, write: Write) -> pb.CompactionResponse:
        self.store.begin_compaction(request.revision)
        return pb.CompactionResponse()

    def _lease_grant(self, request: pb.LeaseGrantRequest, write: Write) -> pb.LeaseGrantResponse:
        self._check_space()
        lease = self.lessor.grant(request.ID, request.TTL)
        return pb.LeaseGrantResponse(ID=lease.id, TTL=lease.ttl_s)

    def _lease_revoke(self, request: pb.LeaseRevokeRequest, write: Write) -> pb.LeaseRevokeResponse:
        self.lessor.revoke(request.ID, write)
        return pb.LeaseRevokeResponse()

    def _lease_checkpoint(self, request: pb.LeaseCheckpointRequest, write: Write) -> pb.LeaseCheckpointResponse:
        for checkpoint in request.checkpoints:
            self.lessor.note_remaining(checkpoint.ID, checkpoint.remaining_TTL)
        return pb.LeaseCheckpointResponse()

    def _member_update(self, request: pb.MemberUpdateRequest, write: Write) -> pb.MemberUpdateResponse:
        self.membership.update(request)
        return pb.MemberUpdateResponse(members=self.membership.list())

    def _member_attributes(self, request: pb.Member, write: Write) -> pb.MemberListResponse:
        self.membership.set_attributes(request)
        return pb.MemberListResponse()

    def _alarm(self, request: pb.AlarmRequest, write: Write) -> pb.AlarmResponse:
        alarm = (request.memberID, request.alarm)
        if request.action == pb.AlarmRequest.ACTIVATE and request.alarm != pb.NONE:
            self.alarms.add(alarm)
            self.backend.set_fact(_alarm_fact(alarm), b"1")
        elif request.action == pb.AlarmRequest.DEACTIVATE and alarm in self.alarms:
            self.alarms.discard(alarm)
            self.backend.set_fact(_alarm_fact(alarm), b"")
        else:
            return pb.AlarmResponse()
        return pb.AlarmResponse(alarms=[_alarm_member(alarm)])

    def alarm_members(self, member: int = 0, alarm: int = pb.NONE) -> list[pb.AlarmMember]:
        """Return the active alarms, optionally filtered by member and by alarm type."""
        return [
            _alarm_member(raised)
            for raised in sorted(self.alarms)
            if member in (0, raised[0]) and alarm in (pb.NONE, raised[1])
        ]

    def _check_healthy(self) -> None:
        if any(alarm == pb.CORRUPT for _, alarm in self.alarms):
            raise Corrupt("the members' data differ: find the wrong member, replace it, then disarm the alarm")

    def _check_space(self) -> None:
        if any(alarm == pb.NOSPACE for _, alarm in self.alarms):
            raise NoSpace("the space quota is exceeded: compact, delete, then disarm the alarm")


def has_put(txn: pb.TxnRequest) -> bool:
    """Whether any branch contains a put, nested transactions included."""
    return any(
        op.HasField("request_put") or (op.HasField("request_txn") and has_put(op.request_txn))
        for ops in (txn.success, txn.failure)
        for op in ops
    )


def _alarm_member(alarm: tuple[int, Any]) -> pb.AlarmMember:
    return pb.AlarmMember(memberID=alarm[0], alarm=alarm[1])


def _alarm_fact(alarm: tuple[int, int]) -> bytes:
    return _FACT_ALARM + b"%x/%d" % alarm


def _alarm_of(name: bytes) -> tuple[int, int]:
    member, alarm = name.removeprefix(_FACT_ALARM).split(b"/")
    return int(member, 16), int(alarm)
