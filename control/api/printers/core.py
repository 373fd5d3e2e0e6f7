"""Table cells of the core group, ``v1``."""

from collections.abc import Iterator
from typing import Any

from control.api import quantity
from control.api.printers.parts import (
    NONE,
    UNKNOWN,
    UNSET,
    access_modes,
    address,
    age,
    containers,
    first_of,
    images,
    joined,
    labels,
    or_none,
)
from control.api.times import format_seconds

ROLE_LABEL = "node-role.kubernetes.io/"


def replication_controller_cells(rc: Any, now_s: float) -> list[str]:
    """The cells of a replication controller."""
    return [
        rc.metadata.name,
        str(rc.spec.replicas),
        str(rc.status.replicas),
        str(rc.status.readyReplicas),
        age(rc.metadata.creationTimestamp, now_s),
        containers(rc.spec.template.spec),
        images(rc.spec.template.spec),
        labels(rc.spec.selector),
    ]


def service_cells(service: Any, now_s: float) -> list[str]:
    """The cells of a service."""
    return [
        service.metadata.name,
        service.spec.type,
        or_none(service.spec.clusterIP),
        external_ip(service),
        joined(_service_port(port) for port in service.spec.ports),
        age(service.metadata.creationTimestamp, now_s),
        labels(service.spec.selector),
    ]


def external_ip(service: Any) -> str:
    """The EXTERNAL-IP cell."""
    spec = service.spec
    if spec.type == "ExternalName":
        return str(spec.externalName)
    if spec.type != "LoadBalancer":
        return joined(spec.externalIPs)
    ingress = [each.ip or each.hostname for each in service.status.loadBalancer.ingress]
    return ",".join([*ingress, *spec.externalIPs]) or "<pending>"


def _service_port(port: Any) -> str:
    node = f":{port.nodePort}" if port.nodePort else ""
    return f"{port.port}{node}/{port.protocol or 'TCP'}"


def endpoints_cells(endpoints: Any, now_s: float) -> list[str]:
    """The cells of an endpoints."""
    return [
        endpoints.metadata.name,
        endpoint_addresses(endpoints),
        age(endpoints.metadata.creationTimestamp, now_s),
    ]


def endpoint_addresses(endpoints: Any, port_name: str | None = None) -> str:
    """``ip:port`` of the first three ready endpoints, and how many more there are. ``port_name`` selects one port."""
    found = list(_each_address(endpoints, port_name))
    return first_of(found)


def _each_address(endpoints: Any, port_name: str | None) -> Iterator[str]:
    for subset in endpoints.subsets:
        if not subset.ports:
            yield from (each.ip for each in subset.addresses)
        for port in subset.ports:
            if port_name is None or port.name == port_name:
                yield from (address(each.ip, port.port) for each in subset.addresses)


def node_cells(node: Any, now_s: float) -> list[str]:
    """The cells of a node."""
    info = node.status.nodeInfo
    addresses = {each.type: each.address for each in reversed(node.status.addresses)}
    return [
        node.metadata.name,
        node_status(node),
        node_roles(node),
        age(node.metadata.creationTimestamp, now_s),
        info.kubeletVersion,
        addresses.get("InternalIP", NONE),
        addresses.get("ExternalIP", NONE),
        info.osImage or UNKNOWN,
        " ".join([info.kernelVersion or UNKNOWN, *([f"({info.architecture})"] if info.architecture else [])]),
        info.containerRuntimeVersion or UNKNOWN,
    ]


def node_status(node: Any) -> str:
    """``Ready``, ``NotReady`` or ``Unknown``, and ``SchedulingDisabled``."""
    ready = next((each.status for each in node.status.conditions if each.type == "Ready"), "Unknown")
    words = [{"True": "Ready", "False": "NotReady"}.get(ready, "NotReady" if ready == "Unknown" else "Unknown")]
    if not any(each.type == "Ready" for each in node.status.conditions):
        words = ["Unknown"]
    return ",".join([*words, *(["SchedulingDisabled"] if node.spec.unschedulable else [])])


def node_roles(node: Any) -> str:
    """Roles from ``node-role.kubernetes.io/ROLE`` and ``kubernetes.io/role``."""
    marks = node.metadata.labels
    roles = {key.removeprefix(ROLE_LABEL) for key in marks if key.startswith(ROLE_LABEL)}
    roles |= {value for key, value in marks.items() if key == "kubernetes.io/role" and value}
    return joined(sorted(roles - {""}))


def namespace_cells(namespace: Any, now_s: float) -> list[str]:
    """The cells of a namespace."""
    return [namespace.metadata.name, namespace.status.phase, age(namespace.metadata.creationTimestamp, now_s)]


def config_map_cells(config: Any, now_s: float) -> list[str]:
    """The cells of a config map."""
    count = len(config.data) + len(config.binaryData)
    return [config.metadata.name, str(count), age(config.metadata.creationTimestamp, now_s)]


