"""Opens sockets in several network namespaces, and lists the ports on which each of them listens.

Source: sock_diag(7). /proc/net/tcp has the same facts, but reading it visits every connection of the host.
"""

import errno
import os
import re
import socket
import struct
from collections.abc import Callable, Collection, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from socket import IPPROTO_TCP, IPPROTO_UDP

from knarr.cri_runtime.network.hostports import list_host_ports
from knarr.cri_runtime.network.relay import Side
from knarr.linux import redirects
from knarr.linux.constants import AF_NETLINK
from knarr.linux.firewall.kernel import NFNLGRP_NFTABLES
from knarr.linux.netlink import NETLINK_NETFILTER, NLM_F_DUMP, Message, Netlink, Request, parse_attrs
from knarr.network.forwarded_ports import ANY, FIRST_HIDDEN, LOCALHOST, LOCALHOST6, Port

NETLINK_SOCK_DIAG, SOCK_DIAG_BY_FAMILY, INET_DIAG_SKV6ONLY = 4, 20, 11
STATES = {IPPROTO_TCP: 1 << 10, IPPROTO_UDP: 1 << 7}
"""The sock_diag state masks that select listening TCP sockets and unconnected UDP sockets."""
FIRST_EPHEMERAL = 32768
"""The start of the ephemeral port range. UDP sockets in this range are assumed to be clients."""
MISSING = frozenset({errno.ENOENT})
MAPPED = bytes(10) + b"\xff\xff"
COUNTERS = Path("/proc/thread-self/net/sockstat"), Path("/proc/thread-self/net/sockstat6")
IN_USE = re.compile(rb"inuse (\d+)")
BUSY_S, RELIST_S = 1.0, 2.7
"""How long to list sockets on every poll after a change, and how often to list them otherwise."""


class NetworkNamespace(Side):
    """A network namespace. A thread lives in it and opens the sockets, which any thread can then use."""

    def __init__(self, enter: Callable[[], None] | None = None) -> None:
        """Start the thread, which calls ``enter`` to join the namespace. The default is this process's namespace."""
        self._thread = ThreadPoolExecutor(1) if enter else None
        if enter:
            self.call(enter)

    def call[T](self, function: Callable[..., T], *args: object) -> T:
        """Run a short function in the namespace."""
        return self._thread.submit(function, *args).result() if self._thread else function(*args)

    def open(self, protocol: int, address: str = "") -> socket.socket:
        """Open a socket in this namespace; see :meth:`Side.open`."""
        return self.call(super().open, protocol, address)


class Listeners:
    """Tracks the listening sockets (IPv4 and ``::1``) of a network namespace. ``ports`` is keyed by inode.

    The kernel does not announce new listeners, and listing sockets is expensive. So sockets are listed only for a short
    time after the kernel's socket count changes, and every few seconds in case an open and a close cancel out.
    """

    def __init__(self) -> None:
        """Watch the calling thread's namespace. Raises OSError."""
        self._kernel = Netlink(NETLINK_SOCK_DIAG)
        self._counters = [os.open(path, os.O_RDONLY) for path in COUNTERS if path.exists()]
        self._counts: list[list[bytes]] = []
        self._busy_until = self._relist_at = 0.0
        self._messages: list[list[Message]] = []
        self.ports: dict[int, Port] = {}

    def close(self) -> None:
        """Stop watching."""
        self._kernel.close()
        for fd in self._counters:
            os.close(fd)

    def may_have_changed(self, now: float) -> bool:
        """Return whether it is time to list the sockets again with :meth:`refresh`. Raises OSError."""
        counts = [IN_USE.findall(os.pread(fd, 400, 0)) for fd in self._counters]
        if counts != self._counts:
            self._counts = counts
            self._busy_until = now + BUSY_S
        return now < self._busy_until or now >= self._relist_at

    def refresh(self, now: float) -> bool:
        """List the sockets, and return whether ``ports`` has changed. Raises OSError."""
        messages = [self._kernel.request(dump) for _, dump in DUMPS]
        before = self.ports
        self._relist_at = now + RELIST_S
        if messages == self._messages:
            return False
        self._messages = messages
        self.ports = {}
        for (protocol, _), listed in zip(DUMPS, messages, strict=True):
            for message in listed:
                number = int.from_bytes(message.payload[4:6])
                (inode,) = struct.unpack_from("=I", message.payload, 68)
                if (protocol == IPPROTO_TCP or number < FIRST_EPHEMERAL) and (address := _address_of(message.payload)):
                    self.ports[inode] = Port(protocol, address, number)
        return self.ports != before


