"""Table cells of the core group, ``v1``."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

from knarr.control.api.formats import quantity
from knarr.control.api.formats.times import format_seconds
from knarr.control.api.meta import condition_is
from knarr.control.api.printers.common import NONE, UNKNOWN, access_modes, address, age, first_of, join_or_none

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject
    from knarr.protos.k8s import core_v1_pb2 as core
    from knarr.protos.k8s.apiextensions_v1_pb2 import CustomResourceDefinition

ROLE_LABEL = "node-role.kubernetes.io/"


def service_cells(service: core.Service, now_s: float) -> dict[str, str]:
    """Compute the EXTERNAL-IP and PORT(S) columns for a Service."""
    return {"EXTERNAL-IP": external_ip(service), "PORT(S)": join_or_none(map(_service_port, service.spec.ports))}


def external_ip(service: core.Service) -> str:
    """The EXTERNAL-IP cell."""
    spec = service.spec
    if spec.type == "ExternalName":
        return str(spec.externalName)
    if spec.type != "LoadBalancer":
        return join_or_none(spec.externalIPs)
    ingress = [entry.ip or entry.hostname for entry in service.status.loadBalancer.ingress]
    return ",".join([*ingress, *spec.externalIPs]) or "<pending>"


def _service_port(port: core.ServicePort) -> str:
    node = f":{port.nodePort}" if port.nodePort else ""
    return f"{port.port}{node}/{port.protocol or 'TCP'}"


def endpoints_cells(endpoints: core.Endpoints, now_s: float) -> dict[str, str]:
    """Compute the ENDPOINTS column for an Endpoints object."""
    return {"ENDPOINTS": endpoint_addresses(endpoints)}


def endpoint_addresses(endpoints: core.Endpoints, port_name: str | None = None) -> str:
    """Format the first three ready addresses and count the rest. ``port_name`` restricts the list to one port."""
    addresses = list(_iter_addresses(endpoints, port_name))
    return first_of(addresses)


def _iter_addresses(endpoints: core.Endpoints, port_name: str | None) -> Iterator[str]:
    for subset in endpoints.subsets:
        if not subset.ports:
            yield from (entry.ip for entry in subset.addresses)
        for port in subset.ports:
            if port_name is None or port.name == port_name:
                yield from (address(entry.ip, port.port) for entry in subset.addresses)


def node_cells(node: core.Node, now_s: float) -> dict[str, str]:
    """Compute the status, role, address and kernel columns for a Node."""
    info = node.status.nodeInfo
    addresses = {entry.type: entry.address for entry in reversed(node.status.addresses)}
    return {
        "STATUS": node_status(node),
        "ROLES": node_roles(node),
        "INTERNAL-IP": addresses.get("InternalIP", NONE),
        "EXTERNAL-IP": addresses.get("ExternalIP", NONE),
        "KERNEL-VERSION": (info.kernelVersion or UNKNOWN) + (f" ({info.architecture})" if info.architecture else ""),
    }


def node_status(node: core.Node) -> str:
    """Return a node's STATUS column, such as ``NotReady`` or ``Ready,SchedulingDisabled``."""
    ready = next((condition.status for condition in node.status.conditions if condition.type == "Ready"), "Unknown")
    words = [{"True": "Ready", "False": "NotReady"}.get(ready, "NotReady" if ready == "Unknown" else "Unknown")]
    if not any(condition.type == "Ready" for condition in node.status.conditions):
        words = ["Unknown"]
    return ",".join([*words, *(["SchedulingDisabled"] if node.spec.unschedulable else [])])


def node_roles(node: core.Node) -> str:
    """Format a node's roles, taken from its ``node-role.kubernetes.io/ROLE`` and ``kubernetes.io/role`` labels."""
    labels = node.metadata.labels
    roles = {key.removeprefix(ROLE_LABEL) for key in labels if key.startswith(ROLE_LABEL)}
    roles |= {value for key, value in labels.items() if key == "kubernetes.io/role" and value}
    return join_or_none(sorted(roles - {""}))


def config_map_cells(config: core.ConfigMap, now_s: float) -> dict[str, str]:
    """Compute the DATA column, which counts a ConfigMap's keys."""
    return {"DATA": str(len(config.data) + len(config.binaryData))}


def event_cells(event: core.Event, now_s: float) -> dict[str, str]:
    """Compute the table columns for an Event."""
    return {
        "LAST SEEN": last_seen(event, now_s),
        "OBJECT": involved_object(event),
        "SOURCE": _source(event),
        "MESSAGE": event.message.strip(),
        "FIRST SEEN": _first_seen(event, now_s),
        "COUNT": str(_event_count(event)),
    }


