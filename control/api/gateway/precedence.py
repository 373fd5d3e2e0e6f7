"""Sort a Gateway listener's route matches by precedence, for the proxies and ``ctl why``.

This module is pure (it does no I/O).
"""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple
from urllib.parse import unquote

from knarr.control.api.gateway.gateways import Listener
from knarr.control.api.gateway.references import intersect
from knarr.control.api.gateway.routes import Route, Rule

TLS_PROTOCOLS = ("https", "kubernetes.io/wss")
"""The values of ``appProtocol`` for backends that speak TLS."""
PATH_PRECEDENCE = ("PathPrefix", "RegularExpression", "Exact")
"""The path types, the lowest precedence first."""
ANY_SEGMENT = "[^/]+"

Rank = tuple[int, ...]
Match = dict[str, Any]
"""An ``HTTPRouteMatch`` with a decoded path."""


class RouteMatch(NamedTuple):
    """One match condition of a route's rule, combined with one of the route's hostnames."""

    route: Route
    rule: Rule
    hostname: str
    match: Match


def host_pattern(hostname: str) -> str:
    """Convert a Gateway API hostname to a routing table pattern, where a multi-label wildcard is written ``**.``."""
    return f"*{hostname}" if hostname.startswith("*.") else hostname


def ordered_matches(listener: Listener, routes: Sequence[Route]) -> list[RouteMatch]:
    """Return the matches of all routes attached to a listener, highest precedence first.

    The sort is stable, so older routes and earlier rules win a tie.
    """
    ranked: list[tuple[Rank, RouteMatch]] = []
    for route in routes:
        if not route.is_attached_to(listener):
            continue
        hostnames = [hostname for hostname in route.hostnames or [""] if intersect(listener.hostname, hostname)]
        translate = _grpc_match if route.kind == "GRPCRoute" else _http_match
        for rule in route.rules:
            for rank, match in map(translate, rule.spec.get("matches") or [{}]):
                ranked += [(rank, RouteMatch(route, rule, host_pattern(name), match)) for name in hostnames]
    return [entry for _, entry in sorted(ranked, key=lambda pair: pair[0], reverse=True)]


def backend_protocol(kind: str, app_protocol: str) -> str:
    """Choose the backend protocol from the route's kind and the port's ``appProtocol``.

    The result is "https", "h2c" or "h2", or "" for an HTTPRoute without TLS.
    """
    is_tls = app_protocol.lower() in TLS_PROTOCOLS
    if kind == "GRPCRoute":
        return "h2" if is_tls else "h2c"
    return "https" if is_tls else ""


def _http_match(match: Mapping[str, Any]) -> tuple[Rank, Match]:
    kind = match.get("path", {}).get("type", "PathPrefix")
    value = match.get("path", {}).get("value", "/")
    path = {"type": kind, "value": value if kind == "RegularExpression" else unquote(value)}
    length = len(value.rstrip("/")) if kind == "PathPrefix" else len(value)
    conditions = ("method" in match, len(match.get("headers", ())), len(match.get("queryParams", ())))
    return (PATH_PRECEDENCE.index(kind), length, *conditions), {**match, "path": path}


def _grpc_match(match: Mapping[str, Any]) -> tuple[Rank, Match]:
    """Convert a gRPC match to an HTTP match on the path ``/SERVICE/METHOD``, and return it with its precedence."""
    spec = match.get("method", {})
    headers = match.get("headers", [])
    service = spec.get("service", "")
    method = spec.get("method", "")
    if spec.get("type") == "RegularExpression" or (method and not service):
        kind = "RegularExpression"
        value = f"/(?:{service or ANY_SEGMENT})/(?:{method or ANY_SEGMENT})"
    elif method:
        kind = "Exact"
        value = f"/{service.lstrip('.')}/{method}"
    else:
        kind = "PathPrefix"
        value = f"/{service.lstrip('.')}"
    # A named service or method ranks above the path prefixes of HTTPRoutes on the same listener.
    rank = (bool(service or method), len(service), len(method), len(headers))
    return rank, {"path": {"type": kind, "value": value}, "headers": headers}
