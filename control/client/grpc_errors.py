"""Convert gRPC failures to ApiError, using the attached Kubernetes Status if present and otherwise the gRPC code."""

lazy from google.protobuf.message import DecodeError
lazy from google.rpc.status_pb2 import Status as RpcStatus

from knarr.control.api import errors
from knarr.rpc.blocking_client import CallFailed, failure_of
from knarr.rpc.blocking_connection import NotGrpc
lazy from knarr.control.api.status import from_status
lazy from knarr.protos.k8s.meta_v1_pb2 import Status

DETAILS = "grpc-status-details-bin"

BY_CODE: dict[str, type[errors.ApiError]] = {
    "NOT_FOUND": errors.NotFound,
    "ALREADY_EXISTS": errors.AlreadyExists,
    "ABORTED": errors.Conflict,
    "INVALID_ARGUMENT": errors.BadRequest,
    "PERMISSION_DENIED": errors.Forbidden,
    "UNAUTHENTICATED": errors.Unauthorized,
    "OUT_OF_RANGE": errors.Expired,
    "RESOURCE_EXHAUSTED": errors.TooManyRequests,
    "UNIMPLEMENTED": errors.NotImplementedYet,
    "UNAVAILABLE": errors.Unavailable,
    "DEADLINE_EXCEEDED": errors.Timeout,
    "CANCELLED": errors.Unavailable,
}


class NotGrpcServer(errors.Unavailable):
    """Raised when the server does not speak gRPC, for example because it is kube-apiserver."""


class ApiErrors:
    """A context manager that converts the failures of calls to ``server`` to ApiErrors."""

    def __init__(self, server: str) -> None:
        self._server = server

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: type[BaseException] | None, err: BaseException | None, trace: object) -> None:
        failure = failure_of(err) if err else None
        if failure is not None:
            raise to_api_error(failure, self._server) from err


def to_api_error(failure: CallFailed, server: str) -> errors.ApiError:
    """The ApiError of a failed call to ``server``."""
    sent = failure.metadata.get(DETAILS)
    if isinstance(sent, bytes) and (status := _unpack_status(sent)) is not None:
        return status
    if failure.code == "UNAVAILABLE":
        cls = NotGrpcServer if isinstance(failure.__cause__, NotGrpc) else errors.Unavailable
        return cls(f"the apiserver at {server} cannot be reached: {failure.details}")
    if failure.code == "DEADLINE_EXCEEDED":
        return errors.Timeout(f"the apiserver at {server} did not respond in time; a write may have happened")
    return BY_CODE.get(failure.code, errors.InternalError)(failure.details or failure.code)


def _unpack_status(value: bytes) -> errors.ApiError | None:
    try:
        status = Status()
        has_status = any(detail.Unpack(status) for detail in RpcStatus.FromString(value).details)
    except DecodeError:
        return None
    return from_status(status) if has_status else None
