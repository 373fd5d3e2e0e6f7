"""Decorators for gRPC handlers: audit logging, retries, and conversion of errors to gRPC statuses."""

import functools
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AbstractContextManager, aclosing
from typing import Any, Protocol
from urllib.parse import unquote

import grpc
from google.protobuf.message import Message

from knarr.control.api import errors
from knarr.control.apiserver.objects.registry import Registry
from knarr.control.apiserver.objects.request_runner import run_handler, run_stream_handler
from knarr.control.apiserver.requests.audit import Entry
from knarr.control.apiserver.rpc.grpc_errors import abort
from knarr.control.apiserver.store.journal import trace_id, trace_of

SERVICE = "knarr.cluster.v1.Cluster"
WRITES = frozenset(("Create", "Update", "Patch", "Delete", "DeleteCollection", "Bind", "Evict", "CreateToken"))

Handler = Callable[[Any, Any, grpc.aio.ServicerContext], Awaitable[Any]]
StreamHandler = Callable[[Any, Any, grpc.aio.ServicerContext], AsyncGenerator[Any]]


class _Servicer(Protocol):
    """The attributes that a servicer needs in order to use the handler decorators."""

    _registry: Registry


def unary_handler(handler: Handler) -> Handler:
    """Turn the ApiErrors of a unary handler into gRPC errors. The server logs anything else and returns UNKNOWN."""

    async def within(self: _Servicer, request: object, context: grpc.aio.ServicerContext) -> object:
        with _audit(self, context, handler.__name__) as entry:
            if handler.__name__ in WRITES:
                await self._registry.write_pacer.take(f"{handler.__name__} {entry.agent}")
            return await run_handler(self._registry, lambda: handler(self, request, context))

    @functools.wraps(handler)
    async def wrapper(self: _Servicer, request: object, context: grpc.aio.ServicerContext) -> object:
        try:
            return await within(self, request, context)
        except errors.ApiError as err:
            await abort(context, err)

    wrapper.__dict__["within"] = within  # for in-process callers, which receive the ApiErrors directly
    return wrapper


def stream_handler(handler: StreamHandler) -> StreamHandler:
    """Like ``unary_handler``, for a handler that streams."""

    @functools.wraps(handler)
    async def wrapper(self: _Servicer, request: object, context: grpc.aio.ServicerContext) -> AsyncGenerator[object]:
        try:
            with _audit(self, context, handler.__name__):
                work = handler(self, request, context)
                if isinstance(request, Message):  # a stream of requests cannot be read twice
                    work = run_stream_handler(self._registry, lambda: handler(self, request, context))
                async with aclosing(work) as messages:
                    async for message in messages:
                        yield message
        except errors.ApiError as err:
            await abort(context, err)

    return wrapper


def _audit(service: _Servicer, context: grpc.aio.ServicerContext, method: str) -> AbstractContextManager[Entry]:
    """Log the call that is handled within the block, if there is an audit log."""
    headers = dict(context.invocation_metadata() or ())
    trace_id.set(trace_of(str(headers.get("traceparent", ""))))
    source = unquote(context.peer()).partition(":")[2].rpartition(":")[0].strip("[]")
    auditor = service._registry.auditor
    return auditor.audited(f"/{SERVICE}/{method}", source, str(headers.get("user-agent", "")))