def _dump_request(protocol: int, family: int) -> Request:
    body = struct.pack("=BBxxI48x", family, protocol, STATES[protocol])
    tolerated = MISSING if protocol == IPPROTO_UDP else frozenset()  # small kernels lack udp_diag
    return Request(SOCK_DIAG_BY_FAMILY, NLM_F_DUMP, body, "list the sockets", tolerated)


DUMPS = [
    (protocol, _dump_request(protocol, family)) for protocol in STATES for family in (socket.AF_INET, socket.AF_INET6)
]


def _address_of(message: bytes) -> str:
    """Return the IPv4 address or ``::1`` from an ``inet_diag_msg``, or an empty string for other IPv6 addresses."""
    address = message[8:24]
    if message[0] == socket.AF_INET:
        return socket.inet_ntoa(address[:4])
    if address.startswith(MAPPED):
        return socket.inet_ntoa(address[12:])
    if any(address):
        return LOCALHOST6 if int.from_bytes(address) == 1 else ""
    return LOCALHOST6 if parse_attrs(message[72:]).get(INET_DIAG_SKV6ONLY) == b"\1" else ANY


def _is_public(target: Port) -> bool:
    """Return whether a NAT redirect leads to an ordinary localhost port, to which clients also connect directly."""
    return target.address == LOCALHOST and target.number < FIRST_HIDDEN


class TranslatedPorts:
    """Tracks the ports that are implemented by NAT rules, such as containers' host ports and Service ports."""

    def __init__(self) -> None:
        """Watch the packet filter of the calling thread's namespace. Raises OSError."""
        self._kernel = Netlink(NETLINK_NETFILTER)
        self._changes = socket.socket(AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, NETLINK_NETFILTER)
        self._changes.bind((0, NFNLGRP_NFTABLES))
        self._ports: list[Port] | None = None
        self._redirected: dict[Port, Port] = {}  # the proxy's socket -> the port that it serves
        self._borrowed: dict[Port, Port] = {}  # the socket of another server -> the port that it has borrowed

    def have_changed(self) -> bool:
        """Whether the kernel has reported a change of the packet filter since :meth:`resolve`. Raises OSError."""
        with suppress(BlockingIOError):
            while True:
                try:
                    self._changes.recv(1)
                except OSError as err:
                    if err.errno != errno.ENOBUFS:  # ENOBUFS means that notifications were lost
                        raise
                self._ports = None
        return self._ports is None

    def resolve(self, listeners: Iterable[Port]) -> set[Port]:
        """Combine the listening sockets with the NAT rules, and return the ports that clients can use. Raises OSError.

        Optional extra ports, such as the registry's 5000, are returned by :meth:`borrowed` instead.
        """
        if self.have_changed() or self._ports is None:
            served = {
                Port(protocol, address, target): Port(protocol, address, number)
                for (protocol, address, number), target in redirects.read_all(self._kernel).items()
            }
            self._borrowed = {own: port for own, port in served.items() if _is_public(own)}
            self._redirected = {own: port for own, port in served.items() if not _is_public(own)}
            self._ports = list(self._read())
        return {*self._ports, *(self._redirected.get(port, port) for port in listeners)}

    def borrowed(self, listeners: Collection[Port]) -> set[Port]:
        """Return the optional extra ports, such as the registry's 5000, that are redirected to ``listeners``."""
        return {port for own, port in self._borrowed.items() if own in listeners}

    def _read(self) -> Iterator[Port]:
        for listener, served in self._redirected.items():  # ``Listeners`` takes the proxy's UDP sockets for clients
            if served.protocol == IPPROTO_UDP and listener.number != redirects.REFUSE:
                yield served
        for port in list_host_ports(self._kernel):
            if port.protocol in STATES:
                yield Port(port.protocol, port.host_ip or ANY, port.host_port)
