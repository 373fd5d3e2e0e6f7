"""Relays TCP connections and UDP datagrams between sockets, in cases where the kernel's NAT cannot forward them.

A rootless cluster's port forwarder uses this module to relay between network namespaces. The Docker engine uses it to
relay published ports from IPv6 to IPv4. On a node without namespaces, the engine uses it for all published ports.
"""

import asyncio
import logging
import os
import socket
import struct
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from functools import partial
from socket import IPPROTO_TCP, SOL_SOCKET
from typing import NamedTuple

from knarr.concurrency.readers import watch_again
from knarr.concurrency.tasks import TaskGroup, TaskSet
from knarr.linux.constants import IP_PKTINFO, IP_TRANSPARENT, SOL_IP
from knarr.network.datagrams import make_room_for_bursts

log = logging.getLogger(__name__)

BUFFER_BYTES = 1 << 16
IDLE_S = 120.0
"""How many seconds a UDP flow may be idle before its socket is closed."""
FLOWS_MAX = 2048
"""The maximum number of UDP flows per port. Beyond that, the least recently used one is closed."""
PAUSE_S = 0.2
"""How long to stop accepting connections after an error."""
RETRY_S = 0.01
"""The delay between attempts to connect to a server that is still starting."""

Endpoint = tuple[str, int]

connections = TaskSet()
"""The TCP connections, which outlive their relays. The event loop's runner cancels and awaits them when it exits."""


class Side:
    """Opens sockets in this process's network namespace. Subclasses open them in a different namespace."""

    def open(self, protocol: int, address: str = "") -> socket.socket:
        """Return a new non-blocking socket of the family of ``address``. Raises OSError."""
        kind = socket.SOCK_STREAM if protocol == IPPROTO_TCP else socket.SOCK_DGRAM
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        return socket.socket(family, kind | socket.SOCK_NONBLOCK, protocol)


class Hop(NamedTuple):
    """The destination of relayed traffic, as a network namespace, a server address and an optional source address."""

    side: Side
    server: Endpoint
    source: str = ""

    def open(self, protocol: int) -> socket.socket:
        """Return a socket that is not connected yet. Raises OSError."""
        with ExitStack() as on_error:
            sock = on_error.enter_context(self.side.open(protocol, self.server[0]))
            if self.source:
                if not self.source.startswith("127."):  # the namespace does not have this address
                    sock.setsockopt(SOL_IP, IP_TRANSPARENT, 1)
                sock.bind((self.source, 0))
            on_error.pop_all()
        return sock

    async def connect(self) -> socket.socket:
        """Return a TCP connection to the server. Raises OSError."""
        with ExitStack() as on_error:
            sock = on_error.enter_context(self.open(IPPROTO_TCP))
            await asyncio.get_running_loop().sock_connect(sock, self.server)
            on_error.pop_all()
        return sock


RouteFunc = Callable[[Endpoint, Endpoint], Hop]
"""Chooses a destination, given a client's address and the address it connected to. Raises OSError to refuse."""


