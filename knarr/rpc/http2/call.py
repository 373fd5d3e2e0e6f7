"""The server side of a gRPC call, including the subset of ``grpc.aio.ServicerContext`` that knarr's handlers use.

A call ends exactly once, when it sends a status, is reset by the client, reaches its deadline or loses its connection.
"""

import asyncio
import inspect
import logging
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Collection, Coroutine, Iterable
from types import MethodType
from typing import Any, NoReturn

import grpc

from knarr.rpc.http2 import headers
from knarr.rpc.http2.core import Stream
from knarr.rpc.http2.frames import ErrorCode, H2StreamError
from knarr.rpc.http2.headers import Head
from knarr.rpc.http2.interfaces import ConnectionLike

log = logging.getLogger(__name__)

_PREFIX_BYTES = 5
_STREAM_CREDIT_BYTES = 32 * 1024
_OK = grpc.StatusCode.OK.value[0]
_CANCELLED = grpc.StatusCode.CANCELLED.value[0]


class Pieces(list[bytes]):
    """A serialized response as a list of chunks, so that a large response need not be copied into one buffer."""


class Aborted(Exception):
    """Raised by ``abort`` to end a call with the given status."""

    def __init__(self, code: grpc.StatusCode, text: str) -> None:
        super().__init__(text)
        self.code = code
        self.text = text


def fast_path[F: Callable[..., Any]](attempt: Callable[[Any, Any, bytes, UnaryCall], bool]) -> Callable[[F], F]:
    """Decorate a unary handler with a synchronous fast path that avoids creating a task.

    The server first calls ``attempt(servicer, request, encoded, call)``, where ``encoded`` is the raw request. If this
    returns True, it is responsible for ending the call with ``reply`` or ``finish``, now or later. Otherwise the
    handler runs as usual. With 64 clients, tasks would cost the store a sixth of its read throughput and a fifth of its
    write throughput (docs/internals/raftstore-performance.md).
    """

    def mark(method: F) -> F:
        method.attempt = attempt  # type: ignore[attr-defined]
        return method

    return mark


def keeps_requests[F: Callable[..., Any]](method: F) -> F:
    """Let a bidirectional streaming handler read already received requests after its call has ended.

    If the client cancels, the handler gets one more event loop iteration to pass the request iterator to another task.
    """
    method.keeps_requests = True  # type: ignore[attr-defined]
    return method


def authenticated_once[F: Callable[..., Any]](method: F) -> F:
    """Mark a streaming handler as a session, such as exec, that may outlast the client's certificate.

    Do not use this for a stream whose messages are separate requests, because each of those must be authenticated.
    """
    method.is_authenticated_once = True  # type: ignore[attr-defined]
    return method


