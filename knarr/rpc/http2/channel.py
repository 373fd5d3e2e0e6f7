"""An asyncio gRPC client that implements the subset of ``grpc.aio.Channel`` that knarr uses.

grpcio hands each call between its threads and Python, which costs several times as much CPU as the call itself. Its
threads also wake up when idle. This client avoids both costs. It is meant for calls to a single server on the same
host, such as from the API server to the store, or from the kubelet to the runtime.
"""

import asyncio
import math
import os
import warnings
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Any, Self

import grpc
from google.protobuf.message import DecodeError

from knarr.concurrency.tasks import TaskSet
from knarr.rpc.http2 import headers
from knarr.rpc.http2.client_connection import ClientConnection, connect
from knarr.rpc.http2.replies import Reply
from knarr.rpc.http2.timeout_header import format_timeout
from knarr.rpc.protobuf_text import repair_text
from knarr.rpc.targets import NOT_CONNECTED, target_of
from knarr.rpc.tls import TLS, Reloading

Metadata = Iterable[tuple[str, str | bytes]]

CONNECT_S = 20.0
"""The timeout for connecting, including the TLS handshake.

It is generous because a server that is down fails immediately anyway, and retries would only burden a slow server.
"""
PING_INTERVAL_S, PING_TIMEOUT_S = 30.0, 10.0
"""The idle time after which a server is pinged, and the timeout for its response, in seconds."""
RETRY_S = 0.1
ATTEMPTS_MAX = 3
"""The maximum number of attempts for a call that the server has definitely not processed."""
REPLAY_BYTES_MAX = 256 << 10
"""How many bytes of requests a streaming call buffers for a retry. If it sends more, it can no longer be retried."""
IDLE_S, IDLE_YIELDS = 0.05, 3
"""If a connection has been idle for ``IDLE_S``, a new call first yields to the event loop ``IDLE_YIELDS`` times.

This lets the loop notice a closed connection, on which the request would be lost.
"""
CACHED_HEADERS_MAX = 256
"""The maximum number of encoded request headers to cache. Programs tend to repeat the same few calls."""


