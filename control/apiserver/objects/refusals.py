"""Refuse a request only for reasons that still hold, let it wait for its turn, and end one that costs too much.

An apiserver reads roles, accounts, namespaces and the definitions of kinds in its caches. Another server may have
written them a moment ago, and its client may ask this one already. So a request that is refused while the caches are
behind the store is handled once more when they have caught up.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator
from contextlib import aclosing, contextmanager
from typing import Any, TypeVar

from google.protobuf.message import DecodeError as ProtobufError

from control.api import errors
from control.api.decode import DecodeError
from control.api.scalars import TOO_DEEP
from control.apiserver.objects.registry import Registry
from control.apiserver.requests.audit import patient, take_turn
from control.apiserver.requests.fairness import Busy
from control.client.turns import HeldLoop, Steps
from knarr.offload import TooLong, limit

T = TypeVar("T")

FROM_CACHES = (errors.Unauthorized, errors.Forbidden, errors.NotFound, errors.BadRequest, errors.MethodNotAllowed)
"""Errors that caches can cause."""


async def considered(
    registry: Registry, handle: Callable[[], Awaitable[T]], has_begun: Callable[[], bool] = lambda: False
) -> T:
    """The result of ``handle``. Raises what it raises, if necessary at the second time.

    ``has_begun``: whether the client has a part of the answer already.
    """
    seen = registry.feed.revision
    with _limits():
        try:
            return await Steps(patient(handle))
        except FROM_CACHES:
            if has_begun() or not await registry.has_caught_up(seen):
                raise
        return await Steps(patient(handle))


@contextmanager
def _limits() -> Iterator[None]:
    """Raise an ApiError for what the content of a request can cause anywhere in its handling."""
    limit()
    try:
        yield
    except RecursionError as err:
        raise errors.BadRequest(TOO_DEEP) from err
    except (DecodeError, ProtobufError, OverflowError) as err:
        raise errors.BadRequest(f"the object cannot be read: {err}") from err
    except (TooLong, HeldLoop) as err:
        raise errors.Timeout(f"the request is too costly: {err}; send or ask for less at once") from err


async def considered_stream(
    registry: Registry, handle: Callable[[], AsyncGenerator[Any, None]]
) -> AsyncGenerator[Any, None]:
    """The same for a stream, until it has its first message."""
    seen, is_open = registry.feed.revision, False
    with _limits():
        try:
            async with aclosing(handle()) as messages:
                async for message in messages:
                    is_open = True
                    yield message
                return
        except Busy as busy:
            await take_turn(busy)
        except FROM_CACHES:
            if is_open or not await registry.has_caught_up(seen):
                raise
        async with aclosing(handle()) as messages:
            async for message in messages:
                yield message
