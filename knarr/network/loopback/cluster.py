"""Finds the real server behind any address of a cluster: that of a pod, a Service or a node.

The address table has a subdirectory of *redirects*, which does what NAT rules do on a node with namespaces. The proxy
redirects each port of a Service to one of its own sockets, and the runtime redirects each host port to a pod.

An address in the cluster's ranges is never passed on to the host's network, even if nothing has that address. If knarr
itself runs in a pod, the same address may belong to the outer cluster.
"""

import errno
import os
import socket
import zlib
from contextlib import suppress

from knarr.network.loopback import addresses
from knarr.network.loopback.addresses import ALIAS, Endpoint, read_link, write_link

ANY_ADDRESS = "0.0.0.0"
"""The address of a redirect that applies to every address of the nodes."""
WANTED = "wanted"
"""What stands for the address in a redirect by which the engine asks the proxy to give up an optional host port."""
REFUSED = f"127.{addresses.NOWHERE}.0.0", 1
"""The target of a redirect that refuses all traffic."""
HOST_PREFIX = "127.0.254."
"""The start of the addresses that stand for the nodes' gateways. They reach servers on 0.0.0.0, not on 127.0.0.1."""
REDIRECTS, _ALIASES, _RANGES = "redirects", "aliases", "ranges"

type Port = tuple[int, str, int]
"""A socket type such as SOCK_STREAM, an IP address and a port number."""


def gateway_on_host(gateway: str) -> str:
    """Return the loopback address that stands for the gateway of a node's pods, such as 10.244.0.1."""
    return f"{HOST_PREFIX}{int(gateway.split('.')[2]) % 254 + 1}"


class Cluster:
    """The addresses of the cluster whose address table is the directory ``table``. The methods raise OSError."""

    def __init__(self, table: str) -> None:
        self.table = table
        self._ranges: list[tuple[int, int]] = []

    def create(self, cidrs: list[str]) -> None:
        """Create the table's directories, and store the cluster's ranges, of which the first is that of the pods."""
        for name in (REDIRECTS, _ALIASES):
            os.makedirs(f"{self.table}/{name}", 0o700, exist_ok=True)
        write_link(f"{self.table}/{_RANGES}", " ".join(cidrs))

    def _range_of(self, ip: str) -> int | None:
        if not self._ranges:
            cidrs = (cidr.split("/") for cidr in read_link(f"{self.table}/{_RANGES}").split() if ":" not in cidr)
            self._ranges = [(_number(first), 32 - int(length)) for first, length in cidrs]
        number = _number(ip)
        return next((at for at, (first, bits) in enumerate(self._ranges) if not (first ^ number) >> bits), None)

    def contains(self, ip: str) -> bool:
        """Return whether an IP address is in the range of the cluster's pods, Services or load balancers."""
        return ":" not in ip and self._range_of(ip) is not None

    def is_gateway(self, ip: str) -> bool:
        """Return whether an IPv4 address is the first of a node's pod range, at which the pods reach the host."""
        return ip.endswith(".1") and self._range_of(ip) == 0

    def add_node(self, ip: str) -> None:
        """Declare that an IP address belongs to a node, so that the redirects for ``ANY_ADDRESS`` apply to it."""
        write_link(f"{self.table}/{ip}@node", "yes")

    def is_node(self, ip: str) -> bool:
        """Return whether an IPv4 address belongs to a node."""
        return self.is_gateway(ip) or bool(read_link(f"{self.table}/{ip}@node"))

    def ip_of(self, site: int) -> str:
        """Return the address in the cluster of the pod with this reserved port, or "" if there is none."""
        return addresses.ip_of(self.table, site, addresses.PODS)

    # --- redirects

    def redirect(self, port: Port, target: Endpoint | None) -> None:
        """Redirect a port to a loopback address or to a pod's address. If ``target`` is None, remove the redirect."""
        write_link(self._redirect_link(port), f"{target[0]} {target[1]}" if target else "")

    def target_of(self, port: Port) -> Endpoint | None:
        """Return the target of the redirect for exactly this port, if there is one."""
        ip, _, number = read_link(self._redirect_link(port)).partition(" ")
        return (ip, int(number)) if ip else None

    def redirects(self) -> dict[Port, Endpoint]:
        """Return all redirects."""
        found = {}
        names = []
        with suppress(FileNotFoundError):  # the first node has removed the table while the cluster stops
            names = os.listdir(f"{self.table}/{REDIRECTS}")
        for name in names:
            with suppress(ValueError):  # the name of a link that is being written has a suffix
                kind, ip, number = name.split(" ")
                port = int(kind), ip, int(number)
                if target := self.target_of(port):
                    found[port] = target
        return found

    def _redirect_link(self, port: Port) -> str:
        return f"{self.table}/{REDIRECTS}/{port[0]:d} {port[1]} {port[2]}"

    def follow(self, ip: str, port: int, kind: int) -> Endpoint:
        """Return the destination after the redirect that applies to it, or unchanged if there is none."""
        if target := self.target_of((kind, ip, port)):
            return target
        target = self.target_of((kind, ANY_ADDRESS, port))
        # A node port is open on every node, but a host port only on the first, which has no entry as a pod.
        is_host_port = target and not target[0].startswith("127.")
        if target and self.is_node(ip) and not (is_host_port and addresses.site_of(self.table, ip)):
            return target
        return ip, port

    def locate(self, ip: str, port: int, kind: int) -> Endpoint | None:
        """Return the real address of a server, or None if the address is not the cluster's and needs no translation."""
        if ":" in ip or ip.startswith("127.") or ip == ANY_ADDRESS:
            return None
        target = self.follow(ip, port, kind)
        return target if target[0].startswith("127.") else self.find_server(*target, kind)

    def find_server(self, ip: str, port: int, kind: int) -> Endpoint | None:
        """Like :meth:`locate`, for an IPv4 address to which no redirect applies."""
        if server := addresses.find_server(self.table, ip, port, kind):
            return server
        if self.is_gateway(ip):
            return gateway_on_host(ip), port
        if (index := self._range_of(ip)) == 0:
            raise OSError(errno.EHOSTUNREACH, os.strerror(errno.EHOSTUNREACH))
        return None if index is None else REFUSED

    # --- aliases

    def alias_of(self, ip: str) -> str:
        """Return the loopback address that stands for an IP address that no pod has, such as that of a Service.

        The table's path is part of the hash, so that two clusters with the same ranges get different aliases.
        """
        digest = zlib.crc32(f"{self.table} {ip}".encode())
        return f"127.{ALIAS}.{digest >> 8 & 0xFF}.{digest & 0xFF}"

    def lend_alias(self, client: str) -> str:
        """Return the source address for relaying the traffic of another host, whose address the server then sees."""
        alias = self.alias_of(client)
        if self.client_behind(alias) != client:
            write_link(f"{self.table}/{_ALIASES}/{alias}", client)
        return alias

    def client_behind(self, alias: str) -> str:
        """Return the address of the client for which :meth:`lend_alias` has returned ``alias``, or ""."""
        return read_link(f"{self.table}/{_ALIASES}/{alias}")


def _number(ip: str) -> int:
    return int.from_bytes(socket.inet_aton(ip))
