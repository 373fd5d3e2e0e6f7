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
    """Identifies the object that an error is about.

    As in Kubernetes, ``kind`` holds the plural resource name, except in Invalid errors.
    """

    name: str = ""
    group: str = ""
    kind: str = ""
    uid: str = ""
    causes: tuple[Cause, ...] = field(default=())
    retry_after_seconds: int = 0


class ApiError(Exception):
    """The base class of API errors. ``code`` is the HTTP status, and ``reason`` is the Kubernetes status reason."""

    code: int = 500
    reason: str = "InternalError"
    subclasses: ClassVar[dict[str, type[ApiError]]] = {}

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
    """The client sent no credentials, or its credentials are not valid."""

    code = 401
    reason = "Unauthorized"


class Forbidden(ApiError):
    """The client lacks permission for the request, or the object's state does not allow the request."""

    code = 403
    reason = "Forbidden"


class NotFound(ApiError):
    """No such object."""

    code = 404
    reason = "NotFound"


class MethodNotAllowed(ApiError):
    """The resource does not support this verb or subresource."""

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
    """The resource version is too old, so the client must list the objects again.

    If ``continue_token`` is set, a paginated list can instead be continued with the current state of the objects.
    """

    code = 410
    reason = "Expired"

    def __init__(self, message: str, details: Details | None = None, continue_token: str = "") -> None:
        super().__init__(message, details)
        self.continue_token = continue_token


class TooLarge(ApiError):
    """The request body or the resulting object exceeds a size limit."""

    code = 413
    reason = "RequestEntityTooLarge"


class UnsupportedMediaType(ApiError):
    """The server does not accept the content type of the request body or patch."""

    code = 415
    reason = "UnsupportedMediaType"


class Invalid(ApiError):
    """The object fails validation; ``details.causes`` has one entry per field."""

    code = 422
    reason = "Invalid"


class TooManyRequests(ApiError):
    """The request was temporarily rejected. Retry after ``details.retry_after_seconds``."""

    code = 429
    reason = "TooManyRequests"


class InternalError(ApiError):
    """An unexpected error occurred in the server. See the server's log for the cause."""

    code = 500
    reason = "InternalError"


class NotImplementedYet(ApiError):
    """This version of the server does not implement the operation."""

    code = 501
    reason = "NotImplemented"


class Unavailable(ApiError):
    """The server, or its store, cannot be reached. Retry."""

    code = 503
    reason = "ServiceUnavailable"


class Timeout(ApiError):
    """The request timed out. A write may still have taken effect."""

    code = 504
    reason = "Timeout"


def about(kind: Kind, name: str = "", causes: Sequence[Cause] = ()) -> Details:
    """Build the error details that identify an object by group, resource and name."""
    return Details(name=name, group=kind.group, kind=kind.plural, causes=tuple(causes))


def unknown_format(accepted: Sequence[str]) -> UnsupportedMediaType:
    """Return an UnsupportedMediaType error that lists the accepted media types."""
    message = "the body of the request was in an unknown format - accepted media types include: "
    return UnsupportedMediaType(message + ", ".join(accepted))


def not_found(kind: Kind, name: str) -> NotFound:
    """Return a NotFound error such as ``pods "x" not found``."""
    return NotFound(f'{kind.resource} "{name}" not found', about(kind, name))


def already_exists(kind: Kind, name: str) -> AlreadyExists:
    """Return an AlreadyExists error such as ``pods "x" already exists``."""
    return AlreadyExists(f'{kind.resource} "{name}" already exists', about(kind, name))


def conflict(kind: Kind, name: str, why: str) -> Conflict:
    """Return a Conflict error for the named object, with ``why`` as the explanation."""
    return Conflict(f'Operation cannot be fulfilled on {kind.resource} "{name}": {why}', about(kind, name))


MODIFIED = "the object has been modified; please apply your changes to the latest version and try again"
"""The error message for an update with an outdated resourceVersion. Clients rely on this exact text."""


def forbidden(kind: Kind, name: str, why: str, causes: Sequence[Cause] = ()) -> Forbidden:
    """Return a Forbidden error for the named object, with ``why`` as the explanation."""
    return Forbidden(f'{kind.resource} "{name}" is forbidden: {why}', about(kind, name, causes))


NAMESPACE_TERMINATING = "NamespaceTerminating"
"""The error cause for creating an object in a namespace that is being deleted. Clients rely on this value."""


RELAY_STOPPING = "RelayStopping"
"""The error cause for a stream that was cut off because the API server relaying the stream is shutting down."""

CERTIFICATE_REVOKED = "CertificateRevoked"
"""The cause of an Unauthorized error for a revoked certificate."""


def has_cause(err: ApiError, reason: str) -> bool:
    """Whether ``err`` has a cause with this reason."""
    return any(cause.reason == reason for cause in err.details.causes)


def is_in_vain(err: ApiError) -> bool:
    """Whether retrying is pointless, because the namespace is being deleted."""
    return has_cause(err, NAMESPACE_TERMINATING)


def invalid(kind: Kind, name: str, causes: Sequence[Cause]) -> Invalid:
    """Return an Invalid error such as ``Pod "x" is invalid: spec.containers: Required value``."""
    texts = list(dict.fromkeys(f"{cause.field}: {cause.message}" for cause in causes))
    message = texts[0] if len(texts) == 1 else "[" + ", ".join(texts) + "]"
    details = Details(name=name, group=kind.group, kind=kind.kind, causes=tuple(causes))
    qualified_kind = f"{kind.kind}.{kind.group}" if kind.group else kind.kind
    return Invalid(f'{qualified_kind} "{name}" is invalid: {message}', details)


def refusal_of(err: ApiError) -> str:
    """Return the message of an Unauthorized, Forbidden, BadRequest or Invalid error, or "" for any other error."""
    return err.message if isinstance(err, Unauthorized | Forbidden | BadRequest | Invalid) else ""
