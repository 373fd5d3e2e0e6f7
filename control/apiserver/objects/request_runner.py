"""Runs a request handler: retries rejections from stale caches, waits for a flow control seat, and limits the cost.

An apiserver reads roles, accounts, namespaces and CustomResourceDefinitions from its caches. A client may have just
written them through another server. A request that is rejected while the caches are behind the store is therefore
handled once more after they have caught up.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator
from contextlib import aclosing, contextmanager
from typing import Any

from google.protobuf.message import DecodeError as ProtobufError

from knarr.concurrency.offload import TooLong, limit
from knarr.control.api import errors
from knarr.control.api.serialization.decode import DecodeError
from knarr.control.api.serialization.scalars import TOO_DEEP
from knarr.control.apiserver.objects.registry import Registry
from knarr.control.apiserver.requests.audit import run_with_seat, wait_for_seat
from knarr.control.apiserver.requests.flow_control import Busy

FROM_CACHES = (errors.Unauthorized, errors.Forbidden, errors.NotFound, errors.BadRequest, errors.MethodNotAllowed)
"""Errors that stale caches can cause."""


async def run_handler[T](
    registry: Registry, handle: Callable[[], Awaitable[T]], has_started: Callable[[], bool] = lambda: False
) -> T:
    """Return the result of ``handle``, retrying once if stale caches may have caused its error.

    ``has_started`` returns whether the client has already received part of the response.
    """
    seen = registry.feed.revision
    with _limits():
        try:
            return await run_with_seat(handle)
        except FROM_CACHES:
            if has_started() or not await registry.has_caught_up(seen):
                raise
        return await run_with_seat(handle)


@contextmanager
def _limits() -> Iterator[None]:
    """Limit the request's computation time, and convert decoding, nesting and time limit errors to ApiError."""
    limit()
    try:
        yield
    except RecursionError as err:
        raise errors.BadRequest(TOO_DEEP) from err
    except (DecodeError, ProtobufError, OverflowError) as err:
        raise errors.BadRequest(f"the object cannot be read: {err}") from err
    except TooLong as err:
        raise errors.Timeout(f"the request is too costly: {err}; send or request less data at once") from err


async def run_stream_handler(registry: Registry, handle: Callable[[], AsyncGenerator[Any]]) -> AsyncGenerator[Any]:
    """Run a streaming handler like ``run_handler``, but retry only if no message has been sent yet."""
    seen = registry.feed.revision
    is_open = False
    with _limits():
        try:
            async with aclosing(handle()) as messages:
                async for message in messages:
                    is_open = True
                    yield message
                return
        except Busy as busy:
            await wait_for_seat(busy)
        except FROM_CACHES:
            if is_open or not await registry.has_caught_up(seen):
                raise
        async with aclosing(handle()) as messages:
            async for message in messages:
                yield message
