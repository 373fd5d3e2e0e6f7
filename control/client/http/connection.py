"""Connects a client to a cluster that has only Kubernetes' HTTP API."""

from dataclasses import replace
from typing import Any
lazy import asyncio

from knarr.control.client.http.cluster import HttpCluster
from knarr.control.client.http.login import Login
lazy from knarr.control.client.failover import CONNECT_S, Failover
lazy from knarr.control.client.http.async_transport import AsyncTransport
lazy from knarr.control.client.http.blocking_transport import BlockingTransport


class HttpConnection:
    """A connection to the HTTP API, with failover between servers.

    Its ``stub`` implements the cluster API's methods.
    """

    def __init__(self, login: Login, blocking: bool) -> None:
        servers = login.server.split(",")
        if len(servers) == 1:
            self._transports = [_create_transport(login, blocking)]
            self.stub: Any = HttpCluster(self._transports[0])
            return
        self._transports = [
            _create_transport(replace(login, server=server.strip()), blocking, CONNECT_S) for server in servers
        ]
        stubs = [HttpCluster(transport) for transport in self._transports]
        self.stub = Failover([lambda stub=stub: stub for stub in stubs], None if blocking else asyncio.sleep)

    async def aclose(self) -> None:
        """Close all connections. This terminates active calls and watches."""
        for transport in self._transports:
            await transport.aclose()


def _create_transport(
    login: Login, blocking: bool, connect_s: float | None = None
) -> AsyncTransport | BlockingTransport:
    if blocking:
        return BlockingTransport(login, connect_s)
    return AsyncTransport(login, connect_s)
