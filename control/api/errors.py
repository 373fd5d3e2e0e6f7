"""API errors: one class per Kubernetes status reason, shared by server and client.

ApiError
├── BadRequest          400  the request is malformed
├── Unauthorized        401  the client has no valid identity
├── Forbidden           403  the client may not do this, or the object's state does not allow it
├── NotFound            404
├── MethodNotAllowed    405  the kind does not have this verb
├── AlreadyExists       409  on create
├── Conflict            409  modified concurrently, or a precondition failed: read again and retry
├── Expired             410  the resource version is too old: list again
├── TooLarge            413  the body, or the resulting object, exceeds a limit
├── UnsupportedMediaType 415 the type of the body or patch is not accepted
├── Invalid             422  the object fails validation; ``causes`` name the fields
├── TooManyRequests     429  refused for now, for example by a disruption budget: retry later
├── InternalError       500
├── NotImplementedYet   501  this version does not have the verb
├── Unavailable         503  the server or its store cannot be reached: retry
└── Timeout             504  no response in time; the request may have taken effect

This module is transport-independent: control/apiserver/rpc/grpc_errors.py and control/client/grpc_errors.py map errors
to gRPC.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import ClassVar

from knarr.control.api.kind import Kind


@dataclass(frozen=True)
class Cause:
    """One cause of an Invalid or BadRequest error: the field, and what is wrong with it."""

    reason: str
    message: str
    field: str = ""


@dataclass(frozen=True)
class Details:
    """Which object an error is about. ``kind`` is the plural, for Invalid the kind, as in Kubernetes."""

    name: str = ""
    group: str = ""
    kind: str = ""
    uid: str = ""
    causes: tuple[Cause, ...] = field(default=())
    retry_after_seconds: int = 0


class ApiError(Exception):
    """The base class. ``code`` is the HTTP status, ``reason`` Kubernetes' name of the error, ``details`` the object."""

    code: int = 500
    reason: str = "InternalError"
    subclasses: ClassVar[dict[str, type["ApiError"]]] = {}

    def __init__(self, message: str, details: Details | None = None) -> None:
        super().__init__(message)
        self.message = message
        self.details = details or Details()

    def __init_subclass__(cls) -> None:
        ApiError.subclasses.setdefault(cls.reason, cls)


class BadRequest(ApiError):
    """The request is malformed, for example an unknown field, a wrong type, or a selector that does not parse."""

    code = 400
    reason = "BadRequest"


class Unauthorized(ApiError):
    """No identity, or one that this cluster's CA did not sign."""

    code = 401
    reason = "Unauthorized"


class Forbidden(ApiError):
    """The identity may not do this, or the object's state does not allow it."""

    code = 403
    reason = "Forbidden"


class NotFound(ApiError):
    """No such object."""

    code = 404
    reason = "NotFound"


class MethodNotAllowed(ApiError):
    """The kind does not have this verb or subresource."""

    code = 405
    reason = "MethodNotAllowed"


class AlreadyExists(ApiError):
    """An object with this name already exists."""

    code = 409
    reason = "AlreadyExists"


class Conflict(ApiError):
    """The object changed since it was read, or a precondition does not hold. Read it again and retry."""

    code = 409
    reason = "Conflict"


class Expired(ApiError):
    """The resource version is too old to continue from. List again.

    ``continue_token``, if there is one, continues a list with the objects as they are now.
    """

    code = 410
    reason = "Expired"

    def __init__(self, message: str, details: Details | None = None, continue_token: str = "") -> None:
        super().__init__(message, details)
        self.continue_token = continue_token


class TooLarge(ApiError):
    """The body, or the resulting object, exceeds a limit; the message names the limit."""

    code = 413
    reason = "RequestEntityTooLarge"


class UnsupportedMediaType(ApiError):
    """The request does not accept the type of its body or patch; the message lists the accepted types."""

    code = 415
    reason = "UnsupportedMediaType"


class Invalid(ApiError):
    """The object fails validation; ``details.causes`` has one entry per field."""

    code = 422
    reason = "Invalid"


class TooManyRequests(ApiError):
    """Refused for now. Retry after ``details.retry_after_seconds``."""

    code = 429
    reason = "TooManyRequests"


class InternalError(ApiError):
    """The server failed; its log has the cause."""

    code = 500
    reason = "InternalError"


class NotImplementedYet(ApiError):
    """This version of the server does not have the verb."""

    code = 501
    reason = "NotImplemented"


class Unavailable(ApiError):
    """The server, or its store, cannot be reached. Retry."""

    code = 503
    reason = "ServiceUnavailable"


class Timeout(ApiError):
    """No response in time; a write may or may not have happened."""

    code = 504
    reason = "Timeout"


def about(kind: Kind, name: str = "", causes: Sequence[Cause] = ()) -> Details:
    """The details that name an object, with the plural as ``kind``."""
    return Details(name=name, group=kind.group, kind=kind.plural, causes=tuple(causes))


def unknown_format(accepted: Sequence[str]) -> UnsupportedMediaType:
    """``the body of the request was in an unknown format - accepted media types include: ...``."""
    message = "the body of the request was in an unknown format - accepted media types include: "
    return UnsupportedMediaType(message + ", ".join(accepted))


def not_found(kind: Kind, name: str) -> NotFound:
    """``pods "x" not found``."""
    return NotFound(f'{kind.resource} "{name}" not found', about(kind, name))


def already_exists(kind: Kind, name: str) -> AlreadyExists:
    """``pods "x" already exists``."""
    return AlreadyExists(f'{kind.resource} "{name}" already exists', about(kind, name))


def conflict(kind: Kind, name: str, why: str) -> Conflict:
    """``Operation cannot be fulfilled on pods "x": why``."""
    return Conflict(f'Operation cannot be fulfilled on {kind.resource} "{name}": {why}', about(kind, name))


MODIFIED = "the object has been modified; please apply your changes to the latest version and try again"
"""Why a stale write is refused. Clients match on it."""


def forbidden(kind: Kind, name: str, why: str, causes: Sequence[Cause] = ()) -> Forbidden:
    """``pods "x" is forbidden: why``."""
    return Forbidden(f'{kind.resource} "{name}" is forbidden: {why}', about(kind, name, causes))


NAMESPACE_TERMINATING = "NamespaceTerminating"
"""The cause of a refusal to create something in a namespace that is being deleted. Clients match on it."""


RELAY_STOPPING = "RelayStopping"
"""The cause of an Unavailable error that ends a stream because the API server that relays it is stopping."""

CERTIFICATE_REVOKED = "CertificateRevoked"
"""The cause of an Unauthorized error for a revoked certificate."""


def has_cause(err: ApiError, reason: str) -> bool:
    """Whether ``err`` has a cause with this reason."""
    return any(cause.reason == reason for cause in err.details.causes)


def is_in_vain(err: ApiError) -> bool:
    """Whether retrying is pointless, because the namespace is being deleted."""
    return has_cause(err, NAMESPACE_TERMINATING)


def invalid(kind: Kind, name: str, causes: Sequence[Cause]) -> Invalid:
    """``Pod "x" is invalid: spec.containers: Required value``. Several causes are put in brackets."""
    texts = list(dict.fromkeys(f"{cause.field}: {cause.message}" for cause in causes))
    message = texts[0] if len(texts) == 1 else "[" + ", ".join(texts) + "]"
    details = Details(name=name, group=kind.group, kind=kind.kind, causes=tuple(causes))
    qualified_kind = f"{kind.kind}.{kind.group}" if kind.group else kind.kind
    return Invalid(f'{qualified_kind} "{name}" is invalid: {message}', details)
