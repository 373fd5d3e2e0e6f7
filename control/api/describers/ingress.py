"""Describe an ingress, with the endpoints behind its paths."""

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from knarr.control.api.describers.common import Lines, events, mapping, visible_annotations
from knarr.control.api.describers.service import ready_addresses
from knarr.control.api.printers.common import NONE, first_of

if TYPE_CHECKING:
    from knarr.protos.k8s import core_v1_pb2 as core
    from knarr.protos.k8s.networking_v1_pb2 import Ingress, IngressBackend, IngressRule, IngressTLS

BackendServices = Mapping[str, tuple[Any, Sequence[Any]] | None]
"""Maps a Service name to the Service and its EndpointSlices, or to None if the Service does not exist."""


def backends_of(ingress: Ingress) -> Iterator[IngressBackend]:
    """All backends in an ingress."""
    if ingress.spec.HasField("defaultBackend"):
        yield ingress.spec.defaultBackend
    yield from (path.backend for rule in ingress.spec.rules for path in rule.ingressRuleValue.http.paths)


def describe_ingress(
    ingress: Ingress, services: BackendServices, recent_events: Sequence[core.Event] | None, now_s: float
) -> Lines:
    """The complete description of an ingress."""
    meta = ingress.metadata
    spec = ingress.spec
    default = _backend(spec.defaultBackend, services) if spec.HasField("defaultBackend") else "<default>"
    rules = [line for rule in spec.rules for line in _rule(rule, services)]
    return [
        f"Name:\t{meta.name}",
        *mapping("Labels", meta.labels),
        f"Namespace:\t{meta.namespace}",
        f"Address:\t{','.join(entry.ip or entry.hostname for entry in ingress.status.loadBalancer.ingress)}",
        f"Ingress Class:\t{spec.ingressClassName or NONE}",
        f"Default backend:\t{default}",
        *_tls(spec.tls),
        "Rules:",
        "  Host\tPath\tBackends",
        "  ----\t----\t--------",
        *(rules or [f"  *\t*\t{default}"]),
        *mapping("Annotations", visible_annotations(meta)),
        *events(recent_events, now_s),
    ]


def _tls(entries: Sequence[IngressTLS]) -> Lines:
    if not entries:
        return []
    prefixes = (f"{entry.secretName} terminates" if entry.secretName else "SNI routes" for entry in entries)
    return ["TLS:", *(f"  {prefix} {','.join(entry.hosts)}" for prefix, entry in zip(prefixes, entries, strict=True))]


def _rule(rule: IngressRule, services: BackendServices) -> Iterator[str]:
    paths = rule.ingressRuleValue.http.paths
    if paths:
        yield f"  {rule.host or '*'}\t"
    for path in paths:
        yield f"    \t{path.path} \t{_backend(path.backend, services)}"


def _backend(backend: IngressBackend, services: BackendServices) -> str:
    if backend.HasField("resource"):
        resource = backend.resource
        return f"APIGroup: {resource.apiGroup}, Kind: {resource.kind}, Name: {resource.name}"
    name = backend.service.name
    backend_port = backend.service.port
    endpoints = services[name]
    if endpoints is None:
        return f'{name}:{backend_port.name or backend_port.number} (<error: services "{name}" not found>)'
    service, slices = endpoints
    ports = (port for port in service.spec.ports if backend_port.name == port.name or backend_port.number == port.port)
    addresses = [address for port in ports for address in ready_addresses(port.name, slices)]
    return f"{name}:{backend_port.name or backend_port.number} ({first_of(addresses) if addresses else NONE})"