class Channel:
    """A gRPC channel to one server. It connects on first use, and reconnects if the connection is lost."""

    _caller: ClientConnection | None = None

    def __init__(
        self, address: str, tls: TLS | None = None, *, buffer_bytes: int = 0, ping_interval_s: float | None = None
    ) -> None:
        """Create a channel to ``host:port`` or ``unix:///path``. Raises OSError if the TLS files are unusable.

        ``buffer_bytes`` limits the unread response data that is buffered for each stream. Zero means no limit.
        """
        self._buffer_bytes = buffer_bytes
        self._ping_interval_s = ping_interval_s
        self._target = target_of(address)
        self._tls = Reloading(tls, tls.client_context) if tls is not None else None
        self._tasks = TaskSet()
        self._connecting: asyncio.Task[ClientConnection] | None = None
        self._heads: dict[tuple[Any, ...], bytes] = {}
        self._is_closed = False

    def __del__(self) -> None:
        """Warn if the channel was not closed. asyncio would not, because the event loop keeps the connection alive."""
        if self._caller is not None and self._caller.is_open:
            warnings.warn(f"unclosed gRPC channel to {self._target}", ResourceWarning, stacklevel=2, source=self)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self, grace: float | None = None) -> None:
        """Close the connection, which aborts all running calls."""
        self._is_closed = True
        if self._caller is not None:
            self._caller.close()
        await self._tasks.close()

    # -- what generated stubs call -------------------------------------------------------------------------------

    def unary_unary(
        self,
        method: str,
        request_serializer: Callable[[Any], bytes],
        response_deserializer: Callable[[bytes], Any],
        **_: object,
    ) -> Callable[..., Awaitable[Any]]:
        """Return a callable for a unary RPC, used as ``await method(request, timeout=10)``."""

        async def call(
            request: object,
            timeout: float | None = None,
            metadata: Metadata | None = None,
            wait_for_ready: bool = False,
        ) -> Any:
            message = request_serializer(request)
            head = self.head(method, timeout, metadata)
            for _ in range(ATTEMPTS_MAX):
                caller, reply = await self.start(head, message, timeout, wait_for_ready)
                try:
                    await reply.wait_for_end()
                finally:
                    caller.leave(reply)
                if not reply.unprocessed:
                    break
            if reply.messages and reply.is_ok:
                return _parse(response_deserializer, reply.messages[0])
            raise failure(reply)

        return call

    def unary_stream(
        self,
        method: str,
        request_serializer: Callable[[Any], bytes],
        response_deserializer: Callable[[bytes], Any],
        **_: object,
    ) -> Callable[..., Stream]:
        """Return a callable for a server-streaming RPC, used as ``async for response in method(request)``."""

        def call(request: object, **options: Any) -> Stream:
            return Stream(self, method, request_serializer, response_deserializer, request, **options)

        return call

    def stream_unary(
        self,
        method: str,
        request_serializer: Callable[[Any], bytes],
        response_deserializer: Callable[[bytes], Any],
        **_: object,
    ) -> Callable[..., Awaitable[Any]]:
        """Return a callable for a client-streaming RPC, used as ``await method(requests)``."""

        async def call(requests: AsyncIterator[object], **options: Any) -> Any:
            stream = Stream(self, method, request_serializer, response_deserializer, None, **options)
            try:
                async for request in requests:
                    if stream.done():
                        break
                    await stream.write(request)
                await stream.done_writing()
                if responses := [response async for response in stream]:
                    return responses[0]
                raise _error(grpc.StatusCode.INTERNAL, "the response is missing")
            finally:
                stream.cancel()

        return call

    def stream_stream(
        self,
        method: str,
        request_serializer: Callable[[Any], bytes],
        response_deserializer: Callable[[bytes], Any],
        **_: object,
    ) -> Callable[..., Stream]:
        """Return a callable that creates a bidirectional stream with ``read`` and ``write`` methods."""

        def call(**options: Any) -> Stream:
            return Stream(self, method, request_serializer, response_deserializer, None, **options)

        return call

    # -- for calls -----------------------------------------------------------------------------------------------

    def head(self, method: str, timeout_s: float | None, metadata: Metadata | None) -> bytes:
        """Encode a call's request headers. The timeout is rounded up to whole seconds so that they can be cached."""
        limit_s = 0 if timeout_s is None else max(1, math.ceil(timeout_s))
        key = method, limit_s, *(metadata or ())
        block = self._heads.get(key)
        if block is None:
            authority = "localhost" if self._target.startswith("unix:") else self._target
            block = headers.request(authority, method, self._tls is not None) + headers.literal(b"user-agent", b"knarr")
            block += headers.literal(b"grpc-timeout", format_timeout(limit_s).encode()) if limit_s else b""
            block += headers.metadata(metadata or ())
            if len(self._heads) >= CACHED_HEADERS_MAX:
                self._heads.clear()
            self._heads[key] = block
        return block

    async def start(
        self, head: bytes, message: bytes | None, timeout_s: float | None, waits: bool
    ) -> tuple[ClientConnection, Reply]:
        """Start a call, connecting first if needed. Raises AioRpcError if the server is unreachable.

        If ``waits`` is set, connecting is retried until the timeout.
        """
        caller = self._caller
        if caller is not None and caller.quiet_s > IDLE_S:
            for _ in range(IDLE_YIELDS):
                await asyncio.sleep(0)
        if caller is None or not caller.is_open or caller.is_full:
            began = asyncio.get_running_loop().time()
            caller = await self._get_connection(timeout_s, waits)
            if timeout_s is not None:
                timeout_s -= asyncio.get_running_loop().time() - began
        return caller, caller.start(head, message, timeout_s)

    async def _get_connection(self, timeout_s: float | None, waits: bool) -> ClientConnection:
        """Return the connection as soon as it has room for a call. Concurrent calls share one connection attempt."""
        loop = asyncio.get_running_loop()
        deadline = None if timeout_s is None else loop.time() + timeout_s
        while True:
            if self._is_closed:
                raise grpc.aio.UsageError("Channel is closed.")
            caller = self._caller
            try:
                async with asyncio.timeout_at(deadline):
                    if caller is None or not caller.is_open:  # else another call has connected while this one waited
                        if self._connecting is None:
                            self._connecting = self._tasks.submit(self._connect(), name="connect")
                            self._connecting.add_done_callback(self._on_connect_done)
                        caller = await asyncio.shield(self._connecting)
                    if not caller.is_open:  # it has already ended its calls, and would never end this one
                        raise ConnectionError(f"{self._target}: the connection was closed")
                    await caller.wait_for_room()
                if caller.is_open:
                    return caller
                continue  # the connection ended while this call waited for room
            except TimeoutError:
                raise _error(grpc.StatusCode.DEADLINE_EXCEEDED, f"{self._target} is not responding") from None
            except ConnectionError as err:
                if not waits:
                    raise _error(grpc.StatusCode.UNAVAILABLE, f"{NOT_CONNECTED}; last error: {err}") from err
            await asyncio.sleep(RETRY_S)

    def _on_connect_done(self, task: asyncio.Task[ClientConnection]) -> None:
        self._connecting = None

    async def _connect(self) -> ClientConnection:
        """Open a new connection to the server. Raises ConnectionError."""
        options = self._ping_interval_s or PING_INTERVAL_S, PING_TIMEOUT_S, False, self._buffer_bytes
        try:
            async with asyncio.timeout(CONNECT_S):
                self._caller = await connect(  # set in this step, so that ``close`` either cancels it or closes it
                    self._target, self._tls.current() if self._tls else None, *options
                )
                return self._caller
        except OSError as err:
            # asyncio's own message repeats the address
            cause = os.strerror(err.errno) if isinstance(err, ConnectionError) and err.errno else str(err)
            raise ConnectionError(f"{self._target}: {cause or 'connection timed out'}") from err


