"""Translate Ingresses and their annotations into the routing table.

``knarr.control.api.networking.precedence`` defines the order of the routes.

This module is pure (it does no I/O).
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence

from knarr.control.api import meta
from knarr.control.api.networking.hostnames import patterns_of
from knarr.control.api.networking.ingress_annotations import NGINX, AccessError, access_of, is_switched_on
from knarr.control.api.networking.precedence import (
    REWRITE,
    IngressPath,
    backend_protocol,
    default_ingress,
    ordered_paths,
    served_ingresses,
)
from knarr.network.local_domains import is_local_pattern
from knarr.protos.k8s.core_v1_pb2 import Secret, Service, ServicePort
from knarr.protos.k8s.networking_v1_pb2 import Ingress, IngressBackend, IngressClass
from knarr.proxy.ingress.plan import AUTOMATIC, INGRESS_SERVICE, Plan, Planner, dns_names, is_http_service, pem_of

HTTPS = "https"
"""The name of the Service port that serves HTTPS. All other ports serve plain HTTP."""

SSL_REDIRECT = "knarr.dev/ssl-redirect"
"""The Ingress annotation that redirects plain HTTP requests to HTTPS when it is set to ``true``."""


def add_ingresses(
    planner: Planner, ingresses: Iterable[Ingress], classes: Mapping[str, IngressClass], secrets: Mapping[str, Secret]
) -> None:
    """Add every Ingress whose class knarr implements to the routing table."""
    served = served_ingresses(ingresses, classes)
    service = planner.directory.service(INGRESS_SERVICE)
    if not served or service is None or not is_http_service(service):
        return
    access = {meta.key(ingress): _access(ingress, secrets) for ingress in served}
    default = default_ingress(served)
    paths = ordered_paths(served)
    for port in service.spec.ports:
        is_tls = port.name == HTTPS
        redirect = None if is_tls else _redirect_to_tls(service, port)
        routes = [{**_route(planner, path, redirect), "access": access[meta.key(path.ingress)]} for path in paths]
        if default is not None:
            target = _target(planner, default, default.spec.defaultBackend)
            routes.append({"backends": [{"target": target}], "access": access[meta.key(default)]})
        certificates = [pair for ingress in served for pair in _certificates(ingress, secrets)] if is_tls else []
        if is_tls and planner.local_ca:
            certificates += [[host, AUTOMATIC] for host in _hosts_without_certificate(served, certificates, secrets)]
        router = {"tls": is_tls, "hosts": {"": routes}, "certificates": certificates}
        planner.add_router(service, port, router, planner.directory.host_addresses)


def _access(ingress: Ingress, secrets: Mapping[str, Secret]) -> Plan:
    """Return an Ingress's access rules, or a rule that blocks all requests if they cannot be enforced.

    Dropping the Ingress instead would let its requests fall through to another route.
    """
    try:
        return access_of(ingress, secrets.get)
    except AccessError:  # the ingress controller reports it in an event
        return {"blocked": True}


def _redirect_to_tls(service: Service, port: ServicePort) -> Plan:
    """Return a filter that redirects HTTP requests to HTTPS. The HTTP node port redirects to the HTTPS node port."""
    node_ports = {str(port.nodePort): other.nodePort for other in service.spec.ports if other.name == HTTPS}
    spec = {"scheme": "https", "statusCode": 308, **({"nodePorts": node_ports} if port.nodePort else {})}
    return {"type": "RequestRedirect", "requestRedirect": spec}


def _route(planner: Planner, path: IngressPath, redirect: Plan | None) -> Plan:
    ingress = path.ingress
    filters = [redirect] if redirect and _needs_tls(ingress, path.hostname) else _rewrites(ingress)
    return {
        "hostname": path.hostname,
        "match": {"path": path.match},
        "backends": [{"target": _target(planner, ingress, path.backend), "filters": filters}],
    }


def _rewrites(ingress: Ingress) -> list[Plan]:
    annotations = ingress.metadata.annotations
    if prefix := annotations.get(REWRITE):
        path = {"type": "ReplacePrefixMatch", "replacePrefixMatch": f"/{prefix.lstrip('/')}"}
    elif template := annotations.get(f"{NGINX}rewrite-target"):
        path = {"type": "ReplaceWithGroups", "template": template}
    else:
        return []
    return [{"type": "URLRewrite", "urlRewrite": {"path": path}}]


def _needs_tls(ingress: Ingress, host: str) -> bool:
    """Return whether plain HTTP requests for ``host`` should be redirected to HTTPS."""
    if is_switched_on(ingress, SSL_REDIRECT) or is_switched_on(ingress, f"{NGINX}force-ssl-redirect"):
        return True
    names = {name.lower() for entry in ingress.spec.tls for name in entry.hosts or [""]}
    return is_switched_on(ingress, f"{NGINX}ssl-redirect") and not names.isdisjoint(patterns_of(host))


def _target(planner: Planner, ingress: Ingress, backend: IngressBackend) -> str:
    port = backend.service.port
    return planner.add_target(
        f"{ingress.metadata.namespace}/{backend.service.name}", port.name or port.number, backend_protocol(ingress)
    )


def _certificates(ingress: Ingress, secrets: Mapping[str, Secret]) -> Iterator[list[str]]:
    for entry in ingress.spec.tls:
        if (secret := secrets.get(f"{ingress.metadata.namespace}/{entry.secretName}")) is not None:
            yield from ([host.lower(), pem_of(secret)] for host in entry.hosts or [""])


def _hosts_without_certificate(
    ingresses: Sequence[Ingress], certificates: Sequence[Sequence[str]], secrets: Mapping[str, Secret]
) -> list[str]:
    """Return the Ingresses' local hostnames, such as ``app.localhost``, that need a certificate from the local CA.

    A hostname is skipped if ``spec.tls`` assigns it a certificate. It is also skipped if its own Ingress provides a
    default certificate, or if the server's default certificate is valid for it.
    """
    hosts = []
    for ingress in ingresses:
        names = {rule.host for rule in ingress.spec.rules} | {host for tls in ingress.spec.tls for host in tls.hosts}
        local = sorted(name.lower() for name in names if is_local_pattern(name))
        if local and all(pattern for pattern, _ in _certificates(ingress, secrets)):
            hosts += local
    covered = {pattern for pattern, _ in certificates if pattern}
    if hosts and certificates:
        default = next((pem for pattern, pem in certificates if not pattern), certificates[0][1])
        covered.update(dns_names(default))
    return [host for host in dict.fromkeys(hosts) if covered.isdisjoint(patterns_of(host))]
