"""Builds the HTTP server's configuration (the "plan"), a single routing table for all Ingresses and Gateways.

``ingresses.py`` and ``gateways.py`` add their routes to a ``Planner``, which produces this JSON::

    {"listeners": [{"address", "port", "router", "sources": [CIDR], "private"}],
     "routers": {name: {"port", "tls", "hosts": {pattern: [route]}, "certificates": [[pattern, PEM]], "self_signed"}},
     "targets": {name: {"backends": [[address, port]], "policy", "affinity_s", "protocol"}},
     "local_ca": directory, "engine_socket": path}

    route = {"hostname": pattern, "match", "backends": [{"target", "weight", "filters"}], "access",
             "timeout_s", "private": {"closed_to": [[first, last]]}}

A router holds the routes for one Service port, and a target is a group of backends. In a route, only ``backends`` is
required. ``match`` is like the Gateway API's ``HTTPRouteMatch``, with the extra path type ``RegularExpressionPrefix``.

The special route ``{"hostname": pattern, "stop": true}`` ends the search, so that requests for that hostname cannot
reach the routes of a less specific one. A router with ``self_signed`` makes its own certificate if it has no other.

See ``knarr.control.api.networking.hostnames`` for hostname patterns, ``filters.py`` for filters, ``access.py`` for
access rules, and ``dev_names.py`` for private routes. This module is pure (it does no I/O).
"""

from collections.abc import Collection, Iterable, Sequence
from typing import Any, Protocol

lazy from cryptography import x509

from knarr.control.api import meta
from knarr.control.api.gateway.names import is_gateway_service
from knarr.control.api.networking.ingress import NAME, NAMESPACE
from knarr.control.api.networking.ingress_annotations import TRUE
from knarr.control.api.networking.precedence import H2C, find_port
from knarr.linux.host_access import shift_port
from knarr.network.local_domains import is_reserved_pattern
from knarr.network.ranges import Ranges
from knarr.protos.k8s.core_v1_pb2 import Endpoints, Secret, Service, ServicePort
from knarr.protos.k8s.discovery_v1_pb2 import EndpointSlice
from knarr.proxy.planning.services import affinity_of, backends_of, is_port, plan_listeners, policy_of, without_silent
from knarr.proxy.userspace.sockets import is_host_local

RESOLVE_IN_PODS = "knarr.dev/resolve-in-pods"
INGRESS_SERVICE = f"{NAMESPACE}/{NAME}"
LOCALHOST = "127.0.0.1"
AUTOMATIC = ""
"""A placeholder for a PEM certificate, which means that the local CA issues certificates on demand."""

Plan = dict[str, Any]


class Directory(Protocol):
    """The interface for looking up Services and information about this host."""

    @property
    def silent(self) -> Collection[str]:
        """The node names and IP addresses of the hosts that have stopped responding."""

    @property
    def host_addresses(self) -> Sequence[str]:
        """The addresses of this host at which Ingresses are also served."""

    def resolve(self, name: str) -> list[str]:
        """Resolve a cluster DNS name to its IP addresses. An external name is returned unresolved."""

    def service(self, key: str) -> Service | None:
        """Return the Service ``namespace/name``, or None if it does not exist."""

    def slices(self, key: str) -> list[EndpointSlice]:
        """Return the EndpointSlices of a Service."""

    def endpoints(self, key: str) -> Endpoints | None:
        """Return a Service's Endpoints object, which is used if it has no EndpointSlices."""

    def denied_clients(self, address: str, port: int) -> Ranges:
        """Return the client IP ranges that network policies block from this pod address and TCP port."""


def is_http_service(service: Service) -> bool:
    """Whether the HTTP server listens on the addresses of this Service, instead of the layer-4 proxy."""
    return (meta.key(service) == INGRESS_SERVICE or is_gateway_service(service)) and not service.spec.selector


def pem_of(secret: Secret) -> str:
    """The certificate and the key of a TLS Secret."""
    return (secret.data.get("tls.crt", b"") + b"\n" + secret.data.get("tls.key", b"")).decode(errors="replace")


def dns_names(pem: str) -> list[str]:
    """Return the DNS names in a certificate's subjectAltName, or an empty list if it cannot be parsed."""
    try:
        extensions = x509.load_pem_x509_certificate(pem.encode()).extensions
        names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except ValueError, x509.ExtensionNotFound, x509.DuplicateExtension, x509.InvalidVersion:
        return []
    return [name.lower() for name in names.get_values_for_type(x509.DNSName)]


def requests_dns(obj: meta.ApiObject) -> bool:
    """Return whether an Ingress, a Gateway or a route has enabled the annotation ``knarr.dev/resolve-in-pods``.

    With this annotation, the cluster's DNS resolves all of the object's hostnames, including public ones.
    """
    return obj.metadata.annotations.get(RESOLVE_IN_PODS) in TRUE


