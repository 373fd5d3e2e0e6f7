"""The list of the host's UDP sockets, by which ptrace's containers get their copies of a multicast datagram."""

import os
import socket
import threading
from contextlib import ExitStack

import pytest

from knarr.network.loopback import accounts

LOOPBACK = socket.inet_aton("127.0.0.1")


def bound(stack: ExitStack) -> socket.socket:
    sock = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
    sock.bind(("127.0.0.1", 0))
    return sock


def row(sock: socket.socket) -> tuple[bytes, int, int]:
    return LOOPBACK, sock.getsockname()[1], os.fstat(sock.fileno()).st_ino


@pytest.mark.parametrize("reads_proc", [False, True])
def test_connected_and_unconnected_sockets_are_listed_apart(monkeypatch, reads_proc):
    if reads_proc:
        monkeypatch.setattr(accounts, "_names_owners", lambda _: False)
    with ExitStack() as stack:
        server, client = bound(stack), bound(stack)
        client.connect(server.getsockname())
        for sock, is_connected in (server, False), (client, True):
            # /proc/net/udp may skip a row while other tests close their sockets.
            listed = set().union(*(accounts.udp_sockets(socket.AF_INET, is_connected) for _ in range(5)))
            assert listed & {row(server), row(client)} == {row(sock)}


def test_no_socket_is_missed_while_others_are_closed():
    if not accounts._names_owners(socket.IPPROTO_UDP):
        pytest.skip("does not apply: the kernel lacks sock_diag for UDP")
    has_ended = threading.Event()

    def open_and_close() -> None:
        while not has_ended.is_set():
            with ExitStack() as others:
                for _ in range(3):
                    bound(others)

    with ExitStack() as stack:
        rows = {row(bound(stack)) for _ in range(200)}
        (thread := threading.Thread(target=open_and_close)).start()
        stack.callback(thread.join)
        stack.callback(has_ended.set)
        for _ in range(50):
            assert rows <= accounts.udp_sockets(socket.AF_INET, is_connected=False)
