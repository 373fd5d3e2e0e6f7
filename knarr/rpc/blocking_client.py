"""A blocking gRPC client for short commands, which make a few calls one after the other, print and exit.

Loading grpcio and asyncio would take longer than everything else that such a command does. The command's functions are
``async`` all the same, so that they also work with grpcio. But a call made here blocks until its response has arrived,
so its ``await`` never suspends, and :func:`run_blocking` runs such functions without an event loop.
"""

import sys
from _warnings import warn  # the module warnings takes time to load
lazy from binascii import a2b_base64
lazy from urllib.parse import unquote

lazy from google.protobuf.message_factory import GetMessageClass

from knarr.rpc.blocking_connection import Connection, Unprocessed
from knarr.rpc.lite_protobuf import Method
from knarr.rpc.targets import NOT_CONNECTED

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Generator, Iterable, Iterator, Mapping
    from typing import Any, Self

    from google.protobuf.descriptor import ServiceDescriptor

    from knarr.rpc.blocking_connection import Metadata
    from knarr.rpc.tls import TLS


CODES = (
    *("OK", "CANCELLED", "UNKNOWN", "INVALID_ARGUMENT", "DEADLINE_EXCEEDED", "NOT_FOUND", "ALREADY_EXISTS"),
    *("PERMISSION_DENIED", "RESOURCE_EXHAUSTED", "FAILED_PRECONDITION", "ABORTED", "OUT_OF_RANGE", "UNIMPLEMENTED"),
    *("INTERNAL", "UNAVAILABLE", "DATA_LOSS", "UNAUTHENTICATED"),
)


class CallFailed(Exception):
    """A gRPC call failed or could not connect. If ``is_unsent`` is set, the server never received the request."""

    def __init__(
        self, code: str, details: str, metadata: Mapping[str, str | bytes] | None = None, is_unsent: bool = False
    ) -> None:
        """Store the call's status and trailers. In ``metadata``, keys that end in ``-bin`` have bytes values."""
        super().__init__(f"{code}: {details}")
        self.code = code
        self.details = details
        self.metadata = metadata or {}
        self.is_unsent = is_unsent


def failure_of(err: BaseException) -> CallFailed | None:
    """Convert a gRPC error from grpcio or from this module to CallFailed. Return None for other exceptions."""
    grpc = sys.modules.get("grpc")
    if grpc is not None and isinstance(err, grpc.aio.UsageError):
        return CallFailed("UNAVAILABLE", "the client is closed")
    if grpc is None or not isinstance(err, grpc.aio.AioRpcError):
        return err if isinstance(err, CallFailed) else None
    pairs = iter(err.trailing_metadata() or ())  # dict() of grpcio's own type fails before 1.80
    details = err.details() or ""
    return CallFailed(err.code().name, details, dict(pairs), is_unsent=details.startswith(NOT_CONNECTED))


