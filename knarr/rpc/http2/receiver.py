"""Dispatches a client's HTTP/2 frames to gRPC calls.

Limits on streams, headers and buffered messages bound the memory that a client can consume.
"""

import grpc

from knarr.rpc.http2.call import Call, StreamCall, UnaryCall
from knarr.rpc.http2.core import Events
from knarr.rpc.http2.frames import ErrorCode, H2ConnectionError, H2StreamError
from knarr.rpc.http2.headers import HeadReader
from knarr.rpc.http2.interfaces import ConnectionLike

STREAMS_MAX = 10_000


class Receiver(Events):
    """Handles the events of one connection."""

    def __init__(self, connection: ConnectionLike) -> None:
        self._connection = connection
        self._server = connection.server
        self._heads = HeadReader()

    def on_open(self, id: int, block: bytes, ends: bool) -> None:
        """Start a call for a new stream, or reject the request."""
        connection = self._connection
        head = self._heads.known.get(block) or self._heads.read(block)
        if connection.draining or len(connection.calls) >= STREAMS_MAX:
            raise H2StreamError(ErrorCode.REFUSED_STREAM, "no more calls")
        if head.http_status != 200:
            return connection.sender.refuse_http(id, head.http_status)
        handler = self._server.handlers_by_path.get(head.path) or self._server.find(head)
        if handler is None:
            return connection.sender.refuse(
                id, grpc.StatusCode.UNIMPLEMENTED.value[0], _unknown_method_message(head.path)
            )
        call = (StreamCall if handler.request_streaming else UnaryCall)(connection, id, head, handler)
        connection.calls[id] = call
        if ends:
            call.end()

    def on_headers(self, stream: Call | None, block: bytes, ends: bool) -> None:
        """Handle request trailers, which must end the stream."""
        self._heads.skip(block)
        if stream is None:
            raise H2ConnectionError(ErrorCode.STREAM_CLOSED, "HEADERS on a closed stream")
        if not ends:
            raise H2StreamError(ErrorCode.PROTOCOL_ERROR, "trailers must end the stream")
        stream.end()

    def on_data(self, stream: Call, data: bytes, ends: bool) -> None:
        """Pass request data to the stream's call."""
        if data and not stream.done:
            stream.receive(data)
        if ends:
            stream.end()

    def on_reset(self, stream: Call, code: int) -> None:
        """Cancel the call whose stream was reset."""
        stream.cancel()

    def on_drained(self, stream: Call) -> None:
        """Wake the handlers that are waiting to send more messages."""
        self._connection.sender.wake_writers()

    def on_sent(self, stream: Call) -> None:
        """Remove the call now that its response is complete."""
        self._connection.sender.forget(stream)


def _unknown_method_message(path: str) -> str:
    """Return the error text of grpc-go, which etcd's clients recognize."""
    service, _, method = path.removeprefix("/").rpartition("/")
    return f"unknown method {method} for service {service}" if service else f"malformed method name: {path!r}"
