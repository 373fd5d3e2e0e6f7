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

The cluster's *address table* is a directory that serves as a key-value store. Each entry is a symbolic link, whose name
is the key and whose target is the value.
"""

import errno
import os
import socket
from contextlib import ExitStack, suppress

Endpoint = tuple[str, int]
LOCALHOST = "127.0.0.1"
ANY, LOOPBACK, IPV6, DNS, NOWHERE, ALIAS = 1, 2, 3, 4, 5, 7
"""The values for the second byte of a server's address on the host (its *scope*).

- ANY: the container has bound the socket to all addresses, or to the container's own IP address.
- LOOPBACK: the container has bound the socket to 127.0.0.1.
- IPV6: the container has bound the socket only to IPv6.
- DNS: the socket belongs to the embedded DNS server.
- NOWHERE: no socket has this scope, so the kernel refuses all traffic to it.
- ALIAS: the socket belongs to the proxy, and stands for a Service or for a client on another host.
"""
OWN = (ANY, *range(6, 256, 4))
"""The scopes of the servers that a pod has bound to the same port on its different IP addresses."""
GROUPS = range(8, 256, 4)
"""The scopes of the UDP sockets that a pod has bound to the same port of different multicast or broadcast addresses."""
RELAY = "127.0.253.1"
"""The address of the sockets through which the tracers relay datagrams (see ``datagram_relay.py``)."""
CLIENTS = range(8, 256)
"""The values of X in 127.X.Y.Z, the loopback address from which a container's TCP client really connects.

The value is odd if the client has connected to its own container's localhost. Clients skip the values in ``OWN``.
"""
FROM_NETWORK, FROM_LOCALHOST, FROM_LOCALHOST_6 = 0, 1, 3
"""Codes for where a client has connected to: a remote address, its container's 127.0.0.1, or its container's ::1.

The second byte of the client's source address on the host is a multiple of four plus this code.
"""
EPHEMERAL = range(32768, 61000)
SITE, ADDRESSES = "site", "addresses"
_HOLDER = "holder"
"""A link in a pod's ``netns`` directory with the name of an abstract Unix socket, which is open while the site is."""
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
PODS = "pods"
"""What stands for the gateway in the keys of the address table that span the pod networks of all nodes."""
PASSWORD = "password"
"""The key in the address table for the secret that authenticates UDP datagrams (see ``accounts.py``)."""
NEEDS_NAMESPACES = "{} needs namespaces, but this node isolates containers with ptrace"
_SITE_TRIES = 100
_ADDRESSES_BYTES_MAX = 1 << 16


def endpoint(site: int, port: int, scope: int = ANY) -> Endpoint:
    """Return the real address and port, on the host's loopback interface, that represent a container's ``port``."""
    return f"127.{scope}.{port >> 8}.{port & 0xFF}", site


def scope_of(on_host: Endpoint) -> int:
    """Return the *scope* (the second byte) of a loopback address, or 0 if the address is not a loopback address."""
    return int(on_host[0].split(".")[1]) if on_host[0].startswith("127.") else 0


def pod_source(site: int, counter: int, origin: int, port: int = 0) -> Endpoint:
    """Return the real source address for a pod's client, given a number that differs for each connection.

    ``origin`` is one of the codes ``FROM_*``. ``port`` is the client's port in the pod, or 0 for an ephemeral one.
    """
    # A source address stays in TIME_WAIT for a minute after its connection is closed, and must not be reused so soon.
    # The address's second byte therefore changes each time that all ephemeral ports have been used.
    rounds, index = divmod(counter, len(EPHEMERAL))
    return endpoint(site, port or EPHEMERAL[index], CLIENTS[rounds * 4 % len(CLIENTS)] + origin)


def host_source() -> Endpoint:
    """Return the source address for a client on the host. It is random, so that TIME_WAIT does not use up the ports."""
    return f"127.0.255.{os.urandom(1)[0] % 254 + 1}", 0


