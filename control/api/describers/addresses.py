"""Describe EndpointSlices, IngressClasses, ServiceCIDRs and IPAddresses."""

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from knarr.control.api.describers.common import Lines, events, head, indent_lines, table, timestamp
from knarr.control.api.printers.common import NONE

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from knarr.protos.k8s import core_v1_pb2 as core
    from knarr.protos.k8s.discovery_v1_pb2 import Endpoint, EndpointSlice
    from knarr.protos.k8s.networking_v1_pb2 import IngressClass, IPAddress, ServiceCIDR

UNSET = "<unset>"


def describe_slice(endpoint_slice: EndpointSlice, recent_events: Sequence[core.Event] | None, now_s: float) -> Lines:
    """Describe an EndpointSlice, including its ports and endpoints."""
    ports = [(_text(port, "name") or UNSET, _text(port, "port"), port.protocol) for port in endpoint_slice.ports]
    lines = [*head(endpoint_slice), f"AddressType:\t{endpoint_slice.addressType}"]
    lines += ["Ports:", *table([("Name", "Port", "Protocol"), *ports])] if ports else [f"Ports: {UNSET}"]
    endpoints = [line for endpoint in endpoint_slice.endpoints for line in _endpoint(endpoint)]
    return [
        *lines,
        *(["Endpoints:", *endpoints] if endpoints else [f"Endpoints: {NONE}"]),
        *events(recent_events, now_s),
    ]


def _endpoint(endpoint: Endpoint) -> Iterable[str]:
    yield f"  - Addresses:\t{', '.join(endpoint.addresses) or NONE}"
    yield "    Conditions:"
    yield f"      Ready:\t{_text(endpoint.conditions, 'ready').lower()}"
    yield f"    Hostname:\t{_text(endpoint, 'hostname')}"
    if endpoint.HasField("targetRef"):
        yield f"    TargetRef:\t{endpoint.targetRef.kind}/{endpoint.targetRef.name}"
    yield f"    NodeName:\t{_text(endpoint, 'nodeName')}"
    yield f"    Zone:\t{_text(endpoint, 'zone')}"


def _text(obj: Message, name: str) -> str:
    return str(getattr(obj, name)) if obj.HasField(name) else UNSET


def describe_ingress_class(
    ingress_class: IngressClass, recent_events: Sequence[core.Event] | None, now_s: float
) -> Lines:
    """Describe an IngressClass, including its controller and parameters."""
    lines = [*head(ingress_class), f"Controller:\t{ingress_class.spec.controller}"]
    parameters = ingress_class.spec.parameters
    if ingress_class.spec.HasField("parameters"):
        group = [f"APIGroup:\t{parameters.aPIGroup}"] if parameters.HasField("aPIGroup") else []
        lines += ["Parameters:", *indent_lines(1, [*group, f"Kind:\t{parameters.kind}", f"Name:\t{parameters.name}"])]
    return [*lines, *events(recent_events, now_s)]


def describe_service_cidr(service_cidr: ServiceCIDR, recent_events: Sequence[core.Event] | None, now_s: float) -> Lines:
    """Describe a ServiceCIDR, including its ranges and conditions."""
    lines = [*head(service_cidr), f"CIDRs:\t{', '.join(service_cidr.spec.cidrs)}"]
    columns = ("Type", "Status", "LastTransitionTime")
    rows = [
        (e.type, e.status, timestamp(e.lastTransitionTime), e.reason, e.message) for e in service_cidr.status.conditions
    ]
    if rows:
        lines += ["Status:", "Conditions:", *table([(*columns, "Reason", "Message"), *rows])]
    return [*lines, *events(recent_events, now_s)]


def describe_ip_address(address: IPAddress, recent_events: Sequence[core.Event] | None, now_s: float) -> Lines:
    """Describe an IPAddress and its parent object."""
    parent = address.spec.parentRef
    fields = (("Group", parent.group), ("Resource", parent.resource), ("Namespace", parent.namespace))
    lines = [f"  {name}:\t{value}" for name, value in (*fields, ("Name", parent.name))]
    return [*head(address), "Parent Reference:", *lines, *events(recent_events, now_s)]
