"""Derive the plan for the HTTP server from the cluster's objects. Pure."""

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, Protocol

from control.api import meta
from control.api.ingress import NAME, NAMESPACE, is_served
from control.api.ingressaccess import NGINX, AccessError, access_of
from protos.k8s.core_v1_pb2 import Endpoints, Secret, Service, ServicePort
from protos.k8s.discovery_v1_pb2 import EndpointSlice
from protos.k8s.networking_v1_pb2 import Ingress, IngressBackend, IngressClass
from proxy.ingress.routes import is_host
from proxy.services import addresses_of, affinity_of, backends_of, is_port, policy_of, without_silent
from proxy.sockets import is_for_machine_only

SERVICE = f"{NAMESPACE}/{NAME}"
HTTPS = "https"
"""The name of the service port for TLS; all other ports are for plain HTTP."""

CERTIFICATE, KEY = "tls.crt", "tls.key"

ONLY_TLS = "knarr.dev/ssl-redirect"
"""Annotation of an ingress: ``true`` redirects requests that come without TLS to ``https://``."""
REWRITE = "knarr.dev/rewrite-target"
"""Annotation of an ingress: the path that the backends get in place of the rule's path."""

EXPRESSION = re.compile(r"[()\[\]*+?{}|^$\\]")
"""These characters make a path a regular expression, if the ingress may have some."""

PROTOCOLS = {"HTTPS": "https", "GRPC": "h2c", "GRPCS": "h2"}
"""The protocol of backends, by ``backend-protocol``; the default is HTTP/1.1. See ``upstream.Address``."""
H2C = "kubernetes.io/h2c"
"""``appProtocol`` of a service port whose pods speak HTTP/2 without TLS."""

Plan = dict[str, Any]


class Directory(Protocol):
    """Looks up services by key, and knows this machine."""

    @property
    def silent(self) -> Collection[str]:
        """The nodes and addresses that do not answer."""

    @property
    def host_addresses(self) -> Sequence[str]:
        """The addresses of this machine at which ingresses answer, too."""

    def resolve(self, name: str) -> list[str]:
        """The addresses of one of the cluster's names. Another name is returned as it is."""

    def service(self, key: str) -> Service | None:
        """A service."""

    def slices(self, key: str) -> list[EndpointSlice]:
        """The endpoints of a service."""

    def endpoints(self, key: str) -> Endpoints | None:
        """The endpoints of a service that has no slices."""


def is_gateway(service: Service) -> bool:
    """Whether clients reach ingresses by this service. The HTTP server itself listens on its addresses."""
    return meta.key(service) == SERVICE and not service.spec.selector


def plan(
    ingresses: Iterable[Ingress],
    classes: Mapping[str, IngressClass],
    secrets: Mapping[str, Secret],
    directory: Directory,
) -> Plan:
    """Return the plan for ``server.py``, which describes the format. It is empty if no ingress is of our class."""
    ours = sorted((each for each in ingresses if is_served(each, classes)), key=_age)
    gateway = directory.service(SERVICE)
    if not ours or gateway is None or not is_gateway(gateway):
        return {}
    targets = _Targets(directory, {meta.key(ingress): _access(ingress, secrets) for ingress in ours})
    routes = [route for ingress in ours for route in _routes(ingress, targets)]
    defaults = [targets.name(i, i.spec.defaultBackend) for i in ours if i.spec.HasField("defaultBackend")]
    return {
        "listeners": [
            [address, number, port.name == HTTPS]
            for port in gateway.spec.ports
            for address, number in (
                *addresses_of(gateway, port),
                *((own, port.port) for own in directory.host_addresses),
            )
        ],
        "routes": routes,
        "default": next(iter(defaults), ""),
        "targets": targets.by_name,
        "certificates": [pair for ingress in ours for pair in _certificates(ingress, secrets)],
    }


def _access(ingress: Ingress, secrets: Mapping[str, Secret]) -> Plan:
    """The restrictions of an Ingress. A blocked one keeps its routes, so that no other route gets its requests."""
    try:
        return access_of(ingress, secrets.get)
    except AccessError:  # the ingress controller reports it in an event
        return {"blocked": True}


def _age(ingress: Ingress) -> tuple[int, str]:
    """The sort key: if two ingresses want the same path, the older one gets it."""
    return ingress.metadata.creationTimestamp.seconds, meta.key(ingress)


