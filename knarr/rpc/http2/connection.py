"""Manages the lifecycle of a server-side HTTP/2 connection (RFC 9113).

``receiver.py`` handles the client's frames, and ``sender.py`` sends the responses. Frames are processed in the event
loop callback that receives them. If a client stops reading responses, the server stops reading its requests.
"""

import asyncio
import fcntl
import logging
import ssl
import termios
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import grpc

from knarr.rpc.client_trust import rejection_of
from knarr.rpc.http2 import frames
from knarr.rpc.http2.call import Call
from knarr.rpc.http2.frames import ErrorCode, H2ConnectionError, H2StreamError
from knarr.rpc.http2.interfaces import ServerLike
from knarr.rpc.http2.receiver import STREAMS_MAX, Receiver
from knarr.rpc.http2.sender import Sender

if TYPE_CHECKING:
    from asyncio.trsock import TransportSocket

log = logging.getLogger(__name__)

CONNECTION_WINDOW_BYTES = 16 << 20
HELD_BYTES_MAX = 64 << 20
"""The maximum total size of the incomplete and unread request messages on one connection."""
PREFACE_TIMEOUT_S = 20.0
CLOSE_TIMEOUT_S = 20.0
CLOSE_POLL_S = 0.1


class Connection(asyncio.Protocol):
    """The server's end of a connection."""

    def __init__(self, server: ServerLike) -> None:
        self.server = server
        self.loop = asyncio.get_running_loop()
        self.auth_context: dict[str, list[bytes]] = {}
        self.peer = ""
        self.sender = Sender(Receiver(self))
        self.calls: dict[int, Call] = self.sender.streams
        """The running calls, keyed by stream ID."""
        self.draining = False
        """Whether new calls are refused."""
        self._transport: Any = None
        self._tls: ssl.SSLObject | None = None
        self._held = 0
        self._has_only_sessions = False
        self._last_received_at = self.loop.time()
        self._timer: asyncio.TimerHandle | None = None

    # -- asyncio.Protocol ----------------------------------------------------------------------------------------

    def connection_made(self, transport: Any) -> None:
        """Register the connection, record the client's identity, and send the server's settings."""
        self._transport = self.sender.transport = transport
        self.server.connections.add(self)
        self.peer = _peer(transport.get_extra_info("peername"))
        self._tls = transport.get_extra_info("ssl_object")
        if self._tls is not None:
            self.auth_context = _auth_context(self._tls)
        self._timer = self.loop.call_later(PREFACE_TIMEOUT_S, self._on_preface_timeout)
        settings = {
            frames.SETTINGS_MAX_CONCURRENT_STREAMS: STREAMS_MAX,
            frames.SETTINGS_INITIAL_WINDOW_SIZE: self.server.stream_window_bytes,
            frames.SETTINGS_MAX_HEADER_LIST_SIZE: frames.HEADER_LIST_BYTES_MAX,
        }
        self.sender.begin(settings, CONNECTION_WINDOW_BYTES)

    def connection_lost(self, exc: Exception | None) -> None:
        """Cancel all running calls and unregister the connection."""
        self.sender.is_closed = True
        self.server.connections.discard(self)
        if self._timer is not None:
            self._timer.cancel()
        calls = list(self.calls.values())
        self.calls.clear()
        for call in calls:
            call.cancel()
        self.sender.wake_writers()
        self.server.note_closed(self)

    def pause_writing(self) -> None:
        """Stop reading requests while the client is not reading its responses."""
        self.sender.is_paused = True
        if not self.sender.is_closed:
            self._transport.pause_reading()

    def resume_writing(self) -> None:
        """Resume reading requests and sending responses."""
        if not self.sender.is_closed:
            self._transport.resume_reading()
        self.sender.resume()

    def data_received(self, data: bytes) -> None:
        """Check that the client's certificate is still trusted, and process the incoming frames."""
        if self.sender.is_closed:
            return
        self._last_received_at, had_preface = self.loop.time(), self.sender.has_preface
        try:
            if self._tls is not None and not self._has_only_sessions and (reason := rejection_of(self._tls)):
                self._end_all_but_sessions(reason)
            self.sender.receive(data)
            if not had_preface and self.sender.has_preface and not self.sender.is_closed:
                self._schedule_keepalive()
        except H2ConnectionError as err:
            self._close_with_error(err)

    def eof_received(self) -> bool:
        """Close the connection, because a client that has closed its side is not waiting for responses."""
        return False

    # -- for calls -----------------------------------------------------------------------------------------------

    def hold(self, size: int) -> None:
        """Add ``size``, which may be negative, to the count of buffered bytes. Raises H2StreamError above the limit."""
        self._held += size
        if size > 0 and self._held > HELD_BYTES_MAX:
            raise H2StreamError(ErrorCode.ENHANCE_YOUR_CALM, "too many unfinished messages")

    # -- for metrics ---------------------------------------------------------------------------------------------

    def in_flight(self) -> list[str]:
        """Return the methods of the running calls."""
        return [call.head.path for call in self.calls.values() if not call.done]

    def traffic(self) -> tuple[int, int]:
        """Return the bytes of messages received and sent."""
        return self.sender.received_bytes, self.sender.granted_bytes - self.sender.window

    # -- ending --------------------------------------------------------------------------------------------------

    def drain(self) -> None:
        """Refuse new calls, and close the connection once the running calls have ended."""
        if not self.draining:
            self.draining = True
            self.sender.when_idle = self._close_soon
            self.sender.send(frames.goaway(self.sender.last_stream, ErrorCode.NO_ERROR))
            if not self.calls:
                self._close_soon()

    def cancel_calls(self) -> None:
        """End the running calls."""
        for call in list(self.calls.values()):
            call.finish(grpc.StatusCode.UNAVAILABLE, "the server is shutting down")
            call.cancel_handler()

    def close(self) -> None:
        """Abort the connection immediately."""
        if self._transport is not None:
            self._transport.abort()

    def _end_all_but_sessions(self, reason: str) -> None:
        """Stop serving a client that is no longer trusted. As in Kubernetes, its running sessions continue.

        Raises H2ConnectionError if the client has no such session.
        """
        others = [call for call in self.calls.values() if not call.is_authenticated_once]
        if len(others) == len(self.calls):
            raise H2ConnectionError(ErrorCode.NO_ERROR, reason)
        self._has_only_sessions = True
        self.drain()
        for call in others:
            call.finish(grpc.StatusCode.UNAVAILABLE, reason)
            call.cancel_handler()

    def _close_soon(self) -> None:
        self.sender.flush()
        self.sender.is_closed = True
        sock = self._transport.get_extra_info("socket")
        self._transport.close()
        if self._timer is not None:
            self._timer.cancel()
        deadline = self.loop.time() + CLOSE_TIMEOUT_S  # a client may never read the rest
        self._timer = self.loop.call_later(CLOSE_POLL_S, self._abort_when_delivered, sock, deadline)

    def _abort_when_delivered(self, sock: TransportSocket | None, deadline: float) -> None:
        """Abort the connection once all output is delivered or the deadline has passed.

        A normal TLS shutdown waits for the client's close_notify, which an idle grpcio client takes seconds to send.
        """
        is_sent = _is_delivered(sock) and not _buffered_bytes(self._transport)
        if is_sent or self.loop.time() >= deadline:
            self._transport.abort()
        else:
            self._timer = self.loop.call_later(CLOSE_POLL_S, self._abort_when_delivered, sock, deadline)

    def _close_with_error(self, err: H2ConnectionError) -> None:
        log.info("connection refused", extra={"peer": self.peer, "cause": str(err)})
        if self.sender.has_preface:
            self.sender.send(frames.goaway(self.sender.last_stream, err.code, str(err)))
        self._close_soon()

    def _on_preface_timeout(self) -> None:
        self._timer = None
        if not self.sender.has_preface:
            self._transport.abort()

    def _schedule_keepalive(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        # The kernel reports when a Unix socket's client exits, so a PING could only cut off a client that has stalled.
        if self.peer != "unix:":
            self._timer = self.loop.call_later(self.server.keepalive_interval_s, self._keepalive)

    def _keepalive(self) -> None:
        """Send a PING if the client has been silent for an interval."""
        silence_s = self.loop.time() - self._last_received_at
        if silence_s < self.server.keepalive_interval_s:
            self._timer = self.loop.call_later(self.server.keepalive_interval_s - silence_s, self._keepalive)
            return
        self.sender.send(frames.frame(frames.PING, 0, 0, b"alive?\0\0"))
        self._timer = self.loop.call_later(
            self.server.keepalive_timeout_s, self._on_ping_timeout, self._last_received_at
        )

    def _on_ping_timeout(self, received_at: float) -> None:
        if self._last_received_at == received_at:
            self._transport.abort()
        else:
            self._schedule_keepalive()


def _buffered_bytes(transport: asyncio.Transport) -> int:
    """How much data the transport has not passed to the kernel yet."""
    with suppress(AttributeError, RuntimeError):  # it is closed
        return int(transport.get_write_buffer_size())
    return 0


def _is_delivered(sock: TransportSocket | None) -> bool:
    """Whether the peer has acknowledged all data that was written to the socket."""
    try:
        return sock is not None and fcntl.ioctl(sock.fileno(), termios.TIOCOUTQ, bytes(4)) == bytes(4)
    except OSError, ValueError:  # it is closed
        return True


def _peer(address: object) -> str:
    """Format a client address as gRPC does, such as ``ipv4:10.0.0.1:5000``."""
    if not isinstance(address, tuple):
        return "unix:"
    host, port = address[:2]
    return f"ipv4:{host}:{port}" if len(address) == 2 else f"ipv6:[{host}]:{port}"


def _auth_context(ssl_object: ssl.SSLObject) -> dict[str, list[bytes]]:
    """Return the client's TLS identity in the format of grpcio's ``auth_context``."""
    context = {"transport_security_type": [b"ssl"]}
    certificate = ssl_object.getpeercert(binary_form=True)
    if certificate:
        fields: dict[str, Any] = ssl_object.getpeercert() or {}
        subject = fields.get("subject", ())
        names = [value for part in subject for name, value in part if name == "commonName"]
        context["x509_common_name"] = [name.encode() for name in names]
        context["x509_pem_cert"] = [ssl.DER_cert_to_PEM_cert(certificate).encode()]
    return context
