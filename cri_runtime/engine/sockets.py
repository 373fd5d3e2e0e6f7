"""The engine's sockets and their access control. Access to a socket is equivalent to root privileges on the node."""

import grp
import os
import socket
import ssl
from contextlib import suppress
from pathlib import Path

from knarr.linux.socket_owner import DOCKER_GROUP
from knarr.rpc.tls import TLS

BACKLOG = 1024
CERTIFICATES = "docker-pki"
"""The subdirectory of the state directory with the TLS files: ``ca.crt``, ``server.crt`` and ``server.key``."""


def listen(path: Path) -> socket.socket:
    """Listen on a Unix socket for the current user and, if it exists, the group ``docker``. Raises OSError.

    If the engine does not run as root, group access is granted only if other users cannot enter the socket's directory.
    In that case, group access matters only to containers that mount the socket.
    """
    path.unlink(missing_ok=True)
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(str(path))
    path.chmod(0o600)  # no client can connect before listen()
    if not os.geteuid() or not path.parent.stat().st_mode & 0o011:
        with suppress(KeyError, OSError):  # the group does not exist, or is not mapped in this user namespace
            os.chown(path, -1, grp.getgrnam(DOCKER_GROUP).gr_gid)
        path.chmod(0o660)
    listener.listen(BACKLOG)
    return listener


def listen_tcp(address: str) -> socket.socket:
    """Listen on the TCP address ``HOST:PORT``. Raises OSError."""
    host, _, port = address.rpartition(":")
    family = socket.AF_INET6 if host.startswith("[") else socket.AF_INET
    return socket.create_server((host.strip("[]"), int(port)), family=family, backlog=BACKLOG)


def tls_of(state_dir: Path) -> ssl.SSLContext:
    """The server's TLS context, which accepts only client certificates from the engine's own CA. Raises OSError."""
    directory = state_dir / CERTIFICATES
    return TLS(directory / "server.crt", directory / "server.key", directory / "ca.crt").server_credentials()
