"""Translates Gateways, HTTPRoutes and GRPCRoutes into the HTTP server's routing table.

Each Gateway port becomes a router, and each listener on that port becomes a virtual host. The validation is in
``control/api/gateway``, so that it agrees with the objects' status.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence

from knarr.control.api import meta
from knarr.control.api.gateway.gateways import Gateway, Listener, resolve_gateways
from knarr.control.api.gateway.precedence import backend_protocol, host_pattern, ordered_matches
from knarr.control.api.gateway.references import Cluster, covers
from knarr.control.api.gateway.routes import Backend, Route, Rule, attach_routes, parse_duration
from knarr.control.api.networking.precedence import find_port
from knarr.proxy.ingress.plan import AUTOMATIC, Plan, Planner, dns_names, is_http_service, pem_of, requests_dns


def add_gateways(planner: Planner, cluster: Cluster) -> None:
    """Add every accepted Gateway whose class knarr implements to the routing table."""
    gateways = resolve_gateways(cluster)
    routes = attach_routes(cluster, gateways) if gateways else []
    for gateway in gateways:
        if not gateway.rejected:
            _add_gateway(planner, cluster, gateway, routes)


def _add_gateway(planner: Planner, cluster: Cluster, gateway: Gateway, routes: Sequence[Route]) -> None:
    service = planner.directory.service(gateway.service_key)
    if service is None or not is_http_service(service) or not meta.is_controlled_by(service, gateway.obj):
        return
    by_port: dict[int, list[Listener]] = defaultdict(list)
    for listener in gateway.listeners:
        by_port[listener.port].append(listener)
    for number, listeners in by_port.items():
        port = find_port(service, number)
        served = [listener for listener in listeners if not listener.problem]
        if port is None or not served:
            continue
        # A listener that is not served keeps its hostname, so that a less specific one does not get its requests.
        hosts: dict[str, list[Plan]] = {host_pattern(listener.hostname): [] for listener in listeners}
        hosts |= {host_pattern(listener.hostname): _routes(planner, listener, routes) for listener in served}
        is_tls = served[0].protocol == "HTTPS"
        certificates = [pair for listener in served for pair in _certificates(listener, cluster)] if is_tls else []
        router = {"tls": is_tls, "hosts": hosts, "certificates": certificates}
        requested = {
            entry.hostname or host_pattern(listener.hostname)
            for listener in served
            for entry in ordered_matches(listener, routes)
            if requests_dns(gateway.obj) or requests_dns(entry.route.obj)
        }
        planner.add_router(service, port, router, requested)


def _certificates(listener: Listener, cluster: Cluster) -> Iterator[list[str]]:
    """Yield [hostname pattern, PEM] for a Gateway listener's certificates.

    The first certificate is the default. If there are several, each one also serves the DNS names that it contains.
    """
    pems = [pem_of(secret) for key in listener.secrets if (secret := cluster.get("secrets", key)) is not None]
    yield [host_pattern(listener.hostname), pems[0] if pems else AUTOMATIC]
    if len(pems) > 1:
        yield from ([name, pem] for pem in pems for name in dns_names(pem) if covers(listener.hostname, name))


def _routes(planner: Planner, listener: Listener, routes: Sequence[Route]) -> list[Plan]:
    """Return the routing table entries for a Gateway listener, in order of precedence."""
    return [
        {"hostname": entry.hostname, "match": entry.match, **_action(planner, entry.route, entry.rule)}
        for entry in ordered_matches(listener, routes)
    ]


def _action(planner: Planner, route: Route, rule: Rule) -> Plan:
    """Return the backends, filters and timeout for requests that match a route rule."""
    if route.invalid:
        return {"backends": [{"target": ""}]}
    filters = rule.spec.get("filters", [])
    backends = [
        {"target": _target(planner, route, backend), "weight": backend.weight, "filters": [*filters, *backend.filters]}
        for backend in rule.backends
        if backend.weight > 0
    ]
    # A request is not retried once a backend has received it, so the shorter timeout applies. 0 disables one.
    timeouts = [seconds for text in rule.spec.get("timeouts", {}).values() if (seconds := parse_duration(text))]
    return {"backends": backends or [{"target": "", "filters": filters}], "timeout_s": min(timeouts, default=0)}


def _target(planner: Planner, route: Route, backend: Backend) -> str:
    service = planner.directory.service(backend.service)
    port = find_port(service, backend.port) if service is not None else None
    if backend.problem or port is None:
        return ""
    return planner.add_target(backend.service, backend.port, backend_protocol(route.kind, port.appProtocol))
