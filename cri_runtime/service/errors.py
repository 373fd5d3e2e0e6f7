"""Maps the runtime's errors to gRPC status codes. The error's message becomes the status text."""

import errno
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import wraps
from inspect import isasyncgenfunction
from typing import TYPE_CHECKING, Any

import grpc

from knarr.cri_runtime.cgroups.base import CgroupError
from knarr.cri_runtime.images.errors import AmbiguousId as AmbiguousImageId
from knarr.cri_runtime.images.errors import ImageError, ImageInputError, ImageNotFound
from knarr.cri_runtime.network.errors import NetworkError
from knarr.cri_runtime.pod import errors
from knarr.cri_runtime.pod.events import Lagging
from knarr.cri_runtime.pod.extensions import START_FAILURE
from knarr.cri_runtime.service.streaming import TooManyPending
from knarr.cri_runtime.shim import failures
from knarr.formats.redaction import redact
from knarr.protos.knarr.pods_pb2 import StartFailure
from knarr.storage import full_disk

if TYPE_CHECKING:
    from google.protobuf.message import Message

STATUS_CODES: dict[type[Exception], grpc.StatusCode] = {
    errors.NotFound: grpc.StatusCode.NOT_FOUND,
    errors.AmbiguousId: grpc.StatusCode.INVALID_ARGUMENT,
    errors.InvalidConfig: grpc.StatusCode.INVALID_ARGUMENT,
    errors.NameTaken: grpc.StatusCode.ALREADY_EXISTS,
    errors.WrongState: grpc.StatusCode.FAILED_PRECONDITION,
    errors.ExecTimeout: grpc.StatusCode.DEADLINE_EXCEEDED,
    errors.StartFailed: grpc.StatusCode.UNKNOWN,
    errors.ResourcesRefused: grpc.StatusCode.INVALID_ARGUMENT,
    errors.PluginRefused: grpc.StatusCode.UNKNOWN,
    errors.SupervisorExited: grpc.StatusCode.UNAVAILABLE,
    errors.ShimFailed: grpc.StatusCode.INTERNAL,
    ImageNotFound: grpc.StatusCode.NOT_FOUND,
    AmbiguousImageId: grpc.StatusCode.INVALID_ARGUMENT,
    ImageInputError: grpc.StatusCode.INVALID_ARGUMENT,
    ImageError: grpc.StatusCode.UNKNOWN,
    NetworkError: grpc.StatusCode.UNKNOWN,
    CgroupError: grpc.StatusCode.INTERNAL,
    TooManyPending: grpc.StatusCode.RESOURCE_EXHAUSTED,
    Lagging: grpc.StatusCode.RESOURCE_EXHAUSTED,
    OSError: grpc.StatusCode.INTERNAL,
}
"""The gRPC status code for each exception class. The most specific matching class applies."""

HANDLED = tuple(STATUS_CODES)


def code_of(err: Exception) -> grpc.StatusCode:
    """Return the gRPC status code for an exception."""
    return next(STATUS_CODES[kind] for kind in type(err).__mro__ if kind in STATUS_CODES)


def start_failure_of(err: Exception) -> StartFailure | None:
    """Convert an error from starting a process to a structured StartFailure. Return None for unrecognized errors."""
    match err:
        case errors.UnknownUser():
            return StartFailure(cause=StartFailure.UNKNOWN_USER, user=err.user)
        case errors.StartFailed(step=failures.EXEC, errno=errno.ENOENT):
            return StartFailure(cause=StartFailure.PROGRAM_NOT_FOUND)
        case errors.StartFailed(step=failures.EXEC):
            return StartFailure(cause=StartFailure.NOT_EXECUTABLE, errno=err.errno)
        case errors.StartFailed(step=failures.MAKE_CWD | failures.ENTER_CWD):
            return StartFailure(cause=StartFailure.WORKING_DIRECTORY, errno=err.errno)
    return None


async def _abort(context: grpc.aio.ServicerContext, err: Exception) -> None:
    if (failure := start_failure_of(err)) is not None:
        context.set_trailing_metadata(((START_FAILURE, failure.SerializeToString()),))
    await context.abort(code_of(err), redact(full_disk.explain(err)))


def translate_errors[Handler: Callable[..., Awaitable[Any] | AsyncIterator[Any]]](handler: Handler) -> Handler:
    """Decorate an RPC method so that known exceptions become gRPC errors."""
    if isasyncgenfunction(handler):

        @wraps(handler)
        async def stream(self: object, request: Message, context: grpc.aio.ServicerContext) -> AsyncIterator[Any]:
            try:
                async for message in handler(self, request, context):
                    yield message
            except HANDLED as err:
                await _abort(context, err)

        return stream  # type: ignore[return-value]

    @wraps(handler)
    async def unary(self: object, request: Message, context: grpc.aio.ServicerContext) -> Any:
        try:
            return await handler(self, request, context)  # type: ignore[misc]
        except HANDLED as err:
            await _abort(context, err)

    return unary  # type: ignore[return-value]
