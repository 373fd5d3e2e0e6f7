"""Translate Gateways, HTTPRoutes and GRPCRoutes into the routing table. Pure.

Each port of a Gateway is a router, and each listener on it a virtual host. ``control.api.gateway`` decides what is
valid and attached, for the status as well.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Any
from urllib.parse import unquote

from control.api import meta
from control.api.gateway.gateways import Gateway, Listener, resolve_gateways
from control.api.gateway.references import Cluster, covers, intersect
from control.api.gateway.routes import Backend, Route, Rule, attach_routes, parse_duration
from proxy.ingress.plan import Plan, Planner, find_port, is_http_service, pem_of

TLS_PROTOCOLS = ("https", "kubernetes.io/wss")
"""The values of ``appProtocol`` for backends that speak TLS."""
PATH_PRECEDENCE = ("PathPrefix", "RegularExpression", "Exact")
"""The path types, the lowest precedence first."""
ANY_SEGMENT = "[^/]+"

Rank = tuple[int, ...]


def add_gateways(planner: Planner, cluster: Cluster) -> None:
    """Add the accepted Gateways of knarr's classes to a plan."""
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
        port, served = find_port(service, number), [listener for listener in listeners if not listener.problem]
        if port is None or not served:
            continue
        # A listener that is not served keeps its hostname, so that a less specific one does not get its requests.
        hosts: dict[str, list[Plan]] = {_pattern(listener.hostname): [] for listener in listeners}
        hosts |= {_pattern(listener.hostname): _routes(planner, listener, routes) for listener in served}
        certificates = [pair for listener in served for pair in _certificates(listener, cluster)]
        router = {"tls": served[0].protocol == "HTTPS", "hosts": hosts, "certificates": certificates}
        planner.add_router(service, port, router)


def _pattern(hostname: str) -> str:
    return f"*{hostname}" if hostname.startswith("*.") else hostname


def _certificates(listener: Listener, cluster: Cluster) -> Iterator[list[str]]:
    """A listener's first certificate is its default. Of several, each is also used for the names that it has."""
    pems = [pem_of(secret) for key in listener.secrets if (secret := cluster.get("secrets", key)) is not None]
    if pems:
        yield [_pattern(listener.hostname), pems[0]]
    if len(pems) > 1:
        yield from ([name, pem] for pem in pems for name in _dns_names(pem) if covers(listener.hostname, name))


def _dns_names(pem: str) -> list[str]:
    from cryptography import x509

    try:
        extensions = x509.load_pem_x509_certificate(pem.encode()).extensions
        names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (ValueError, x509.ExtensionNotFound, x509.DuplicateExtension):
        return []
    return [name.lower() for name in names.get_values_for_type(x509.DNSName)]


def _routes(planner: Planner, listener: Listener, routes: Sequence[Route]) -> list[Plan]:
    """The entries of a virtual host. The sort is stable, so older routes and earlier rules win a tie."""
    ranked: list[tuple[Rank, Plan]] = []
    for route in routes:
        if not route.is_attached_to(listener):
            continue
        hostnames = [hostname for hostname in route.hostnames or [""] if intersect(listener.hostname, hostname)]
        translate = _grpc_match if route.kind == "GRPCRoute" else _http_match
        for rule in route.rules:
            action = _action(planner, route, rule)
            for rank, match in map(translate, rule.spec.get("matches") or [{}]):
                ranked += [(rank, {"hostname": _pattern(name), "match": match, **action}) for name in hostnames]
    return [entry for _, entry in sorted(ranked, key=lambda pair: pair[0], reverse=True)]


def _http_match(match: Mapping[str, Any]) -> tuple[Rank, Plan]:
    kind, value = match.get("path", {}).get("type", "PathPrefix"), match.get("path", {}).get("value", "/")
    path = {"type": kind, "value": value if kind == "RegularExpression" else unquote(value)}
    length = len(value.rstrip("/")) if kind == "PathPrefix" else len(value)
    conditions = ("method" in match, len(match.get("headers", ())), len(match.get("queryParams", ())))
    return (PATH_PRECEDENCE.index(kind), length, *conditions), {**match, "path": path}


def _grpc_match(match: Mapping[str, Any]) -> tuple[Rank, Plan]:
    """A gRPC call is a request for the path ``/SERVICE/METHOD``."""
    spec, headers = match.get("method", {}), match.get("headers", [])
    service, method = spec.get("service", ""), spec.get("method", "")
    if spec.get("type") == "RegularExpression" or (method and not service):
        kind, value = "RegularExpression", f"/(?:{service or ANY_SEGMENT})/(?:{method or ANY_SEGMENT})"
    elif method:
        kind, value = "Exact", f"/{service.lstrip('.')}/{method}"
    else:
        kind, value = "PathPrefix", f"/{service.lstrip('.')}"
    # A named service or method ranks above the path prefixes of HTTPRoutes on the same listener.
    rank = (bool(service or method), len(service), len(method), len(headers))
    return rank, {"path": {"type": kind, "value": value}, "headers": headers}


def _action(planner: Planner, route: Route, rule: Rule) -> Plan:
    """What happens to the requests that match a rule."""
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
    is_tls = port.appProtocol.lower() in TLS_PROTOCOLS
    if route.kind == "GRPCRoute":
        return planner.add_target(backend.service, backend.port, "h2" if is_tls else "h2c")
    return planner.add_target(backend.service, backend.port, "https" if is_tls else "")
