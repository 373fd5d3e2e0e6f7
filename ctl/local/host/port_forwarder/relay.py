"""Carries TCP connections and UDP datagrams from a socket in one network namespace to a socket in another."""

import asyncio
import logging
import os
import socket
import struct
from collections.abc import Callable
from contextlib import ExitStack, suppress
from socket import IPPROTO_TCP, SOL_SOCKET
from typing import NamedTuple

from ctl.local.host.port_forwarder.plan import Port
from ctl.local.host.port_forwarder.sockets import NetworkNamespace

log = logging.getLogger(__name__)

IP_PKTINFO = 8
BUFFER_BYTES = 1 << 16
IDLE_S = 120.0
"""How long a UDP flow may be idle before its socket is closed."""
FLOWS_MAX = 1024
"""The maximum number of UDP flows per port. Beyond that, the least recently used one is closed."""

Endpoint = tuple[str, int]


class Hop(NamedTuple):
    """Where a client's data go: to ``server`` in the namespace ``side``, from ``source`` if that is given."""

    side: NetworkNamespace
    server: Endpoint
    source: str = ""

    def open(self, protocol: int) -> socket.socket:
        """Return a socket that is not connected yet. Raises OSError."""
        with ExitStack() as on_error:
            sock = on_error.enter_context(self.side.open(protocol))
            if self.source:
                sock.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, 1)
                sock.bind((self.source, 0))
            on_error.pop_all()
        return sock


RouteFunc = Callable[[Port, Endpoint, Endpoint], Hop]
"""Gets the relay's port, the client, and the address that it has reached. Raises OSError to refuse the client."""


class Relay:
    """A listening socket. Its connections stay open after :meth:`close`."""

    def __init__(self, side: NetworkNamespace, port: Port, choose: RouteFunc, tasks: asyncio.TaskGroup) -> None:
        """Listen on ``port`` of ``side``. Raises OSError."""
        self._port, self._choose, self._tasks = port, choose, tasks
        self._loop = asyncio.get_running_loop()
        self._flows: dict[tuple[Endpoint, Hop], tuple[socket.socket, float]] = {}  # least recently used first
        with ExitStack() as on_error:
            self._socket = on_error.enter_context(side.open(port.protocol))
            if port.protocol == IPPROTO_TCP:
                self._socket.setsockopt(SOL_SOCKET, socket.SO_REUSEADDR, 1)
                self._socket.bind(port[1:])
                self._socket.listen(socket.SOMAXCONN)
            else:
                self._socket.setsockopt(socket.SOL_IP, IP_PKTINFO, 1)
                self._socket.bind(port[1:])
            on_error.pop_all()
        self.inode = os.fstat(self._socket.fileno()).st_ino
        self._is_paused = True
        self.maintain()

    def maintain(self) -> None:
        """Close idle UDP flows, and resume accepting after an error. Call this periodically."""
        self._expire(self._loop.time() - IDLE_S)
        if self._is_paused:
            self._is_paused = False
            self._loop.add_reader(
                self._socket, self._accept if self._port.protocol == IPPROTO_TCP else self._forward_datagram
            )

    def close(self) -> None:
        """Stop listening."""
        self._expire(float("inf"))
        self._loop.remove_reader(self._socket)
        self._socket.close()

    def _accept(self) -> None:
        try:
            near, client = self._socket.accept()
        except (BlockingIOError, ConnectionError):
            return
        except OSError as err:  # no descriptor is free; the client waits in the backlog
            log.warning("cannot accept a connection", extra={"port": str(self._port), "cause": str(err)})
            self._is_paused = self._loop.remove_reader(self._socket)
            return
        self._tasks.create_task(self._relay_connection(near, client), name="connection")

    async def _relay_connection(self, near: socket.socket, client: Endpoint) -> None:
        """Copy in both directions until both are closed. An error on one side becomes a reset on the other."""
        with ExitStack() as closing:
            sockets = [closing.enter_context(near)]
            try:
                hop = self._choose(self._port, client, near.getsockname())
                sockets.append(far := closing.enter_context(hop.open(IPPROTO_TCP)))
                for sock in sockets:
                    sock.setblocking(False)
                    sock.setsockopt(IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    sock.setsockopt(SOL_SOCKET, socket.SO_KEEPALIVE, 1)
                await self._loop.sock_connect(far, hop.server)
                async with asyncio.TaskGroup() as both:
                    both.create_task(self._copy(near, far))
                    both.create_task(self._copy(far, near))
            except* OSError:
                for sock in sockets:
                    sock.setsockopt(SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))

    async def _copy(self, source: socket.socket, target: socket.socket) -> None:
        while data := await self._loop.sock_recv(source, BUFFER_BYTES):
            await self._loop.sock_sendall(target, data)
        target.shutdown(socket.SHUT_WR)

    def _forward_datagram(self) -> None:
        """Send a client's datagram to its server. A datagram that cannot be sent is lost, as in any network."""
        with suppress(OSError):
            data, [(_, _, info)], _, client = self._socket.recvmsg(BUFFER_BYTES, socket.CMSG_SPACE(12))
            hop = self._choose(self._port, client, (socket.inet_ntoa(info[4:8]), self._port.number))
            if (client, hop) in self._flows:
                far, _ = self._flows.pop((client, hop))
            else:
                with ExitStack() as on_error:
                    far = on_error.enter_context(hop.open(socket.IPPROTO_UDP))
                    far.connect(hop.server)
                    on_error.pop_all()
                self._loop.add_reader(far, self._forward_reply, far, client, hop, bytes(4) + info[4:])
            self._flows[client, hop] = far, self._loop.time()
            self._expire(0)
            far.send(data)

    def _forward_reply(self, far: socket.socket, client: Endpoint, hop: Hop, info: bytes) -> None:
        """Send a server's datagram to its client, from the address in ``info``, to which the client had sent."""
        self._flows[client, hop] = self._flows.pop((client, hop))[0], self._loop.time()
        with suppress(OSError):
            self._socket.sendmsg([far.recv(BUFFER_BYTES)], [(socket.SOL_IP, IP_PKTINFO, info)], 0, client)

    def _expire(self, before: float) -> None:
        while self._flows:
            key, (far, active_at) = next(iter(self._flows.items()))
            if active_at >= before and len(self._flows) <= FLOWS_MAX:
                return
            del self._flows[key]
            self._loop.remove_reader(far)
            far.close()
