"""Maps the ports of containers to addresses on the host's loopback interface, and looks up the IP addresses of pods.

A pod has no network namespace. Instead, one port number on the host is reserved for each pod. The code calls this
reserved port the pod's *site*. To reserve the port, the pod's supervisor binds it on 127.0.0.1, which prevents other
programs from binding it on 0.0.0.0.

All of the pod's servers bind the reserved port, each on a different loopback address. The last two bytes of that
address encode the port that the container asked for. For example, the container's port 5432 (0x1538) becomes the
address 127.1.21.56. As a result, two containers can use the same port, and neither collides with a server of the host.

The second byte of the loopback address is called the *scope*. It encodes the IP address to which the container has
bound the socket, such as localhost or 0.0.0.0.

Each pod has a directory, called ``netns``, with two main files. The file ``site`` contains the pod's reserved port, and
the file ``addresses`` has a line for each network that the pod is on.

The node's *address table* is a directory that serves as a key-value store. Each entry is a symbolic link, whose name is
the key and whose target is the value.
"""

import os
import socket
from contextlib import suppress

Endpoint = tuple[str, int]
ANY, LOOPBACK, IPV6, DNS, NOWHERE = 1, 2, 3, 4, 5
"""The values for the second byte of a server's address on the host (its *scope*).

- ANY: the container has bound the socket to all addresses, or to the container's own IP address.
- LOOPBACK: the container has bound the socket to 127.0.0.1.
- IPV6: the container has bound the socket only to IPv6.
- DNS: the socket belongs to the embedded DNS server.
- NOWHERE: no socket has this scope, so the kernel refuses all traffic to it.
"""
OWN = (ANY, *range(6, 256, 4))
"""The scopes of the servers that a pod has bound to the same port on its different IP addresses."""
CLIENTS = range(8, 256)
"""The values of X in 127.X.Y.Z, the loopback address from which a container's TCP client really connects.

The value is odd if the client has connected to its own container's localhost. Clients skip the values in ``OWN``.
"""
SITE, ADDRESSES = "site", "addresses"
HAS_DNS = "dns"
"""The name of a file in a pod's ``netns`` directory, which exists if the pod uses Docker's embedded DNS server.

The pod reaches that server at 127.0.0.11:53.
"""
TRACER_PREFIX = "tracer-"
"""The start of the names of the tracers' Unix sockets in a pod's ``netns`` directory (see ``disconnection.py``)."""
TABLE = "network/table"
"""The path of the node's address table, relative to the runtime's state directory."""
HOST = "host"
"""The key in the address table for the pod network's gateway address, at which containers can reach the host."""
PASSWORD = "password"
"""The key in the address table for the secret that authenticates UDP datagrams (see ``accounts.py``)."""
NEEDS_NAMESPACES = "{} needs namespaces, but this node isolates containers with ptrace"


def endpoint(site: int, port: int, scope: int = ANY) -> Endpoint:
    """Return the real address and port, on the host's loopback interface, that represent a container's ``port``."""
    return f"127.{scope}.{port >> 8}.{port & 0xFF}", site


def scope_of(on_host: Endpoint) -> int:
    """Return the *scope* (the second byte) of a loopback address, or 0 if the address is not a loopback address."""
    return int(on_host[0].split(".")[1]) if on_host[0].startswith("127.") else 0


def read_site(netns: str | os.PathLike[str]) -> int:
    """Return the port number that is reserved for a pod on the host (the pod's *site*). Raises OSError."""
    with open(f"{netns}/{SITE}", "rb") as file:
        return int(file.read())


class Address:
    """A pod's IPv4 address on one network. ``is_internal`` means that the network has no route to the outside."""

    def __init__(self, ip: str, prefix_length: int, gateway: str, is_internal: bool = False) -> None:
        self.ip = ip
        self.prefix_length = prefix_length
        self.gateway = gateway
        self.is_internal = is_internal

    def is_neighbor(self, ip: str) -> bool:
        """Return whether ``ip`` is in the same IPv4 subnet as this address."""
        first, second = (int.from_bytes(socket.inet_aton(text)) for text in (self.ip, ip))
        return not (first ^ second) >> 32 - self.prefix_length


def read_addresses(netns: str | os.PathLike[str]) -> list[Address]:
    """Return a pod's addresses, starting with the one that has the default route. Raises OSError."""
    try:
        with open(f"{netns}/{ADDRESSES}", "rb") as file:
            rows = [line.split() for line in file.read().decode().splitlines()]
    except FileNotFoundError:
        return []
    found = [Address(ip, int(length), gateway, kind == "internal") for ip, length, gateway, kind in rows]
    return sorted(found, key=lambda address: address.is_internal)


def format_addresses(addresses: list[Address]) -> str:
    """Format a pod's addresses as the content of its ``addresses`` file. The caller must write the file atomically."""
    kinds = ("external", "internal")
    return "".join(f"{row.ip} {row.prefix_length} {row.gateway} {kinds[row.is_internal]}\n" for row in addresses)


def table_entries(site: int, netns: str, address: Address) -> dict[str, str]:
    """Return the entries that the node's address table needs for one address of a pod.

    They map the IP address to the pod's reserved port (``site``), that port back to the IP address, and the IP address
    to the pod's directory.
    """
    return {address.ip: str(site), f"{site}@{address.gateway}": address.ip, f"{address.ip}@netns": netns}


def bindings_link(netns: str | os.PathLike[str], port: int, kind: int) -> str:
    """Return the path of a symbolic link whose target lists the IP addresses to which a pod has bound ``port``.

    The addresses are in the order of their scopes in ``OWN``. The link does not exist if the port is bound to all
    addresses. ``kind`` is the socket type, such as SOCK_STREAM.
    """
    return f"{netns}/bound-{kind:d}-{port}"


def find_server(table: str, ip: str, port: int, kind: int) -> Endpoint | None:
    """Return the address on the host for a port on a pod's IP address, or None if no pod has that IP address."""
    if not (site := site_of(table, ip)):
        return None
    bound = read_link(bindings_link(f"{table}/{ip}@netns", port, kind)).split() or [ip]
    return endpoint(site, port, OWN[bound.index(ip)] if ip in bound else NOWHERE)


def site_of(table: str, ip: str) -> int:
    """Return the reserved port (the *site*) of the pod that has this IP address, or 0 if there is no such pod."""
    return int(read_link(f"{table}/{ip}") or 0)


def ip_of(table: str, site: int, gateway: str) -> str:
    """Return a pod's IP address on the network with this gateway.

    ``site`` is the port number that identifies the pod, and ``table`` is the directory with all pods' addresses. Return
    "" if the pod is not on that network.
    """
    return read_link(f"{table}/{site}@{gateway}")


def read_link(path: str) -> str:
    """Return the value of an entry in the node's address table, or "" if there is no such entry."""
    try:
        return os.readlink(path)
    except FileNotFoundError:
        return ""


def write_link(path: str, target: str) -> None:
    """Replace a symbolic link atomically, or remove it if ``target`` is empty. Raises OSError."""
    staged = f"{path}.{os.getpid()}"
    with suppress(FileNotFoundError):
        os.unlink(staged if target else path)
    if target:
        os.symlink(target, staged)
        os.replace(staged, path)
