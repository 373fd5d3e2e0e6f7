"""The userspace TCP proxy. It accepts a client, connects to a backend, and copies bytes in both directions.

A ``Connection`` has two ``End`` objects, one for each non-blocking socket. Each socket is registered with epoll once,
in edge-triggered mode, which avoids further ``epoll_ctl`` calls. The code follows these rules:

- *Read until the socket is empty.* A short read means that it is empty (epoll(7)). After a hangup,
  however, reading continues until end of file, because no further event will arrive.
- *Backpressure.* Data that a full socket did not accept waits in ``pending`` or in a pipe. The other
  socket is not read until EPOLLOUT arrives and that data has been written.
- *Half-close.* End of file on one socket shuts down writing on the other, after all data is written.
  The connection closes when both directions have ended. A reset is passed on as a reset.
- *Connect before reading.* Nothing is read from the client until a backend is connected, so another
  backend can be tried without replaying data.
- *Connect before accepting.* If the listener has a gate, a connection begins with the client's SYN packet. The client
  is admitted once a backend has accepted, and is refused if none does. Until then, it has no socket.
"""

import errno
import select
import socket
from collections.abc import Callable
from typing import Any

from knarr.linux.constants import EPOLLRDHUP, SO_REUSEPORT
from knarr.network.cluster_addresses import addresses
from knarr.proxy.planning.balancer import Balancer, Slot
from knarr.proxy.userspace.gate import ListenerGate
from knarr.proxy.userspace.reactor import Reactor, Timer
from knarr.proxy.userspace.sockets import BACKLOG, Networks, accept, admits, open_socket, reset, reset_on_close
from knarr.proxy.userspace.splice import Pipe, PipePool
lazy from knarr.network.handshakes import Endpoint, HandshakeGate, Syn

BUFFER_BYTES = 64 << 10
"""The size of the read buffer, which all connections share."""

BULK_READS = 3
"""The number of consecutive full reads after which a socket switches to splice(2)."""

TURN_READS = 16
"""How many reads one connection may do before others get their turn."""

CONNECT_TIMEOUT_S = 5.0
"""How long a backend may take to accept a connection before the next one is tried, in seconds."""

ACCEPTS_PER_EVENT = 16
RETRY_ACCEPT_S = 0.2

WATCHED = select.EPOLLIN | select.EPOLLOUT | EPOLLRDHUP | select.EPOLLET
HANGUP = EPOLLRDHUP | select.EPOLLHUP | select.EPOLLERR
OUT = select.EPOLLOUT
READABLE = ~select.EPOLLOUT

EXHAUSTED = {errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM}
NO_RESPONSE_ERRORS = {errno.EHOSTUNREACH, errno.ETIMEDOUT}


