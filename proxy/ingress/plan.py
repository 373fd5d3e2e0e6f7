"""The plan of the HTTP server: one routing table for all Ingresses and Gateways. Pure.

``ingresses.py`` and ``gateways.py`` add to a ``Planner``. Its result is JSON::

    {"listeners": [{"address", "port", "router", "sources": [CIDR], "private"}],
     "routers": {name: {"port", "tls", "hosts": {pattern: [route]}, "certificates": [[pattern, PEM]]}},
     "targets": {name: {"backends": [[address, port]], "policy", "affinity_s", "protocol"}},
     "local_ca": directory}

    route = {"hostname": pattern, "match", "backends": [{"target", "weight", "filters"}], "access", "timeout_s",
             "private": {"closed_to": [[first, last]]}}

A router serves one port of a Service, at all of its addresses. ``knarr.control.api.networking.hostnames`` defines the
patterns. ``match`` has the form of the Gateway API's ``HTTPRouteMatch``, with the further path type
``RegularExpressionPrefix``. ``filters.py`` describes the filters, and ``access.py`` the access rules. Only ``backends``
is required in a route. A private route is served only on loopback and on private listeners; see ``dev_names.py``.
"""

from collections.abc import Collection, Iterable, Sequence
from typing import Any, Protocol

from knarr.control.api import meta
from knarr.control.api.gateway.names import is_gateway_service
from knarr.control.api.networking.ingress import NAME, NAMESPACE
from knarr.control.api.networking.precedence import H2C, find_port
from knarr.linux.host_access import shift_port
from knarr.network.ranges import Ranges
from knarr.protos.k8s.core_v1_pb2 import Endpoints, Secret, Service, ServicePort
from knarr.protos.k8s.discovery_v1_pb2 import EndpointSlice
from knarr.proxy.planning.services import affinity_of, backends_of, is_port, plan_listeners, policy_of, without_silent
from knarr.proxy.userspace.sockets import is_host_local

INGRESS_SERVICE = f"{NAMESPACE}/{NAME}"
LOCALHOST = "127.0.0.1"
AUTOMATIC = ""
"""In place of a PEM: the local CA issues a certificate for the name that a client asks for."""

Plan = dict[str, Any]


class Directory(Protocol):
    """Looks up services by key, and provides information about this host."""

    @property
    def silent(self) -> Collection[str]:
        """The nodes and addresses that do not respond."""

    @property
    def host_addresses(self) -> Sequence[str]:
        """The addresses of this host at which Ingresses are also served."""

    def resolve(self, name: str) -> list[str]:
        """The addresses of one of the cluster's names. Another name is returned as it is."""

    def service(self, key: str) -> Service | None:
        """A service."""

    def slices(self, key: str) -> list[EndpointSlice]:
        """The endpoints of a service."""

    def endpoints(self, key: str) -> Endpoints | None:
        """The endpoints of a service that has no slices."""

    def denied_clients(self, address: str, port: int) -> Ranges:
        """The clients that network policies keep from a TCP port of a pod."""


def is_http_service(service: Service) -> bool:
    """Whether the HTTP server listens on the addresses of this Service, instead of the layer-4 proxy."""
    return (meta.key(service) == INGRESS_SERVICE or is_gateway_service(service)) and not service.spec.selector


def pem_of(secret: Secret) -> str:
    """The certificate and the key of a TLS Secret."""
    return (secret.data.get("tls.crt", b"") + b"\n" + secret.data.get("tls.key", b"")).decode(errors="replace")


def dns_names(pem: str) -> list[str]:
    """The hostname patterns of a certificate."""
    from cryptography import x509

    try:
        extensions = x509.load_pem_x509_certificate(pem.encode()).extensions
        names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (ValueError, x509.ExtensionNotFound, x509.DuplicateExtension, x509.InvalidVersion):
        return []
    return [name.lower() for name in names.get_values_for_type(x509.DNSName)]


class Planner:
    """Collects the routers and the targets of a plan."""

    def __init__(self, directory: Directory, lowest_port: int = 0, local_ca: str = "") -> None:
        """The host shifts the ports below ``lowest_port``. Its URLs with the shifted ports also work in pods.

        ``local_ca`` is the directory of the local CA, if there is one.
        """
        self.directory = directory
        self.lowest_port = lowest_port
        self.local_ca = local_ca
        self._listeners: list[Plan] = []
        self.routers: dict[str, Plan] = {}
        self.targets: dict[str, Plan] = {}
        self.hostnames: dict[str, str] = {}
        """For the cluster DNS: the cluster IP at which each hostname pattern of a route is served."""

    def result(self) -> Plan:
        """The plan. It is empty if there is nothing to serve."""
        if not self.routers:
            return {}
        plan: Plan = {"listeners": self._listeners, "routers": self.routers, "targets": self.targets}
        return plan | ({"local_ca": self.local_ca} if self.local_ca else {})

    def add_listener(self, router: str, address: str, port: int, is_private: bool = False) -> None:
        """Serve a router at one more address, unless something is served there already."""
        if all((entry["address"], entry["port"]) != (address, port) for entry in self._listeners):
            self._listeners.append({"address": address, "port": port, "router": router, "private": is_private})

    def add_router(self, service: Service, port: ServicePort, router: Plan, more_addresses: Iterable[str] = ()) -> None:
        """Serve ``router`` at all addresses of a service port, and at ``more_addresses``."""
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
            self.hostnames = dict.fromkeys(hostnames, service.spec.clusterIP) | self.hostnames
            shifted = shift_port(port.port, self.lowest_port)
            if all(other.port != shifted for other in service.spec.ports):
                addresses.append((service.spec.clusterIP, shifted, ()))
        self._listeners += [
            {"address": address, "port": number, "router": name, "sources": list(sources)}
            for address, number, sources in addresses
        ]

    def add_target(self, key: str, port: int | str, protocol: str = "") -> str:
        """Add the endpoints of a service port, given by number or name. Returns the name of the target.

        ``protocol`` is that of ``upstream.Address``; by default the port's ``appProtocol`` decides.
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
