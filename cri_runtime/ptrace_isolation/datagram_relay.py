"""Carries the UDP datagrams that a container's socket cannot deliver from its address on the loopback interface.

These are datagrams for other hosts, and for a multicast or broadcast address. The socket really sends them to a socket
of the tracer, of which there is one for each destination (a *flow*). For other hosts, the tracer then acts like a NAT
router: it sends from a port that the host chooses, and lets only the destination's replies back in.
"""

import errno
import select
import socket
import struct
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial

from knarr.cri_runtime.ptrace_isolation import multicast
from knarr.cri_runtime.ptrace_isolation.descriptors import link_of, open_sockets, socket_inode
from knarr.cri_runtime.ptrace_isolation.interfaces import Interface
from knarr.cri_runtime.ptrace_isolation.network import WILDCARDS, Network, Socket, is_local
from knarr.cri_runtime.ptrace_isolation.socket_calls import parse
from knarr.cri_runtime.syscalls.results import Steps
from knarr.cri_runtime.syscalls.threads import Thread
from knarr.network.loopback import accounts
from knarr.network.loopback.addresses import LOCALHOST, RELAY, Endpoint

_IP_TOS, _IP_RECVERR, _MSG_ERRQUEUE = 1, 11, 0x2000
_INT = struct.Struct("=i")
_BYTES_MAX = 1 << 16
_BATCH = 512
"""The most datagrams that are read from a socket in one turn. A full queue of the default size has fewer."""
_SPARE_FLOWS = 64
_IDLE_S = 120
"""How long an unused flow is kept at least, unless its socket is closed. Linux's NAT waits as long."""


def is_needed(known: Socket, destination: Endpoint) -> bool:
    """Return whether a UDP socket's real address cannot reach an IPv4 ``destination`` outside of the containers.

    Raises OSError. It is a PermissionError if the socket would broadcast on the host's network.
    """
    local, target = parse(known.local), parse(known.target)
    if local and local[0] not in WILDCARDS and is_local(local[0]):  # it cannot reach other hosts on Linux either
        return False
    is_on_loopback = bool(known.on_host or known.source or (target and is_local(target[0])))
    if not (is_on_loopback or known.may_broadcast):
        return False
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        probe.connect(destination)
        return is_on_loopback and probe.getsockname()[0] != destination[0]


class _Flow:
    """The traffic between one socket of the container and one destination."""

    def __init__(self, sock: socket.socket, known: Socket, destination: Endpoint, via: Interface | None) -> None:
        self.socket = sock
        self.address: Endpoint = sock.getsockname()
        self.known = known
        self.destination = destination
        self.via = via
        """The interface for multicast or broadcast, or None if the destination is another host."""
        self.client: Endpoint | None = None
        """The real address of the container's socket, once that has sent something."""
        self.user: tuple[Thread, int] | None = None
        """The thread that has last named the destination, and its descriptor for the socket."""
        self.used_at = time.monotonic()

    def is_connected(self) -> bool:
        return parse(self.known.target) == self.address