def run_blocking[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine without an event loop. It may only await the blocking calls of a :class:`Service`."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    coroutine.close()
    raise RuntimeError("this coroutine awaits something other than blocking gRPC calls: it needs an event loop")


def methods_of(service: ServiceDescriptor) -> dict[str, Method]:
    """Return the methods of a service by name, from the descriptor in its generated code."""
    return {
        method.name: Method(
            f"/{service.full_name}/{method.name}",
            GetMessageClass(method.output_type).FromString,
            method.client_streaming,
        )
        for method in service.methods
    }


class Service:
    """A blocking gRPC client stub. Call ``await service.Method(request)``, or use ``async for`` for a stream.

    Client-streaming methods take an iterable of requests, in which None waits for one response. The connection is
    reused after a call completes, and is closed if a call is abandoned.

    Close the stub when you are done, or use it in a ``with`` statement.
    """

    _idle: Connection | None = None

    def __init__(
        self,
        endpoint: str,
        methods: Mapping[str, Method],
        tls: TLS | None = None,
        connect_timeout_s: float | None = None,
    ) -> None:
        """Create a stub for ``unix:///path`` or ``host:port``. Raises OSError if the TLS files are unusable."""
        self._connect_timeout_s = () if connect_timeout_s is None else (connect_timeout_s,)
        self._endpoint = endpoint
        self._methods = methods
        self._files = tls
        self._has_connected = False
        self._tls = None if tls is None else tls.client_context()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __del__(self) -> None:
        """Close a leaked connection, which a reference cycle would otherwise keep open until garbage collection."""
        if self._idle is not None:
            self.close()
            warn(f"unclosed gRPC client of {self._endpoint}", ResourceWarning, 2)

    def __getattr__(self, name: str) -> Any:
        """Return a function that calls the RPC method ``name``. Raises AttributeError if there is none."""
        method = self._methods.get(name)
        if method is None:
            raise AttributeError(name)

        def ask(request: Any, metadata: Metadata = (), timeout: float | None = None) -> Response:
            if method.takes_stream:
                sent: Iterable[bytes | None] = (None if item is None else item.SerializeToString() for item in request)
            else:
                sent = [request.SerializeToString()]
            return Response(method.parse, self._call(method.path, sent, metadata, timeout))

        return ask

    def close(self) -> None:
        """Close the connection."""
        idle, self._idle = self._idle, None  # first, because Ctrl-C may arrive during the system call
        if idle is not None:
            idle.close()

    def _call(
        self, method: str, requests: Iterable[bytes | None], metadata: Metadata, timeout_s: float | None
    ) -> Generator[bytes]:
        """Yield the response messages as they arrive. Raises CallFailed."""
        is_repeatable = self._idle is not None and isinstance(requests, list)
        connection = self._get_connection()
        try:
            trailers = yield from connection.run(method, requests, metadata, timeout_s)
        except TimeoutError as err:
            connection.close()
            raise CallFailed("DEADLINE_EXCEEDED", "timed out waiting for a response") from err
        except OSError as err:
            connection.close()
            if not (is_repeatable and isinstance(err, Unprocessed)):
                raise _unavailable(err) from err
            yield from self._call(method, requests, metadata, timeout_s)  # on a new connection
            return
        except BaseException:
            connection.close()
            raise
        self.close()
        self._idle = connection
        _check(trailers)

    def _get_connection(self) -> Connection:
        """Return the previous call's connection if it can be reused, else a new one. Raises CallFailed."""
        idle, self._idle = self._idle, None
        if idle is not None:
            if idle.can_reuse():
                return idle
            idle.close()
        if self._files is not None and self._has_connected:
            try:
                self._tls = self._files.client_context()  # the certificate may have been renewed
            except OSError:
                pass  # a renewal has written only some of the files
        self._has_connected = True
        try:
            return Connection(self._endpoint, self._tls, *self._connect_timeout_s)
        except OSError as err:
            raise _unavailable(err, is_unsent=True) from err


def _unavailable(err: OSError, is_unsent: bool = False) -> CallFailed:
    return CallFailed("UNAVAILABLE", err.strerror or str(err), is_unsent=is_unsent)


def _check(trailers: Mapping[str, str]) -> None:
    """Raise CallFailed unless the trailers have the status OK."""
    status = trailers.get("grpc-status", "2")
    if status != "0":
        code = CODES[int(status)] if status.isdigit() and int(status) < len(CODES) else "UNKNOWN"
        metadata = {name: a2b_base64(f"{text}==") if name.endswith("-bin") else text for name, text in trailers.items()}
        raise CallFailed(code, unquote(trailers.get("grpc-message", "")), metadata)


class Response:
    """A pending gRPC response. Use ``await`` for a single message, or ``async for`` for a stream."""

    def __init__(self, parse: Callable[[bytes], Any], messages: Generator[bytes]) -> None:
        self._parse = parse
        self._messages = messages

    def __await__(self) -> Generator[Any, None, Any]:
        """Return the message. Raises CallFailed."""
        yield from ()
        [response] = self._messages
        return self._parse(response)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Any:
        """Return the next message. Raises CallFailed."""
        for message in self._messages:
            return self._parse(message)
        raise StopAsyncIteration

    def iter_messages(self) -> Iterator[Any]:
        """Return an ordinary iterator over the messages, for use outside coroutines. It may raise CallFailed."""
        return map(self._parse, self._messages)

    def cancel(self) -> None:
        """Cancel the call."""
        self._messages.close()
