"""Checks whether a Docker engine answers on its Unix socket."""

import socket

PING = b"HEAD /_ping HTTP/1.0\r\n\r\n"


def ping(path: str, timeout_s: float | None = None) -> bytes:
    """Ping the engine, and return the first bytes of its response. Raises OSError or TimeoutError.

    The result is empty if the engine closes the connection without responding. A ping also starts an engine that runs
    on demand, and keeps an idle engine from exiting.
    """
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(timeout_s)
        connection.connect(path)
        connection.sendall(PING)
        return connection.recv(1024)
