"""Builds the DNS records for Service and pod names from the cluster's objects.

It follows Kubernetes DNS-Based Service Discovery, specification 1.1.0. Pod names and reverse lookups work as in
CoreDNS. This module is pure (it does no I/O).
"""

import ipaddress
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple, Protocol

from dnslib import AAAA, CNAME, NS, PTR, QTYPE, RR, SOA, SRV, TXT, A

from knarr.dns.server import ALIASES_MAX, NO_DATA, NO_NAME, LookupResult
from knarr.linux.host_access import HOST_NAMES
from knarr.network.host_names import is_ip
from knarr.protos.k8s.core_v1_pb2 import Service
from knarr.protos.k8s.discovery_v1_pb2 import EndpointSlice
from knarr.proxy.planning.services import service_of

TTL_S = 5
"""How long clients may cache a DNS response, in seconds. It is short because endpoints change."""
SPECIFICATION = "1.1.0"
REVERSE = (".in-addr.arpa", ".ip6.arpa")


class Directory(Protocol):
    """Looks up the cluster's services, by the key ``namespace/name``, and their endpoints."""

    def service(self, key: str) -> Service | None:
        """Return the Service ``namespace/name``, or None if it does not exist."""

    def slices(self, key: str) -> Sequence[EndpointSlice]:
        """Return the EndpointSlices of the Service ``namespace/name``."""

    def has_namespace(self, namespace: str) -> bool:
        """Whether the namespace has any services."""

    def services_at(self, address: str) -> Sequence[Service]:
        """The services with this cluster IP."""

    def slices_at(self, address: str) -> Sequence[EndpointSlice]:
        """The slices that have an endpoint with this address."""

    def host_address(self, name: str) -> str:
        """Return the IPv4 address at which local pods reach the host under ``name``, or "" if there is none."""

    def node_address(self, name: str) -> str:
        """Return a node's IP address if the node has its own network, as in kind. Otherwise return ""."""

    def route_address(self, name: str) -> str:
        """Return the cluster IP of the Ingress or Gateway that serves this hostname, or "" if there is none."""


class _Target(NamedTuple):
    """An address and port that a name leads to. ``host`` is the address's own name, for SRV records."""

    host: str
    address: str
    port: int | None = None
    port_name: str = ""
    protocol: str = ""


def resolve_route(name: str, kind: int, directory: Directory) -> LookupResult | None:
    """Resolve the hostname of an Ingress or a Gateway route to the cluster IP that serves it.

    Return None for other names, and for record types other than A and AAAA. This is separate from :func:`resolve`,
    because a route to an ExternalName Service with the same hostname would otherwise loop back to itself.
    """
    address = directory.route_address(name) if kind in (QTYPE.A, QTYPE.AAAA) and name != "localhost" else ""
    return LookupResult(_addresses(name, kind, [address])) if address not in ("", "None") else None


def resolve(name: str, kind: int, zone: str, directory: Directory) -> LookupResult | None:
    """Look up a DNS name in the cluster, or return None if the name does not belong to the cluster.

    ``name`` must be in lower case, without a trailing dot. ``kind`` is the record type, such as ``QTYPE.A``.
    """
    if name.endswith(REVERSE):
        return _reverse(name, kind, zone, directory)
    if name in HOST_NAMES and (address := directory.host_address(name)):
        return LookupResult(_addresses(name, kind, [address]))
    if address := directory.node_address(name):
        return LookupResult(_addresses(name, kind, [address]))
    if name != zone and not name.endswith(f".{zone}"):
        return None
    match name.removesuffix(zone).rstrip(".").split("."):
        case [""]:
            return LookupResult(tuple(rr for rr in (authority(zone), _name_server(zone)) if rr.rtype == kind))
        case ["dns-version"] if kind == QTYPE.TXT:
            return LookupResult((_record(name, QTYPE.TXT, TXT(SPECIFICATION)),))
        case ["svc" | "pod"]:
            return NO_DATA
        case [namespace, "svc" | "pod"]:
            return NO_DATA if directory.has_namespace(namespace) else NO_NAME
        case [address, _, "pod"]:
            return _pod(name, address, kind)
        case [*front, service, namespace, "svc"]:
            match = directory.service(f"{namespace}/{service}")
            return NO_NAME if match is None else _service(name, front, kind, match, zone, directory)
    return NO_NAME


def addresses_of_name(name: str, zone: str, directory: Directory) -> list[str]:
    """Resolve a DNS name to IPv4 addresses, following ExternalName Services.

    If the lookup leads to a name outside the cluster, return a list with just that name.
    """
    for _ in range(ALIASES_MAX):
        name = name.lower().rstrip(".")
        answer = resolve(f"{name}.{zone}" if name.endswith(".svc") else name, QTYPE.A, zone, directory)
        if answer is None:
            return [name]
        if not answer.alias:
            return sorted(str(record.rdata) for record in answer.records)
        name = answer.alias
    return []


def authority(zone: str) -> RR:
    """Return the zone's SOA record, which sets how long clients may cache a negative response."""
    times = (1, 7200, 1800, 86400, TTL_S)  # serial, refresh, retry, expire, negative answers
    return _record(zone, QTYPE.SOA, SOA(f"ns.dns.{zone}", f"hostmaster.{zone}", times))


def _name_server(zone: str) -> RR:
    return _record(zone, QTYPE.NS, NS(f"ns.dns.{zone}"))


def _record(name: str, kind: int, data: object) -> RR:
    return RR(name, kind, ttl=TTL_S, rdata=data)


