"""Convert errors to Kubernetes' Status message and back, for the server's gRPC and HTTP APIs and for the client."""

from knarr.control.api.errors import AlreadyExists, ApiError, Cause, Details, Expired, InternalError
from knarr.protos.k8s.meta_v1_pb2 import Status, StatusCause

BY_CODE = {class_.code: class_ for class_ in ApiError.subclasses.values() if class_ is not AlreadyExists}
"""Maps an HTTP status code to its error class. As in Kubernetes' clients, 409 maps to Conflict."""


def to_status(err: ApiError) -> Status:
    """The Status message for ``err``."""
    details = err.details
    status = Status(status="Failure", message=err.message, reason=err.reason, code=err.code)
    if details != Details():
        status.details.name = details.name
        status.details.group = details.group
        status.details.kind = details.kind
        status.details.uid = details.uid
        status.details.retryAfterSeconds = details.retry_after_seconds
        status.details.causes.extend(
            StatusCause(reason=cause.reason, message=cause.message, field=cause.field) for cause in details.causes
        )
    if isinstance(err, Expired) and err.continue_token:
        setattr(status.metadata, "continue", err.continue_token)  # a Python keyword
    return status


def from_status(status: Status) -> ApiError:
    """Convert a Status message to an ApiError.

    The error class is chosen by the reason. If the reason is missing or unknown, the HTTP status code is used instead.
    """
    received = status.details
    causes = tuple(Cause(cause.reason, cause.message, cause.field) for cause in received.causes)
    details = Details(received.name, received.group, received.kind, received.uid, causes, received.retryAfterSeconds)
    if status.reason == Expired.reason:
        return Expired(status.message, details, getattr(status.metadata, "continue"))
    if status.reason in ApiError.subclasses:
        return ApiError.subclasses[status.reason](status.message, details)
    error = BY_CODE.get(status.code, InternalError)(status.message, details)
    error.reason = status.reason
    return error
