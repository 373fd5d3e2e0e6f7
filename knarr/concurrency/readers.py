"""Keeps a socket in the event loop after an error.

If a socket reports an error, such as ECONNREFUSED for UDP or ENOBUFS for netlink, uvloop calls its reader one last time
and then stops watching it. A reader whose socket stays usable after an error must therefore call :func:`watch_again`.
"""

import asyncio
import socket
from collections.abc import Callable


def watch_again[*Args](sock: socket.socket, reader: Callable[[*Args], object], *args: *Args) -> None:
    """Call ``add_reader`` again after the current callback, unless the socket has been closed by then."""
    loop = asyncio.get_running_loop()

    def add_reader() -> None:
        if sock.fileno() >= 0:
            loop.remove_reader(sock)
            loop.add_reader(sock, reader, *args)

    loop.call_soon(add_reader)
