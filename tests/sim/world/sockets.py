"""Stream sockets in memory, with the interface of asyncio's transports.

As with TCP, data arrives late but in order. The buffers have no limit, so a writer never has to wait.
"""

import asyncio
import errno
import itertools
import os
from collections import deque
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from sim.world.faults import Faults
from sim.world.timeline import Timeline

Address = str | tuple[str, int]
Factory = Callable[[], asyncio.BaseProtocol]
_EOF = b""


def _socket(address: Address) -> SimpleNamespace:
    """Return a socket object that has no file descriptor, and that ignores options."""
    return SimpleNamespace(family=None, getsockname=lambda: address, setsockopt=lambda *option: None, fileno=lambda: -1)


class Network:
    """The listening and the connected sockets of all processes."""

    def __init__(self, timeline: Timeline, faults: Faults) -> None:
        self.timeline = timeline
        self.faults = faults
        self.listeners: dict[Address, Listener] = {}
        self.transports: list[Transport] = []
        self.free_ports = itertools.count(61000)

    def disconnect(self, loop: asyncio.AbstractEventLoop) -> None:
        """Reset all connections of a process."""
        for transport in self.transports:
            if transport.loop is loop:
                transport.reset()

    def release(self, loop: asyncio.AbstractEventLoop) -> None:
        """Close the sockets of a process that has ended, as the kernel does."""
        for socket in [*self.listeners.values(), *self.transports]:
            if socket.loop is loop:
                socket.close()


class Listener(asyncio.AbstractServer):
    """A listening socket."""

    def __init__(self, loop: Any, address: Address, factory: Factory) -> None:
        self.loop = loop
        self.factory = factory
        self.sockets = [_socket(address)]
        self._address = address
        if loop.network.listeners.setdefault(address, self) is not self:
            raise OSError(errno.EADDRINUSE, f"{address} is already in use")

    def is_serving(self) -> bool:
        return self.loop.network.listeners.get(self._address) is self

    def close(self) -> None:
        if self.is_serving():
            del self.loop.network.listeners[self._address]

    async def wait_closed(self) -> None:
        """Return at once, as asyncio does in Python 3.11."""


class Transport(asyncio.Transport):
    """One end of a connection."""

    peer: Transport

    def __init__(self, loop: Any, sockname: Address, peername: Address) -> None:
        super().__init__({"sockname": sockname, "peername": peername, "socket": _socket(sockname)})
        self.loop = loop
        self._network: Network = loop.network
        self._network.transports.append(self)
        self._protocol: Any = None
        self._unread: deque[bytes] = deque()
        self._last_arrival = 0.0
        self._is_paused = False
        self._is_closing = False
        self._has_sent_eof = False

    def open(self, factory: Factory) -> None:
        """Create the protocol. This runs in the process that owns this end."""
        self._protocol = factory()
        self._protocol.connection_made(self)

    def reset(self) -> None:
        """Break the connection. Data that has not arrived is lost."""
        for end in (self, self.peer):
            end.loop.deliver(end._lose, ConnectionResetError(errno.ECONNRESET, "Connection reset by peer"))

    def write(self, data: bytes) -> None:
        if data and not self._is_closing:
            self._send(bytes(data))

    def write_eof(self) -> None:
        if not self._has_sent_eof:
            self._has_sent_eof = True
            self._send(_EOF)

    def close(self) -> None:
        self.write_eof()
        self._lose(None)

    abort = close

    def pause_reading(self) -> None:
        self._is_paused = True

    def resume_reading(self) -> None:
        self._is_paused = False
        self.loop.deliver(self._read)

    def is_reading(self) -> bool:
        return not self._is_paused and not self._is_closing

    def is_closing(self) -> bool:
        return self._is_closing

    def can_write_eof(self) -> bool:
        return True

    def get_protocol(self) -> Any:
        return self._protocol

    def set_protocol(self, protocol: Any) -> None:
        self._protocol = protocol

    def get_write_buffer_size(self) -> int:
        return 0

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Do nothing, because all data leaves at once."""

    def _send(self, data: bytes) -> None:
        timeline = self._network.timeline
        self._last_arrival = max(self._last_arrival, timeline.now + self._network.faults.latency())
        timeline.at(self._last_arrival, self.peer._arrive, data)

    def _arrive(self, data: bytes) -> None:
        if not self._is_closing:
            if not self._unread:
                self.loop.deliver(self._read)
            self._unread.append(data)
        elif data:  # the peer may still read what this end sent before it closed
            self._network.timeline.at(self._last_arrival, self.reset)

    def _read(self) -> None:
        """Pass on all data that has arrived, as one call of recv would. The end of the stream takes another call."""
        if not self._unread or not self.is_reading():
            return
        data = b"".join(self._unread)
        has_ended = self._unread[-1] == _EOF
        self._unread.clear()
        if data:
            if has_ended:
                self._arrive(_EOF)
            self._protocol.data_received(data)
        elif not self._protocol.eof_received():
            self.close()

    def _lose(self, error: OSError | None) -> None:
        if not self._is_closing:
            self._is_closing = True
            self.loop.call_soon(lambda: self._protocol.connection_lost(error))


class Sockets:
    """The methods of an event loop that listen and connect. They ignore TLS, and take an address for ``sock``."""

    network: Network

    async def create_server(self, factory: Factory, host: str = "", port: int = 0, sock: Any = None, **_: Any) -> Any:
        return Listener(self, sock or (host, port or next(self.network.free_ports)), factory)

    async def create_unix_server(self, factory: Factory, path: Any = "", sock: Any = None, **_: Any) -> Any:
        return Listener(self, sock or os.fspath(path), factory)

    async def create_connection(self, factory: Factory, host: str, port: int, **_: Any) -> tuple[Transport, Any]:
        return await self._connect(factory, ("127.0.0.1", 32768 + len(self.network.transports)), (host, int(port)))

    async def create_unix_connection(self, factory: Factory, path: Any, **_: Any) -> tuple[Transport, Any]:
        return await self._connect(factory, "", os.fspath(path))

    async def _connect(self, factory: Factory, source: Address, address: Address) -> tuple[Transport, Any]:
        await asyncio.sleep(self.network.faults.latency())
        listener = self.network.listeners.get(address)
        if listener is None:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        client = Transport(self, source, address)
        server = Transport(listener.loop, address, source)
        client.peer = server
        server.peer = client
        listener.loop.deliver(server.open, listener.factory)
        client.open(factory)
        return client, client.get_protocol()
