"""Table cells of discovery and networking: endpoint slices, ingresses, IP addresses."""

from typing import TYPE_CHECKING

from knarr.control.api.printers.common import NONE, UNSET, first_of

if TYPE_CHECKING:
    from knarr.protos.k8s.discovery_v1_pb2 import EndpointSlice
    from knarr.protos.k8s.networking_v1_pb2 import Ingress, IngressClass, IPAddress


def endpoint_slice_cells(slice_: EndpointSlice, now_s: float) -> dict[str, str]:
    """Compute the PORTS and ENDPOINTS columns for an EndpointSlice."""
    ports = [str(port.port) if port.HasField("port") else port.name or "*" for port in slice_.ports]
    addresses = [address for endpoint in slice_.endpoints for address in endpoint.addresses]
    return {"PORTS": first_of(ports) if ports else UNSET, "ENDPOINTS": first_of(addresses) if addresses else UNSET}


def ingress_cells(ingress: Ingress, now_s: float) -> dict[str, str]:
    """Compute the CLASS, HOSTS, ADDRESS and PORTS columns for an Ingress."""
    return {
        "CLASS": ingress.spec.ingressClassName if ingress.spec.HasField("ingressClassName") else NONE,
        "HOSTS": first_of([rule.host or "*" for rule in ingress.spec.rules] or ["*"]),
        "ADDRESS": ",".join(entry.ip or entry.hostname for entry in ingress.status.loadBalancer.ingress),
        "PORTS": "80, 443" if ingress.spec.tls else "80",
    }


def ingress_class_cells(class_: IngressClass, now_s: float) -> dict[str, str]:
    """Compute the PARAMETERS column for an IngressClass."""
    reference = class_.spec.parameters
    group = f".{reference.aPIGroup}" if reference.aPIGroup else ""
    return {"PARAMETERS": f"{reference.kind}{group}/{reference.name}" if class_.spec.HasField("parameters") else NONE}


def address_cells(address: IPAddress, now_s: float) -> dict[str, str]:
    """Compute the PARENTREF column for an IPAddress."""
    parent = address.spec.parentRef
    resource = f"{parent.resource}.{parent.group}" if parent.group else parent.resource
    return {"PARENTREF": "/".join(filter(None, (resource, parent.namespace, parent.name))) or NONE}
