"""Checks whether a Docker engine answers on its Unix socket."""

import socket

PING = b"HEAD /_ping HTTP/1.0\r\n\r\n"


def ping(path: str, timeout_s: float | None = None) -> bytes:
    """Return the start of the engine's response, which is empty if it disconnects. Raises OSError or TimeoutError.

    A ping also starts an engine that runs on demand, and keeps an idle one from exiting.
    """
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(timeout_s)
        connection.connect(path)
        connection.sendall(PING)
        return connection.recv(1024)