class DataPath:
    """The state that a worker's connections share, such as the event loop, the read buffer and the limits."""

    def __init__(self, reactor: Reactor, connections_max: int) -> None:
        """When ``connections_max`` connections are open, new ones wait in the kernel's backlog."""
        self.reactor = reactor
        self.addresses = addresses()
        self.buffer = bytearray(BUFFER_BYTES)
        self.view = memoryview(self.buffer)
        self.pipes = PipePool()
        self.gate: ListenerGate | None = None  # for the listeners that open from now on
        self.connections: set[Connection] = set()
        self.connections_max = connections_max
        self.on_idle: Callable[[], None] | None = None
        self.on_first: Callable[[Slot], None] | None = None  # called when a backend receives its first connection
        self.on_refusal: Callable[[Listener, str], None] | None = None  # called when no backend accepts a client
        self.on_retry: Callable[[Listener], None] | None = None  # called when a backend accepts after another failed
        self.on_accept: Callable[[], None] | None = None  # called when there are new connections
        self.flows = self.flows_max = 0  # UDP flows: their number and its limit
        self.datagram_listeners: set[Any] = set()  # the UDP listeners, to which the flows belong
        self._connecting: dict[Connection, float] = {}  # connection -> deadline; oldest first
        self._watchdog: Timer | None = None
        self._waiting: list[Listener] = []

    def full(self) -> bool:
        """Return whether the connection limit has been reached."""
        return len(self.connections) >= self.connections_max

    def wait_for_capacity(self, listener: Listener) -> None:
        """Resume ``listener`` when a connection has ended."""
        if listener not in self._waiting:
            self._waiting.append(listener)

    def watch_connect(self, connection: Connection) -> None:
        """Start the connect timeout, after which ``connection`` tries another backend.

        All timeouts have the same length, so a single timer for the oldest connection is enough.
        """
        self._connecting[connection] = self.reactor.clock() + CONNECT_TIMEOUT_S
        if self._watchdog is None:
            self._watchdog = self.reactor.call_later(CONNECT_TIMEOUT_S, self._expire_connects)

    def cancel_connect_timeout(self, connection: Connection) -> None:
        """Cancel the connect timeout of ``connection``."""
        self._connecting.pop(connection, None)

    def _expire_connects(self) -> None:
        self._watchdog = None
        now = self.reactor.clock()
        for connection in [c for c, due in self._connecting.items() if due <= now]:
            connection.next_backend(is_silent=True)
        if self._connecting and self._watchdog is None:
            oldest = next(iter(self._connecting.values()))
            self._watchdog = self.reactor.call_later(oldest - now, self._expire_connects)

    def on_connection_end(self, connection: Connection) -> None:
        """Remove a finished connection, and resume the listeners that were waiting for capacity."""
        self.connections.discard(connection)
        if self._waiting:
            waiting, self._waiting = self._waiting, []
            for listener in waiting:
                self.reactor.call_soon(listener.resume, None)
        if not self.connections and self.on_idle is not None:
            self.on_idle()


class Listener:
    """An open TCP listener on a service address: it accepts connections and gives each a backend."""

    def __init__(
        self,
        path: DataPath,
        balancer: Balancer,
        sock: socket.socket,
        sources: Networks = (),
    ) -> None:
        """Take ownership of the listening socket ``sock``. If ``sources`` is given, only those networks may connect."""
        self.path = path
        self.balancer = balancer
        self.sources = sources
        self.accepted = 0
        self._sock = sock
        self._paused = False
        self._retry: Timer | None = None
        self.held: dict[Endpoint, Connection] = {}  # the connections whose clients have not been accepted yet
        self._is_resting = False
        path.reactor.add(sock.fileno(), select.EPOLLIN, self.on_events)
        self.use_gate()

    def use_gate(self) -> None:
        """Accept a client only after a backend has accepted, if this process has a gate."""
        self._gate = self.path.gate
        if self._gate is not None:
            self._gate.add(self._sock, self._on_syn)

    def _on_syn(self, gate: HandshakeGate, syn: Syn) -> None:
        if (connection := self.held.get(syn.client)) is not None:
            connection.repeat(gate, syn)
        elif not admits(self.sources, syn.client[0]):
            pass  # kube-proxy drops such packets too
        elif 2 * len(self.path.connections) >= self.path.connections_max:
            gate.admit(syn)  # held connections must not use up the capacity that is needed to accept them
        else:
            connection = self.held[syn.client] = Connection(self, syn.client[0])
            connection.handshake = gate, syn
            connection.connect()

    def on_events(self, _events: int) -> None:
        """Accept a limited number of waiting connections. Any remaining connections trigger another epoll event."""
        if self.path.on_accept is not None:
            self.path.on_accept()
        for _ in range(ACCEPTS_PER_EVENT):
            if self.path.full():
                return self._pause()
            try:
                sock, client = accept(self._sock)
            except BlockingIOError:
                return None
            except OSError as err:
                if err.errno in EXHAUSTED:
                    return self._pause()
                continue  # that client has already disconnected (such as ECONNABORTED, accept(2))
            self.accepted += 1
            if (connection := self.held.pop(client, None)) is not None:
                connection.attach(sock)
            else:
                self._admit(sock, self.path.addresses.client_of(sock, client))
        return None

    def _admit(self, sock: socket.socket, client: str) -> None:
        if not (client and admits(self.sources, client)):
            return reset(sock)
        connection = Connection(self, client)
        connection.attach(sock)
        connection.connect()
        return None

    def _pause(self) -> None:
        """Stop accepting while descriptors, memory or connections are used up. Clients wait in the backlog."""
        if not self._paused:
            self._paused = True
            self.path.reactor.modify(self._sock.fileno(), 0)
            self.path.wait_for_capacity(self)
            self._retry = self.path.reactor.call_later(RETRY_ACCEPT_S, self.resume)

    def resume(self, _: None = None) -> None:
        """Resume accepting connections after a pause for lack of resources."""
        if self._paused and self._sock.fileno() >= 0:
            self._paused = False
            if self._retry is not None:
                self._retry.cancel()
            self.path.reactor.modify(self._sock.fileno(), select.EPOLLIN)

    def share(self) -> None:
        """Let other processes listen on the same address (SO_REUSEPORT).

        That ends the use of the gate, because a process cannot know whether it will get the client that it admits.
        """
        if self._gate is not None:
            self._gate.remove(self._sock)
        self._sock.setsockopt(socket.SOL_SOCKET, SO_REUSEPORT, 1)
        if self._is_resting:
            self._is_resting = False
            self._sock.listen(BACKLOG)
            self.path.reactor.add(self._sock.fileno(), select.EPOLLIN, self.on_events)

    def rest(self) -> None:
        """Leave new clients to the other processes until :meth:`share` is called. Open connections continue."""
        if not self._is_resting:
            self.on_events(select.EPOLLIN)  # the kernel would reset the clients that are waiting
            self._is_resting = True
            self._paused = False
            self.path.reactor.remove(self._sock.fileno())
            self._sock.shutdown(socket.SHUT_RD)  # on Linux, the socket stops listening, and keeps its address

    def close(self) -> None:
        """Stop accepting. Open connections continue."""
        if self._gate is not None:
            self._gate.remove(self._sock)
        self.path.reactor.forget(self._sock.fileno())
        self._sock.close()


