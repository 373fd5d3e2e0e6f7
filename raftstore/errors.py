"""Errors between a client and the store, independent of gRPC. ``server/errors.py`` maps each class to a gRPC status.

::

    EtcdError
    ├── InvalidRequest              the caller must change the request
    │   ├── EmptyKey  KeyNotFound  ValueProvided  LeaseProvided
    │   ├── TooManyOps  DuplicateKey  InvalidSortOption  TooLarge
    │   ├── UserEmpty  RoleEmpty  AuthFailed  PermissionNotGiven  InvalidAuthManagement  OldAuthRevision
    │   ├── InvalidDowngradeTarget  DowngradeTargetFormat  BadMemberURLs
    ├── OutOfRange
    │   ├── Compacted  FutureRevision  LeaseTTLTooLarge
    ├── ResourceExhausted
    │   ├── NoSpace  TooManyRequests  MessageTooLarge
    ├── NotFound
    │   ├── LeaseNotFound  MemberNotFound
    ├── FailedPrecondition
    │   ├── LeaseExists  AuthNotEnabled  NotLeader  LearnerOnly  BadLeaderTransferee  NoDowngrade
    │   ├── RootUserMissing  RootRoleMissing  UserExists  UserNotFound
    │   ├── RoleExists  RoleNotFound  RoleNotGranted  PermissionNotGranted
    │   ├── PeerURLExists  TooFewStarted  NotALearner  LearnerNotReady  TooManyLearners  WrongCluster
    ├── PermissionDenied  Unauthenticated  Corrupt  Unimplemented  WatchCanceled
    ├── NoPasswordUser  CannotSign  NotElected  NoElection  SessionExpired  MissingLeader      UNKNOWN on the wire
    └── Unavailable                 try again, perhaps elsewhere; a write may or may not have happened
        ├── NoLeader  LeaderChanged  Stopped  RequestTimeout  Unhealthy

``MemberRemoved``, ``JoinRefused`` and ``StorageError`` are separate: they concern the member itself, and its process
must stop, except after ``DiskFull``. ``InvariantBroken`` means a bug.
"""


class EtcdError(Exception):
    """Base class of all errors that a client can receive. ``str(err)`` is the message for the user."""


class InvalidRequest(EtcdError):
    """The request is invalid, so retrying it without changes can never succeed."""


class EmptyKey(InvalidRequest):
    """The request lacks a required key."""


class KeyNotFound(InvalidRequest):
    """A put used ``ignore_value`` or ``ignore_lease`` on a missing key, or a transaction has an empty operation."""


class ValueProvided(InvalidRequest):
    """A put specified both ``ignore_value`` and a value."""


class LeaseProvided(InvalidRequest):
    """A put specified both ``ignore_lease`` and a lease."""


class TooManyOps(InvalidRequest):
    """A transaction has more compares or operations than the limit."""


class DuplicateKey(InvalidRequest):
    """A transaction writes a key twice."""


class InvalidSortOption(InvalidRequest):
    """Unknown sort order or target."""


class TooLarge(InvalidRequest):
    """The request is bigger than the store accepts."""


class UserEmpty(InvalidRequest):
    """The client has not logged in although authentication is on, or the request has an empty user name."""


class RoleEmpty(InvalidRequest):
    """The role name is empty."""


class AuthFailed(InvalidRequest):
    """Wrong user or password."""


class PermissionNotGiven(InvalidRequest):
    """A request to grant a permission did not include the permission."""


class InvalidAuthManagement(InvalidRequest):
    """The change would remove root's access, or a permission has an invalid key range."""


class OldAuthRevision(InvalidRequest):
    """Users or roles have changed since the client logged in, so it must log in again."""


class DowngradeTargetFormat(InvalidRequest):
    """A downgrade target is not MAJOR.MINOR."""


class InvalidDowngradeTarget(InvalidRequest):
    """The downgrade target is not exactly one minor version below the current one."""


class BadMemberURLs(InvalidRequest):
    """A member's URLs are not of the form http(s)://HOST:PORT."""


class OutOfRange(EtcdError):
    """A number in the request is outside the valid range."""


class Compacted(OutOfRange):
    """The requested revision has been compacted. The client must list again, and watch from the new revision.

    ``compact_revision`` is the revision of the compaction, or 0 if unknown.
    """

    def __init__(self, message: str = "", compact_revision: int = 0) -> None:
        super().__init__(message or "the required revision has been compacted")
        self.compact_revision = compact_revision


class FutureRevision(OutOfRange):
    """The revision has not been reached yet."""


class LeaseTTLTooLarge(OutOfRange):
    """The requested lease TTL exceeds the maximum of 9,000,000,000 seconds."""


class ResourceExhausted(EtcdError):
    """The store is full or overloaded."""


class NoSpace(ResourceExhausted):
    """The space quota is exceeded. To recover, compact the history, delete keys, and then disarm the alarm."""