def reserve_site(netns: str | os.PathLike[str], preferred: int = 0) -> tuple[socket.socket, ...]:
    """Reserve a pod's port on the host (its *site*), by binding a TCP and a UDP socket to it on 127.0.0.1.

    The number is ``preferred`` if that is free. It is stored in the pod's directory, but not durably, because no
    reservation survives a reboot. The caller must keep the returned sockets open. Raises OSError.
    """
    for attempt in range(_SITE_TRIES):
        with ExitStack() as stack:
            stack.callback((holder := socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)).close)
            holder.bind("\0" + (name := f"knarr-site-{os.urandom(8).hex()}"))
            write_link(f"{netns}/{_HOLDER}", name)
            stack.callback((stream := socket.socket()).close)
            stack.callback((datagrams := socket.socket(type=socket.SOCK_DGRAM)).close)
            try:
                stream.bind((LOCALHOST, preferred if preferred and not attempt else _unused_port()))
                datagrams.bind(stream.getsockname())
            except OSError:
                continue
            if stream.getsockname()[1] != preferred:
                with open(f"{netns}/{SITE}", "wb") as file:
                    file.write(b"%d" % stream.getsockname()[1])
            stack.pop_all()
            return stream, datagrams, holder
    raise OSError(errno.EADDRINUSE, "the host has no free port on 127.0.0.1")


def _unused_port() -> int:
    with socket.socket() as probe:
        probe.bind(("0.0.0.0", 0))  # let the kernel pick a port that is free on all addresses
        return int(probe.getsockname()[1])


def read_site(netns: str | os.PathLike[str]) -> int:
    """Return the port number that is reserved for a pod on the host (the pod's *site*). Raises OSError."""
    with open(f"{netns}/{SITE}", "rb") as file:
        if not (digits := file.read()).isdigit():  # a power failure has left the file without its content
            raise FileNotFoundError(errno.ENOENT, "the pod has no reserved port", file.name)
    return int(digits)


def has_lost_site(netns: str | os.PathLike[str], site: int) -> bool:
    """Return whether a pod has died, and its port may belong to another pod or program by now.

    The address table cannot tell, because the runtime that removes a pod's entries may be slow, stopped or dead.
    """
    if not (name := read_link(f"{netns}/{_HOLDER}")):  # the pod has been removed, or was started by knarr 0.10
        return not os.path.exists(f"{netns}/{SITE}")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as probe:
        if probe.connect_ex(f"\0{name}") == 0:
            return False
    # The site of a node is free while its runtime restarts, and the node's pods must stay reachable meanwhile.
    return any(is_taken((LOCALHOST, site), kind) for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM))


def is_taken(on_host: Endpoint, kind: int) -> bool:
    """Return whether a socket of the type ``kind`` occupies an address of the host."""
    return bind_error(on_host, kind) == errno.EADDRINUSE


def bind_error(address: Endpoint, kind: int, options: tuple[int, ...] | None = None) -> int | None:
    """Return the errno with which a socket would fail to bind, if it had these options, or those of a usual server."""
    usual = (socket.SO_REUSEADDR,) if kind == socket.SOCK_STREAM else ()
    try:
        with socket.socket(socket.AF_INET6 if ":" in address[0] else socket.AF_INET, kind) as probe:
            for option in usual if options is None else options:
                probe.setsockopt(socket.SOL_SOCKET, option, 1)
            probe.bind(address)
    except OSError as err:
        return err.errno
    return None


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

    def is_broadcast(self, ip: str) -> bool:
        """Return whether ``ip`` is the broadcast address of this address's subnet."""
        return self.is_neighbor(ip) and not ~int.from_bytes(socket.inet_aton(ip)) % (1 << 32 - self.prefix_length)


def read_addresses(netns: str | os.PathLike[str]) -> list[Address]:
    """Return a pod's addresses, starting with the one that has the default route. Raises OSError."""
    try:
        fd = os.open(f"{netns}/{ADDRESSES}", os.O_RDONLY)  # each connection reads it, and ``open`` is much slower
    except FileNotFoundError:
        return []
    try:
        rows = [line.split() for line in os.read(fd, _ADDRESSES_BYTES_MAX).decode().splitlines()]
    finally:
        os.close(fd)
    found = [Address(ip, int(length), gateway, kind == "internal") for ip, length, gateway, kind in rows]
    return sorted(found, key=lambda address: address.is_internal)


def format_addresses(addresses: list[Address]) -> str:
    """Format a pod's addresses as the content of its ``addresses`` file. The caller must write the file atomically."""
    kinds = ("external", "internal")
    return "".join(f"{row.ip} {row.prefix_length} {row.gateway} {kinds[row.is_internal]}\n" for row in addresses)