class End:
    """One of the two sockets of a proxied connection, with the data that is waiting to be written to it."""

    __slots__ = (
        "connection",
        "done",
        "fd",
        "full",
        "full_reads",
        "path",
        "peer",
        "pending",
        "pipe",
        "sock",
        "unwritable",
        "waiting",
    )

    def __init__(self, connection: Connection, sock: socket.socket) -> None:
        self.connection = connection
        self.path = connection.path
        self.sock = sock
        self.fd = sock.fileno()
        self.peer: End | None = None
        self.full = False  # our socket takes no more data until EPOLLOUT
        self.pending: memoryview | None = None  # read from the peer, not yet taken by our socket; only while full
        self.pipe: Pipe | None = None  # what we read goes through it, while this direction is bulk
        self.full_reads = 0
        self.done = False  # we have read end of file
        self.unwritable = False  # our socket takes no more bytes, ever
        self.waiting = False  # our next turn to read is scheduled

    def on_events(self, events: int) -> None:
        """Handle epoll events by resuming any blocked write and reading any available data."""
        if self.full and events & OUT:
            self._flush_pending()
        if events & READABLE:
            self.pump(events & HANGUP)

    def pump(self, until_end: int = 1) -> None:
        """Copy data from this socket to its peer, until either would block or ``TURN_READS`` reads are done.

        If ``until_end`` is true, do not stop at a short read, but continue until EAGAIN or end of file.
        """
        peer = self.peer
        if peer is None or peer.full or peer.unwritable or self.done:
            return None  # closed; or the peer's EPOLLOUT will call us
        if self.pipe is not None:
            return self._pump_pipe(self.pipe, peer)
        buffer = self.path.buffer
        view = self.path.view
        receive = self.sock.recv_into
        send = peer.sock.send
        for _ in range(TURN_READS):
            try:
                size = receive(buffer)
            except BlockingIOError:
                return None
            except OSError:
                return self.connection.reset()
            if not size:
                return self._end_of_file(peer)
            try:
                sent = send(view[:size])
            except BlockingIOError:
                sent = 0
            except OSError:
                return self._on_peer_reset(peer)
            if sent < size:
                peer.pending = memoryview(bytes(view[sent:size]))
                peer.full = True
                return None
            if size < BUFFER_BYTES:
                self.full_reads = 0
                if not until_end:
                    return None
            else:
                self.full_reads += 1
                if self.full_reads >= BULK_READS:
                    self.full_reads = 0
                    self.pipe = self.path.pipes.take()
                    if self.pipe is not None:
                        break
        return self._wait_for_next_iteration()

    def _pump_pipe(self, pipe: Pipe, peer: End) -> None:
        """Copy data from this socket to its peer with splice(2), using ``pipe`` as the buffer."""
        moved = 0
        for _ in range(TURN_READS):
            if not pipe.held:
                try:
                    size = pipe.fill(self.fd)
                except BlockingIOError:
                    if moved < BUFFER_BYTES:  # no longer bulk
                        self._drop_pipe()
                    return None
                except OSError:
                    return self.connection.reset()
                if not size:
                    return self._end_of_file(peer)
                moved += size
            try:
                pipe.drain_to(peer.fd)
            except BlockingIOError:
                peer.full = True
                return None
            except OSError:
                return self._on_peer_reset(peer)
        return self._wait_for_next_iteration()

    def _wait_for_next_iteration(self) -> None:
        """Continue reading later, so that other connections get a turn. Repeated calls schedule only one read."""
        if not self.waiting:
            self.waiting = True
            self.path.reactor.call_soon(self._take_turn, None)

    def _take_turn(self, _: None) -> None:
        self.waiting = False
        self.pump(1)

    def _flush_pending(self) -> None:
        """Write the pending data, as our socket has room again. Then continue reading from the peer."""
        peer = self.peer
        if peer is None or self.unwritable:
            return
        if self.pending is not None:
            try:
                sent = self.sock.send(self.pending)
            except BlockingIOError:
                return
            except OSError:
                return peer._on_peer_reset(self)
            if sent < len(self.pending):
                self.pending = self.pending[sent:]
                return
        self.pending = None
        self.full = False
        peer.pump(1)

    def _end_of_file(self, peer: End) -> None:
        """Handle end of file by half-closing the peer, or by closing the connection if both directions are done."""
        self.done = True
        self._drop_pipe()
        if peer.done or self.unwritable:
            return self.connection.close()
        try:
            peer.sock.shutdown(socket.SHUT_WR)
        except OSError:
            self.connection.reset()

    def _on_peer_reset(self, peer: End) -> None:
        """Handle a failed write to the peer. Forward any data that the peer sent earlier, then close the connection."""
        peer.unwritable = True
        peer.pending = None
        self._drop_pipe()
        if peer.done:  # its end of file was already read, so no later read would close the connection
            self.connection.close()
        else:
            peer.pump(1)

    def _drop_pipe(self) -> None:
        if self.pipe is not None:
            self.path.pipes.give_back(self.pipe)
            self.pipe = None

    def close(self) -> None:
        """Close the socket and forget the peer."""
        self.path.reactor.forget(self.fd)
        self.sock.close()
        self._drop_pipe()
        self.peer = self.pending = None
        del self.connection  # breaks the cycle: nothing is left for the garbage collector


