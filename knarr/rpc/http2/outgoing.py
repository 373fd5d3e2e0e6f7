"""A gRPC client for one call that sends a stream of messages, on an HTTP/2 connection of its own.

The members of a store send each other messages this way. With grpcio's channels each message would pass through two
threads and take some 200 µs longer, on both ends, and a client's write waits for four such messages in a row.
"""

from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from knarr.rpc.http2 import headers
from knarr.rpc.http2.client_connection import ClientConnection, connect
from knarr.rpc.http2.replies import Reply

if TYPE_CHECKING:
    from knarr.rpc.tls import TLS


class Broken(OSError):
    """The call was aborted: the connection was lost, or one side canceled the call."""


async def open_stream(url: str, path: str, tls: TLS | None, silence_s: float, ping_timeout_s: float) -> OutgoingStream:
    """Start a call of the method ``path`` at ``url``. The caller closes it.

    If the server is silent for ``silence_s``, it is pinged, and has ``ping_timeout_s`` to respond.
    Raises OSError, also for certificates that are unusable or not trusted.
    """
    parts = urlsplit(url)
    context = tls.client_context() if tls is not None else None
    caller = await connect(f"{parts.hostname}:{parts.port or 0}", context, silence_s, ping_timeout_s, True)
    return OutgoingStream(caller, caller.start(headers.request(parts.netloc, path, context is not None), None, None))


class OutgoingStream:
    """A client-streaming gRPC call. Messages are sent immediately, or queued if flow control requires it."""

    def __init__(self, caller: ClientConnection, reply: Reply) -> None:
        self._caller = caller
        self._reply = reply

    async def wait_for_end(self) -> str:
        """Wait for the call to end, and return the server's status message. Only one task may wait. Raises Broken."""
        await self._reply.wait_for_end()
        assert self._reply.status is not None
        code, text, _ = self._reply.status
        if not self._reply.is_from_server:
            raise Broken(text)
        return text or f"the call ended with status {code.value[0]}"

    @property
    def waiting_bytes(self) -> int:
        """The number of bytes that are queued until the server reads earlier messages."""
        return self._reply.pending_bytes

    def send(self, message: bytes) -> None:
        """Send a message, or queue it if flow control requires that. Do nothing if the call has ended.

        The output is flushed immediately, because the event loop may block on a disk write next.
        """
        self._caller.send(self._reply, message)
        self._caller.flush()

    def close(self) -> None:
        """Cancel the call and close the connection."""
        self._caller.close()