class Planner:
    """Builds the HTTP server's routing table from listeners, routes and backends."""

    def __init__(self, directory: Directory, lowest_port: int = 0, local_ca: str = "") -> None:
        """``local_ca`` is the directory of the local CA, if there is one.

        A rootless host publishes ports below ``lowest_port`` under higher numbers, such as 20080 for 80. The server
        listens on those too, so that the host's URLs also work in pods.
        """
        self.directory = directory
        self.lowest_port = lowest_port
        self.local_ca = local_ca
        self.engine_socket = ""
        """The socket of the Docker engine, if a backend may be one of its containers."""
        self._listeners: list[Plan] = []
        self.routers: dict[str, Plan] = {}
        self.targets: dict[str, Plan] = {}
        self.hostnames: dict[str, str] = {}
        """Maps each route's hostname pattern to the cluster IP that serves it. The cluster DNS uses this."""

    def result(self) -> Plan:
        """Return the finished routing table, which is empty if there is nothing to serve."""
        if not self.routers:
            return {}
        plan: Plan = {"listeners": self._listeners, "routers": self.routers, "targets": self.targets}
        paths = {"local_ca": self.local_ca, "engine_socket": self.engine_socket}
        return plan | {key: path for key, path in paths.items() if path}

    def add_listener(self, router: str, address: str, port: int, is_private: bool = False) -> None:
        """Add a listening address and port for ``router``, unless another listener already uses them."""
        if all((entry["address"], entry["port"]) != (address, port) for entry in self._listeners):
            self._listeners.append({"address": address, "port": port, "router": router, "private": is_private})

    def add_router(
        self, service: Service, port: ServicePort, router: Plan, requested: set[str], more_addresses: Iterable[str] = ()
    ) -> None:
        """Serve the HTTP routes in ``router`` at all addresses of a Service port, and at ``more_addresses``.

        The cluster's DNS then resolves some of the routes' hostnames to the Service: those that are listed in
        ``requested``, and those in a reserved domain such as ``.test``.
        """
        name = f"{meta.key(service)}:{port.port}"
        self.routers[name] = {"port": port.port, **router}
        addresses = [
            (listener.address, listener.port, listener.sources)
            for listener in plan_listeners(service, ())
            if listener.port_name == port.name
        ]
        addresses += [(address, port.port, ()) for address in more_addresses]
        hosts = router["hosts"].items()
        if hostnames := {route.get("hostname") or host for host, routes in hosts for route in routes} - {""}:
            resolved = (host for host in hostnames if host in requested or is_reserved_pattern(host))
            self.hostnames = dict.fromkeys(resolved, service.spec.clusterIP) | self.hostnames
            shifted = shift_port(port.port, self.lowest_port)
            if all(other.port != shifted for other in service.spec.ports):
                addresses.append((service.spec.clusterIP, shifted, ()))
        self._listeners += [
            {"address": address, "port": number, "router": name, "sources": list(sources)}
            for address, number, sources in addresses
        ]

    def add_target(self, key: str, port: int | str, protocol: str = "") -> str:
        """Register the endpoints of a Service port as a backend group, and return the name by which routes refer to it.

        ``protocol`` is the backends' protocol, such as "h2c" or "https". By default it follows the port's
        ``appProtocol``.
        """
        name = f"{key}:{port} ({protocol})" if protocol else f"{key}:{port}"
        if name not in self.targets:
            self.targets[name] = self._describe_target(key, port, protocol)
        return name

    def _describe_target(self, key: str, requested: int | str, protocol: str) -> Plan:
        service = self.directory.service(key)
        port = find_port(service, requested) if service is not None else None
        if service is not None and service.spec.type == "ExternalName":
            if port is not None:
                number = port.port
            elif isinstance(requested, int):
                number = requested
            else:
                number = 0
            hosts = self.directory.resolve(service.spec.externalName) if is_port(number) else []
            backends = [[host, number] for host in hosts if not is_host_local(host)]
            return {"backends": backends, "policy": "", "affinity_s": 0, "protocol": protocol}
        if service is None or port is None:
            return {"backends": [], "policy": "", "affinity_s": 0}
        slices = self.directory.slices(key)
        endpoints = self.directory.endpoints(key)
        pods = without_silent(backends_of(service, port, slices, endpoints), self.directory.silent)
        return {
            "backends": [[pod.address, pod.port] for pod in pods],
            "policy": policy_of(service).value,
            "affinity_s": affinity_of(service),
            "protocol": protocol or ("h2c" if port.appProtocol == H2C else ""),
        }