class Call(Stream, ABC):
    """The base class for a server-side gRPC call, which occupies one HTTP/2 stream. Subclasses run the handler."""

    _inbox: Collection[bytes] = ()
    """The messages that the handler has not read yet. The flow-control window is not extended until they are read."""

    def __init__(self, connection: ConnectionLike, id: int, head: Head, handler: grpc.RpcMethodHandler) -> None:
        Stream.__init__(self, id, connection.sender.initial_window)
        self.connection = connection
        self.head = head
        self.handler = handler
        self.metadata = b""
        """The encoded metadata to send in the trailers."""
        self.done = False
        self._buffer: bytearray | None = None
        self._task: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        if head.timeout_s is not None:
            self._timer = connection.loop.call_later(head.timeout_s, self._expire)

    @property
    def is_authenticated_once(self) -> bool:
        """Whether the call's handler has the decorator :func:`authenticated_once`."""
        return getattr(self.handler.stream_stream or self.handler.unary_stream, "is_authenticated_once", False)

    # -- receiving -----------------------------------------------------------------------------------------------

    def receive(self, payload: bytes) -> None:
        """Handle bytes of the request. Raises H2StreamError. Ends the call if a message is too large or compressed."""
        if not self._buffer:
            if payload[0] == 0 and len(payload) == _PREFIX_BYTES + int.from_bytes(payload[1:5], "big"):
                self.on_message(payload[_PREFIX_BYTES:])  # the common case: one frame with one message
                return
            self._buffer = bytearray()
        self._buffer += payload
        self.connection.hold(len(payload))
        while not self.done and (size := self._next_size()) is not None:
            message = bytes(self._buffer[_PREFIX_BYTES : _PREFIX_BYTES + size])
            del self._buffer[: _PREFIX_BYTES + size]
            self.connection.hold(-_PREFIX_BYTES - size)
            self.on_message(message)
        if self._buffer and self.received > self.connection.server.stream_window_bytes // 2 and not self._inbox:
            self.connection.sender.credit(self)  # a message may be larger than the window

    def _next_size(self) -> int | None:
        """Return the size of the next message if it has arrived completely."""
        buffer = self._buffer
        if not buffer or len(buffer) < _PREFIX_BYTES:
            return None
        if buffer[0]:
            self.finish(grpc.StatusCode.UNIMPLEMENTED, "grpc: compressed messages are not supported; send identity")
            return None
        size = int.from_bytes(buffer[1:5], "big")
        limit = self.connection.server.receive_bytes_max
        if size > limit:
            text = f"grpc: received message larger than max ({size} vs. {limit})"
            self.finish(grpc.StatusCode.RESOURCE_EXHAUSTED, text)
            return None
        return size if len(buffer) >= _PREFIX_BYTES + size else None

    def end(self) -> None:
        """Handle the client's half-close. Raises H2StreamError if it comes in the middle of a message."""
        self.has_ended = True
        if self._buffer:
            raise H2StreamError(ErrorCode.PROTOCOL_ERROR, "the request ends within a message")
        self.on_end()

    @abstractmethod
    def on_message(self, message: bytes) -> None:
        """Handle a complete request message."""

    @abstractmethod
    def on_end(self) -> None:
        """Handle the end of the request stream."""

    # -- ending --------------------------------------------------------------------------------------------------

    def finish(self, code: grpc.StatusCode, text: str = "") -> None:
        """End the call with a status, unless it has already ended."""
        if not self.done:
            number = code.value[0]
            self._stop(number)
            self.connection.sender.send_status(self, number, text)

    def cancel(self) -> None:
        """End the call without a response, because the client or the connection is gone."""
        if not self.done:
            self._stop(_CANCELLED)
            self.cancel_handler()

    def _expire(self) -> None:
        self._timer = None
        if not self.done:
            self.finish(grpc.StatusCode.DEADLINE_EXCEEDED, "context deadline exceeded")
            self.cancel_handler()

    def _stop(self, code: int) -> None:
        self.done = True
        self.connection.server.handled[self.head.path][code] += 1
        if self._timer is not None:
            self._timer.cancel()
        if self._buffer is not None:
            self.connection.hold(-len(self._buffer))
            self._buffer = None

    def cancel_handler(self) -> None:
        """Cancel the handler's task, if there is one."""
        if self._task is not None:
            self._task.cancel()

    def run(self, handling: Callable[..., Coroutine[Any, Any, None]], *args: object) -> None:
        """Run the handler as a task of the server."""
        self._task = self.connection.server.tasks.start(self._guard(handling, *args))

    async def _guard(self, handling: Callable[..., Coroutine[Any, Any, None]], *args: object) -> None:
        # Catch everything, like a main function: an error in the handler must end this call and no other.
        try:
            await handling(*args)
        except Aborted as refused:
            self.finish(refused.code, refused.text)
        except asyncio.CancelledError:
            self.finish(grpc.StatusCode.CANCELLED, "the server cancelled the call")
            raise
        except Exception as err:
            self.fail(err)

    def fail(self, err: BaseException) -> None:
        """End the call after an unexpected exception in the handler."""
        log.error("a handler failed", exc_info=err, extra={"method": self.head.path})
        self.finish(grpc.StatusCode.UNKNOWN, f"Unexpected {type(err)}: {err}")

    # -- grpc.aio.ServicerContext --------------------------------------------------------------------------------

    def invocation_metadata(self) -> tuple[tuple[str, str], ...]:
        """The request's headers."""
        return self.head.metadata

    def auth_context(self) -> dict[str, list[bytes]]:
        """The client's TLS identity: its certificate's common name."""
        return self.connection.auth_context

    def peer(self) -> str:
        """The client's address."""
        return self.connection.peer

    def set_trailing_metadata(self, pairs: Iterable[tuple[str, str | bytes]]) -> None:
        """Set metadata to send with the status."""
        self.metadata = headers.metadata(pairs)

    async def abort(self, code: grpc.StatusCode, details: str = "", trailing_metadata: object = ()) -> NoReturn:
        """End the call with a status."""
        raise Aborted(code, details)

    async def write(self, message: Any) -> None:
        """Send one message, and wait until the client can take more."""
        if self.done:
            raise asyncio.CancelledError
        serialize = self.handler.response_serializer
        await self.connection.sender.send_message(self, serialize(message) if serialize else message)

    def write_nowait(self, message: bytes) -> bool:
        """Send one encoded message if that is possible without waiting; return whether it was sent."""
        return not self.done and self.connection.sender.send_nowait(self, message)


