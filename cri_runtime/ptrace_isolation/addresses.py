"""Places the ports of containers on the host's loopback interface, and tells which container has which IP address.

Each network namespace that a container would have is a port number of the host instead, its *site*. The pod's
supervisor holds that port on 127.0.0.1, so that no other program can listen on it with a wildcard address. A
container's own port is then encoded in an address: its port 5432 (0x1538) is 127.1.21.56, at the site's port. So two
containers can use the same port, and neither collides with a server of the host.

The second byte of the address is the *scope*, which tells how the container has bound the socket.

A pod's ``netns`` is a directory. Its file ``site`` has the port number, and its file ``addresses`` has a line for each
network that the pod is on. The node's *table* is a directory of symbolic links whose targets are plain values.
"""

import os
import socket

Endpoint = tuple[str, int]
ANY, LOOPBACK, IPV6, DNS = 1, 2, 3, 4
"""The scopes of servers: all addresses or the container's own, only 127.0.0.1, only IPv6, and the embedded DNS."""
CLIENTS = range(8, 256)
"""The scopes of the sources of TCP connections. An odd one belongs to a connection to the container's own localhost."""
SITE, ADDRESSES = "site", "addresses"
HAS_DNS = "dns"
"""The file in ``netns`` which says that the engine serves 127.0.0.11:53 at the scope ``DNS``."""
TABLE = "network/table"
"""The path of the table in the runtime's state directory."""
HOST = "host"
"""The link in the table whose target is the pod network's gateway, which leads to the host from every network."""
PASSWORD = "password"
"""The link in the table whose target is the password that ``accounts.py`` describes."""
NEEDS_NAMESPACES = "{} needs namespaces, but this node isolates containers with ptrace"


def endpoint(site: int, port: int, scope: int = ANY) -> Endpoint:
    """Return where a container's port is on the host."""
    return f"127.{scope}.{port >> 8}.{port & 0xFF}", site


def scope_of(on_host: Endpoint) -> int:
    """Return the scope of an address on the host, or 0 if it is no container's."""
    return int(on_host[0].split(".")[1]) if on_host[0].startswith("127.") else 0


def read_site(netns: "str | os.PathLike[str]") -> int:
    """Return the site of a pod. Raises OSError."""
    with open(f"{netns}/{SITE}", "rb") as file:
        return int(file.read())


class Address:
    """A pod's IPv4 address on one network. Pods on an internal network cannot reach anything else."""

    def __init__(self, ip: str, prefix_length: int, gateway: str, is_internal: bool = False) -> None:
        self.ip = ip
        self.prefix_length = prefix_length
        self.gateway = gateway
        self.is_internal = is_internal

    def is_neighbor(self, ip: str) -> bool:
        """Return whether an IPv4 address is in the same subnet."""
        first, second = (int.from_bytes(socket.inet_aton(text)) for text in (self.ip, ip))
        return not (first ^ second) >> 32 - self.prefix_length


def read_addresses(netns: "str | os.PathLike[str]") -> list[Address]:
    """Return a pod's addresses, in the order in which it has got them. Raises OSError."""
    try:
        with open(f"{netns}/{ADDRESSES}", "rb") as file:
            rows = [line.split() for line in file.read().decode().splitlines()]
    except FileNotFoundError:
        return []
    return [Address(ip, int(length), gateway, kind == "internal") for ip, length, gateway, kind in rows]


def format_addresses(addresses: list[Address]) -> str:
    """Return the content of the file ``addresses``, which must be replaced atomically."""
    kinds = ("external", "internal")
    return "".join(f"{row.ip} {row.prefix_length} {row.gateway} {kinds[row.is_internal]}\n" for row in addresses)


def table_entries(site: int, address: Address) -> dict[str, str]:
    """Return the links that the table has for one address of a pod, as their targets by their names."""
    return {address.ip: str(site), f"{site}@{address.gateway}": address.ip}


def site_of(table: str, ip: str) -> int:
    """Return the site of the pod that has an address, or 0 if no pod has it."""
    return int(read_link(f"{table}/{ip}") or 0)


def ip_of(table: str, site: int, gateway: str) -> str:
    """Return the address of a site's pod on the network with this gateway, or "" if it is not on that network."""
    return read_link(f"{table}/{site}@{gateway}")


def read_link(path: str) -> str:
    """Return the target of a link in the table, or "" if there is no such link."""
    try:
        return os.readlink(path)
    except FileNotFoundError:
        return ""
