"""The order in which the paths of Ingresses are tried, and their backends. Shared by the proxies and ``why``. Pure.

Among the paths that match, the one with the most specific host wins, then the longest path, then an exact one, then the
one of the oldest Ingress.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from knarr.control.api import meta
from knarr.control.api.networking.ingress import is_served
from knarr.control.api.networking.ingress_annotations import NGINX, is_expression
from knarr.protos.k8s.core_v1_pb2 import Service, ServicePort
from knarr.protos.k8s.networking_v1_pb2 import HTTPIngressPath, Ingress, IngressBackend, IngressClass

REWRITE = "knarr.dev/rewrite-target"
"""Annotation of an ingress: the path that the backends get in place of the rule's path."""
PROTOCOLS = {"HTTPS": "https", "GRPC": "h2c", "GRPCS": "h2"}
"""The protocol of backends, by ``backend-protocol``; the default is HTTP/1.1."""
H2C = "kubernetes.io/h2c"
"""``appProtocol`` of a service port whose pods speak HTTP/2 without TLS."""


class IngressPath(NamedTuple):
    """One path of a rule. ``match`` has the ``type`` and the ``value`` of a path in the proxy's routing table."""

    ingress: Ingress
    hostname: str
    match: dict[str, str]
    backend: IngressBackend


def served_ingresses(ingresses: Iterable[Ingress], classes: Mapping[str, IngressClass]) -> list[Ingress]:
    """The Ingresses of knarr's classes, the oldest first."""
    served = (ingress for ingress in ingresses if is_served(ingress, classes))
    return sorted(served, key=lambda ingress: (ingress.metadata.creationTimestamp.seconds, meta.key(ingress)))


def ordered_paths(served: Iterable[Ingress]) -> list[IngressPath]:
    """The paths of ``served_ingresses``. Of those with the same hostname, the first one that matches gets a request."""
    paths = [
        IngressPath(ingress, rule.host.lower(), path_match(ingress, path), path.backend)
        for ingress in served
        for rule in ingress.spec.rules
        for path in rule.ingressRuleValue.http.paths
    ]
    return sorted(paths, key=lambda path: (len(path.match["value"]), path.match["type"] == "Exact"), reverse=True)


def default_ingress(served: Iterable[Ingress]) -> Ingress | None:
    """The one of ``served_ingresses`` whose default backend gets the requests that no path matches."""
    return next((ingress for ingress in served if ingress.spec.HasField("defaultBackend")), None)


def path_match(ingress: Ingress, path: HTTPIngressPath) -> dict[str, str]:
    """How a path is matched. See ``IngressPath``."""
    if is_expression(ingress, path.path):
        return {"type": "RegularExpressionPrefix", "value": path.path}
    return {"type": "Exact" if path.pathType == "Exact" else "PathPrefix", "value": path.path or "/"}


def find_port(service: Service, requested: int | str) -> ServicePort | None:
    """The TCP port of a Service with this number or name."""
    ports = (port for port in service.spec.ports if port.protocol in ("", "TCP"))
    return next((port for port in ports if requested in (port.port, port.name)), None)


def backend_protocol(ingress: Ingress) -> str:
    """The value of ``PROTOCOLS`` that an Ingress selects; "" if the port's ``appProtocol`` decides."""
    return PROTOCOLS.get(ingress.metadata.annotations.get(f"{NGINX}backend-protocol", "").upper(), "")