class Connection:
    """A client's connection, and the connection to its backend."""

    __slots__ = (
        "client",
        "client_address",
        "handshake",
        "is_connected",
        "listener",
        "path",
        "slot",
        "tried",
        "upstream",
    )

    def __init__(self, listener: Listener, client_address: str) -> None:
        self.listener = listener
        self.path = listener.path
        self.client_address = client_address
        self.client: End | None = None
        self.handshake: tuple[HandshakeGate, Syn] | None = None  # set until the client is accepted
        self.is_connected = False  # a backend has accepted
        self.upstream: End | None = None
        self.slot: Slot | None = None
        self.tried: tuple[Slot, ...] = ()
        self.path.connections.add(self)

    def repeat(self, gate: HandshakeGate, syn: Syn) -> None:
        """Handle another SYN packet of a client that has not been accepted yet."""
        self.handshake = gate, syn
        if self.is_connected:
            gate.admit(syn)

    def attach(self, sock: socket.socket) -> None:
        """Take ownership of the client's accepted socket."""
        self.client = End(self, sock)
        self.handshake = None
        if self.is_connected and self.upstream is not None:
            self.path.cancel_connect_timeout(self)
            self._start_copying(self.client, self.upstream, is_readable=True)

    def connect(self) -> None:
        """Start connecting to a backend, trying other backends if the attempt fails immediately.

        If no backend is left, refuse or reset the client's connection.
        """
        while True:
            self.slot = self.listener.balancer.pick(self.client_address, self.tried)
            if self.slot is None:
                if self.path.on_refusal is not None:
                    self.path.on_refusal(self.listener, self.client_address)
                return self.reset()
            try:
                sock = open_socket(self.slot.backend.address)
            except OSError:  # out of descriptors: no backend's fault
                self.listener.balancer.closed(self.slot)
                self.slot = None
                return self.reset()
            try:
                error = sock.connect_ex(self.path.addresses.route(sock, *self.slot.backend[:2], self.client_address))
            except OSError as err:
                error = err.errno or errno.EIO
            if error in (0, errno.EINPROGRESS):
                self.upstream = End(self, sock)
                self.path.reactor.add(sock.fileno(), WATCHED, self._on_connecting)
                self.path.watch_connect(self)
                return None
            sock.close()
            self._count_failure()

    def _on_connecting(self, events: int) -> None:
        """Handle the result of connecting to the backend."""
        upstream = self.upstream
        if upstream is None or self.is_connected or not events & (HANGUP | OUT):
            return
        if events & (select.EPOLLERR | select.EPOLLHUP):
            return self.next_backend(upstream.sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) in NO_RESPONSE_ERRORS)
        self.path.cancel_connect_timeout(self)
        if self.tried and self.path.on_retry is not None:
            self.path.on_retry(self.listener)
        if self.slot is not None and self.slot.is_new:
            self.slot.is_new = False
            if self.path.on_first is not None:
                self.path.on_first(self.slot)
        self.is_connected = True
        if self.client is not None:
            self._start_copying(self.client, upstream, bool(events & READABLE))
        elif self.handshake is not None:
            self.path.watch_connect(self)  # the client may have given up
            self.repeat(*self.handshake)

    def _start_copying(self, client: End, upstream: End, is_readable: bool) -> None:
        client.peer = upstream
        upstream.peer = client
        reactor = self.path.reactor
        reactor.handlers[upstream.fd] = upstream.on_events
        reactor.add(client.fd, WATCHED, client.on_events)
        if is_readable:  # a server that speaks first
            upstream.pump(1)

    def next_backend(self, is_silent: bool) -> None:
        """Give up on the current backend and try another. ``is_silent`` means that the backend never responded."""
        if self.is_connected:  # it is the client that has not responded
            return self.close()
        self.path.cancel_connect_timeout(self)
        if self.upstream is not None:
            self.upstream.close()
            self.upstream = None
        self._count_failure(is_silent)
        self.connect()

    def _count_failure(self, is_silent: bool = False) -> None:
        if self.slot is not None:
            self.listener.balancer.failed(self.slot, is_silent)
            self.tried = (*self.tried, self.slot)
            self.slot = None

    def reset(self) -> None:
        """Close both sockets with a TCP reset, which tells the client and the backend that data may have been lost."""
        for end in (self.client, self.upstream):
            if end is not None and end.sock.fileno() >= 0:
                reset_on_close(end.sock)
        if self.handshake is not None:
            gate, syn = self.handshake
            gate.refuse(syn)
        self.close()

    def close(self) -> None:
        """Close both sides. Does nothing if they are closed."""
        if self not in self.path.connections:
            return
        self.path.cancel_connect_timeout(self)
        if self.handshake is not None:
            del self.listener.held[self.handshake[1].client]
        if self.client is not None:
            self.client.close()
        if self.upstream is not None:
            self.upstream.close()
        if self.slot is not None:
            self.listener.balancer.closed(self.slot)
            self.slot = None
        self.path.on_connection_end(self)
