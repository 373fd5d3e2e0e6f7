"""Asks the kernel about this host's addresses, without sending a packet.

It uses ``_socket``, because the supervisor of a cluster does not load ``socket``.
"""

import _socket


def source_address(destination: str, ipv6: bool = False) -> str:
    """The source address that the routing table selects for ``destination``; empty without a route."""
    probe = _socket.socket(_socket.AF_INET6 if ipv6 else _socket.AF_INET, _socket.SOCK_DGRAM)
    try:
        probe.connect((destination, 9))  # on a datagram socket, this only looks up the route
        return str(probe.getsockname()[0])
    except OSError:
        return ""
    finally:
        probe.close()


def can_bind(address: str) -> bool:
    """Whether a socket can use ``address``: this host has it, or allows any address (``ip_nonlocal_bind``)."""
    probe = _socket.socket(_socket.AF_INET6 if ":" in address else _socket.AF_INET, _socket.SOCK_DGRAM)
    try:
        probe.bind((address, 0))
    except OSError:
        return False
    finally:
        probe.close()
    return True
