"""Creates listening TCP and Unix sockets."""

import contextlib
import socket
from pathlib import Path
from typing import Any, NamedTuple

BACKLOG = 1024


class Listener(NamedTuple):
    """A listening socket. For a Unix socket, ``path`` and ``inode`` identify its file."""

    socket: socket.socket
    path: Path | None = None
    inode: int = 0

    @property
    def port(self) -> int:
        """The TCP port number. As in grpcio, it is 1 for a Unix socket."""
        return 1 if self.path else int(self.socket.getsockname()[1])

    def unlink(self) -> None:
        """Remove the Unix socket's file, unless another server has replaced it."""
        with contextlib.suppress(FileNotFoundError):
            if self.path and self.path.stat().st_ino == self.inode:
                self.path.unlink()


def listeners(address: str) -> list[Listener]:
    """Listen on ``unix:///path``, or on every address that ``host:port`` resolves to. Raises OSError or ValueError."""
    if address.startswith("unix:"):
        return [_unix(Path(address.removeprefix("unix:").removeprefix("//")))]
    host, _, port = address.rpartition(":")
    addresses = socket.getaddrinfo(
        host.strip("[]") or None, int(port), type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
    )
    return [_tcp(family, name) for family, _, _, _, name in dict.fromkeys(addresses)]


def _tcp(family: socket.AddressFamily, name: str | tuple[Any, ...]) -> Listener:
    sock = socket.socket(family, socket.SOCK_STREAM)
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        return Listener(_listen(sock, name))
    except OSError:
        sock.close()
        raise


def _unix(path: Path) -> Listener:
    _remove_stale(path)
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        return Listener(_listen(sock, str(path)), path, path.stat().st_ino)
    except OSError:
        sock.close()
        raise


def _listen(sock: socket.socket, name: str | tuple[Any, ...]) -> socket.socket:
    sock.bind(name)
    sock.listen(BACKLOG)
    sock.setblocking(False)
    return sock


def _remove_stale(path: Path) -> None:
    """Remove the socket file of a killed server. Keep it if a server is still listening or it is not a socket."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.setblocking(False)
        try:
            probe.connect(str(path))
        except ConnectionRefusedError:
            if path.is_socket():
                path.unlink()
        except OSError:
            pass  # bind() will report the problem
