"""Encodes state machine commands as the data of Raft log entries. The layout is little-endian::

    kind u8 | proposal ID u64 | [auth revision i64 | size u16 | user] | request

The request is the client's protobuf message, unchanged. The part in brackets is present only if bit 7 of the kind is
set, which saves space while authentication is off.
"""

from collections.abc import Callable
from enum import IntEnum
from struct import Struct
from typing import Any, NamedTuple

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.raftstore.identity import ANONYMOUS, Identity

_HEAD = Struct("<BQ")
_IDENTITY = Struct("<qH")
_HAS_IDENTITY = 0x80


class Kind(IntEnum):
    """The types of commands in the log. Their numbers are stored on disk, so a number must never be reused."""

    PUT = 1
    DELETE_RANGE = 2
    TXN = 3
    COMPACT = 4
    LEASE_GRANT = 5
    LEASE_REVOKE = 6
    ALARM = 7
    AUTH_ENABLE = 8
    AUTH_DISABLE = 9
    AUTHENTICATE = 10
    """A login. Its ``password`` field carries the random part of the token, so the password is never logged."""
    USER_ADD = 11
    USER_DELETE = 12
    USER_CHANGE_PASSWORD = 13
    USER_GRANT_ROLE = 14
    USER_REVOKE_ROLE = 15
    ROLE_ADD = 16
    ROLE_DELETE = 17
    ROLE_GRANT_PERMISSION = 18
    ROLE_REVOKE_PERMISSION = 19
    LEASE_CHECKPOINT = 20
    MEMBER_UPDATE = 21
    MEMBER_ATTRIBUTES = 22
    """The command that publishes a member's name and client URLs."""


REQUESTS: dict[Kind, Callable[[], Any]] = {
    Kind.PUT: pb.PutRequest,
    Kind.DELETE_RANGE: pb.DeleteRangeRequest,
    Kind.TXN: pb.TxnRequest,
    Kind.COMPACT: pb.CompactionRequest,
    Kind.LEASE_GRANT: pb.LeaseGrantRequest,
    Kind.LEASE_REVOKE: pb.LeaseRevokeRequest,
    Kind.ALARM: pb.AlarmRequest,
    Kind.AUTH_ENABLE: pb.AuthEnableRequest,
    Kind.AUTH_DISABLE: pb.AuthDisableRequest,
    Kind.AUTHENTICATE: pb.AuthenticateRequest,
    Kind.USER_ADD: pb.AuthUserAddRequest,
    Kind.USER_DELETE: pb.AuthUserDeleteRequest,
    Kind.USER_CHANGE_PASSWORD: pb.AuthUserChangePasswordRequest,
    Kind.USER_GRANT_ROLE: pb.AuthUserGrantRoleRequest,
    Kind.USER_REVOKE_ROLE: pb.AuthUserRevokeRoleRequest,
    Kind.ROLE_ADD: pb.AuthRoleAddRequest,
    Kind.ROLE_DELETE: pb.AuthRoleDeleteRequest,
    Kind.ROLE_GRANT_PERMISSION: pb.AuthRoleGrantPermissionRequest,
    Kind.ROLE_REVOKE_PERMISSION: pb.AuthRoleRevokePermissionRequest,
    Kind.LEASE_CHECKPOINT: pb.LeaseCheckpointRequest,
    Kind.MEMBER_UPDATE: pb.MemberUpdateRequest,
    Kind.MEMBER_ATTRIBUTES: pb.Member,
}


class Command(NamedTuple):
    """A decoded command."""

    kind: Kind
    id: int
    request: Any
    caller: Identity


def encode(kind: Kind, id: int, request: bytes, caller: Identity = ANONYMOUS) -> bytes:
    """Encode a command as entry data. The proposer recognizes its entry by ``id`` when it is applied."""
    if caller is ANONYMOUS:
        return _HEAD.pack(kind, id) + request
    user = caller.user.encode()
    return b"".join((_HEAD.pack(kind | _HAS_IDENTITY, id), _IDENTITY.pack(caller.revision, len(user)), user, request))


def id_of(data: bytes) -> int:
    """Return the proposal ID of an encoded command."""
    id: int = _HEAD.unpack_from(data)[1]
    return id


def decode(data: bytes) -> Command:
    """Decode a command. Raises ValueError if its type is unknown, for example because a newer release wrote it."""
    number, id = _HEAD.unpack_from(data)
    caller = ANONYMOUS
    start = _HEAD.size
    if number & _HAS_IDENTITY:
        revision, size = _IDENTITY.unpack_from(data, start)
        start += _IDENTITY.size
        caller = Identity(data[start : start + size].decode(), revision)
        start += size
    kind = Kind(number & ~_HAS_IDENTITY)
    request = REQUESTS[kind]()
    request.ParseFromString(data[start:])
    return Command(kind, id, request, caller)
