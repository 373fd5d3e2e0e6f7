"""The state that all connections of the HTTP server share: routes, backends, idle connections."""

import asyncio
import ipaddress
import json
import random
import time
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple, Protocol

from knarr.concurrency.tasks import TaskSet
from knarr.proxy.ingress.access import Access
from knarr.proxy.ingress.routes import Router
from knarr.proxy.ingress.upstream import Pool
from knarr.proxy.planning.balancer import Backend, Balancer, Policy

IDLE_S = 75.0
"""The idle timeout of a client connection that has no request in progress, in seconds."""
SWEEP_S = 15.0


class Client(Protocol):
    """The interface through which the server closes idle HTTP/1.1 and HTTP/2 client connections."""

    transport: Any
    last_active_at: float

    @property
    def is_idle(self) -> bool:
        """Whether no request is active and the connection has not been upgraded."""

    def leave(self) -> None:
        """Accept no more requests, and close when the active ones have completed."""


class Listener(NamedTuple):
    """The settings shared by all client connections to one listening address."""

    router: str
    scheme: bytes = b"http"
    port: int = 80
    """The Service's port number. For a node port, this differs from the port that the socket listens on."""
    sources: tuple[str, ...] = ()
    """The CIDRs from which clients may connect. If it is empty, any client may connect."""
    is_private: bool = False
    """Whether the listening address is reachable only from this host and its pods."""

    def admits(self, client: str) -> bool:
        """Whether a client at this address may connect."""
        if not self.sources:
            return True
        networks = (ipaddress.ip_network(source, strict=False) for source in self.sources)
        return bool(client) and any(ipaddress.ip_address(client) in network for network in networks)


class ServerState:
    """The routes, load balancers and connections that all requests of the HTTP server share."""

    def __init__(self) -> None:
        self.routers: dict[str, Router] = {}
        self.balancers: dict[str, Balancer] = {}
        self.protocols: dict[str, str] = {}
        """The protocol to use for each group of backends, such as "h2c". An empty string means HTTP/1.1."""
        self._access: dict[str, Access] = {}  # by rules; retained across plans, with its verified passwords
        self._tables: dict[str, Any] = {}
        self.tasks = TaskSet()
        """The tasks that accept TLS, connect to a backend or verify a password. Callbacks do all other work."""
        self.pool = Pool(self.tasks)
        self.clients: set[Client] = set()
        self.clock = time.monotonic
        self.on_first: Callable[[str], None] = lambda address: None
        """Called with the address of a backend that has received its first connection."""
        self._rng = random.Random()

    def follow(self, plan: Mapping[str, Any]) -> None:
        """Switch to a new routing table. Requests in progress keep their backends."""
        self.pool.engine_socket = plan.get("engine_socket", "")
        targets = plan["targets"]
        for name in self.balancers.keys() - targets.keys():
            del self.balancers[name]
            self.protocols.pop(name, None)
        for name, target in targets.items():
            balancer = self.balancers.setdefault(name, Balancer(self.clock, self._rng))
            balancer.policy = Policy(target["policy"] or Policy.ROUND_ROBIN)
            balancer.affinity_s = target["affinity_s"]
            self.protocols[name] = target.get("protocol", "")
            balancer.update([Backend(*backend) for backend in target["backends"]])
        tables = {name: router["hosts"] for name, router in plan["routers"].items()}
        if tables != self._tables:  # most plans only change endpoints
            self._tables = tables
            self._replace_routers()

    def _replace_routers(self) -> None:
        previous, self._access = self._access, {}

        def access_of(rules: Mapping[str, Any]) -> Access:
            key = json.dumps(rules, sort_keys=True)
            return self._access.setdefault(key, previous.get(key) or Access(rules))

        self.routers = {name: Router(hosts, access_of) for name, hosts in self._tables.items()}

    async def sweep(self, then: Callable[[], None] = lambda: None) -> None:
        """Periodically close idle connections and call ``then``, until canceled."""
        while True:
            await asyncio.sleep(SWEEP_S)
            self.close_idle(IDLE_S)
            then()

    def close_idle(self, silent_s: float = 0.0) -> None:
        """Close the connections that have no active request and have been idle for ``silent_s`` seconds."""
        now = self.clock()
        for client in [
            candidate for candidate in self.clients if candidate.is_idle and now - candidate.last_active_at >= silent_s
        ]:
            client.leave()

    async def drain(self, grace_s: float) -> None:
        """Let running requests finish, for at most ``grace_s`` seconds, then close all connections."""
        deadline = self.clock() + grace_s
        while self.clients:
            for client in list(self.clients):
                client.leave()
            if self.clock() >= deadline:
                break
            await asyncio.sleep(0.05)
        for client in list(self.clients):
            client.transport.abort()
        await self.tasks.close()
        self.pool.close()
