"""A client's HTTP/2 connection with blocking I/O, for one gRPC call at a time.

A failure of the connection raises OSError. The status of a call is in its trailers.

Source: RFC 9113 (HTTP/2) and gRPC's "gRPC over HTTP2".
"""

import _socket  # not socket, whose enumerations take longer to load than a call takes
import time
lazy from select import POLLIN, poll

from knarr.concurrency.timeouts import finite_or_none
from knarr.installation.portable import keepalive_options
from knarr.rpc.headers import read_fields, write_fields
from knarr.rpc.http2 import frames
from knarr.rpc.http2.core import Core, Events, Stream
from knarr.rpc.http2.timeout_header import format_timeout
from knarr.rpc.targets import SocketAlias

TYPE_CHECKING = False
if TYPE_CHECKING:
    import ssl
    from collections.abc import Generator, Iterable, Sequence
    from typing import Any

    Metadata = Sequence[tuple[str, str]]

RECEIVE_WINDOW_BYTES = frames.WINDOW_MAX
"""How much the service may send before we send a WINDOW_UPDATE."""
READ_BYTES = 1 << 16
"""The size of each socket read. It exceeds a TLS record, so OpenSSL never buffers data that poll would miss."""

PORT_DEFAULT = "443"
CONNECT_TIMEOUT_S = 10.0
"""How long a remote host may take to accept a connection."""
KEEPALIVE_INTERVAL_S, KEEPALIVE_PROBE_INTERVAL_S, KEEPALIVE_PROBES = 30, 5, 3
"""The TCP keepalive settings: idle time before the first probe, time between probes, and number of probes."""

LOST = "the connection was lost"
CLOSED_AFTER_HANDSHAKE = (
    "the server closed the connection without a response; it may have rejected the client certificate"
)


class NotGrpc(ConnectionError):
    """The server has responded in a protocol other than gRPC."""

    def __init__(self) -> None:
        super().__init__("the endpoint does not speak gRPC")


class Unprocessed(ConnectionError):
    """The server has reported that it did not process the call, so the call can safely be retried."""


def _connect(endpoint: str, tls: ssl.SSLContext | None, timeout_s: float) -> Any:
    """Connect to ``endpoint``. Raises OSError."""
    if endpoint.startswith("unix:"):
        local = _socket.socket(_socket.AF_UNIX)
        try:
            with SocketAlias(endpoint.removeprefix("unix:").removeprefix("//")) as path:
                local.connect(path)
        except OSError:
            local.close()
            raise
        return local
    name, _, port = endpoint.rpartition(":")
    if not name or port.endswith("]"):
        name = endpoint
        port = PORT_DEFAULT
    host = name.strip("[]").encode()  # for a string Python would load the codec for international names
    remote = _connect_to(host, port, timeout_s)
    remote.setsockopt(_socket.IPPROTO_TCP, _socket.TCP_NODELAY, 1)
    remote.setsockopt(_socket.SOL_SOCKET, _socket.SO_KEEPALIVE, 1)
    for option, value in keepalive_options(KEEPALIVE_INTERVAL_S, KEEPALIVE_PROBE_INTERVAL_S, KEEPALIVE_PROBES).items():
        remote.setsockopt(_socket.IPPROTO_TCP, option, value)
    return tls.wrap_socket(remote, server_hostname=host) if tls is not None else remote  # type: ignore[arg-type]


def _connect_to(host: bytes, port: str, timeout_s: float) -> _socket.socket:
    """Try each of the host's addresses, and return the first connection. If all fail, raise the last OSError."""
    failure: OSError | None = None
    for family, kind, protocol, _, address in _socket.getaddrinfo(host, port, 0, _socket.SOCK_STREAM):
        remote = _socket.socket(family, kind, protocol)
        remote.settimeout(finite_or_none(timeout_s))
        try:
            remote.connect(address)
        except OSError as err:
            remote.close()
            failure = err
        else:
            return remote
    raise failure or OSError(f"no address for {host.decode()}")