def secret_cells(secret: Any, now_s: float) -> list[str]:
    """The cells of a secret."""
    return [secret.metadata.name, secret.type, str(len(secret.data)), age(secret.metadata.creationTimestamp, now_s)]


def event_cells(event: Any, now_s: float) -> list[str]:
    """The cells of an event."""
    return [
        last_seen(event, now_s),
        event.type,
        event.reason,
        involved_object(event),
        event.involvedObject.fieldPath,
        _source(event),
        event.message.strip(),
        _first_seen(event, now_s),
        str(_event_count(event)),
        event.metadata.name,
    ]


def involved_object(event: Any) -> str:
    """``pod/kubia-x1``."""
    return f"{event.involvedObject.kind.lower()}/{event.involvedObject.name}"


def last_seen(event: Any, now_s: float) -> str:
    """Age of an event's latest occurrence."""
    if event.HasField("series"):
        return age(event.series.lastObservedTime, now_s)
    if event.lastTimestamp.seconds:
        return age(event.lastTimestamp, now_s)
    return _first_seen(event, now_s)


def seen(event: Any, now_s: float) -> str:
    """Age of an event's latest occurrence; if there were several, also their number, and since when."""
    count = _event_count(event)
    more = f" (x{count} over {_first_seen(event, now_s)})" if count > 1 else ""
    return f"{last_seen(event, now_s)}{more}"


def _first_seen(event: Any, now_s: float) -> str:
    return age(event.firstTimestamp if event.firstTimestamp.seconds else event.eventTime, now_s)


def _event_count(event: Any) -> int:
    return int(event.series.count if event.HasField("series") else event.count or 1)


def _source(event: Any) -> str:
    component = event.source.component or event.reportingComponent
    host = event.source.host or event.reportingInstance
    return ", ".join(part for part in (component, host) if part)


def quota_cells(quota: Any, now_s: float) -> list[str]:
    """The cells of a quota."""
    requests: list[str] = []
    limits: list[str] = []
    for name in sorted(quota.status.hard):
        used = quota.status.used[name].string if name in quota.status.used else "0"
        entry = f"{name}: {used}/{quota.status.hard[name].string}"
        (limits if name.startswith("limits.") else requests).append(entry)
    return [
        quota.metadata.name,
        ", ".join(requests),
        ", ".join(limits),
        age(quota.metadata.creationTimestamp, now_s),
    ]


def created_at(obj: Any, now_s: float) -> list[str]:
    """NAME and CREATED AT, for kinds that show the instant instead of the age."""
    return [obj.metadata.name, format_seconds(obj.metadata.creationTimestamp.seconds)]


def volume_cells(volume: Any, now_s: float) -> list[str]:
    """The cells of a volume."""
    spec, claim = volume.spec, volume.spec.claimRef
    return [
        volume.metadata.name,
        quantity.canonical(spec.capacity["storage"].string) if "storage" in spec.capacity else "",
        access_modes(spec.accessModes),
        spec.persistentVolumeReclaimPolicy,
        "Terminating" if volume.metadata.HasField("deletionTimestamp") else volume.status.phase,
        f"{claim.namespace}/{claim.name}" if spec.HasField("claimRef") else "",
        spec.storageClassName,
        spec.volumeAttributesClassName or UNSET,
        volume.status.reason,
        age(volume.metadata.creationTimestamp, now_s),
        spec.volumeMode or UNSET,
    ]


def claim_cells(claim: Any, now_s: float) -> list[str]:
    """The cells of a claim."""
    bound = bool(claim.spec.volumeName)
    capacity = claim.status.capacity
    return [
        claim.metadata.name,
        "Terminating" if claim.metadata.HasField("deletionTimestamp") else claim.status.phase,
        claim.spec.volumeName,
        quantity.canonical(capacity["storage"].string) if bound and "storage" in capacity else "",
        access_modes(claim.status.accessModes) if bound else "",
        claim.spec.storageClassName,
        claim.spec.volumeAttributesClassName or UNSET,
        age(claim.metadata.creationTimestamp, now_s),
        claim.spec.volumeMode or UNSET,
    ]


def pod_template_cells(template: Any, now_s: float) -> list[str]:
    """The cells of a pod template."""
    spec = template.template.spec
    return [template.metadata.name, containers(spec), images(spec), labels(template.template.metadata.labels)]


WORKLOAD = "+CONTAINERS|+IMAGES|+SELECTOR"


def component_cells(component: Any, now_s: float) -> list[str]:
    """Name, whether it is healthy, and why."""
    healthy = next((each for each in component.conditions if each.type == "Healthy"), None)
    if healthy is None:
        return [component.metadata.name, "Unknown", "", ""]
    status = "Healthy" if healthy.status == "True" else "Unhealthy"
    return [component.metadata.name, status, healthy.message, healthy.error]