def table_entries(site: int, netns: str, address: Address, is_in_cluster: bool = False) -> dict[str, str]:
    """Return the entries that the node's address table needs for one address of a pod.

    They map the IP address to the pod's reserved port (``site``), that port back to the IP address, and the IP address
    to the pod's directory. ``is_in_cluster`` means that the pods of other nodes can reach the address too.
    """
    entries = {address.ip: str(site), f"{site}@{address.gateway}": address.ip, f"{address.ip}@netns": netns}
    return entries | {f"{site}@{PODS}": address.ip} if is_in_cluster else entries


def bindings_link(netns: str | os.PathLike[str], port: int, kind: int) -> str:
    """Return the path of a symbolic link whose target lists the IP addresses to which a pod has bound ``port``.

    The addresses are in the order of their scopes in ``OWN``. The link does not exist if the port is bound to all
    addresses. ``kind`` is the socket type, such as SOCK_STREAM.
    """
    return f"{netns}/bound-{kind:d}-{port}"


def find_server(table: str, ip: str, port: int, kind: int) -> Endpoint | None:
    """Return the address on the host for a port on a pod's IP address, or None if no running pod has that address."""
    if not (site := site_of(table, ip)) or has_lost_site(f"{table}/{ip}@netns", site):
        return None
    bound = read_link(bindings_link(f"{table}/{ip}@netns", port, kind)).split() or [ip]
    return endpoint(site, port, OWN[bound.index(ip)] if ip in bound else NOWHERE)


def bind_group(netns: str, site: int, ip: str, port: int) -> int:
    """Return the scope for a UDP socket that is bound to a multicast or broadcast address. Raises OSError."""
    bound = read_link(link := f"{netns}/groups-{port}").split()
    if ip not in bound:
        free = (at for at, scope in enumerate(GROUPS) if not is_taken(endpoint(site, port, scope), socket.SOCK_DGRAM))
        if (index := next(free, None)) is None:
            raise OSError(errno.ENOBUFS, "too many groups on one port")
        bound[index : index + 1] = [ip]
        write_link(link, " ".join(bound))
    return GROUPS[bound.index(ip)]


def group_receivers(netns: str, site: int, ip: str, port: int) -> list[Endpoint]:
    """Return the real addresses of a pod's sockets that can receive a multicast or broadcast datagram."""
    scopes = [] if read_link(bindings_link(netns, port, socket.SOCK_DGRAM)) else [ANY]
    scopes += [GROUPS[index] for index, bound in enumerate(read_link(f"{netns}/groups-{port}").split()) if bound == ip]
    return [endpoint(site, port, scope) for scope in scopes]


def scope_link(netns: str | os.PathLike[str], version: int, port: int, kind: int) -> str:
    """Return the path of a symbolic link that is used to find the server on ``port`` of a pod's localhost.

    The link's target is the server's scope. There is a separate link for each IP version and socket type.
    """
    return f"{netns}/v{version}-{kind:d}-{port}"


def is_other_loopback(ip: str) -> bool:
    """Return whether this is an address such as 127.0.0.2, which has its own ports like any address of the pod."""
    return ip.startswith("127.") and ip != LOCALHOST


def find_local_server(netns: str | os.PathLike[str], site: int, ip: str, port: int, kind: int) -> Endpoint:
    """Return the address on the host for a port on one of a pod's loopback addresses."""
    version, scope = (6, IPV6) if ":" in ip else (4, ANY)
    scope = int(read_link(scope_link(netns, version, port, kind)) or scope)
    bound = read_link(bindings_link(netns, port, kind)).split()
    is_elsewhere = (scope == ANY and bound) or (scope == LOOPBACK and is_other_loopback(ip))
    return endpoint(site, port, OWN[bound.index(ip)] if ip in bound else NOWHERE if is_elsewhere else scope)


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
    with suppress(OSError):
        if os.readlink(path) == target:  # do not fail needlessly on a full disk
            return
    staged = f"{path}.{os.getpid()}"
    with suppress(FileNotFoundError):
        os.unlink(staged if target else path)
    if target:
        os.symlink(target, staged)
        os.replace(staged, path)