def _addresses(name: str, kind: int, addresses: Iterable[str]) -> tuple[RR, ...]:
    """Return A or AAAA records, depending on ``kind``."""
    version, data = {QTYPE.A: (4, A), QTYPE.AAAA: (6, AAAA)}.get(kind, (0, A))
    return tuple(_record(name, kind, data(a)) for a in addresses if ipaddress.ip_address(a).version == version)


def _pod(name: str, dashed: str, kind: int) -> LookupResult:
    """Resolve a name such as ``10-244-0-5.default.pod`` to the IP address that it contains.

    The pod does not have to exist, as with CoreDNS's ``pods insecure`` option.
    """
    is_ipv4 = dashed.count("-") == 3 and "--" not in dashed
    try:
        address = ipaddress.ip_address(dashed.replace("-", "." if is_ipv4 else ":"))
    except ValueError:
        return NO_NAME
    return _records_for(name, kind, [_Target(name, str(address), 0)])


# -- services ----------------------------------------------------------------------------------------------------


def _service(name: str, front: list[str], kind: int, service: Service, zone: str, directory: Directory) -> LookupResult:
    """Resolve a Service's DNS name or one of its subdomains.

    ``front`` holds any labels before the Service's name, such as ``["web-0"]`` or ``["_http", "_tcp"]``.
    """
    spec = service.spec
    if spec.type == "ExternalName":
        alias = spec.externalName.rstrip(".")
        return LookupResult((_record(name, QTYPE.CNAME, CNAME(alias)),), alias=alias) if not front else NO_NAME
    base = _fqdn(service, zone)
    slices = directory.slices(f"{service.metadata.namespace}/{service.metadata.name}")
    targets = _endpoint_targets(base, slices) if _is_headless(service) else _cluster_ip_targets(base, service)
    match front:
        case []:
            return _records_for(name, kind, list(targets))
        case [_hostname]:
            return _records_for(name, kind, [t for t in _endpoint_targets(base, slices) if t.host == name])
        case [port, protocol]:
            requested = (port.removeprefix("_"), protocol.removeprefix("_").upper())
            return _records_for(name, kind, [t for t in targets if (t.port_name, t.protocol) == requested])
    return NO_NAME


def _cluster_ip_targets(base: str, service: Service) -> Iterator[_Target]:
    for address in service.spec.clusterIPs or [service.spec.clusterIP]:
        for port in service.spec.ports:
            yield _Target(base, address, port.port, port.name, port.protocol or "TCP")


def _endpoint_targets(base: str, slices: Iterable[EndpointSlice]) -> Iterator[_Target]:
    for endpoint_slice in slices:
        for address, hostname in _hosts(endpoint_slice):
            host = f"{hostname}.{base}"
            if not endpoint_slice.ports:
                yield _Target(host, address)
            for port in endpoint_slice.ports:
                yield _Target(host, address, port.port or None, port.name, port.protocol or "TCP")


def _records_for(name: str, kind: int, targets: Sequence[_Target]) -> LookupResult:
    """Return the records of a name that leads to ``targets``. A name without targets does not exist."""
    if not targets:
        return NO_NAME
    if kind != QTYPE.SRV:
        return LookupResult(_addresses(name, kind, dict.fromkeys(target.address for target in targets)))
    weight = max(1, 100 // len(targets))
    with_port = [target for target in targets if target.port is not None]
    servers = dict.fromkeys((target.port, target.host) for target in with_port)
    records = tuple(_record(name, QTYPE.SRV, SRV(0, weight, port, host)) for port, host in servers)
    additional: list[RR] = []
    for host, address in dict.fromkeys((target.host, target.address) for target in with_port):
        additional += _addresses(host, QTYPE.AAAA if ":" in address else QTYPE.A, [address])
    return LookupResult(records, tuple(additional))


def _is_headless(service: Service) -> bool:
    return bool(service.spec.clusterIP == "None")


def _hosts(endpoint_slice: EndpointSlice) -> Iterator[tuple[str, str]]:
    """Yield (IP address, hostname) of the ready endpoints. The hostname defaults to one derived from the address."""
    for endpoint in endpoint_slice.endpoints:
        if endpoint.conditions.ready or not endpoint.conditions.HasField("ready"):
            for address in filter(is_ip, endpoint.addresses):
                yield address, endpoint.hostname or _to_dns_label(address)


def _to_dns_label(address: str) -> str:
    return address.replace(".", "-").replace(":", "-")


def _fqdn(service: Service | str, zone: str) -> str:
    if isinstance(service, Service):
        service = f"{service.metadata.namespace}/{service.metadata.name}"
    namespace, _, name = service.partition("/")
    return f"{name}.{namespace}.svc.{zone}"


# -- from address to name ----------------------------------------------------------------------------------------


def _reverse(name: str, kind: int, zone: str, directory: Directory) -> LookupResult | None:
    address = _address_of(name)
    if not address:
        return None
    services = [_fqdn(service, zone) for service in directory.services_at(address)]
    names = services or [
        f"{host}.{_fqdn(service_of(endpoint_slice), zone)}"
        for endpoint_slice in directory.slices_at(address)
        for known, host in _hosts(endpoint_slice)
        if known == address
    ]
    if not names:
        return None
    records = tuple(_record(name, QTYPE.PTR, PTR(target)) for target in dict.fromkeys(names))
    return LookupResult(records) if kind == QTYPE.PTR else NO_DATA


def _address_of(name: str) -> str:
    """Convert a reverse DNS name such as ``5.0.244.10.in-addr.arpa`` to its address, or to "" if it is invalid."""
    labels = name.split(".")[:-2][::-1]
    try:
        if name.endswith(REVERSE[0]):
            return str(ipaddress.IPv4Address(".".join(labels)))
        return str(ipaddress.IPv6Address(bytes.fromhex("".join(labels))))
    except ValueError:
        return ""
