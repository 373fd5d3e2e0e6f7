"""Describe Services, with the endpoints of each port, and Endpoints objects."""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from knarr.control.api.describers.common import Lines, events, head, indent_lines, table
from knarr.control.api.printers.common import NONE, UNSET, address, first_of, int_or_string, join_or_none, labels

if TYPE_CHECKING:
    from knarr.protos.k8s import core_v1_pb2 as core
    from knarr.protos.k8s.discovery_v1_pb2 import EndpointSlice


def describe_service(
    service: core.Service, slices: Sequence[EndpointSlice], recent_events: Sequence[core.Event] | None, now_s: float
) -> Lines:
    """Describe a Service, using ``slices`` to list the endpoints of each port."""
    spec = service.spec
    lines = [
        *head(service),
        f"Selector:\t{labels(spec.selector)}",
        f"Type:\t{spec.type}",
        f"IP Family Policy:\t{spec.ipFamilyPolicy or UNSET}",
        f"IP Families:\t{join_or_none(spec.ipFamilies)}",
        f"IP:\t{spec.clusterIP}",
        f"IPs:\t{join_or_none(spec.clusterIPs)}",
    ]
    if spec.externalIPs:
        lines.append(f"External IPs:\t{join_or_none(spec.externalIPs)}")
    if spec.externalName:
        lines.append(f"External Name:\t{spec.externalName}")
    ingress = [_ingress(entry) for entry in service.status.loadBalancer.ingress]
    if ingress:
        lines.append(f"LoadBalancer Ingress:\t{', '.join(ingress)}")
    for port in spec.ports:
        lines += _port(port, slices)
    lines.append(f"Session Affinity:\t{spec.sessionAffinity or 'None'}")
    if spec.externalTrafficPolicy:
        lines.append(f"External Traffic Policy:\t{spec.externalTrafficPolicy}")
    if spec.healthCheckNodePort:
        lines.append(f"HealthCheck NodePort:\t{spec.healthCheckNodePort}")
    if spec.internalTrafficPolicy:
        lines.append(f"Internal Traffic Policy:\t{spec.internalTrafficPolicy}")
    return [*lines, *events(recent_events, now_s)]


def _ingress(entry: core.LoadBalancerIngress) -> str:
    """A load balancer's address, and its IP mode."""
    mode = f" ({entry.ipMode})" if entry.HasField("ipMode") else ""
    return f"{entry.ip}{mode}" if entry.ip else str(entry.hostname)


def _port(port: core.ServicePort, slices: Sequence[EndpointSlice]) -> Lines:
    name = port.name or UNSET
    protocol = port.protocol or "TCP"
    lines = [f"Port:\t{name}\t{port.port}/{protocol}", f"TargetPort:\t{int_or_string(port.targetPort)}/{protocol}"]
    if port.nodePort:
        lines.append(f"NodePort:\t{name}\t{port.nodePort}/{protocol}")
    endpoints = list(ready_addresses(port.name, slices))
    placeholder = "" if slices else NONE
    return [*lines, f"Endpoints:\t{first_of(endpoints) if endpoints else placeholder}"]


def ready_addresses(port_name: str, slices: Sequence[EndpointSlice]) -> Iterator[str]:
    """Yield ``ip:port`` for each ready endpoint of the named Service port."""
    for slice_ in slices:
        for port in slice_.ports:
            if port.name == port_name:
                for endpoint in slice_.endpoints:
                    if endpoint.conditions.ready or not endpoint.conditions.HasField("ready"):
                        yield from (address(ip, port.port) for ip in endpoint.addresses)


def describe_endpoints(endpoints: core.Endpoints, recent_events: Sequence[core.Event] | None, now_s: float) -> Lines:
    """Describe an Endpoints object: its ready and not-ready addresses."""
    lines = [*head(endpoints), "Subsets:"]
    for subset in endpoints.subsets:
        ready, not_ready = (
            [entry.ip for entry in addresses] for addresses in (subset.addresses, subset.notReadyAddresses)
        )
        lines += [f"  Addresses:\t{join_or_none(ready)}", f"  NotReadyAddresses:\t{join_or_none(not_ready)}"]
        if subset.ports:
            ports = [(port.name or UNSET, str(port.port), port.protocol) for port in subset.ports]
            lines += ["  Ports:", *indent_lines(1, table([("Name", "Port", "Protocol"), *ports]))]
        lines.append("")
    return [*lines, *events(recent_events, now_s)]