class DatagramRelay:
    """The flows of one container. Call :meth:`serve` whenever ``events`` is readable. The methods raise OSError."""

    def __init__(self, network: Network, send_on_errand: Callable[[Thread, Steps], None]) -> None:
        self._network = network
        self._send_on_errand = send_on_errand
        self.events = select.epoll()
        self._readers: dict[int, Callable[[], None]] = {}
        self._flows: dict[tuple[int, Endpoint, bytes], _Flow] = {}
        self._flows_max = _SPARE_FLOWS
        self._outer: dict[int, socket.socket] = {}
        """The socket that talks to other hosts on behalf of the container's socket with this inode number."""

    def address_for(self, thread: Thread, fd: int, known: Socket, to: Endpoint, via: Interface | None) -> Endpoint:
        """Return the real address to which a socket must send its datagrams for the destination ``to``."""
        key = known.inode, to, via.ip if via else b""
        if key not in self._flows:
            if len(self._flows) >= self._flows_max:
                self._close_unused(open_sockets(thread.table))
            self._flows[key] = self._open(known, to, via)
        flow = self._flows[key]
        flow.user, flow.used_at = (thread, fd), time.monotonic()
        return flow.address

    def _open(self, known: Socket, to: Endpoint, via: Interface | None) -> _Flow:
        if not via and known.inode not in self._outer:
            outer = self._outer[known.inode] = socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
            self._watch(outer, partial(self._receive_reply, outer, known.inode))
            outer.setsockopt(socket.IPPROTO_IP, _IP_RECVERR, 1)
        with ExitStack() as on_error:
            sock = socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
            on_error.callback(sock.close)  # enter_context would import a module, which Landlock forbids
            accounts.require_password(sock, self._network.password)
            sock.bind((RELAY, 0))
            flow = _Flow(sock, known, to, via)
            own_port = int.from_bytes(known.local[2:4]) or known.real_port
            origin, group = ((socket.inet_ntoa(via.ip), own_port), to[0]) if via else (to, "")
            self._network.connections.note_origin(flow.address[1], origin, group)
            self._watch(sock, partial(self._forward, flow))
            on_error.pop_all()
        return flow

    def _watch(self, sock: socket.socket, read: Callable[[], None]) -> None:
        self.events.register(sock, select.EPOLLIN)
        self._readers[sock.fileno()] = read

    def _close_unused(self, open_inodes: set[int]) -> None:
        self.serve()  # a socket may have been closed right after it has sent
        unused = []
        for key, flow in [*self._flows.items()]:
            is_idle = time.monotonic() - flow.used_at > _IDLE_S and not flow.is_connected()
            if is_idle or flow.known.inode not in open_inodes:
                unused.append(self._flows.pop(key).socket)
        unused += map(self._outer.pop, self._outer.keys() - open_inodes)
        for sock in unused:
            del self._readers[sock.fileno()]
            sock.close()
        self._flows_max = 2 * len(self._flows) + _SPARE_FLOWS

    def serve(self, _events: int = 0) -> None:
        """Pass on the datagrams that are waiting."""
        for fd, _ in self.events.poll(0):
            for _ in range(_BATCH):
                try:
                    self._readers[fd]()
                except BlockingIOError:
                    break
                except OSError:  # the datagram is lost, as it could be on any network
                    continue

    def _forward(self, flow: _Flow) -> None:
        data, flow.client = flow.socket.recvfrom(_BYTES_MAX)
        if flow.via:
            for address, tos in multicast.receivers(self._network, flow.known, flow.destination, flow.via):
                flow.socket.sendmsg([data], [(socket.IPPROTO_IP, _IP_TOS, _INT.pack(tos))], 0, address)
            return
        outer = self._outer[flow.known.inode]
        with suppress(OSError):  # the kernel may report the fate of an earlier datagram instead of sending this one
            outer.sendto(data, flow.destination)
            return
        outer.sendto(data, flow.destination)

    def _receive_reply(self, outer: socket.socket, inode: int) -> None:
        try:
            data, sender = outer.recvfrom(_BYTES_MAX)
        except OSError:
            _, errors, _, destination = outer.recvmsg(1, 512, _MSG_ERRQUEUE)
            flow = self._flows.get((inode, destination, b""))
            is_refused = any(_INT.unpack_from(error) == (errno.ECONNREFUSED,) for *_, error in errors)
            if is_refused and flow and flow.is_connected() and flow.user:
                thread, fd = flow.user
                if thread.table.traced.get(thread.tid) is thread:
                    self._send_on_errand(thread, self._refuse(thread, fd, flow))
            return
        network, flow = self._network, self._flows.get((inode, sender, b""))
        ip, port = sender
        if flow and flow.client and not network.is_isolated() and network.is_allowed(ip, port, socket.SOCK_DGRAM):
            flow.used_at = time.monotonic()
            flow.socket.sendto(data, flow.client)

    def _refuse(self, thread: Thread, fd: int, flow: _Flow) -> Steps:
        """Give a connected socket the error ECONNREFUSED, by making it send a datagram that the flow rejects."""
        if socket_inode(link_of(thread, fd)) == flow.known.inode and flow.is_connected() and flow.client:
            flow.socket.connect((LOCALHOST, self._network.site))
            try:
                for _ in range(2):  # if an earlier error is still pending, the first call only consumes it
                    if (yield "sendto", fd, 0, 0, socket.MSG_DONTWAIT, 0, 0) == 0:
                        break
            finally:
                flow.socket.connect(flow.client)
        return 0