class TooManyRequests(ResourceExhausted):
    """Too many requests are pending; try again later."""


class MessageTooLarge(ResourceExhausted):
    """gRPC rejected an oversized message before it reached the store or the client."""


class NotFound(EtcdError):
    """The named object does not exist."""


class LeaseNotFound(NotFound):
    """The lease does not exist. It was never granted, was revoked or has expired."""


class MemberNotFound(NotFound):
    """The cluster has no member with the requested ID."""


class FailedPrecondition(EtcdError):
    """The current state of the store does not allow the request."""


class LeaseExists(FailedPrecondition):
    """The requested lease id is taken."""


class AuthNotEnabled(FailedPrecondition):
    """Authentication is disabled, so the client should continue without a token."""


class NotLeader(FailedPrecondition):
    """The request must be served by the leader, and this member is not the leader."""


class LearnerOnly(FailedPrecondition):
    """The request was sent to a learner (a non-voting member), which cannot serve it."""


class BadLeaderTransferee(FailedPrecondition):
    """Leadership cannot be transferred to that member."""


class NoDowngrade(FailedPrecondition):
    """No downgrade is in progress."""


class RootUserMissing(FailedPrecondition):
    """Authentication cannot be enabled because the user ``root`` does not exist."""


class RootRoleMissing(FailedPrecondition):
    """Authentication cannot be enabled because the user ``root`` lacks the role ``root``."""


class UserExists(FailedPrecondition):
    """The user name is taken."""


class UserNotFound(FailedPrecondition):
    """There is no such user."""


class RoleExists(FailedPrecondition):
    """The role name is taken."""


class RoleNotFound(FailedPrecondition):
    """There is no such role."""


class RoleNotGranted(FailedPrecondition):
    """The user does not have the role."""


class PermissionNotGranted(FailedPrecondition):
    """The role does not have the permission."""


class PeerURLExists(FailedPrecondition):
    """Another member already uses the peer URL."""


class TooFewStarted(FailedPrecondition):
    """After the membership change, the members that have started would not form a quorum."""


class NotALearner(FailedPrecondition):
    """The member cannot be promoted, because it is not a learner."""


class LearnerNotReady(FailedPrecondition):
    """The learner cannot be promoted because it is too far behind the leader."""


class TooManyLearners(FailedPrecondition):
    """The cluster already has the maximum number of learners."""


class WrongCluster(FailedPrecondition):
    """The caller belongs to another cluster."""


class PermissionDenied(EtcdError):
    """The user does not have permission to make this request."""


class Unauthenticated(EtcdError):
    """The token is unknown or too old."""


class Corrupt(EtcdError):
    """The cluster refuses writes because its members' data is inconsistent."""


class Unimplemented(EtcdError):
    """The server does not implement this RPC."""


class WatchCanceled(EtcdError):
    """The server ended a watch for the reason in the message."""


class NoPasswordUser(EtcdError):
    """The user has no password and can log in by certificate only."""


class CannotSign(EtcdError):
    """This member has only the public key and cannot sign tokens."""


class NotElected(EtcdError):
    """The caller of the election API is no longer the elected leader."""


class NoElection(EtcdError):
    """The election has no leader."""


class MissingLeader(EtcdError):
    """The election request does not include the leader key."""


class SessionExpired(EtcdError):
    """The lease of the waiting client has expired."""


class Unavailable(EtcdError):
    """The store cannot respond now. Reads can be retried; a write may or may not have been applied."""


class NoLeader(Unavailable):
    """The member does not currently know of a leader."""


class LeaderChanged(Unavailable):
    """The leader changed while the request was in progress."""


class Stopped(Unavailable):
    """The member is shutting down."""


class RequestTimeout(Unavailable):
    """The request timed out."""


class Unhealthy(Unavailable):
    """Too few members are connected for a membership change."""


class MemberRemoved(OSError):
    """This member was removed from its cluster. The process stops, and its directory cannot be used again."""


class JoinRefused(OSError):
    """This member cannot join, because the cluster is unreachable or does not accept it."""


class StorageError(OSError):
    """The member's data files are unusable. The message identifies the file and the problem."""


DISK_FULL = "the store's disk is full or read-only"
"""The prefix of the error that a member reports in its status while it waits for disk space."""


class DiskFull(StorageError):
    """The disk is full or read-only. The operation had no effect and may be repeated later."""


class InvariantBroken(BaseException):
    """An invariant of the program does not hold, which is a bug. Do not handle it: the process must stop."""


def check(holds: bool, promise: str, **facts: object) -> None:
    """Raise InvariantBroken with the text ``promise`` if ``holds`` is false. Unlike ``assert``, ``-O`` keeps this."""
    if not holds:
        details = ", ".join(f"{name}={value!r}" for name, value in facts.items())
        raise InvariantBroken(f"{promise} ({details})" if details else promise)
