"""A load generator for unary gRPC calls, light enough that the server is always the bottleneck.

``grpcio`` spends about 100 µs in Python and C per call, more than etcd spends on a put, so it would measure the client.
This generator spends 6 to 10 µs: it writes prebuilt frames and parses only where each response ends (HTTP/2, RFC 9113,
over plain sockets; one process, one thread). A client is a stream that sends its next request after each response.
Clients share connections, as real clients do, with at most ``CLIENTS_PER_CONNECTION`` on each.
"""

import select
import socket
import struct
import time
from collections.abc import Callable
from dataclasses import dataclass, field

import hpack

CLIENTS_PER_CONNECTION = 32

DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM, END_HEADERS, ACK = 1, 4, 1
SETTINGS_INITIAL_WINDOW_SIZE = 4
WINDOW_MAX = 2**31 - 1
WINDOW_DEFAULT = 65_535


class CallFailed(Exception):
    """The server responded with an error, or closed the connection."""


@dataclass
class Result:
    """The result of a load run: the number of completed calls, the duration, and each call's latency in seconds."""

    calls: int = 0
    seconds: float = 0.0
    latencies: list[float] = field(default_factory=list)


def load(
    address: tuple[str, int], method: str, request: Callable[[int], bytes], clients: int, seconds: float
) -> Result:
    """Have ``clients`` call ``method`` (``/package.Service/Name``) for ``seconds``.

    ``request(n)`` is the encoded message of the n-th call. Raises CallFailed, OSError.
    """
    result = Result()
    numbers = iter(range(1 << 62))
    count = -(-clients // CLIENTS_PER_CONNECTION)
    shares = [clients // count + (index < clients % count) for index in range(count)]
    connections = [Connection(address, method, lambda: request(next(numbers)), share, result) for share in shares]
    epoll = select.epoll()
    by_fd = {connection.sock.fileno(): connection for connection in connections}
    start = time.perf_counter()
    for fd, connection in by_fd.items():
        epoll.register(fd, select.EPOLLIN)
        connection.start()
    while (elapsed := time.perf_counter() - start) < seconds:
        for fd, _ in epoll.poll(seconds - elapsed):
            by_fd[fd].receive()
    result.seconds = time.perf_counter() - start
    for connection in connections:
        connection.sock.close()
    epoll.close()
    return result


class Connection:
    """One HTTP/2 connection and the clients on it."""

    def __init__(
        self, address: tuple[str, int], method: str, request: Callable[[], bytes], clients: int, result: Result
    ) -> None:
        self.sock = socket.create_connection(address)
        self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._headers = headers(method, f"{address[0]}:{address[1]}")
        self._request = request
        self._clients = clients
        self._result = result
        self._stream = 1
        self._sent_at: dict[int, float] = {}
        self._responded: set[int] = set()  # streams whose response message has arrived
        self._window = WINDOW_DEFAULT
        self._received = 0
        self._inbox = b""
        self._held = 0  # clients that wait for the server's window
        preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
        settings = struct.pack(">HI", SETTINGS_INITIAL_WINDOW_SIZE, WINDOW_MAX)
        grant = struct.pack(">I", WINDOW_MAX - WINDOW_DEFAULT)
        self.sock.sendall(preface + frame(SETTINGS, 0, 0, settings) + frame(WINDOW_UPDATE, 0, 0, grant))

    def start(self) -> None:
        """Send the first request of every client."""
        self._send(self._clients)

    def _send(self, clients: int) -> None:
        """Send one request for each of ``clients`` clients, in a single write."""
        out = []
        now = time.perf_counter()
        for left in range(clients, 0, -1):
            message = self._request()
            if len(message) + 5 > self._window:
                self._held += left
                break
            self._window -= len(message) + 5
            stream, self._stream = self._stream, self._stream + 2
            out.append(frame(HEADERS, END_HEADERS, stream, self._headers))
            out.append(frame(DATA, END_STREAM, stream, b"\0" + struct.pack(">I", len(message)) + message))
            self._sent_at[stream] = now
        if out:
            self.sock.sendall(b"".join(out))

    def receive(self) -> None:
        """Read the available data, and send the next request for each client that received a response."""
        received = self.sock.recv(1 << 18)
        if not received:
            raise CallFailed("the server closed the connection")
        inbox = self._inbox + received
        at = 0
        end = len(inbox)
        free = 0
        while end - at >= 9:
            size = int.from_bytes(inbox[at : at + 3], "big")
            if end - at < 9 + size:
                break
            kind = inbox[at + 3]
            flags = inbox[at + 4]
            stream = int.from_bytes(inbox[at + 5 : at + 9], "big")
            if kind == DATA:
                self._responded.add(stream)
                self._received += size
            elif kind != HEADERS:
                self._control(kind, flags, inbox[at + 9 : at + 9 + size])
            if flags & END_STREAM and kind in (DATA, HEADERS):
                self._finish(stream)
                free += 1
            at += 9 + size
        self._inbox = inbox[at:]
        if self._received > 1 << 28:
            self.sock.sendall(frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", self._received)))
            self._received = 0
        free = free + self._held
        self._held = 0
        if free:
            self._send(free)

    def _finish(self, stream: int) -> None:
        if stream not in self._responded:  # trailers only: an error status
            raise CallFailed("the server responded with an error")
        self._responded.discard(stream)
        self._result.calls += 1
        self._result.latencies.append(time.perf_counter() - self._sent_at.pop(stream))

    def _control(self, kind: int, flags: int, payload: bytes) -> None:
        if kind == SETTINGS and not flags & ACK:
            self.sock.sendall(frame(SETTINGS, ACK, 0, b""))
        elif kind == PING and not flags & ACK:
            self.sock.sendall(frame(PING, ACK, 0, payload))
        elif kind == WINDOW_UPDATE:
            # Stream-level updates are counted too. A request is far smaller than a stream's window, and servers that
            # update streams also update the connection, so the error never exceeds the data in flight.
            self._window += int.from_bytes(payload, "big")
        elif kind in (GOAWAY, RST_STREAM):
            raise CallFailed(f"the server aborted the call: {payload[8:].decode(errors='replace') or payload.hex()}")


def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    """An HTTP/2 frame (RFC 9113 §4.1)."""
    return len(payload).to_bytes(3, "big") + bytes((kind, flags)) + stream.to_bytes(4, "big") + payload


def headers(method: str, authority: str) -> bytes:
    """A header block for a gRPC request, without the dynamic table: literals never indexed (RFC 7541 §6.2.2), so that
    the same bytes can be reused."""
    block = b"\x83\x86"  # :method POST, :scheme http (static table)
    for name, value in (
        (b"\x04", method),  # :path
        (b"\x01", authority),  # :authority
        (b"\x0f\x10", "application/grpc"),  # content-type
        (None, "trailers"),
    ):
        block += (b"\x00" + text("te") if name is None else name) + text(value)
    return block


def text(value: str) -> bytes:
    """A string literal without Huffman coding (RFC 7541 §5.2)."""
    encoded = value.encode()
    assert len(encoded) < 127
    return bytes((len(encoded),)) + encoded


# -- one call at a time ------------------------------------------------------------------------------------------

SETTINGS_HEADER_TABLE_SIZE = 1
TIMEOUT_S = 60.0


class Caller:
    """A connection to a unix socket for one call at a time."""

    def __init__(self, path: str) -> None:
        self._sock = socket.socket(socket.AF_UNIX)
        self._sock.settimeout(TIMEOUT_S)
        self._sock.connect(path)
        self._stream = 1
        self._headers: dict[str, bytes] = {}
        self._response = self._inbox = b""
        # Without a dynamic table, header blocks are independent of each other, so they can be skipped.
        settings = struct.pack(">HIHI", SETTINGS_HEADER_TABLE_SIZE, 0, SETTINGS_INITIAL_WINDOW_SIZE, WINDOW_MAX)
        grant = struct.pack(">I", WINDOW_MAX - WINDOW_DEFAULT)
        preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
        self._sock.sendall(preface + frame(SETTINGS, 0, 0, settings) + frame(WINDOW_UPDATE, 0, 0, grant))

    def fileno(self) -> int:
        """Readable when :meth:`receive` has something to do."""
        return self._sock.fileno()

    def call(self, method: str, message: bytes) -> bytes:
        """Return the response message. Raises CallFailed with the server's error message, or OSError."""
        self.send(method, message)
        while (response := self.receive()) is None:
            pass
        return response

    def send(self, method: str, message: bytes) -> None:
        """Begin a call. Raises OSError."""
        stream, self._stream = self._stream, self._stream + 2
        block = self._headers.get(method) or self._headers.setdefault(method, headers(method, "localhost"))
        body = b"\0" + struct.pack(">I", len(message)) + message
        self._response = b""
        self._sock.sendall(frame(HEADERS, END_HEADERS, stream, block) + frame(DATA, END_STREAM, stream, body))

    def receive(self) -> bytes | None:
        """Read more of the response, and return its message once it is complete. Raises CallFailed, OSError."""
        received = self._sock.recv(1 << 18)
        if not received:
            raise CallFailed("the server closed the connection")
        inbox = self._inbox + received
        ended = False
        while len(inbox) >= 9 and len(inbox) >= (end := 9 + int.from_bytes(inbox[:3], "big")):
            kind = inbox[3]
            flags = inbox[4]
            payload = inbox[9:end]
            inbox = inbox[end:]
            if kind == DATA:
                self._response += payload
            elif kind == SETTINGS and not flags & ACK:
                self._sock.sendall(frame(SETTINGS, ACK, 0, b""))
            elif kind == PING and not flags & ACK:
                self._sock.sendall(frame(PING, ACK, 0, payload))
            elif kind in (GOAWAY, RST_STREAM):
                raise CallFailed("the server aborted the call")
            elif kind == HEADERS and flags & END_STREAM and not self._response:
                raise CallFailed(dict(hpack.Decoder().decode(payload)).get("grpc-message", "without a message"))
            ended = ended or (kind in (DATA, HEADERS) and bool(flags & END_STREAM))
        self._inbox = inbox
        return self._response[5:] if ended else None

    def close(self) -> None:
        """Close the connection."""
        self._sock.close()


# -- watchers ----------------------------------------------------------------------------------------------------

WATCHERS_PER_CONNECTION = 100


def fan_out(
    address: tuple[str, int], watch: bytes, put: Callable[[int], bytes], watchers: int, seconds: float
) -> Result:
    """Put repeatedly, each time after all ``watchers`` (one stream each) have received the previous put's event.

    ``watch`` is the encoded WatchRequest, ``put(n)`` the n-th PutRequest. ``calls`` are events delivered, ``latencies``
    the times from a put to its last event. Raises CallFailed, OSError.
    """
    result = Result()
    shares = [min(WATCHERS_PER_CONNECTION, watchers - at) for at in range(0, watchers, WATCHERS_PER_CONNECTION)]
    connections = [_WatchConnection(address, watch, share) for share in shares]
    putting = _WatchConnection(address, b"", 0)
    epoll = select.epoll()
    by_fd = {connection.sock.fileno(): connection for connection in (*connections, putting)}
    for fd in by_fd:
        epoll.register(fd, select.EPOLLIN)

    def until_received() -> None:
        missing = watchers
        while missing > 0:
            for fd, _ in epoll.poll(30) or [(-1, 0)]:
                if fd == -1:
                    raise CallFailed("an event did not arrive within 30 s")
                count = by_fd[fd].receive()
                missing -= count if by_fd[fd] is not putting else 0

    until_received()  # every watch is created
    start = time.perf_counter()
    for number in range(1 << 62):
        sent = time.perf_counter()
        if sent - start >= seconds:
            break
        putting.call("/etcdserverpb.KV/Put", put(number))
        until_received()
        result.calls += watchers
        result.latencies.append(time.perf_counter() - sent)
    result.seconds = time.perf_counter() - start
    for connection in by_fd.values():
        connection.sock.close()
    epoll.close()
    return result


class _WatchConnection:
    """A connection with one Watch stream per watcher."""

    def __init__(self, address: tuple[str, int], watch: bytes, watchers: int) -> None:
        self.sock = socket.create_connection(address)
        self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._authority = f"{address[0]}:{address[1]}"
        self._inbox = b""
        self._stream = 1
        settings = struct.pack(">HI", SETTINGS_INITIAL_WINDOW_SIZE, WINDOW_MAX)
        grant = struct.pack(">I", WINDOW_MAX - WINDOW_DEFAULT)
        preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
        self.sock.sendall(preface + frame(SETTINGS, 0, 0, settings) + frame(WINDOW_UPDATE, 0, 0, grant))
        for _ in range(watchers):
            self.call("/etcdserverpb.Watch/Watch", watch, ends=False)

    def call(self, method: str, message: bytes, ends: bool = True) -> None:
        """Send the first message of a call."""
        stream, self._stream = self._stream, self._stream + 2
        body = b"\0" + struct.pack(">I", len(message)) + message
        flags = END_STREAM if ends else 0
        self.sock.sendall(
            frame(HEADERS, END_HEADERS, stream, headers(method, self._authority)) + frame(DATA, flags, stream, body)
        )

    def receive(self) -> int:
        """Return the number of messages received. Messages are small, so each is one frame."""
        received = self.sock.recv(1 << 18)
        if not received:
            raise CallFailed("the server closed the connection")
        inbox = self._inbox + received
        at = 0
        messages = 0
        while len(inbox) - at >= 9:
            size = int.from_bytes(inbox[at : at + 3], "big")
            if len(inbox) - at < 9 + size:
                break
            kind = inbox[at + 3]
            flags = inbox[at + 4]
            if kind == DATA and size:
                messages += 1
            elif kind == SETTINGS and not flags & ACK:
                self.sock.sendall(frame(SETTINGS, ACK, 0, b""))
            elif kind == PING and not flags & ACK:
                self.sock.sendall(frame(PING, ACK, 0, inbox[at + 9 : at + 9 + size]))
            elif kind in (GOAWAY, RST_STREAM):
                raise CallFailed("the server aborted the call")
            at += 9 + size
        self._inbox = inbox[at:]
        return messages
