"""Looks up this host's IP addresses without sending any packets.

It uses ``_socket``, so that the cluster's supervisor process does not have to import ``socket``.
"""

import _socket


def source_address(destination: str, ipv6: bool = False) -> str:
    """Return the source address for packets to ``destination``, or an empty string if there is no route."""
    probe = _socket.socket(_socket.AF_INET6 if ipv6 else _socket.AF_INET, _socket.SOCK_DGRAM)
    try:
        probe.connect((destination, 9))  # on a datagram socket, this only looks up the route
        return str(probe.getsockname()[0])
    except OSError:
        return ""
    finally:
        probe.close()


def can_bind(address: str) -> bool:
    """Return whether a socket can bind to ``address``.

    With ``ip_nonlocal_bind``, this is true even for foreign addresses.
    """
    probe = _socket.socket(_socket.AF_INET6 if ":" in address else _socket.AF_INET, _socket.SOCK_DGRAM)
    try:
        probe.bind((address, 0))
    except OSError:
        return False
    finally:
        probe.close()
    return True
