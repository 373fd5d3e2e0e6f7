"""The userspace UDP proxy, which forwards all datagrams from one client to the same backend.

UDP has no connections, so the proxy tracks *flows*. A flow links a client's address and port to a socket that is
connected to a backend. It ends after ``IDLE_S`` without traffic, or when the backend reports through ICMP that its port
is closed.

Unlike a TCP connection, a flow also ends as soon as its backend is removed. Otherwise the client would keep sending to
a pod that no longer exists.
"""

import select
import socket
from collections import OrderedDict
from typing import Any

from knarr.linux.constants import IP_FREEBIND, IP_PKTINFO
from knarr.network.cluster_addresses import addresses
from knarr.network.datagrams import make_room_for_bursts
from knarr.proxy.planning.balancer import Balancer, Slot
from knarr.proxy.userspace.reactor import Timer
from knarr.proxy.userspace.sockets import Networks, admits, family_of, mark_for_firewall
from knarr.proxy.userspace.tcp import DataPath

IDLE_S = 120.0
"""The idle timeout of a UDP flow, in seconds. It matches conntrack's timeout for UDP streams."""

TURN_DATAGRAMS = 64
"""The maximum number of datagrams to read from one socket before other sockets get a turn."""

PKTINFO_BYTES = socket.CMSG_SPACE(12)


class DatagramListener:
    """An open UDP listener on a service address."""

    def __init__(self, path: DataPath, balancer: Balancer, sock: socket.socket, sources: Networks = ()) -> None:
        """Take ownership of the bound socket ``sock``. If ``sources`` is given, only those networks are served."""
        self.path = path
        self.balancer = balancer
        self.sources = sources
        self.accepted = 0
        self._sock = sock
        self._flows: OrderedDict[Any, Flow] = OrderedDict()  # by client and the address it used; longest idle first
        self._sweeper: Timer | None = None
        self._wildcard = sock.getsockname()[0] == "0.0.0.0"
        path.datagram_listeners.add(self)
        path.reactor.add(sock.fileno(), select.EPOLLIN, self.on_events)

    def on_events(self, _events: int) -> None:
        """Forward the datagrams of clients."""
        for _ in range(TURN_DATAGRAMS):
            try:
                size, control, _, client = self._sock.recvmsg_into(
                    [self.path.buffer], PKTINFO_BYTES if self._wildcard else 0
                )
            except OSError:
                return  # empty; or the error of an earlier response, which does not matter
            local = control[0][2] if control else b""  # on 0.0.0.0: the address that the client used
            self._forward(client, local, self.path.view[:size])

    def _forward(self, client: tuple[Any, ...], local: bytes, datagram: memoryview) -> None:
        flow = self._flows.get((client, local))
        tried: tuple[Slot, ...] = ()
        while True:
            flow = flow or self._open(client, local, tried)
            if flow is None or flow.send(datagram):
                return
            tried = (*tried, flow.slot)
            self._forget(flow, failed=True)
            flow = None

    def _open(self, client: tuple[Any, ...], local: bytes, tried: tuple[Slot, ...]) -> Flow | None:
        """Create a UDP flow for a client. Return None if the client is not allowed or no backend is available."""
        source = self.path.addresses.client_of(self._sock, client)
        if not admits(self.sources, source):
            return None
        slot = self.balancer.pick(source, tried)
        if slot is None:
            return None
        self._evict_flow()
        try:
            flow = Flow(self, client, local, slot, source)
        except OSError:
            self.balancer.closed(slot)
            return None
        self._flows[client, local] = flow
        self.path.flows += 1
        self.accepted += 1
        if self._sweeper is None:
            self._sweeper = self.path.reactor.call_later(IDLE_S, self._sweep)
        return flow

    def _evict_flow(self) -> None:
        """If the limit on UDP flows has been reached, close one listener's least recently used flow.

        The flow is taken from this listener if it has at least its fair share of flows, and otherwise from the listener
        with the most flows. This keeps a flood at one Service from locking out the clients of other Services.
        """
        path = self.path
        if path.flows < path.flows_max or not path.flows:
            return
        has_share = len(self._flows) * len(path.datagram_listeners) >= path.flows_max
        busiest = self if has_share else max(path.datagram_listeners, key=lambda listener: len(listener._flows))
        busiest._forget(next(iter(busiest._flows.values())))

    def send_reply(self, flow: Flow, datagram: memoryview) -> None:
        """Send a backend's datagram to its client, from the address that the client used."""
        try:
            if flow.local:
                source = (socket.IPPROTO_IP, IP_PKTINFO, reply_pktinfo(flow.local))
                self._sock.sendmsg([datagram], [source], 0, flow.client)
            else:
                self._sock.sendto(datagram, flow.client)
        except OSError:
            pass  # the datagram is lost, as UDP allows

    def touch(self, flow: Flow) -> None:
        """Record a datagram in either direction, which keeps the flow alive."""
        flow.last_active_at = self.path.reactor.clock()
        self._flows.move_to_end((flow.client, flow.local))

    def refused(self, flow: Flow) -> None:
        """End a flow whose backend reports that the port is closed."""
        self._forget(flow, failed=True)

    def drop_draining(self) -> None:
        """End the flows to backends that were removed."""
        for flow in [flow for flow in self._flows.values() if flow.slot.draining]:
            self._forget(flow)

    def _sweep(self) -> None:
        self._sweeper = None
        now = self.path.reactor.clock()
        for flow in list(self._flows.values()):
            if now - flow.last_active_at < IDLE_S:
                self._sweeper = self.path.reactor.call_later(IDLE_S - (now - flow.last_active_at), self._sweep)
                return
            self._forget(flow)

    def _forget(self, flow: Flow, failed: bool = False) -> None:
        if self._flows.pop((flow.client, flow.local), None) is None:
            return
        flow.close()
        self.path.flows -= 1
        (self.balancer.failed if failed else self.balancer.closed)(flow.slot)

    def close(self) -> None:
        """Close the listener and end its flows."""
        self.path.datagram_listeners.discard(self)
        self.path.reactor.forget(self._sock.fileno())
        self._sock.close()
        if self._sweeper is not None:
            self._sweeper.cancel()
        for flow in list(self._flows.values()):
            self._forget(flow)


