"""Computes the in-cluster addresses of Services, Ingresses, Gateways and routes.

This module is pure (it does no I/O).
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any
from urllib.parse import quote, urlencode

from knarr.control.api import meta
from knarr.control.api.networking.ingress import is_for_nginx
from knarr.control.api.networking.ingress_annotations import FALSE, NGINX
from knarr.control.insight import gatewayapi
from knarr.ctl.client.urls.model import (
    DEFAULT_PORTS,
    NeedsPortForwardError,
    NotReady,
    Socket,
    Target,
    scheme_of,
    speaks_http,
)
from knarr.ctl.lib.errors import CtlError
from knarr.formats.patterns import PatternError, fullmatch
from knarr.network.local_domains import is_local_pattern
from knarr.protos.k8s.core_v1_pb2 import Node, Service
from knarr.protos.k8s.networking_v1_pb2 import Ingress, IngressBackend

if TYPE_CHECKING:
    from knarr.protos.knarr.custom_pb2 import CustomObject


NODES_MAX = 3
"""How many nodes are tried for a node port."""
SAFE_IN_PATH = "/%:@!$&'()*+,;=~"
LITERAL_PREFIX = re.compile(r"\^?((?:[\w/~-](?![*?{]))*)")
"""Matches the literal prefix of a regular expression."""
EXPRESSION = re.compile(r"[()\[\]*+?{}|^$\\]")


def node_addresses(nodes: Iterable[Node]) -> list[str]:
    """Return the external and internal IP addresses of the first few ready nodes."""
    ready = [node for node in nodes if meta.condition_is(node.status.conditions, "Ready")][:NODES_MAX]
    types = ("ExternalIP", "InternalIP")
    return [item.address for type_ in types for node in ready for item in node.status.addresses if item.type == type_]


def _external_addresses(obj: Service | Ingress) -> list[str]:
    return [entry.ip or entry.hostname for entry in obj.status.loadBalancer.ingress if entry.ip or entry.hostname]


def _target(scheme: str, addresses: Sequence[str], port: int, service: Service | None, nodes: Sequence[str]) -> Target:
    """Build a target for ``port`` on each address, with the node port as a fallback for unreachable load balancers."""
    ports = service.spec.ports if service is not None else ()
    node_port = next((item.nodePort for item in ports if item.port == port and item.protocol in ("", "TCP")), 0)
    sockets = [Socket(address, port) for address in addresses] + [
        Socket(node, node_port) for node in nodes if node_port
    ]
    chosen = (*service.spec.externalIPs, service.spec.loadBalancerIP) if service is not None else ()
    has_tls_port = any(scheme_of(item.port, item.appProtocol or item.name) == "https" for item in ports)
    return Target(
        scheme,
        tuple(sockets),
        node_port=node_port,
        external_ips=tuple(filter(None, chosen)),
        is_http=True,
        may_redirect=bool(addresses) and has_tls_port and len(ports) > 1,
    )


def _example_hostname(hostname: str) -> str:
    return hostname.replace("*", "www", 1)


def _literal_path(pattern: str) -> str:
    match = LITERAL_PREFIX.match(pattern)
    return match[1] if match else ""


def _matches(pattern: str, path: str) -> bool:
    with suppress(PatternError):
        return fullmatch(pattern, path)
    return False


def service_targets(service: Service, nodes: Sequence[str]) -> list[Target]:
    """Return the addresses of each TCP port of a Service.

    Raises CtlError if the Service cannot have a URL, and NotReady if it has no address yet.
    """
    spec = service.spec
    name = f"Service {service.metadata.name}"
    ports = [port for port in spec.ports if port.protocol in ("", "TCP")]
    if spec.type == "ExternalName":
        raise CtlError(f"{name} has no address: it is a DNS alias for {spec.externalName}")
    if not ports:
        raise CtlError(f"{name} has no TCP port")
    namespace = "" if service.metadata.namespace == "default" else f" -n {service.metadata.namespace}"
    remedy = (
        f"Run 'ctl port-forward service/{service.metadata.name}{namespace} 8080:{ports[0].port}' and use "
        "http://127.0.0.1:8080"
    )
    if spec.clusterIP == "None":
        raise NeedsPortForwardError(f"{name} is headless, so it has no address. {remedy}")
    addresses = [*_external_addresses(service), *spec.externalIPs]
    is_internal = not addresses and spec.type not in ("LoadBalancer", "NodePort")
    targets = []
    for port in ports:
        scheme = scheme_of(port.port, port.appProtocol or port.name, port.targetPort.intVal)
        is_http = speaks_http(
            port.port, port.appProtocol or port.name, port.targetPort.strVal or port.targetPort.intVal
        )
        target = _target(scheme, addresses, port.port, service, nodes)
        if not target.sockets and not is_internal:
            raise NotReady("has no external address")
        targets.append(
            replace(
                target,
                sockets=(*target.sockets, *(Socket(ip, port.port) for ip in spec.clusterIPs or [spec.clusterIP])),
                backends=(meta.key(service),),
                cluster_ips=tuple(spec.clusterIPs or [spec.clusterIP]),
                is_http=is_http,
                is_provisional=spec.type == "LoadBalancer" and not addresses,
                internal_remedy=f"{remedy}, or change its type to LoadBalancer" if is_internal else "",
            )
        )
    return targets


def ingress_targets(ingress: Ingress, service: Service | None, nodes: Sequence[str]) -> list[Target]:
    """Return a target for each path and scheme of an Ingress. Raises NotReady.

    ``service`` is the Service of knarr's built-in ingress controller, if it exists.
    """
    addresses = _external_addresses(ingress)
    if not addresses:
        raise NotReady("has no address")
    if service is not None and _external_addresses(service) != addresses:
        service = None  # another controller serves this Ingress
    annotations = ingress.metadata.annotations
    redirects = any(key.endswith("ssl-redirect") and value == "true" for key, value in annotations.items())
    redirects_by_default = is_for_nginx(ingress) and annotations.get(f"{NGINX}ssl-redirect") not in FALSE
    tls_hosts = [host for entry in ingress.spec.tls for host in entry.hosts or [""]]
    targets = []
    for host, path, backend in _ingress_paths(ingress):
        has_tls = any(name in ("", host, f"*.{host.partition('.')[2]}") for name in tls_hosts)
        if not has_tls:
            schemes = ["http", "https"] if service is not None and is_local_pattern(host) else ["http"]
        elif redirects or (redirects_by_default and host):
            schemes = ["https"]
        else:
            schemes = ["http", "https"]
        is_pattern = bool(EXPRESSION.search(path))
        literal_path = _literal_path(path) if is_pattern else path
        backends = (f"{ingress.metadata.namespace}/{backend.service.name}",) if backend.service.name else ()
        for scheme in schemes:
            base = _target(scheme, addresses, DEFAULT_PORTS[scheme], service, nodes)
            target = replace(
                base,
                hostname=_example_hostname(host),
                path=quote(literal_path, safe=SAFE_IN_PATH),
                pattern=path if is_pattern and not _matches(path, literal_path or "/") else "",
                backends=backends,
                is_on_host=service is not None,
                is_extra=scheme == "https" and not has_tls,
            )
            targets.append(target)
    if not targets:
        raise NotReady("has no rules")
    return targets


def _ingress_paths(ingress: Ingress) -> Iterator[tuple[str, str, IngressBackend]]:
    for rule in ingress.spec.rules:
        for path in rule.ingressRuleValue.http.paths:
            yield rule.host, path.path, path.backend
    if ingress.spec.HasField("defaultBackend"):
        yield ingress.spec.rules[0].host if ingress.spec.rules else "", "", ingress.spec.defaultBackend


def _require_current(status: gatewayapi.Status, scope: str = "") -> None:
    if not status.is_reported:
        raise NotReady(f"has no status{scope}")
    if status.outdated:
        raise NotReady(f"has a change that is not processed yet: {status.outdated}")


def listener_targets(
    gateway: CustomObject, listeners: Sequence[gatewayapi.Listener], service: Service | None, nodes: Sequence[str]
) -> list[tuple[gatewayapi.Listener, Target]]:
    """Return the programmed HTTP and HTTPS listeners with their addresses. Raises NotReady if there are none."""
    status = gatewayapi.own_status(gateway)
    addresses = gatewayapi.addresses_of(gateway)
    _require_current(status)
    if not status.is_true("Programmed"):
        raise NotReady(f"is not programmed: {status.failure('Programmed', 'Accepted') or 'no condition says so'}")
    if not addresses:
        raise NotReady("has no address")
    web = sorted((item for item in listeners if item.protocol in ("HTTP", "HTTPS")), key=lambda item: item.protocol)
    served = [listener for listener in web if not listener.status.failure("Programmed")]
    if not served:
        failures = "; ".join(f"listener {listener.name}: {listener.failure}" for listener in web)
        raise NotReady(f"has no working listener: {failures}" if failures else "has no matching HTTP or HTTPS listener")
    targets = [_target(item.protocol.lower(), addresses, item.port, service, nodes) for item in served]
    return [
        (item, replace(target, hostname=_example_hostname(item.hostname)))
        for item, target in zip(served, targets, strict=True)
    ]


def require_accepted(route: CustomObject, parent: gatewayapi.Parent) -> None:
    """Raise NotReady unless the parent has accepted the route's current spec."""
    name = gatewayapi.name_from(route, parent.target)
    _require_current(parent.status, f" for {name}")
    if not parent.status.is_true("Accepted"):
        raise NotReady(f"is not accepted by {name}: {parent.status.failure('Accepted') or 'no condition says so'}")


