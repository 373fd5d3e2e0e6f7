"""The base class through which the client's methods call the server."""

from collections.abc import AsyncIterator, Awaitable, Callable
from typing import TYPE_CHECKING, Protocol

from google.protobuf.message import Message

from knarr.concurrency import progress
from knarr.control.client.grpc_errors import ApiErrors

if TYPE_CHECKING:
    from knarr.protos.knarr.cluster_pb2_grpc import ClusterStub


class StreamCall[T_co](Protocol):
    """A call that responds with a stream of messages."""

    def __aiter__(self) -> AsyncIterator[T_co]: ...
    def cancel(self) -> object: ...


class Calls:
    """The client's base class, which makes RPC calls and converts their errors to ApiError."""

    server: str
    _timeout_s: float | None
    _field_manager: str
    _metadata: tuple[tuple[str, str], ...]
    _warn: Callable[[str], None] | None
    _check: Callable[[], None] | None

    @property
    def _stub(self) -> ClusterStub:
        raise NotImplementedError

    async def _call[T](self, method: Callable[..., Awaitable[T]], request: Message) -> T:
        if self._check is not None:
            self._check()
        with ApiErrors(self.server), progress.waiting():
            call = method(request, timeout=self._timeout_s, metadata=self._metadata)
            response = await call
        if self._warn is not None:
            for warning in getattr(response, "warnings", ()):
                self._warn(warning)
        return response

    async def _stream[T](self, call: StreamCall[T]) -> AsyncIterator[T]:
        try:
            with ApiErrors(self.server):
                async for message in call:
                    yield message
        finally:
            call.cancel()