class Flow:
    """The UDP session between one client and one backend, with its own socket to the backend."""

    __slots__ = ("_fd", "_send", "_sock", "client", "last_active_at", "listener", "local", "slot")

    def __init__(
        self, listener: DatagramListener, client: tuple[Any, ...], local: bytes, slot: Slot, source: str
    ) -> None:
        """Open a socket to the backend, for the client whose IP address in the cluster is ``source``.

        Raises OSError if there are no file descriptors left or there is no route.
        """
        self.listener = listener
        self.client = client
        self.local = local
        self.slot = slot
        self.last_active_at = listener.path.reactor.clock()
        self._sock = socket.socket(family_of(slot.backend.address), socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        try:
            self._sock.connect(listener.path.addresses.route(self._sock, *slot.backend[:2], source))
        except OSError:
            self._sock.close()
            raise
        self._send = self._sock.send
        self._fd = self._sock.fileno()
        listener.path.reactor.add(self._fd, select.EPOLLIN, self._on_events)

    def send(self, datagram: memoryview) -> bool:
        """Send a datagram to the backend. Return False if the backend refused an earlier datagram."""
        try:
            self._send(datagram)
        except ConnectionRefusedError:
            return False
        except OSError:
            return True  # no room, or too large: this one is lost
        self.listener.touch(self)
        return True

    def _on_events(self, _events: int) -> None:
        path = self.listener.path
        for _ in range(TURN_DATAGRAMS):
            try:
                size = self._sock.recv_into(path.buffer)
            except BlockingIOError:
                break
            except OSError:
                return self.listener.refused(self)
            self.listener.send_reply(self, path.view[:size])
        self.listener.touch(self)
        return None

    def close(self) -> None:
        """Close the socket."""
        self.listener.path.reactor.forget(self._fd)
        self._sock.close()
        del self._send


def bind(address: str, port: int) -> socket.socket:
    """Return a bound UDP socket. On 0.0.0.0, it reports each datagram's destination (IP_PKTINFO). Raises OSError."""
    sock = socket.socket(family_of(address), socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    try:
        sock.setsockopt(socket.IPPROTO_IP, IP_FREEBIND, 1)
        sock.setsockopt(socket.IPPROTO_IP, IP_PKTINFO, int(address == "0.0.0.0"))
        if sock.family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        mark_for_firewall(sock)
        make_room_for_bursts(sock)
        sock.bind((address, port))
        addresses().protect(sock)
    except OSError:
        sock.close()
        raise
    return sock


def reply_pktinfo(request_info: bytes) -> bytes:
    """Build the ``in_pktinfo`` that sends a reply from the address that the request was sent to.

    The interface index is left at 0, so that the routing table chooses the interface.
    """
    return bytes(4) + request_info[8:12] + bytes(4)
