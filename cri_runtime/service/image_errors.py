"""Maps errors of images and builds to gRPC status codes.

For an unavailable registry CRI clients expect code UNKNOWN and a text that begins with ``RegistryUnavailable``.
"""

import functools
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, cast

import grpc

from knarr.cri_runtime.images import errors
from knarr.storage import full_disk

if TYPE_CHECKING:
    from google.protobuf.message import Message

_STATUS_CODES: tuple[tuple[type[Exception], grpc.StatusCode], ...] = (
    (errors.ImageNotFound, grpc.StatusCode.NOT_FOUND),
    (errors.AmbiguousId, grpc.StatusCode.INVALID_ARGUMENT),
    (errors.ImageInUse, grpc.StatusCode.FAILED_PRECONDITION),
    (errors.ImageInputError, grpc.StatusCode.INVALID_ARGUMENT),
    (errors.ContentMismatch, grpc.StatusCode.DATA_LOSS),
    (errors.BlobNotFound, grpc.StatusCode.DATA_LOSS),
    (errors.RegistryUnavailable, grpc.StatusCode.UNAVAILABLE),
    (errors.RegistryDenied, grpc.StatusCode.PERMISSION_DENIED),
    (errors.NotInRegistry, grpc.StatusCode.NOT_FOUND),
    (errors.RegistryError, grpc.StatusCode.UNKNOWN),
)
ERROR_KEY = "knarr-error"
"""The gRPC trailer that holds the exception's class name.

It lets clients tell runtime errors from connection errors.
"""
_UNAVAILABLE_PREFIX = "RegistryUnavailable: "


def status_of(err: Exception) -> tuple[grpc.StatusCode, str]:
    """The status code and text for an error of images or builds, or an OSError."""
    if isinstance(err, OSError):
        code = grpc.StatusCode.RESOURCE_EXHAUSTED if err.errno in full_disk.ERRNOS else grpc.StatusCode.INTERNAL
        return code, full_disk.explain(err)
    return next(code for kind, code in _STATUS_CODES if isinstance(err, kind)), full_disk.explain(err)


def translate_image_errors[F: Callable[..., Awaitable[Any]]](handler: F) -> F:
    """Decorate an RPC method so that image errors become gRPC errors."""
    return _translate(handler, cri=False)


def translate_cri_errors[F: Callable[..., Awaitable[Any]]](handler: F) -> F:
    """Decorate a CRI rpc: for an unavailable registry it returns code UNKNOWN with the prefix that kubelets expect."""
    return _translate(handler, cri=True)


def _translate[F: Callable[..., Awaitable[Any]]](handler: F, cri: bool) -> F:
    @functools.wraps(handler)
    async def wrapper(self: object, request: Message, context: grpc.aio.ServicerContext) -> Any:
        try:
            return await handler(self, request, context)
        except (errors.ImageError, OSError) as err:
            code, text = status_of(err)
            if cri and isinstance(err, errors.RegistryUnavailable):
                code = grpc.StatusCode.UNKNOWN
                text = _UNAVAILABLE_PREFIX + text
            context.set_trailing_metadata(((ERROR_KEY, type(err).__name__),))
            await context.abort(code, text)

    return cast(F, wrapper)
