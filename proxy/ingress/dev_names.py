"""Adds the local HTTPS hostnames that ``ctl dev`` assigns to Services to the HTTP routing table.

These hostnames share a router with the Ingresses, because both need port 443 on loopback. They must not expose a
Service to new clients, so their routes are private. Only this host and its pods may use a private route, and network
policies still apply. This module is pure (it does no I/O).
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from knarr.control.api import meta
from knarr.control.api.networking.dev_names import HTTPS_PORT, DevName, names_of
from knarr.control.api.networking.hostnames import most_specific, patterns_of
from knarr.linux.host_access import shift_port
from knarr.network import ranges
from knarr.protos.k8s.core_v1_pb2 import Service
from knarr.proxy.ingress.plan import AUTOMATIC, INGRESS_SERVICE, LOCALHOST, Plan, Planner

ROUTER = f"{INGRESS_SERVICE}:{HTTPS_PORT}"
GRPC = {"name": "content-type", "type": "RegularExpression", "value": "application/grpc([+;].*)?"}
"""A header match that detects gRPC requests, which must be forwarded over HTTP/2. It excludes gRPC-Web."""


class DevNames(NamedTuple):
    """The Services to which ``ctl dev`` has assigned HTTPS hostnames, and where to serve them.

    The server listens on ``ports`` at 127.0.0.1, and also at ``pod_address`` if that is set. It asks the Docker engine
    at ``engine_socket`` for the addresses of Compose containers.
    """

    services: Sequence[Service] = ()
    ports: Sequence[int] = ()
    pod_address: str = ""
    engine_socket: str = ""


def ports_left_by(load_balancers: Iterable[Service], ports: Sequence[int]) -> list[int]:
    """Return the ``ports`` that no LoadBalancer Service uses for TCP, ignoring the built-in ingress Service."""
    others = (service for service in load_balancers if meta.key(service) != INGRESS_SERVICE)
    taken = {port.port for service in others for port in service.spec.ports if port.protocol in ("", "TCP")}
    return [port for port in ports if port not in taken]


def add_dev_names(planner: Planner, dev_names: DevNames) -> None:
    """Add routes for the HTTPS hostnames of ``ctl dev``.

    Call this after adding Ingresses and Gateways, whose hostnames take precedence. If two Services request the same
    hostname, the older Service gets it.
    """
    services, ports, pod_address, planner.engine_socket = dev_names
    if not services or not ports or not planner.local_ca:
        return
    router = planner.routers.get(ROUTER) or {"port": HTTPS_PORT, "tls": True, "hosts": {"": []}, "certificates": []}
    routes = router["hosts"][""]
    taken = {route.get("hostname", "") for route in routes} - {""}
    served = []
    for service in sorted(services, key=lambda obj: (obj.metadata.creationTimestamp.seconds, meta.key(obj))):
        for name in names_of(service):
            if taken.isdisjoint(patterns_of(name.host)):
                taken.add(name.host)
                served.append((meta.key(service), name))
    if not served or not router["tls"]:
        return
    planner.routers[ROUTER] = router
    for key, name in served:
        routes += _routes(planner, key, name)
        router["certificates"].append([name.host, AUTOMATIC])
        if pod_address and most_specific(planner.hostnames, name.host) is None:
            planner.hostnames[name.host] = pod_address
    for port in ports:
        planner.add_listener(ROUTER, LOCALHOST, port)
    if pod_address:  # pods must be able to use the host's URL, whichever of these ports it contains
        numbers = {HTTPS_PORT, *ports}
        for number in sorted(numbers | {shift_port(number, planner.lowest_port) for number in numbers}):
            planner.add_listener(ROUTER, pod_address, number, is_private=True)


def _routes(planner: Planner, key: str, name: DevName) -> list[Plan]:
    is_tls = name.scheme == "https"
    grpc_target = planner.add_target(key, name.port, "h2" if is_tls else "h2c")
    target = planner.add_target(key, name.port, "https" if is_tls else "")
    denied = (planner.directory.denied_clients(*backend) for backend in planner.targets[target]["backends"])
    closed_to = ranges.union(span for spans in denied for span in spans)
    common = {"hostname": name.host, "private": {"closed_to": closed_to}}
    return [
        {**common, "match": {"headers": [GRPC]}, "backends": [{"target": grpc_target}]},
        {**common, "backends": [{"target": target}]},
    ]
