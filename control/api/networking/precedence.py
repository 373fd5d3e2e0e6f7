"""Order the paths of Ingresses by precedence, and resolve their backends.

If several paths match a request, the most specific host wins. Ties go to the longest path, then to an exact path, and
then to the oldest Ingress. Both the proxies and ``ctl why`` use this module.

This module is pure (it does no I/O).
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from knarr.control.api import meta
from knarr.control.api.networking.ingress import is_served
from knarr.control.api.networking.ingress_annotations import NGINX, is_expression
from knarr.protos.k8s.core_v1_pb2 import Service, ServicePort
from knarr.protos.k8s.networking_v1_pb2 import HTTPIngressPath, Ingress, IngressBackend, IngressClass

REWRITE = "knarr.dev/rewrite-target"
"""The Ingress annotation whose value replaces the rule's path in requests to the backend."""
PROTOCOLS = {"HTTPS": "https", "GRPC": "h2c", "GRPCS": "h2"}
"""Maps values of the ``backend-protocol`` annotation to the proxy's protocol names. The default is HTTP/1.1."""
H2C = "kubernetes.io/h2c"
"""``appProtocol`` of a service port whose pods speak HTTP/2 without TLS."""


class IngressPath(NamedTuple):
    """One path of an Ingress rule. ``match`` is a dict such as ``{"type": "PathPrefix", "value": "/shop"}``."""

    ingress: Ingress
    hostname: str
    match: dict[str, str]
    backend: IngressBackend


def served_ingresses(ingresses: Iterable[Ingress], classes: Mapping[str, IngressClass]) -> list[Ingress]:
    """Return the Ingresses that knarr is responsible for, oldest first."""
    served = (ingress for ingress in ingresses if is_served(ingress, classes))
    return sorted(served, key=lambda ingress: (ingress.metadata.creationTimestamp.seconds, meta.key(ingress)))


def ordered_paths(served: Iterable[Ingress]) -> list[IngressPath]:
    """Return all paths of the Ingresses, in the order in which they are tried for a hostname."""
    paths = [
        IngressPath(ingress, rule.host.lower(), path_match(ingress, path), path.backend)
        for ingress in served
        for rule in ingress.spec.rules
        for path in rule.ingressRuleValue.http.paths
    ]
    return sorted(paths, key=lambda path: (len(path.match["value"]), path.match["type"] == "Exact"), reverse=True)


def default_ingress(served: Iterable[Ingress]) -> Ingress | None:
    """Return the first Ingress that has a default backend, or None."""
    return next((ingress for ingress in served if ingress.spec.HasField("defaultBackend")), None)


def path_match(ingress: Ingress, path: HTTPIngressPath) -> dict[str, str]:
    """Convert an Ingress path to a routing table match, such as ``{"type": "Exact", "value": "/shop"}``."""
    if is_expression(ingress, path.path):
        return {"type": "RegularExpressionPrefix", "value": path.path}
    return {"type": "Exact" if path.pathType == "Exact" else "PathPrefix", "value": path.path or "/"}


def find_port(service: Service, requested: int | str) -> ServicePort | None:
    """The TCP port of a Service with this number or name."""
    ports = (port for port in service.spec.ports if port.protocol in ("", "TCP"))
    return next((port for port in ports if requested in (port.port, port.name)), None)


def backend_protocol(ingress: Ingress) -> str:
    """Return the protocol that the ``backend-protocol`` annotation selects, or "" to use the port's ``appProtocol``."""
    return PROTOCOLS.get(ingress.metadata.annotations.get(f"{NGINX}backend-protocol", "").upper(), "")
