"""Supports Unix socket paths beyond the 108-byte limit, by addressing the directory through /proc/self/fd."""

import os
import socket

from knarr.linux.constants import O_PATH

BACKLOG = 8


def bind_unix(directory: str, name: str) -> socket.socket:
    """Listen on the stream socket ``directory/name``, mode 0600. An existing file of that name is replaced. Raises
    OSError."""
    dirfd = os.open(directory, O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        try:
            os.unlink(name, dir_fd=dirfd)
        except FileNotFoundError:
            pass
        listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        listener.bind(f"/proc/self/fd/{dirfd}/{name}")
        os.chmod(f"{directory}/{name}", 0o600)
        listener.listen(BACKLOG)
        return listener
    finally:
        os.close(dirfd)


def connect_unix(directory: str, name: str) -> socket.socket:
    """Connect to the Unix socket ``directory/name``.

    Raises ConnectionRefusedError if no process is listening, and OSError for other failures.
    """
    dirfd = os.open(directory, O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        connection.connect(f"/proc/self/fd/{dirfd}/{name}")
    except OSError:
        connection.close()
        raise
    finally:
        os.close(dirfd)
    return connection
