"""Edge cases of the TCP data path on real loopback sockets: timeouts, limits and resource exhaustion."""

import errno
import os
import random
import select
import socket
import threading
import time
from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest

from knarr.proxy.planning.balancer import Backend, Balancer
from knarr.proxy.userspace import sockets, tcp
from knarr.proxy.userspace.reactor import Reactor
from knarr.proxy.userspace.splice import Pipe, PipePool


class Running:
    """A data path whose loop runs in a thread."""

    def __init__(self, stack, connections_max=100):
        self.reactor = Reactor()
        self.path = tcp.DataPath(self.reactor, connections_max)
        self._stack = stack
        wake, self._wake = socket.socketpair()
        self.reactor.add(wake.fileno(), select.EPOLLIN, lambda _events: self.reactor.stop())
        self._thread = threading.Thread(target=self.reactor.run)
        stack.callback(wake.close)
        stack.callback(self._wake.close)

    def listen(self, *backends):
        """Create a listener that balances over the addresses of these sockets, and return its address."""
        sock = sockets.listen("127.0.0.1", 0)
        balancer = Balancer(time.monotonic, random.Random(1))
        balancer.update([Backend(*backend.getsockname()) for backend in backends])
        self.listener = tcp.Listener(self.path, balancer, sock)
        return sock.getsockname()

    def start(self):
        self._thread.start()
        self._stack.callback(self.stop)

    def stop(self):
        self._wake.send(b"x")
        self._thread.join(10)
        for connection in list(self.path.connections):
            connection.close()
        self.listener.close()
        self.path.pipes.close()
        self.reactor.close()


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


def backend(stack, backlog=100):
    return stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=backlog))


def connect(stack, address):
    return stack.enter_context(socket.create_connection(address, timeout=20))


def accept(stack, server):
    server.settimeout(20)
    return stack.enter_context(server.accept()[0])


def test_a_backend_that_times_out_is_replaced_by_another(stack, monkeypatch):
    monkeypatch.setattr(tcp, "CONNECT_TIMEOUT_S", 2)  # it also applies to the good backend, on a busy host
    silent = backend(stack, backlog=0)
    good = backend(stack)
    connect(stack, silent.getsockname())  # its backlog is full: the kernel drops further SYNs
    running = Running(stack)
    address = running.listen(silent, good)
    running.start()
    for _ in range(4):
        client = connect(stack, address)
        client.sendall(b"hello")
        assert accept(stack, good).recv(5) == b"hello"


def test_clients_beyond_the_connection_limit_wait(stack):
    server = backend(stack)
    running = Running(stack, connections_max=3)
    address = running.listen(server)
    running.start()
    clients = [connect(stack, address) for _ in range(5)]  # the kernel's backlog takes them
    pairs = [accept(stack, server) for _ in range(3)]
    server.settimeout(0.3)
    with pytest.raises(TimeoutError):
        server.accept()
    for number, client in enumerate(clients):
        client.sendall(b"%d" % number)
    assert sorted(pair.recv(1) for pair in pairs) == [b"0", b"1", b"2"]
    for ended in (*clients[:3], *pairs):
        ended.close()
    assert {accept(stack, server).recv(1) for _ in range(2)} == {b"3", b"4"}


def test_out_of_descriptors_clients_wait_and_nothing_spins(stack, monkeypatch):
    server = backend(stack)
    running = Running(stack)
    address = running.listen(server)
    tries = []
    real = tcp.accept

    def exhausted(listener):
        tries.append(time.monotonic())
        if len(tries) <= 2:
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
        return real(listener)

    monkeypatch.setattr(tcp, "accept", exhausted)
    running.start()
    client = connect(stack, address)
    client.sendall(b"x")
    assert accept(stack, server).recv(1) == b"x"
    assert tries[1] - tries[0] > tcp.RETRY_ACCEPT_S / 2