async def relay_connection(
    near: socket.socket, connect: Callable[[], Awaitable[socket.socket]], resets: bool = True
) -> None:
    """Copy data between the client socket ``near`` and the socket that ``connect`` returns, until both sides close.

    If one side fails with an OSError, the other side's connection is reset.

    ``resets`` controls what happens if ``connect`` fails. If ``resets`` is true, the client's connection is reset.
    Otherwise the connection is closed normally. As an exception, a client that has already half-closed its connection
    always gets a reset, because ``ctl url`` relies on that reset to probe a port.
    """
    with ExitStack() as closing:
        sockets = [closing.enter_context(near)]
        try:
            sockets.append(remote := closing.enter_context(await connect()))
            for sock in sockets:
                sock.setblocking(False)
                sock.setsockopt(IPPROTO_TCP, socket.TCP_NODELAY, 1)
                sock.setsockopt(SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            async with TaskGroup() as both:
                both.create_task(_copy(near, remote))
                both.create_task(_copy(remote, near))
        except* OSError:
            if resets or len(sockets) > 1 or _is_half_closed(near):
                for sock in sockets:
                    sock.setsockopt(SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            else:
                with suppress(OSError):
                    near.shutdown(socket.SHUT_WR)  # send a FIN first, because close() with unread data sends a reset


def _is_half_closed(sock: socket.socket) -> bool:
    with suppress(OSError):
        return not sock.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT)
    return False


async def _copy(source: socket.socket, target: socket.socket) -> None:
    while unsent := await _copy_messages(source, target):
        await asyncio.get_running_loop().sock_sendall(target, unsent)
    target.shutdown(socket.SHUT_WR)


async def _copy_messages(source: socket.socket, target: socket.socket) -> bytes:
    """Copy data while it trickles in. Return data that was read but not sent, or b"" when ``source`` ends.

    A callback does the copying, because ``sock_recv`` would register the socket again for each message.
    """
    loop = asyncio.get_running_loop()
    unsent: asyncio.Future[bytes] = loop.create_future()

    def copy_once() -> None:
        if unsent.done():
            return
        data = b""
        try:
            if (data := source.recv(BUFFER_BYTES)) and not (data := data[target.send(data) :]):
                data = source.recv(BUFFER_BYTES)  # finds a reset behind the data, which uvloop would not report again
            unsent.set_result(data)
        except BlockingIOError:
            if data:
                unsent.set_result(data)
        except OSError as err:
            unsent.set_exception(err)

    loop.add_reader(source, copy_once)
    try:
        return await unsent
    finally:
        loop.remove_reader(source)


class Relay:
    """Listens on a TCP or UDP port and forwards its traffic. Open TCP connections survive :meth:`close`."""

    def __init__(
        self,
        side: Side,
        protocol: int,
        endpoint: Endpoint,
        choose: RouteFunc,
        startup_s: float = 0,
        resets: bool = True,
    ) -> None:
        """Listen on ``endpoint`` in the network namespace of ``side``. The address cannot be ``::``. Raises OSError.

        During the first ``startup_s`` seconds, the relay keeps retrying if the server refuses a TCP connection. It does
        so only for clients that have sent data. ``resets`` is passed to :func:`relay_connection`.
        """
        self._choose = choose
        self._resets = resets
        self._loop = asyncio.get_running_loop()
        self._startup_ends = self._loop.time() + startup_s
        self._flows: dict[tuple[Endpoint, Hop], tuple[socket.socket, float]] = {}  # least recently used first
        self._timer: asyncio.TimerHandle | None = None
        with ExitStack() as on_error:
            self._socket = on_error.enter_context(side.open(protocol, endpoint[0]))
            if protocol == IPPROTO_TCP:
                self._socket.setsockopt(SOL_SOCKET, socket.SO_REUSEADDR, 1)
                self._socket.bind(endpoint)
                self._socket.listen(socket.SOMAXCONN)
            else:
                if self._socket.family == socket.AF_INET:
                    self._socket.setsockopt(SOL_IP, IP_PKTINFO, 1)
                make_room_for_bursts(self._socket)
                self._socket.bind(endpoint)
            on_error.pop_all()
        self.endpoint: Endpoint = self._socket.getsockname()[:2]
        self.inode = os.fstat(self._socket.fileno()).st_ino
        self._loop.add_reader(self._socket, self._accept if protocol == IPPROTO_TCP else self._forward_datagram)

    def close(self) -> None:
        """Stop listening."""
        if self._timer:
            self._timer.cancel()
        self._expire(float("inf"))
        self._loop.remove_reader(self._socket)
        self._socket.close()

    def _accept(self) -> None:
        try:
            near, client = self._socket.accept()
        except BlockingIOError, ConnectionError:
            return
        except OSError as err:  # no descriptor is free; the client waits in the backlog
            log.warning("cannot accept a connection", extra={"port": self.endpoint[1], "cause": str(err)})
            self._loop.remove_reader(self._socket)
            self._timer = self._loop.call_later(PAUSE_S, self._loop.add_reader, self._socket, self._accept)
            return
        connect = partial(self._connect, client[:2], near)
        connections.start(relay_connection(near, connect, self._resets), name="connection")

    async def _connect(self, client: Endpoint, near: socket.socket) -> socket.socket:
        """Connect to the server on behalf of the client whose accepted socket is ``near``. Raises OSError."""
        hop = self._choose(client, near.getsockname()[:2])
        while True:
            try:
                return await hop.connect()
            except ConnectionRefusedError:
                if self._loop.time() >= self._startup_ends:
                    raise
                await asyncio.sleep(RETRY_S)
                # Without data this raises too: a silent client may be a probe, which must not take the port for open.
                if not near.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT):
                    raise

    def _forward_datagram(self) -> None:
        """Send a client's datagram to its server. A datagram that cannot be sent is lost, as in any network."""
        with suppress(OSError):
            data, ancillary, _, sender = self._socket.recvmsg(BUFFER_BYTES, socket.CMSG_SPACE(12))
            client = sender[:2]
            info = ancillary[0][2] if ancillary else b""
            hop = self._choose(client, (socket.inet_ntoa(info[4:8]), self.endpoint[1]) if info else self.endpoint)
            if (client, hop) in self._flows:
                remote, _ = self._flows.pop((client, hop))
            else:
                with ExitStack() as on_error:
                    remote = on_error.enter_context(hop.open(socket.IPPROTO_UDP))
                    remote.connect(hop.server)
                    on_error.pop_all()
                self._loop.add_reader(remote, self._forward_reply, remote, client, hop, info)
            self._flows[client, hop] = remote, self._loop.time()
            self._expire(0)
            self._timer = self._timer or self._loop.call_later(IDLE_S, self._expire_idle)
            try:
                remote.send(data)
            except OSError:  # the error may belong to an earlier datagram, and the event loop may have seen it too
                watch_again(remote, self._forward_reply, remote, client, hop, info)
                remote.send(data)

    def _forward_reply(self, remote: socket.socket, client: Endpoint, hop: Hop, info: bytes) -> None:
        """Forward a server's UDP reply to the client, using the address that the client contacted as the source."""
        self._flows[client, hop] = self._flows.pop((client, hop))[0], self._loop.time()
        try:
            data = remote.recv(BUFFER_BYTES)
        except OSError:  # the server has not bound its port yet, or is restarting
            watch_again(remote, self._forward_reply, remote, client, hop, info)
            return
        with suppress(OSError):
            source = [(SOL_IP, IP_PKTINFO, bytes(4) + info[4:])] if info else []
            self._socket.sendmsg([data], source, 0, client)

    def _expire_idle(self) -> None:
        self._expire(self._loop.time() - IDLE_S)
        self._timer = self._loop.call_later(IDLE_S / 4, self._expire_idle) if self._flows else None

    def _expire(self, before: float) -> None:
        while self._flows:
            key, (remote, active_at) = next(iter(self._flows.items()))
            if active_at >= before and len(self._flows) <= FLOWS_MAX:
                return
            del self._flows[key]
            self._loop.remove_reader(remote)
            remote.close()