class Stream:
    """A streaming gRPC call, which starts on first use. If ``request`` is None, send requests with ``write``.

    If the server refuses the call without processing it, the call is retried with the same requests.
    """

    def __init__(
        self,
        channel: Channel,
        method: str,
        encode: Callable[[Any], bytes],
        decode: Callable[[bytes], Any],
        request: object,
        timeout: float | None = None,
        metadata: Metadata | None = None,
        wait_for_ready: bool = False,
    ) -> None:
        self._channel = channel
        self._encode = encode
        self._decode = decode
        self._head = channel.head(method, timeout, metadata)
        self._message = None if request is None else encode(request)
        self._limits = timeout, wait_for_ready
        self._pending_call: tuple[ClientConnection, Reply] | None = None
        self._attempts_left = ATTEMPTS_MAX
        self._sent: list[bytes | None] = []  # the requests to resend in a retry; None marks the end of the stream
        self._sent_bytes = 0
        self._is_cancelled = False
        self._starting = asyncio.Lock()  # a reader and a writer may both be the first

    def done(self) -> bool:
        """Whether the call has ended."""
        return self._pending_call is not None and self._pending_call[1].done and not self._needs_start()

    async def write(self, request: object) -> None:
        """Send a request. Raises AioRpcError when the call has ended."""
        caller, reply = await self._begin()
        if reply.status is not None:
            raise failure(reply)
        message = self._encode(request)
        if self._sent_bytes > REPLAY_BYTES_MAX:
            self._stop_repeating()
        elif self._attempts_left:
            self._sent.append(message)
            self._sent_bytes += len(message) + 5  # each gRPC message has a 5-byte header
        caller.send(reply, message)
        await caller.wait_drained(reply)

    async def done_writing(self) -> None:
        """Signal that no more requests follow."""
        caller, reply = await self._begin()
        self._sent.append(None)
        caller.send(reply, None)

    async def read(self) -> Any:
        """The next response, or ``grpc.aio.EOF``. Raises AioRpcError when the call has failed."""
        while True:
            caller, reply = await self._begin()
            message = await reply.next()
            if message is not None:
                self._stop_repeating()
                caller.credit(reply)
                return _parse(self._decode, message)
            # If a concurrent write has already retried the call, read from the new attempt instead.
            if self._pending_call == (caller, reply) and not self._needs_start():
                break
        if not reply.is_ok:
            raise failure(reply)
        return grpc.aio.EOF

    async def __aiter__(self) -> AsyncIterator[Any]:
        """Yield the responses until the stream ends. Raises AioRpcError if the call fails."""
        while (response := await self.read()) is not grpc.aio.EOF:
            yield response

    def cancel(self) -> bool:
        """Cancel the call."""
        self._is_cancelled = True
        if self._pending_call is not None:
            caller, reply = self._pending_call
            caller.leave(reply)
        return True

    async def _begin(self) -> tuple[ClientConnection, Reply]:
        if self._needs_start():
            async with self._starting:
                if self._needs_start():
                    await self._start()
        assert self._pending_call is not None
        return self._pending_call

    def _needs_start(self) -> bool:
        return self._pending_call is None or (self._pending_call[1].unprocessed and self._attempts_left > 0)

    async def _start(self) -> None:
        if self._is_cancelled:
            raise _error(grpc.StatusCode.CANCELLED, "the call was cancelled")
        caller, reply = self._pending_call = await self._channel.start(self._head, self._message, *self._limits)
        self._attempts_left -= 1
        if self._is_cancelled:  # the call was canceled while the channel was connecting
            caller.leave(reply)
        for message in self._sent:
            caller.send(reply, message)

    def _stop_repeating(self) -> None:
        self._attempts_left = 0
        self._sent.clear()


def _parse(deserializer: Any, message: bytes) -> Any:
    """Decode a response, even if a server written in Go has sent strings that are not UTF-8. Raises AioRpcError."""
    with suppress(DecodeError):
        return deserializer(message)
    try:
        return deserializer(repair_text(deserializer.__self__, message))  # the deserializer is a class's FromString
    except DecodeError as err:
        raise _error(grpc.StatusCode.INTERNAL, f"grpc: failed to unmarshal the received message: {err}") from err


def failure(reply: Reply) -> grpc.aio.AioRpcError:
    """The error of a call that has ended without a response."""
    assert reply.status is not None
    code, text, metadata = reply.status
    return _error(grpc.StatusCode.INTERNAL if reply.is_ok else code, text or "the response is missing", metadata)


def _error(code: grpc.StatusCode, text: str, metadata: Metadata = ()) -> grpc.aio.AioRpcError:
    return grpc.aio.AioRpcError(code, grpc.aio.Metadata(), grpc.aio.Metadata(*metadata), details=text)
