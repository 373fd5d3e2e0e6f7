"""The kubelet reads listening sockets from the kernel's tables."""

import os
import socket

from control.kubelet.traffic import sockets


def test_sockets_that_listen_are_found_and_connections_are_not() -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as client,
        socket.socket(type=socket.SOCK_DGRAM) as datagrams,
        socket.socket(socket.AF_INET6) as mapped,
    ):
        datagrams.bind(("127.0.0.2", 0))
        mapped.bind(("::ffff:127.0.0.3", 0))
        mapped.listen()
        listening = {(each.protocol, each.address, each.port) for each in sockets(os.getpid())}
        assert ("TCP", *server.getsockname()) in listening
        assert ("UDP", *datagrams.getsockname()) in listening
        assert ("TCP", "127.0.0.3", mapped.getsockname()[1]) in listening
        assert ("TCP", *client.getsockname()) not in listening
