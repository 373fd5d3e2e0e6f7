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

Endpoint = tuple[str, int]
ANY, LOOPBACK, IPV6, DNS = 1, 2, 3, 4
"""The values for the second byte of a server's address on the host (its *scope*).

- ANY: the container has bound the socket to all addresses, or to the container's own IP address.
- LOOPBACK: the container has bound the socket to an IPv4 loopback address, such as 127.0.0.1.
- IPV6: the container has bound the socket only to IPv6.
- DNS: the socket belongs to the embedded DNS server.
"""
CLIENTS = range(8, 256)
"""The values of X in 127.X.Y.Z, the loopback address from which a container's TCP client really connects.

The value is odd if the client has connected to its own container's localhost.
"""
SITE, ADDRESSES = "site", "addresses"
HAS_DNS = "dns"
"""The name of a file in a pod's ``netns`` directory, which exists if the pod uses Docker's embedded DNS server.

The pod reaches that server at 127.0.0.11:53.
"""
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


def read_site(netns: "str | os.PathLike[str]") -> int:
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


def read_addresses(netns: "str | os.PathLike[str]") -> list[Address]:
    """Return a pod's addresses, in the order in which they were assigned. Raises OSError."""
    try:
        with open(f"{netns}/{ADDRESSES}", "rb") as file:
            rows = [line.split() for line in file.read().decode().splitlines()]
    except FileNotFoundError:
        return []
    return [Address(ip, int(length), gateway, kind == "internal") for ip, length, gateway, kind in rows]


def format_addresses(addresses: list[Address]) -> str:
    """Format a pod's addresses as the content of its ``addresses`` file. The caller must write the file atomically."""
    kinds = ("external", "internal")
    return "".join(f"{row.ip} {row.prefix_length} {row.gateway} {kinds[row.is_internal]}\n" for row in addresses)


def table_entries(site: int, address: Address) -> dict[str, str]:
    """Return the two entries that the node's address table needs for one address of a pod.

    The first entry maps the IP address to the pod's reserved port (``site``). The second is for the reverse lookup.
    """
    return {address.ip: str(site), f"{site}@{address.gateway}": address.ip}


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
