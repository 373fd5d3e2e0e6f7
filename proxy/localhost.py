"""Publishes LoadBalancer Services, Gateways and Ingresses on 127.0.0.1 inside a Lima or WSL virtual machine.

macOS and Windows cannot reach load balancer IPs in the VM, but Lima and WSL forward ports that listen on localhost. So
the proxy listens there too, and relays connections to the Service's address. It also publishes the HTTPS ports of
``ctl dev`` in this way, and any cluster IP that ``ctl url`` or ``ctl dev`` requests.
"""

import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from ipaddress import ip_address
from pathlib import Path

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
"""The pseudo Service name under which the localhost listeners are registered. Real names contain a slash."""
YIELD_S = 30.0
"""How many seconds to leave a port free after another program used it, so that the program can restart."""


def plan_localhost(services: Iterable[Service]) -> dict[Endpoint, Listener]:
    """Return a localhost listener for each port of the LoadBalancer Services.

    If several Services use the same port, the built-in ingress Service wins, followed by the lowest IP address.
    """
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


def plan_requested(services: Iterable[Service], requests: Mapping[str, int]) -> dict[Endpoint, Listener]:
    """Return a listener on 127.0.0.1 for each requested Service port, which relays connections to the Service.

    ``requests`` maps a Service's ``CLUSTER_IP:PORT`` to the port to open on 127.0.0.1.
    """
    plan = {}
    for service in services if requests else ():
        for listener in plan_listeners(service, ()):
            port = requests.get(f"{listener.address}:{listener.port}")
            if port and listener.role == "ClusterIP" and listener.protocol == "TCP":
                backends = (Backend(listener.address, listener.port),)
                relay = replace(listener, address=LOCALHOST, port=port, backends=backends)
                plan[Endpoint(PROTOCOLS["TCP"], LOCALHOST, port)] = relay
    return plan


def plan_borrowed(borrowed: Mapping[Endpoint, int]) -> dict[Endpoint, Listener]:
    """Return a listener for each TCP port of 127.0.0.1 that the proxy redirects with a packet filter rule.

    ``borrowed`` maps each redirected address to the port that receives its connections. A redirect has no listening
    socket, and Lima and WSL forward only ports that have one.
    """
    namespace, name = meta.split_key(INGRESS_SERVICE)
    return {
        end: Listener(namespace, name, "", "TCP", LOCALHOST, end.port, "LoadBalancer", (Backend(LOCALHOST, target),))
        for end, target in borrowed.items()
        if end.address == LOCALHOST and end.protocol == PROTOCOLS["TCP"]
    }


def read_requests(directory: Path) -> dict[str, int]:
    """Return the localhost ports that ``ctl`` has requested, keyed by the Service's ``CLUSTER_IP:PORT``.

    Each request is a file in ``directory``. The file's name is the key, and its content is the port number.
    """
    requests = {}
    with suppress(OSError):
        directory.mkdir(parents=True, exist_ok=True)  # ctl sends requests only if this directory exists
        for path in directory.iterdir():
            with suppress(OSError, ValueError):
                if 0 < (port := int(path.read_text())) < 1 << 16:
                    requests[path.name] = port
    return requests


class LocalhostPorts:
    """Publishes Services on 127.0.0.1, skipping the ports that other programs use."""

    def __init__(self, plane: DataPlane, request_dir: str = "") -> None:
        self._plane = plane
        self._request_dir = request_dir
        self._yielded_at: dict[Endpoint, float] = {}

    def keep(self, services: Sequence[Service]) -> None:
        """Open and close listeners. Call it when the services change, and periodically."""
        requests = read_requests(Path(self._request_dir)) if self._request_dir else {}
        plan = (
            plan_requested(services, requests)
            | plan_borrowed(self._plane.redirects.borrowed)
            | plan_localhost(services)
        )
        now = time.monotonic()
        own = self._plane.redirects.own_sockets
        self._yielded_at = {end: since for end, since in self._yielded_at.items() if now - since < YIELD_S}
        self._yielded_at |= {end: now for end in plan.keys() - own if not is_free(*end)}
        self._plane.redirects.own_sockets = own = plan.keys() - self._yielded_at.keys()
        self._plane.replace(OWNER, [plan[end] for end in own])
