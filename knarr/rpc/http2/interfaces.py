"""Protocol classes through which the gRPC server, its connections and its calls refer to each other."""

import asyncio
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Protocol

from knarr.concurrency.tasks import TaskSet
from knarr.rpc.http2.headers import Head

if TYPE_CHECKING:
    import grpc


class ServerLike(Protocol):
    """The parts of :class:`server.Server` that connections and calls use."""

    receive_bytes_max: int
    stream_window_bytes: int
    keepalive_interval_s: float
    keepalive_timeout_s: float
    connections: set[Any]
    tasks: TaskSet
    handlers_by_path: dict[str, Any]

    @property
    def handled(self) -> Mapping[str, list[int]]:
        """The number of ended calls, by method and status code."""

    def find(self, head: Head) -> grpc.RpcMethodHandler | None:
        """Return the handler of a method, or None."""

    def note_closed(self, connection: Any) -> None:
        """Update the server's statistics after a connection has closed."""


class SenderLike(Protocol):
    """The parts of :class:`sender.Sender` that are used to respond to calls."""

    initial_window: int

    def credit(self, call: Any) -> None:
        """Send a WINDOW_UPDATE for what the call has read."""

    def send_unary(self, call: Any, message: bytes) -> None:
        """End a call with a response message and the status OK."""

    def send_pieces(self, call: Any, pieces: list[bytes]) -> None:
        """Send a response that is given as a list of chunks, and end the call with the status OK."""

    def send_nowait(self, call: Any, message: bytes) -> bool:
        """Send a stream message if that is possible without waiting. Return whether it was sent."""

    async def send_message(self, call: Any, message: bytes) -> None:
        """Send a stream message, waiting if flow control or a slow client delays it."""

    def send_status(self, call: Any, code: int, text: str) -> None:
        """End a call with a status."""

    def refuse(self, stream: int, code: int, text: str) -> None:
        """Send a response that consists only of a gRPC status."""

    def refuse_http(self, stream: int, status: int) -> None:
        """Reject a non-gRPC request with an HTTP status."""

    def forget(self, call: Any) -> None:
        """Remove a call whose response is complete."""

    def wake_writers(self) -> None:
        """Resume the calls that wait until their messages are sent."""


class ConnectionLike(Protocol):
    """The parts of :class:`connection.Connection` that calls and the frame receiver use."""

    server: ServerLike
    loop: asyncio.AbstractEventLoop
    calls: dict[int, Any]
    draining: bool
    auth_context: dict[str, list[bytes]]
    peer: str

    @property
    def sender(self) -> SenderLike:
        """Sends the responses of calls."""

    def hold(self, size: int) -> None:
        """Add ``size``, which may be negative, to the count of buffered bytes. Raises H2StreamError above the limit."""
