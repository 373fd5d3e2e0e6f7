"""Lets a tracer find out whether a Service would accept a TCP connection, before it connects a container.

Without privileges, the proxy cannot delay a handshake, so it accepts every connection. It therefore lists each
listener's backends in the address table, and the tracer decides:

- If one of the Service's pods listens, the connection goes to the proxy.
- Otherwise, if the Service has backends outside the cluster, the container connects to one of them itself.
- Otherwise, the connection is refused.
"""

import os
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress

from knarr.network.loopback import accounts, addresses
from knarr.network.loopback.addresses import ALIAS, Endpoint
from knarr.network.loopback.cluster import REFUSED, Cluster

SUFFIX = "@backends"
_BACKENDS_MAX = 128
"""The length of the longest list, which must fit into a symbolic link. Without a list, the proxy gets all clients."""


def write_backends(table: str, listener: Endpoint, backends: Sequence[Endpoint], allows_direct: bool = False) -> None:
    """Set or remove the IPv4 backends of the proxy's socket ``listener``. Raises OSError.

    ``allows_direct`` says whether any client may bypass the proxy, and choose a backend at random.
    """
    words = [str(int(allows_direct)), *(f"{ip}:{port}" for ip, port in backends)]
    try:
        addresses.write_link(_link(table, listener), " ".join(words) if 0 < len(backends) <= _BACKENDS_MAX else "")
    except OSError:  # the disk is full, and the old list must not stay
        addresses.write_link(_link(table, listener), "")


def choose_server(cluster: Cluster, target: Endpoint, is_allowed: Callable[[str, int], bool]) -> Endpoint:
    """Return the real address for a TCP connection that a redirect has sent to ``target``.

    ``is_allowed`` says whether the client may connect to a backend's address itself.
    """
    if addresses.scope_of(target) != ALIAS or not (words := addresses.read_link(_link(cluster.table, target)).split()):
        return target
    outside = []
    for word in words[1:]:
        ip, _, port = word.partition(":")
        with suppress(OSError):  # the pod is gone
            server = cluster.locate(ip, int(port), socket.SOCK_STREAM) or (ip, int(port))
            if addresses.scope_of(server):
                if accounts.may_reach(server, socket.SOCK_STREAM):
                    return target
            elif words[0] == "1" and is_allowed(ip, int(port)):
                outside.append(server)
            else:
                return target
    return outside[int.from_bytes(os.urandom(2)) % len(outside)] if outside else REFUSED


def _link(table: str, listener: Endpoint) -> str:
    return f"{table}/{listener[0]}:{listener[1]}{SUFFIX}"