class UnaryCall(Call):
    """A call with one request message. The handler runs after the client has half-closed the stream."""

    def __init__(self, connection: ConnectionLike, id: int, head: Head, handler: grpc.RpcMethodHandler) -> None:
        super().__init__(connection, id, head, handler)
        self._message: bytes | None = None

    def on_message(self, message: bytes) -> None:
        """Store the request message. A second message fails the call."""
        if self._message is not None:
            self.finish(grpc.StatusCode.INTERNAL, "grpc: more than one message in a unary call")
        self._message = message

    def on_end(self) -> None:
        """Decode the request and run the handler."""
        if self.done:
            return
        message = self._message
        if message is None:
            self.finish(grpc.StatusCode.INTERNAL, "grpc: no message in a unary call")
            return
        try:
            request = self.handler.request_deserializer(message)
        except Exception as err:  # protobuf's DecodeError, whose module differs between implementations
            self.finish(grpc.StatusCode.INTERNAL, f"grpc: error unmarshalling request: {err}")
            return
        behavior = self.handler.unary_unary
        if behavior is None:
            self.run(_stream_out, self, self.handler.unary_stream, request)
        elif not self._attempt(behavior, request, message):
            self.run(self._respond, behavior, request)

    def _attempt(self, behavior: MethodType, request: object, encoded: bytes) -> bool:
        """Try the handler's synchronous fast path, and return True if it took over the call."""
        attempt = getattr(behavior, "attempt", None)
        try:
            return attempt is not None and attempt(behavior.__self__, request, encoded, self)
        except Exception as err:  # as _guard does
            self.fail(err)
            return True

    async def _respond(self, behavior: Callable[..., Any], request: object) -> None:
        self.reply(await behavior(request, self))

    def reply(self, response: Any) -> None:
        """Send the response and end the call, unless it has already ended."""
        if self.done:
            return
        pieces = type(response) is Pieces
        serialized = response if pieces else self.handler.response_serializer(response)
        if self.metadata and not pieces:
            pieces = True
            serialized = [serialized]
        self.done = True
        self.connection.server.handled[self.head.path][_OK] += 1
        if self._timer is not None:
            self._timer.cancel()
        if pieces:
            self.connection.sender.send_pieces(self, serialized)
        else:
            self.connection.sender.send_unary(self, serialized)


class StreamCall(Call):
    """A call with a stream of request messages. The handler starts at once and reads them with ``async for``."""

    def __init__(self, connection: ConnectionLike, id: int, head: Head, handler: grpc.RpcMethodHandler) -> None:
        super().__init__(connection, id, head, handler)
        self._inbox: deque[bytes] = deque()
        self._waiter: asyncio.Future[None] | None = None
        self._keeps_requests = getattr(handler.stream_stream, "keeps_requests", False)
        if handler.stream_stream is not None:
            self.run(_stream_out, self, handler.stream_stream, self)
        else:
            self.run(self._collect, handler.stream_unary)

    async def _collect(self, behavior: Callable[..., Any]) -> None:
        await self.write(await behavior(self, self))
        self.finish(grpc.StatusCode.OK)

    def on_message(self, message: bytes) -> None:
        """Queue a request message for the handler."""
        self._inbox.append(message)
        self.connection.hold(len(message))
        self._notify()

    def on_end(self) -> None:
        """Wake the handler so that it sees the end of the request stream."""
        self._notify()

    def _notify(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def __aiter__(self) -> StreamCall:
        return self

    async def __anext__(self) -> Any:
        """Wait for the next request message and decode it."""
        while not self._inbox:
            if self.has_ended or self.done:
                raise StopAsyncIteration
            self._waiter = self.connection.loop.create_future()
            await self._waiter
        message = self._inbox.popleft()
        if not self.done:
            self.connection.hold(-len(message))
            if self.received >= _STREAM_CREDIT_BYTES and not self.has_ended and not self._inbox:
                self.connection.sender.credit(self)
        try:
            return self.handler.request_deserializer(message)
        except Exception as err:  # protobuf's DecodeError
            raise Aborted(grpc.StatusCode.INTERNAL, f"grpc: error unmarshalling request: {err}") from err

    def _stop(self, code: int) -> None:
        super()._stop(code)
        self.connection.hold(-sum(map(len, self._inbox)))
        if self._keeps_requests:
            self._notify()
        else:
            self._inbox.clear()

    def cancel_handler(self) -> None:
        """Cancel the handler, after one more loop iteration if it is decorated with ``keeps_requests``."""
        if self._keeps_requests:
            self.connection.loop.call_soon(super().cancel_handler)
        else:
            super().cancel_handler()


async def _stream_out(call: Call, behavior: Callable[..., Any], request: object) -> None:
    """Run a handler that responds with a stream: an asynchronous generator, or a coroutine that calls ``write``."""
    if inspect.isasyncgenfunction(behavior):
        async for message in behavior(request, call):
            await call.write(message)
    else:
        await behavior(request, call)
    call.finish(grpc.StatusCode.OK)
