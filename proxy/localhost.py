"""Publishes load balancers, Gateways and Ingresses on 127.0.0.1, in a virtual machine of Lima or WSL.

These forward the ports that have a listening socket on localhost to macOS and Windows, where the addresses of load
balancers are unreachable. Each port of localhost is one more listener, whose backend is the Service's own address.
"""

import time
from collections.abc import Iterable
from dataclasses import replace
from ipaddress import ip_address

from knarr.control.api import meta
from knarr.linux.port_holder import is_free
from knarr.linux.redirects import Endpoint
from knarr.protos.k8s.core_v1_pb2 import Service
from knarr.proxy.ingress.plan import INGRESS_SERVICE
from knarr.proxy.planning.balancer import Backend
from knarr.proxy.planning.services import Listener, plan_listeners
from knarr.proxy.userspace.dataplane import DataPlane
from knarr.proxy.userspace.redirects import PROTOCOLS

LOCALHOST = "127.0.0.1"
OWNER = "localhost"
"""The key of these listeners in the data plane. That of a Service has a slash."""
YIELD_S = 30.0
"""How long a port stays with the program that had it, so that the program can restart."""


def plan_localhost(services: Iterable[Service]) -> dict[Endpoint, Listener]:
    """One listener per port. Of several Services, that of the Ingresses gets it, or else the lowest address. Pure."""
    candidates = [
        (meta.key(service) != INGRESS_SERVICE, ip_address(listener.address), listener)
        for service in services
        if service.spec.type == "LoadBalancer"
        for listener in plan_listeners(service, ())
        if listener.role == "LoadBalancer" and listener.protocol in PROTOCOLS and ":" not in listener.address
    ]
    plan: dict[Endpoint, Listener] = {}
    for _, _, listener in sorted(candidates, key=lambda candidate: candidate[:2]):
        relay = replace(listener, address=LOCALHOST, backends=(Backend(listener.address, listener.port),), sources=())
        plan.setdefault(Endpoint(PROTOCOLS[listener.protocol], LOCALHOST, listener.port), relay)
    return plan


class LocalhostPorts:
    """Keeps the listeners on those ports of localhost that no other program has."""

    def __init__(self, plane: DataPlane) -> None:
        self._plane = plane
        self._yielded_at: dict[Endpoint, float] = {}

    def keep(self, services: Iterable[Service]) -> None:
        """Open and close listeners. Call it when the services change, and periodically."""
        plan = plan_localhost(services)
        now = time.monotonic()
        own = self._plane.redirects.own_sockets
        self._yielded_at = {end: since for end, since in self._yielded_at.items() if now - since < YIELD_S}
        self._yielded_at |= {end: now for end in plan.keys() - own if not is_free(*end)}
        self._plane.redirects.own_sockets = own = plan.keys() - self._yielded_at.keys()
        self._plane.replace(OWNER, [plan[end] for end in own])