def route_targets(route: CustomObject, listeners: Iterable[tuple[gatewayapi.Listener, Target]]) -> list[Target]:
    """Return a target for each combination of a route's listeners, host names and matches."""
    targets = []
    for listener, base in listeners:
        for hostname in gatewayapi.hostnames_on(route, listener):
            for rule in gatewayapi.rules_of(route):
                services = (item.target for item in rule.backends if item.share and item.target.full_kind == "Service")
                target = replace(
                    base, hostname=_example_hostname(hostname), backends=tuple(ref.key for ref in services)
                )
                is_grpc = gatewayapi.gateway_kind(route) == "GRPCRoute"
                targets += [_apply_match(replace(target, is_grpc=is_grpc), match) for match in rule.matches]
    return targets


def _apply_match(target: Target, match: Mapping[str, Any]) -> Target:
    """Add a route match's path, method, headers and query to a target. Regular expressions are only recorded."""
    conditions = [match.get("path", {}), *match.get("headers", ()), *match.get("queryParams", ())]
    patterns = [item.get("value", "") for item in conditions if item.get("type") == "RegularExpression"]
    headers, query = (
        [
            (item.get("name", ""), item.get("value", ""))
            for item in match.get(field, ())
            if item.get("type") != "RegularExpression"
        ]
        for field in ("headers", "queryParams")
    )
    method = match.get("method", "")
    path = match.get("path", {}).get("value", "")
    if match.get("path", {}).get("type") == "RegularExpression":
        path = _literal_path(path)
    if isinstance(method, dict):  # of a GRPCRoute
        parts = [method.get("service", ""), method.get("method", "")]
        if method.get("type") == "RegularExpression":
            patterns.append("/".join(parts))
        elif all(parts):
            path = f"/{'/'.join(parts)}"
        method = ""
    path = quote(path, safe=SAFE_IN_PATH) + (f"?{urlencode(query)}" if query else "")
    return replace(target, path=path, method=method, headers=tuple(headers), pattern=next(iter(patterns), ""))
