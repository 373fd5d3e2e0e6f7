"""Translate the HTTPS names of ``ctl dev`` into the routing table. Pure.

They share the Ingresses' router for TLS, because both need port 443 of the loopback address. But they must not open a
Service to anyone who could not reach it before. So their routes are private: they exist only on the listeners for this
host and its pods, and not for the clients that a network policy keeps from the Service's pods.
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
"""The header of gRPC requests, which need HTTP/2 to the backend. gRPC-Web has other types."""


class DevNames(NamedTuple):
    """The Services that have names. They are served at ``ports`` of loopback, and of ``pod_address`` if it is set."""

    services: Sequence[Service] = ()
    ports: Sequence[int] = ()
    pod_address: str = ""


def ports_left_by(load_balancers: Iterable[Service], ports: Sequence[int]) -> list[int]:
    """The ``ports`` that none of these Services needs, on a host that publishes them on loopback."""
    others = (service for service in load_balancers if meta.key(service) != INGRESS_SERVICE)
    taken = {port.port for service in others for port in service.spec.ports if port.protocol in ("", "TCP")}
    return [port for port in ports if port not in taken]


def add_dev_names(planner: Planner, dev_names: DevNames) -> None:
    """Add the names, after the Ingresses and Gateways, which keep their hostnames. The oldest Service wins a name."""
    services, ports, pod_address = dev_names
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
    if pod_address:  # the host's URL may have any of these ports, also through the listeners of the Ingresses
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