def involved_object(event: core.Event) -> str:
    """Return the kind and name of the object that an event is about, such as ``pod/web``."""
    return f"{event.involvedObject.kind.lower()}/{event.involvedObject.name}"


def last_seen(event: core.Event, now_s: float) -> str:
    """Age of an event's latest occurrence."""
    if event.HasField("series"):
        return age(event.series.lastObservedTime, now_s)
    if event.lastTimestamp.seconds:
        return age(event.lastTimestamp, now_s)
    return _first_seen(event, now_s)


def seen_summary(event: core.Event, now_s: float) -> str:
    """Format an event's age and any repetitions, such as ``2m (x5 over 10m)``."""
    count = _event_count(event)
    more = f" (x{count} over {_first_seen(event, now_s)})" if count > 1 else ""
    return f"{last_seen(event, now_s)}{more}"


def _first_seen(event: core.Event, now_s: float) -> str:
    return age(event.firstTimestamp if event.firstTimestamp.seconds else event.eventTime, now_s)


def _event_count(event: core.Event) -> int:
    return int(event.series.count if event.HasField("series") else event.count or 1)


def _source(event: core.Event) -> str:
    component = event.source.component or event.reportingComponent
    host = event.source.host or event.reportingInstance
    return ", ".join(part for part in (component, host) if part)


def quota_cells(quota: core.ResourceQuota, now_s: float) -> dict[str, str]:
    """Compute the REQUEST and LIMIT columns for a ResourceQuota."""
    requests: list[str] = []
    limits: list[str] = []
    for name in sorted(quota.status.hard):
        used = quota.status.used[name].string if name in quota.status.used else "0"
        entry = f"{name}: {used}/{quota.status.hard[name].string}"
        (limits if name.startswith("limits.") else requests).append(entry)
    return {"REQUEST": ", ".join(requests), "LIMIT": ", ".join(limits)}


def created_at(obj: ApiObject, now_s: float) -> dict[str, str]:
    """Compute the CREATED AT column, which some kinds show instead of AGE."""
    return {"CREATED AT": format_seconds(obj.metadata.creationTimestamp.seconds)}


def definition_cells(definition: CustomResourceDefinition, now_s: float) -> dict[str, str]:
    """Compute the table columns for a CustomResourceDefinition."""
    served = (version for version in definition.spec.versions if version.served)
    versions = sorted(f"{version.name}(storage)" if version.storage else version.name for version in served)
    is_established = condition_is(definition.status.conditions, "Established")
    return {"VERSIONS": ",".join(versions), "ESTABLISHED": str(is_established).lower(), **created_at(definition, now_s)}


def volume_cells(volume: core.PersistentVolume, now_s: float) -> dict[str, str]:
    """Compute the table columns for a PersistentVolume."""
    spec = volume.spec
    claim = volume.spec.claimRef
    return {
        "CAPACITY": quantity.canonical(spec.capacity["storage"].string) if "storage" in spec.capacity else "",
        "ACCESS MODES": access_modes(spec.accessModes),
        "STATUS": "Terminating" if volume.metadata.HasField("deletionTimestamp") else volume.status.phase,
        "CLAIM": f"{claim.namespace}/{claim.name}" if spec.HasField("claimRef") else "",
    }


def claim_cells(claim: core.PersistentVolumeClaim, now_s: float) -> dict[str, str]:
    """Compute the table columns for a PersistentVolumeClaim."""
    bound = bool(claim.spec.volumeName)
    capacity = claim.status.capacity
    size = quantity.canonical(capacity["storage"].string) if "storage" in capacity else "0"
    return {
        "STATUS": "Terminating" if claim.metadata.HasField("deletionTimestamp") else claim.status.phase,
        "CAPACITY": size if bound else "",
        "ACCESS MODES": access_modes(claim.status.accessModes) if bound else "",
    }


def component_cells(component: core.ComponentStatus, now_s: float) -> dict[str, str]:
    """Compute the STATUS, MESSAGE and ERROR columns for a ComponentStatus."""
    healthy = next((condition for condition in component.conditions if condition.type == "Healthy"), None)
    if healthy is None:
        return {"STATUS": "Unknown", "MESSAGE": "", "ERROR": ""}
    status = "Healthy" if healthy.status == "True" else "Unhealthy"
    return {"STATUS": status, "MESSAGE": healthy.message, "ERROR": healthy.error}
