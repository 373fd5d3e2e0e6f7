"""Prepares the UDP sockets that relay the datagrams of many clients."""

import socket
from contextlib import suppress

SO_RCVBUFFORCE = 33
RECEIVE_BYTES = 4 << 20
"""Room for about 10,000 small datagrams. Linux's default holds about 250, and it drops the rest of a burst."""


def make_room_for_bursts(sock: socket.socket) -> None:
    """Enlarge the socket's receive buffer. Without root, the sysctl ``net.core.rmem_max`` limits its size."""
    for option in (socket.SO_RCVBUF, SO_RCVBUFFORCE):
        with suppress(OSError):
            sock.setsockopt(socket.SOL_SOCKET, option, RECEIVE_BYTES)