def test_lack_of_descriptors_resets_the_client_and_makes_no_backend_suspect(stack, monkeypatch):
    server = backend(stack)
    running = Running(stack)
    address = running.listen(server)

    def exhausted(_address):
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    monkeypatch.setattr(tcp, "open_socket", exhausted)
    running.start()
    with pytest.raises(ConnectionResetError):
        connect(stack, address).recv(1)
    (slot,) = running.listener.balancer.slots()
    assert slot.open == 0 and slot.suspect_until == 0


def test_without_pipes_bulk_is_copied(stack, monkeypatch):
    monkeypatch.setattr(PipePool, "take", lambda self: None)
    server = backend(stack)
    running = Running(stack)
    address = running.listen(server)
    running.start()
    client = connect(stack, address)
    pod = None
    data = random.Random(2).randbytes(8 << 20)
    sender = threading.Thread(target=lambda: (client.sendall(data), client.shutdown(socket.SHUT_WR)))
    sender.start()
    pod = accept(stack, server)
    received = b"".join(iter(lambda: pod.recv(1 << 20), b""))
    sender.join()
    assert received == data


def test_a_busy_direction_is_queued_only_once(stack, monkeypatch):
    monkeypatch.setattr(tcp, "TURN_READS", 1)
    turns = []
    monkeypatch.setattr(Reactor, "call_soon", lambda self, call, argument: turns.append((call, argument)))
    reactor = stack.enter_context(closing(Reactor()))
    connection = SimpleNamespace(path=tcp.DataPath(reactor, 1))
    client, ours = socket.socketpair()
    theirs, backend = socket.socketpair()
    for sock in (client, ours, theirs, backend):
        stack.enter_context(sock)
        sock.setblocking(False)
    one, other = tcp.End(connection, ours), tcp.End(connection, theirs)
    one.peer, other.peer = other, one
    client.send(bytes(3 * tcp.BUFFER_BYTES))
    one.on_events(select.EPOLLIN)
    one.on_events(select.EPOLLIN)
    assert len(turns) == 1
    call, argument = turns.pop()
    call(argument)
    assert len(turns) == 1


def test_closed_connections_leave_no_state_behind(stack):
    server = backend(stack)
    running = Running(stack)
    address = running.listen(server)
    idle = threading.Event()
    running.path.on_idle = idle.set
    running.start()
    client = connect(stack, address)
    pod = accept(stack, server)
    client.close()
    assert pod.recv(1) == b""
    pod.close()
    assert idle.wait(20)
    (slot,) = running.listener.balancer.slots()
    assert (slot.open, slot.total, running.listener.accepted) == (0, 1, 1)
    assert len(running.reactor.handlers) == 2  # the listener and the test's own


def test_pool_keeps_empty_pipes_only():
    pool = PipePool()
    pipe = pool.take()
    assert isinstance(pipe, Pipe)
    pool.give_back(pipe)
    assert pool.take() is pipe
    os.write(pipe.write_fd, b"x")
    pipe.held = 1
    pool.give_back(pipe)
    with pytest.raises(OSError):
        os.fstat(pipe.read_fd)
    pool.close()


def test_timers_run_in_order_and_cancelled_ones_never():
    reactor = Reactor(lambda: 0.0)  # no time passes between the calls below
    calls = []
    reactor.call_later(0.02, lambda: calls.append("second"))
    reactor.call_later(0.01, lambda: calls.append("first"))
    reactor.call_later(0.015, lambda: calls.append("never")).cancel()
    reactor.call_later(0.03, reactor.stop)
    reactor.call_soon(calls.append, "at once")
    started = time.monotonic()
    reactor.clock = lambda: time.monotonic() - started
    reactor.run()
    reactor.close()
    assert calls == ["at once", "first", "second"]


def test_a_client_that_keeps_sending_to_a_closed_backend_is_disconnected(stack):
    server = backend(stack)
    running = Running(stack)
    is_idle = threading.Event()
    running.path.on_idle = is_idle.set
    address = running.listen(server)
    running.start()
    client = connect(stack, address)
    accept(stack, server).close()
    assert client.recv(1) == b""
    with pytest.raises(ConnectionError):
        while True:
            client.sendall(bytes(4096))
    assert is_idle.wait(20)
