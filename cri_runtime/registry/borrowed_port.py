"""Serves the connections that the kernel redirects to the registry from a port that any process may bind.

The proxy removes such a redirect within seconds after another program has bound the port
(``proxy/userspace/redirects.py``). No image may reach the wrong registry meanwhile, so there are two rules:

- A redirected connection is served only if the port is still free. Otherwise it is relayed to the port's new owner.
- It is closed after one response, because it would otherwise keep leading here after the port has changed hands.
"""

import asyncio
import os
import socket
from collections.abc import Callable
from typing import cast

from aiohttp import web

from knarr.concurrency.tasks import TaskSet
from knarr.linux import conntrack
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink
from knarr.linux.port_holder import is_free
from knarr.linux.socket_owner import BYPASS_ADDRESS, original_destination
lazy from knarr.cri_runtime.network.relay import Hop, Side, relay_connection

LOCALHOST = "127.0.0.1"


def original_endpoints(transport: asyncio.BaseTransport) -> tuple[tuple[str, int], tuple[str, int]]:
    """Return the source and destination of an accepted connection, as the client's socket has them.

    A direct and a redirected connection may have the same source port. They would look identical to the registry, so
    the kernel changes the source port of the later one, even if the earlier one has recently been closed.
    """
    client, server = transport.get_extra_info("peername"), transport.get_extra_info("sockname")
    try:
        with Netlink(NETLINK_NETFILTER) as kernel:
            return conntrack.original_endpoints(kernel, socket.IPPROTO_TCP, client, server)
    except OSError:  # the connection is not tracked or does not use IPv4, or the registry has no privileges
        return client, original_destination(transport.get_extra_info("socket"))


class BorrowedPort:
    """A localhost port that is redirected to the registry for as long as no other program binds the port."""

    def __init__(self, number: int, tasks: TaskSet) -> None:
        self._endpoint = LOCALHOST, number
        self._tasks = tasks

    def is_origin_of(self, transport: asyncio.BaseTransport) -> bool:
        """Whether the client originally connected to this port, before the kernel redirected the connection."""
        return original_destination(transport.get_extra_info("socket")) == self._endpoint

    async def close_after(self, request: web.Request, response: web.StreamResponse) -> None:
        """Make ``response`` the last one of a redirected connection. This is a handler of ``on_response_prepare``."""
        if request.transport is not None and self.is_origin_of(request.transport):
            response.force_close()
            response.headers["Connection"] = "close"

    def hand_over(self, transport: asyncio.Transport) -> bool:
        """Relay a new connection to the program that has bound the port, if any.

        Return whether the connection was relayed.
        """
        if not self.is_origin_of(transport) or is_free(socket.IPPROTO_TCP, *self._endpoint):
            return False
        client = socket.socket(fileno=os.dup(transport.get_extra_info("socket").fileno()))
        transport.abort()  # the duplicate keeps the connection open
        self._tasks.start(self._relay(client), name="relay")
        return True

    async def _relay(self, client: socket.socket) -> None:
        await relay_connection(client, Hop(Side(), self._endpoint, BYPASS_ADDRESS).connect)


class Dispatcher(asyncio.Protocol):
    """Routes each new connection to the registry's HTTP handler or to another program that has bound the port."""

    def __init__(self, port: BorrowedPort, handler: Callable[[], asyncio.Protocol]) -> None:
        self._port = port
        self._handler = handler

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Route the connection before reading any data, because the other program may not speak HTTP."""
        if not self._port.hand_over(cast(asyncio.Transport, transport)):
            handler = self._handler()
            transport.set_protocol(handler)
            handler.connection_made(transport)
