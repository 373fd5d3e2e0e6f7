"""Translate Ingresses and their annotations into the routing table.

``knarr.control.api.networking.precedence`` defines the order of the routes.

This module is pure (it does no I/O).
"""

from collections.abc import Iterator, Mapping, Sequence

from knarr.control.api import meta
from knarr.control.api.networking.hostnames import patterns_of
from knarr.control.api.networking.ingress import is_served
from knarr.control.api.networking.ingress_annotations import AccessError, access_of
from knarr.control.api.networking.precedence import (
    REWRITE,
    IngressPath,
    backend_protocol,
    hosts_of,
    paths_by_host,
    redirects_to_tls,
    served_ingresses,
    slash_redirects,
    tls_hosts,
)
from knarr.network.local_domains import is_local_pattern
from knarr.protos.k8s.core_v1_pb2 import Secret, Service, ServicePort
from knarr.protos.k8s.networking_v1_pb2 import Ingress, IngressBackend, IngressClass
from knarr.proxy.ingress.plan import (
    AUTOMATIC,
    INGRESS_SERVICE,
    Plan,
    Planner,
    dns_names,
    is_http_service,
    pem_of,
    requests_dns,
)

HTTPS = "https"
"""The name of the Service port that serves HTTPS. All other ports serve plain HTTP."""


def add_ingresses(
    planner: Planner, ingresses: Sequence[Ingress], classes: Mapping[str, IngressClass], secrets: Mapping[str, Secret]
) -> None:
    """Add every Ingress whose class knarr implements to the routing table."""
    served = served_ingresses(ingresses, classes)
    service = planner.directory.service(INGRESS_SERVICE)
    is_needed = any(is_served(ingress, classes) for ingress in ingresses)  # a canary has an address, but no routes
    if not is_needed or service is None or not is_http_service(service):
        return
    access = {meta.key(ingress): _access(ingress, secrets) for ingress in served}
    by_host = paths_by_host(served)
    secured = tls_hosts(served)
    requested = {host for ingress in served if requests_dns(ingress) for host in hosts_of(ingress)}
    for port in service.spec.ports:
        is_tls = port.name == HTTPS
        redirect = None if is_tls else _redirect_to_tls(service, port)
        routes = []
        for host, paths in by_host.items():
            routes += [_add_slash(host, text) for text in slash_redirects(paths)]
            for path in paths:
                route = _route(planner, path, redirect if redirects_to_tls(path, secured) else None)
                routes.append({**route, "access": access[meta.key(path.ingress)]})
        certificates = [pair for ingress in served for pair in _certificates(ingress, secrets)] if is_tls else []
        if is_tls and planner.local_ca:
            certificates += [[host, AUTOMATIC] for host in _hosts_without_certificate(served, certificates, secrets)]
        router = {"tls": is_tls, "hosts": {"": routes}, "certificates": certificates, "self_signed": is_tls}
        planner.add_router(service, port, router, requested, planner.directory.host_addresses)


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


def _add_slash(host: str, path: str) -> Plan:
    """Return a route that redirects ``path`` to the same path with a trailing slash."""
    spec = {"statusCode": 301, "path": {"type": "ReplaceFullPath", "replaceFullPath": f"{path}/"}}
    backend = {"target": "", "filters": [{"type": "RequestRedirect", "requestRedirect": spec}]}
    return {"hostname": host, "match": {"path": {"type": "Exact", "value": path}}, "backends": [backend]}


def _route(planner: Planner, path: IngressPath, redirect: Plan | None) -> Plan:
    rewrites_to_url = path.rewrite.startswith(("http://", "https://"))
    if path.backend is None and not (redirect or rewrites_to_url):
        return {"hostname": path.hostname, "stop": True}
    filters = [redirect] if redirect and not rewrites_to_url else _rewrites(path)
    target = "" if path.backend is None else _target(planner, path.ingress, path.backend)
    return {
        "hostname": path.hostname,
        "match": {} if path.is_default and not path.rewrite else {"path": path.match},  # {} also matches OPTIONS *
        "backends": [{"target": target, "filters": filters}],
    }


def _rewrites(path: IngressPath) -> list[Plan]:
    prefix = path.ingress.metadata.annotations.get(REWRITE)
    if prefix and not path.is_default:
        modifier = {"type": "ReplacePrefixMatch", "replacePrefixMatch": f"/{prefix.lstrip('/')}"}
    elif path.rewrite:
        modifier = {"type": "ReplaceWithGroups", "template": path.rewrite}
    else:
        return []
    return [{"type": "URLRewrite", "urlRewrite": {"path": modifier}}]


def _target(planner: Planner, ingress: Ingress, backend: IngressBackend) -> str:
    port = backend.service.port
    return planner.add_target(
        f"{ingress.metadata.namespace}/{backend.service.name}", port.name or port.number, backend_protocol(ingress)
    )


def _certificates(ingress: Ingress, secrets: Mapping[str, Secret]) -> Iterator[list[str]]:
    """Yield a [host pattern, PEM] pair for each TLS host of an Ingress.

    A host that ``spec.tls`` does not list is included if one of the Ingress's certificates is valid for that host.
    """
    listed = {host.lower() for entry in ingress.spec.tls for host in entry.hosts}
    unlisted = [host for host in hosts_of(ingress) if host and listed.isdisjoint(patterns_of(host))]
    for entry in ingress.spec.tls:
        if (secret := secrets.get(f"{ingress.metadata.namespace}/{entry.secretName}")) is not None:
            pem = pem_of(secret)
            yield from ([host.lower(), pem] for host in entry.hosts or [""])
            yield from ([host, pem] for host in unlisted if set(dns_names(pem)).intersection(patterns_of(host)))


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
