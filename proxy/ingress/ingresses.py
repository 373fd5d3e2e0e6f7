"""Translate Ingresses and their annotations into the routing table. Pure.

Among the paths that match, the one with the most specific host wins, then the longest path, then an exact one, then the
one of the oldest Ingress.
"""

import re
from collections.abc import Iterable, Iterator, Mapping

from control.api import meta
from control.api.networking.ingress import is_served
from control.api.networking.ingress_annotations import NGINX, AccessError, access_of
from protos.k8s.core_v1_pb2 import Secret
from protos.k8s.networking_v1_pb2 import HTTPIngressPath, Ingress, IngressBackend, IngressClass
from proxy.ingress.hostnames import patterns_of
from proxy.ingress.plan import INGRESS_SERVICE, Plan, Planner, is_http_service, pem_of

HTTPS = "https"
"""The name of the service port for TLS; all other ports are for plain HTTP."""

SSL_REDIRECT = "knarr.dev/ssl-redirect"
"""Annotation of an ingress: ``true`` redirects requests that come without TLS to ``https://``."""
REWRITE = "knarr.dev/rewrite-target"
"""Annotation of an ingress: the path that the backends get in place of the rule's path."""

EXPRESSION = re.compile(r"[()\[\]*+?{}|^$\\]")
"""These characters make a path a regular expression, if the ingress enables regular expressions."""

PROTOCOLS = {"HTTPS": "https", "GRPC": "h2c", "GRPCS": "h2"}
"""The protocol of backends, by ``backend-protocol``; the default is HTTP/1.1. See ``upstream.Address``."""

REDIRECT_TO_TLS = {"type": "RequestRedirect", "requestRedirect": {"scheme": "https", "statusCode": 308}}


def add_ingresses(
    planner: Planner, ingresses: Iterable[Ingress], classes: Mapping[str, IngressClass], secrets: Mapping[str, Secret]
) -> None:
    """Add the Ingresses of knarr's classes to a plan."""
    served = [ingress for ingress in ingresses if is_served(ingress, classes)]
    served.sort(key=lambda ingress: (ingress.metadata.creationTimestamp.seconds, meta.key(ingress)))
    service = planner.directory.service(INGRESS_SERVICE)
    if not served or service is None or not is_http_service(service):
        return
    access = {meta.key(ingress): _access(ingress, secrets) for ingress in served}
    default = next((ingress for ingress in served if ingress.spec.HasField("defaultBackend")), None)
    for port in service.spec.ports:
        is_tls = port.name == HTTPS
        routes = [
            {**route, "access": access[meta.key(ingress)]}
            for ingress in served
            for route in _routes(planner, ingress, is_tls)
        ]
        routes.sort(key=_precedence, reverse=True)
        if default is not None:
            target = _target(planner, default, default.spec.defaultBackend)
            routes.append({"backends": [{"target": target}], "access": access[meta.key(default)]})
        certificates = [pair for ingress in served for pair in _certificates(ingress, secrets)] if is_tls else []
        router = {"tls": is_tls, "hosts": {"": routes}, "certificates": certificates}
        planner.add_router(service, port, router, planner.directory.host_addresses)


def _precedence(route: Plan) -> tuple[int, bool]:
    path = route["match"]["path"]
    return len(path["value"]), path["type"] == "Exact"


def _access(ingress: Ingress, secrets: Mapping[str, Secret]) -> Plan:
    """The restrictions of an Ingress. A blocked one keeps its routes, so that no other route gets its requests."""
    try:
        return access_of(ingress, secrets.get)
    except AccessError:  # the ingress controller reports it in an event
        return {"blocked": True}


def _routes(planner: Planner, ingress: Ingress, is_tls: bool) -> Iterator[Plan]:
    for rule in ingress.spec.rules:
        host = rule.host.lower()
        filters = [REDIRECT_TO_TLS] if not is_tls and _needs_tls(ingress, host) else _rewrites(ingress)
        for path in rule.ingressRuleValue.http.paths:
            yield {
                "hostname": host,
                "match": {"path": {"type": _path_type(ingress, path), "value": path.path or "/"}},
                "backends": [{"target": _target(planner, ingress, path.backend), "filters": filters}],
            }


def _path_type(ingress: Ingress, path: HTTPIngressPath) -> str:
    annotations = ingress.metadata.annotations
    has_expressions = annotations.get(f"{NGINX}rewrite-target") or annotations.get(f"{NGINX}use-regex") == "true"
    if has_expressions and EXPRESSION.search(path.path):
        return "RegularExpressionPrefix"
    return "Exact" if path.pathType == "Exact" else "PathPrefix"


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
    """Whether requests for ``host`` that come without TLS are redirected."""
    annotations = ingress.metadata.annotations
    if "true" in (annotations.get(SSL_REDIRECT), annotations.get(f"{NGINX}force-ssl-redirect")):
        return True
    names = {name.lower() for entry in ingress.spec.tls for name in entry.hosts or [""]}
    return annotations.get(f"{NGINX}ssl-redirect") == "true" and not names.isdisjoint(patterns_of(host))


def _target(planner: Planner, ingress: Ingress, backend: IngressBackend) -> str:
    protocol = PROTOCOLS.get(ingress.metadata.annotations.get(f"{NGINX}backend-protocol", "").upper(), "")
    port = backend.service.port
    return planner.add_target(
        f"{ingress.metadata.namespace}/{backend.service.name}", port.name or port.number, protocol
    )


def _certificates(ingress: Ingress, secrets: Mapping[str, Secret]) -> Iterator[list[str]]:
    for entry in ingress.spec.tls:
        if (secret := secrets.get(f"{ingress.metadata.namespace}/{entry.secretName}")) is not None:
            yield from ([host.lower(), pem_of(secret)] for host in entry.hosts or [""])