class Connection(Events):
    """A blocking HTTP/2 connection to ``unix:///path`` or ``host:port`` that runs one gRPC call at a time."""

    def __init__(self, endpoint: str, tls: ssl.SSLContext | None, connect_timeout_s: float = CONNECT_TIMEOUT_S) -> None:
        """Connect to the endpoint. Raises OSError."""
        is_local = endpoint.startswith("unix:")
        self._scheme = "https" if tls else "http"
        self._authority = "localhost" if is_local else endpoint
        self._socket = _connect(endpoint, tls, connect_timeout_s)
        self._is_secure = tls is not None
        self._is_reusable = True
        """Whether another call may use this connection."""
        self._deadline: float | None = None
        """The current call's deadline on the monotonic clock, if it has one."""
        self._received = bytearray()
        """Received message bytes that have not been yielded yet."""
        self._trailers: dict[str, str] | None = None
        """The current call's trailers, or None until the call ends."""
        self._failure: ConnectionError | None = None
        """Why the call cannot complete. Messages received earlier are still yielded."""
        self._core = Core(self, True, time.monotonic)
        settings = {frames.SETTINGS_HEADER_TABLE_SIZE: 0, frames.SETTINGS_INITIAL_WINDOW_SIZE: RECEIVE_WINDOW_BYTES}
        self._core.begin(settings, RECEIVE_WINDOW_BYTES)

    def close(self) -> None:
        """Close the connection. This cancels the current call."""
        self._socket.close()

    def can_reuse(self) -> bool:
        """Return whether another call may use the connection. Unread input rules this out, since it may be a GOAWAY."""
        poller = poll()
        poller.register(self._socket, POLLIN)
        return self._is_reusable and not poller.poll(0)

    def run(
        self, method: str, requests: Iterable[bytes | None], metadata: Metadata, timeout_s: float | None
    ) -> Generator[bytes, None, dict[str, str]]:
        """Call ``method``: yield the response messages as they arrive, then return the trailers. Raises OSError.

        All requests are sent first, except that each None among them waits for one response.
        """
        stream = self._begin(method, metadata, timeout_s)
        for request in requests:
            if request is not None:
                self._send(stream, b"\0" + len(request).to_bytes(4) + request)
            elif (response := self._next_response()) is not None:
                yield response
            if self._trailers is not None:
                self._is_reusable = False  # the service waits for the rest of the request
                break
        else:
            self._core.end(stream)
        yield from iter(self._next_response, None)
        assert self._trailers is not None
        return self._trailers

    def _next_response(self) -> bytes | None:
        """Wait for the next response message. Return None if the call has ended."""
        while (end := 5 + int.from_bytes(self._received[1:5])) > len(self._received):
            if self._trailers is not None:
                return None
            self._receive()
        response = bytes(self._received[5:end])
        del self._received[:end]
        return response

    def _begin(self, method: str, metadata: Metadata, timeout_s: float | None) -> Stream:
        self._trailers = self._deadline = self._failure = None
        if timeout_s is not None:
            self._deadline = time.monotonic() + timeout_s
            metadata = (*metadata, ("grpc-timeout", format_timeout(timeout_s)))
        fields = (
            (":method", "POST"),
            (":scheme", self._scheme),
            (":path", method),
            (":authority", self._authority),
            ("content-type", "application/grpc"),
            ("te", "trailers"),
            *metadata,
        )
        stream = Stream(self._core.next_id(), self._core.initial_window)
        self._core.streams = {stream.id: stream}
        self._core.send_block(stream.id, write_fields(fields), is_end=False)
        return stream

    def _send(self, stream: Stream, data: bytes) -> None:
        """Send a message as fast as flow control allows.

        Short messages are batched with the following frames, because every write wakes up the server.
        """
        core = self._core
        if core.fits(stream, len(data)):
            core.send(frames.frame(frames.DATA, 0, stream.id, data))
        else:
            core.write(stream, [data])
        while stream.pending and self._trailers is None:
            if min(core.window, stream.window) > 0:
                self._flush()
                core.pump(stream)
            else:
                self._receive()
        if sum(map(len, core.out)) >= frames.WINDOW_DEFAULT:
            self._flush()

    def _flush(self) -> None:
        out, self._core.out = self._core.out, []
        if out:
            self._apply_deadline()
            try:
                self._socket.sendall(b"".join(out))
            except OSError as err:
                raise self._explain(err) from None

    def _explain(self, err: OSError) -> OSError:
        """Return the error to report if reading or writing has failed with ``err``.

        In TLS 1.3, a server checks the client's certificate only after the client has finished its handshake. Depending
        on timing, the client sees the rejection as a failed write, a reset, an alert or the end of the stream.
        """
        if not self._is_secure or self._core.is_configured or isinstance(err, TimeoutError):
            return err
        alert = getattr(err, "reason", None) or ""
        return ConnectionError(f"{CLOSED_AFTER_HANDSHAKE} ({alert})" if "ALERT" in alert else CLOSED_AFTER_HANDSHAKE)

    def _apply_deadline(self) -> None:
        """Set the socket's timeout to the time that the call has left. After that the socket raises TimeoutError."""
        left_s = None if self._deadline is None else max(self._deadline - time.monotonic(), 1e-3)
        self._socket.settimeout(finite_or_none(left_s))

    def _receive(self) -> None:
        """Flush buffered frames, and handle the next incoming data. Raises OSError if the call is lost."""
        if self._failure:
            raise self._failure
        self._flush()
        self._apply_deadline()
        try:
            data = self._socket.recv(READ_BYTES)
        except ConnectionResetError:
            data = b""
        except OSError as err:
            raise self._explain(err) from None
        if not data:
            raise self._explain(ConnectionError(LOST))
        try:
            self._core.receive(data)
        except frames.H2ConnectionError as err:
            raise NotGrpc from err

    def on_data(self, stream: Stream, data: bytes, ends: bool) -> None:
        """Buffer response data, and extend the flow-control window when needed."""
        if ends:  # a gRPC response ends with trailers
            raise NotGrpc
        self._received += data
        if stream.received > RECEIVE_WINDOW_BYTES // 4:
            self._core.credit(stream)

    def on_headers(self, stream: Stream | None, block: bytes, ends: bool) -> None:
        """Store the trailers that end the response. The initial headers are ignored."""
        if stream is not None and ends:
            self._trailers = read_fields(block)

    def on_reset(self, stream: Stream, code: int) -> None:
        """Fail the current call because the server reset its stream."""
        error = Unprocessed if code == frames.ErrorCode.REFUSED_STREAM else ConnectionError
        self._failure = error("the server reset the stream")

    def on_goaway(self, last: int, text: str) -> None:
        """Stop reusing the connection, and fail the current call if the server will not process it."""
        self._is_reusable = False
        if last < self._core.last_stream:
            self._failure = Unprocessed(text or "the server is shutting down")
