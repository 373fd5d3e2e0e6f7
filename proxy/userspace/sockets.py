"""Socket options and helpers that all parts of the proxy use."""

import socket
import struct
from contextlib import suppress
from ipaddress import IPv4Network, IPv6Network, ip_address

from knarr.linux.constants import IP_FREEBIND, SO_MARK, SO_REUSEPORT, TCP_KEEPIDLE
from knarr.linux.firewall.marks import MARK

KEEPALIVE_IDLE_S = 60
"""The idle time before TCP keepalive probes start, in seconds. The probes detect pods that were deleted."""

BACKLOG = 4096
RESET_ON_CLOSE = struct.pack("ii", 1, 0)

Networks = tuple[IPv4Network | IPv6Network, ...]


def admits(sources: Networks, client: str) -> bool:
    """Return whether the IP address ``client`` is in ``sources``. If ``sources`` is empty, all are allowed."""
    return not sources or any(ip_address(client) in network for network in sources)


def family_of(address: str) -> socket.AddressFamily:
    """Return AF_INET6 for an IPv6 address, and AF_INET otherwise."""
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def mark_for_firewall(sock: socket.socket) -> None:
    """Let packets for this listening socket pass the firewalls of other programs, see ``firewall.py``."""
    with suppress(PermissionError):  # without the permission to change firewalls
        sock.setsockopt(socket.SOL_SOCKET, SO_MARK, MARK)


def keep_alive(sock: socket.socket) -> None:
    """Enable TCP keepalive, which finds peers that have vanished."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    sock.setsockopt(socket.IPPROTO_TCP, TCP_KEEPIDLE, KEEPALIVE_IDLE_S)


def is_host_local(host: str) -> bool:
    """Whether ``host`` is a loopback, link-local or unspecified address. Servers on such addresses trust local clients,
    so a service must not forward other clients to them."""
    try:
        address = ip_address(host)
    except ValueError:
        return False
    address = getattr(address, "ipv4_mapped", None) or address
    return address.is_loopback or address.is_link_local or address.is_unspecified


def host_port(address: str, port: int) -> str:
    """Format ``address:port``, with brackets around an IPv6 address."""
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def accept(listener: socket.socket) -> tuple[socket.socket, tuple[str, int]]:
    """Accept a connection; return its non-blocking socket and the client's address. Raises BlockingIOError, OSError.

    ``listener.accept()`` does the same, but queries the kernel for socket properties that are already known. That would
    reduce the rate of new connections by a tenth.
    """
    fd, address = listener._accept()  # type: ignore[attr-defined]
    sock = socket.socket(listener.family, socket.SOCK_STREAM, 0, fd)
    sock.setblocking(False)
    return sock, address


def open_socket(address: str) -> socket.socket:
    """A non-blocking TCP socket for connecting to ``address``. Raises OSError when there are no descriptors left."""
    sock = socket.socket(family_of(address), socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    keep_alive(sock)
    return sock


def listen(address: str, port: int, is_shared: bool = False) -> socket.socket:
    """Return a listening TCP socket whose connections inherit TCP_NODELAY and keepalive (tcp(7)).

    The address does not have to be local yet (IP_FREEBIND). If ``is_shared`` is true, other processes may listen on it
    too (SO_REUSEPORT). Raises OSError, usually because the port is in use.
    """
    sock = socket.socket(family_of(address), socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.setsockopt(socket.SOL_SOCKET, SO_REUSEPORT, int(is_shared))
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.setsockopt(socket.IPPROTO_IP, IP_FREEBIND, 1)
        if sock.family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        keep_alive(sock)
        mark_for_firewall(sock)
        sock.bind((address, port))
        sock.listen(BACKLOG)
    except OSError:
        sock.close()
        raise
    return sock


def reset_on_close(sock: socket.socket) -> None:
    """Make closing ``sock`` send RST and drop what is queued (SO_LINGER of zero seconds)."""
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET_ON_CLOSE)
    except OSError:
        pass  # the connection is already closed


def reset(sock: socket.socket) -> None:
    """Close a connection with a TCP reset."""
    reset_on_close(sock)
    sock.close()