def _routes(ingress: Ingress, targets: "_Targets") -> Iterable[list[Any]]:
    notes = ingress.metadata.annotations
    rewrite, whole_rewrite = notes.get(REWRITE, ""), notes.get(f"{NGINX}rewrite-target", "")
    has_expressions = bool(whole_rewrite) or notes.get(f"{NGINX}use-regex") == "true"
    for rule in ingress.spec.rules:
        only_tls = _needs_tls(ingress, rule.host.lower())
        for path in rule.ingressRuleValue.http.paths:
            route = [rule.host.lower(), path.path or "/", path.pathType == "Exact", targets.name(ingress, path.backend)]
            is_expression = has_expressions and EXPRESSION.search(path.path) is not None
            if rewrite:
                yield [*route, only_tls, f"/{rewrite.lstrip('/')}", "", is_expression][: 8 if is_expression else 6]
            elif whole_rewrite or is_expression:
                yield [*route, only_tls, "", whole_rewrite, is_expression]
            else:
                yield [*route, only_tls, ""] if only_tls else route


def _needs_tls(ingress: Ingress, host: str) -> bool:
    """Whether requests for ``host`` that come without TLS are redirected."""
    notes = ingress.metadata.annotations
    if "true" in (notes.get(ONLY_TLS), notes.get(f"{NGINX}force-ssl-redirect")):
        return True
    names = [name.lower() for entry in ingress.spec.tls for name in entry.hosts or [""]]
    return notes.get(f"{NGINX}ssl-redirect") == "true" and any(is_host(name, host) or name == host for name in names)


def _certificates(ingress: Ingress, secrets: Mapping[str, Secret]) -> Iterable[list[Any]]:
    for entry in ingress.spec.tls:
        secret = secrets.get(f"{ingress.metadata.namespace}/{entry.secretName}")
        if secret is not None:
            yield [[*entry.hosts], (secret.data[CERTIFICATE] + b"\n" + secret.data[KEY]).decode(errors="replace")]


class _Targets:
    """Collects the service ports to which routes lead, each with a name and its backends."""

    def __init__(self, directory: Directory, access: Mapping[str, Plan]) -> None:
        self._directory, self._access = directory, access
        self.by_name: dict[str, Plan] = {}

    def name(self, ingress: Ingress, backend: IngressBackend) -> str:
        """Return the name of a backend, which is its key in ``by_name``."""
        wanted = backend.service.port
        key = f"{ingress.metadata.namespace}/{backend.service.name}"
        name = f"{key}:{wanted.name or wanted.number}"
        protocol = PROTOCOLS.get(ingress.metadata.annotations.get(f"{NGINX}backend-protocol", "").upper(), "")
        if protocol:
            name += f" ({protocol})"
        if access := self._access[meta.key(ingress)]:
            name += f" (ingress {ingress.metadata.name})"
        if name not in self.by_name:
            self.by_name[name] = self._describe(key, wanted, protocol) | ({"access": access} if access else {})
        return name

    def _describe(self, key: str, wanted: Any, protocol: str) -> Plan:
        service = self._directory.service(key)
        port = _port(service, wanted) if service else None
        if service is not None and service.spec.type == "ExternalName":
            number = port.port if port is not None else wanted.number
            hosts = self._directory.resolve(service.spec.externalName) if is_port(number) else []
            backends = [[host, number] for host in hosts if not is_for_machine_only(host)]
            return {"backends": backends, "policy": "", "affinity_s": 0, "protocol": protocol}
        if service is None or port is None:
            return {"backends": [], "policy": "", "affinity_s": 0}
        slices, endpoints = self._directory.slices(key), self._directory.endpoints(key)
        pods = without_silent(backends_of(service, port, slices, endpoints), self._directory.silent)
        return {
            "backends": [[each.address, each.port] for each in pods],
            "policy": policy_of(service).value,
            "affinity_s": affinity_of(service),
            "protocol": protocol or ("h2c" if port.appProtocol == H2C else ""),
        }


def _port(service: Service, wanted: Any) -> ServicePort | None:
    ports = (
        port for port in service.spec.ports if (port.name if wanted.name else port.port) in (wanted.name, wanted.number)
    )
    return next(ports, None)
