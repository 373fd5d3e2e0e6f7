"""Validation of pod status updates by kubelets and the scheduler. Source: Kubernetes, core/validation."""

from collections.abc import Sequence

from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import FieldErrors, Verbatim
from knarr.control.api.checks.go_format import go_json
from knarr.control.api.formats.quantity import resource_value
from knarr.control.api.pods.restarts import can_restart_all, should_restart
from knarr.protos.k8s import core_v1_pb2 as core

SYSTEM_CONDITIONS = ("PodScheduled", "Ready", "Initialized")
MESSAGE_MAX = 1024


def validate_pod_status(new: core.Pod, old: core.Pod, errors: FieldErrors) -> None:
    """Check conditions, the nominated node, the QoS class, container states, claims and addresses."""
    status, spec = new.status, new.spec
    _validate_conditions(status, errors)
    _validate_nomination(new, old, errors)
    if status.observedGeneration < 0:
        errors.invalid("status.observedGeneration", status.observedGeneration, "must be a non-negative integer")
    errors.immutable("status.qosClass", status.qosClass, old.status.qosClass)
    _validate_transitions(new, old, errors)
    _validate_claims(status.resourceClaimStatuses, spec, errors)
    if status.HasField("extendedResourceClaimStatus"):
        _validate_extended_claim(status.extendedResourceClaimStatus, spec, errors)
    _validate_addresses(status.podIPs, old.status.podIPs, "status.podIPs", errors)
    if status.hostIPs and status.hostIP != status.hostIPs[0].ip:
        errors.invalid("status.hostIPs[0].ip", status.hostIPs[0].ip, "must be equal to `hostIP`")
    _validate_addresses(status.hostIPs, old.status.hostIPs, "status.hostIPs", errors)
    for field, containers in (("containerStatuses", spec.containers), ("initContainerStatuses", spec.initContainers)):
        specs = {container.name: container for container in containers}
        for index, container_status in enumerate(getattr(status, field)):
            path = f"status.{field}[{index}]"
            _validate_resources(container_status, specs.get(container_status.name), status, path, errors)
    for index, container_status in enumerate(status.ephemeralContainerStatuses):
        if container_status.allocatedResourcesStatus:
            path = f"status.ephemeralContainerStatuses[{index}].allocatedResourcesStatus"
            errors.forbidden(path, "must not be specified in container status")


def _validate_conditions(status: core.PodStatus, errors: FieldErrors) -> None:
    for index, condition in enumerate(status.conditions):
        path = f"status.conditions[{index}]"
        if condition.observedGeneration < 0:
            message = "must be a non-negative integer"
            errors.invalid(f"{path}.observedGeneration", condition.observedGeneration, message)
        if condition.type not in SYSTEM_CONDITIONS:
            errors.invalid_for_each(f"{path}.Type", condition.type, names.qualified(condition.type))


def _validate_nomination(new: core.Pod, old: core.Pod, errors: FieldErrors) -> None:
    """Check that a new ``nominatedNodeName`` is valid, and that the pod is not already bound to a node."""
    node = new.status.nominatedNodeName
    path = "status.nominatedNodeName"
    if node and node != old.status.nominatedNodeName:
        errors.invalid_for_each(path, node, names.dns_subdomain(node))
        if old.spec.nodeName:
            errors.forbidden(path, "may not be set on pods that are already bound to a node")


# -- containers --------------------------------------------------------------------------------------------------


def _validate_transitions(new: core.Pod, old: core.Pod, errors: FieldErrors) -> None:
    """Check that no container leaves the terminated state unless it is allowed to restart."""
    containers = [*old.spec.initContainers, *old.spec.containers]
    restart_all = can_restart_all(old.spec)
    for field in ("containerStatuses", "initContainerStatuses", "ephemeralContainerStatuses"):
        if restart_all and field[0] != "e":
            continue
        after = {status.name: status for status in reversed(getattr(new.status, field))}
        for index, before in enumerate(getattr(old.status, field)):
            current = after.get(before.name)
            if current is None or not before.state.HasField("terminated") or current.state.HasField("terminated"):
                continue
            known = [container for container in containers if container.name == before.name and field[0] != "e"]
            if not known or not should_restart(known[0], old.spec, before.state.terminated.exitCode):
                errors.forbidden(f"status.{field}[{index}].state", "may not be transitioned to non-terminated state")


def _validate_resources(
    status: core.ContainerStatus, spec: core.Container | None, pod: core.PodStatus, path: str, errors: FieldErrors
) -> None:
    """Validate the user and group IDs and the device health entries in a container's status."""
    user = status.user.linux
    for at, number, most in (("uid", user.uid, 2**32 - 1), ("gid", user.gid, 2**31 - 1)):
        errors.invalid_for_each(f"{path}.user.linux.{at}", number, names.in_range(number, 0, most))
    for index, group in enumerate(user.supplementalGroups):
        at = f"{path}.user.linux.supplementalGroups[{index}]"
        errors.invalid_for_each(at, group, names.in_range(group, 0, 2**31 - 1))
    for index, resource in enumerate(status.allocatedResourcesStatus):
        at = f"{path}.allocatedResourcesStatus[{index}]"
        if spec is not None:
            _validate_allocated(resource.name, spec, pod.extendedResourceClaimStatus, f"{at}.name", errors)
        seen: set[str] = set()
        for number, device in enumerate(resource.resources):
            _validate_device(device, f"{at}.resources[{number}]", errors)
            if device.resourceID in seen:
                errors.duplicate(f"{at}.resources[{number}].resourceID", device.resourceID)
            seen.add(device.resourceID)


def _validate_allocated(
    name: str, spec: core.Container, extended: core.PodExtendedResourceClaimStatus, path: str, errors: FieldErrors
) -> None:
    if name.startswith("claim:"):
        claims = {
            f"claim:{claim.name}/{claim.request}" if claim.request else f"claim:{claim.name}"
            for claim in spec.resources.claims
        }
        claims |= {
            f"claim:{extended.resourceClaimName}/{mapping.requestName}"
            for mapping in extended.requestMappings
            if mapping.containerName == spec.name and resource_value(spec.resources.requests, mapping.resourceName)
        }
        if name not in claims:
            message = (
                "must match one of the container's resource claims as 'claim:<claimName>/<requestName>' when "
                "container.resources.claims[*].request is set or 'claim:<claimName>' when it is empty"
            )
            errors.invalid(path, name, message)
    elif name not in spec.resources.requests:
        errors.invalid(path, name, "must match one of the container's resource requests")


def _validate_device(device: core.ResourceHealth, path: str, errors: FieldErrors) -> None:
    errors.enum(path, device, "health")
    if device.HasField("message"):
        if not device.message:
            errors.required(f"{path}.message", "must be non-empty if specified")
        elif len(device.message.encode()) > MESSAGE_MAX:
            errors.too_long(f"{path}.message", MESSAGE_MAX)


# -- claims and addresses ----------------------------------------------------------------------------------------


def _validate_claims(statuses: Sequence[core.PodResourceClaimStatus], spec: core.PodSpec, errors: FieldErrors) -> None:
    known = {claim.name for claim in spec.resourceClaims}
    seen = set[str]()
    for index, status in enumerate(statuses):
        path = f"status.resourceClaimStatuses[{index}]"
        if status.name not in known:
            errors.invalid(f"{path}.name", status.name, "must match the name of an entry in `spec.resourceClaims`")
        if status.name in seen:
            errors.duplicate(f"{path}.name", status.name)
        seen.add(status.name)
        if status.HasField("resourceClaimName"):
            name = status.resourceClaimName
            errors.invalid_for_each(f"{path}.resourceClaimName", name, names.dns_subdomain(name))


def _validate_extended_claim(
    claim: core.PodExtendedResourceClaimStatus, spec: core.PodSpec, errors: FieldErrors
) -> None:
    path = "status.extendedResourceClaimStatus"
    containers = {container.name: container for container in (*spec.initContainers, *spec.containers)}
    if not claim.requestMappings:
        errors.required(f"{path}.requestMappings", "at least one request mapping is required")
    for index, mapping in enumerate(claim.requestMappings):
        if mapping.containerName not in containers:
            message = "must match the name of an entry in spec.initContainers.name or spec.containers.name"
            errors.invalid(f"{path}.requestMappings[{index}].containerName", mapping.containerName, message)
        elif mapping.resourceName not in containers[mapping.containerName].resources.requests:
            lists = "spec.initContainers.resources.requests or spec.containers.resources.requests"
            message = f"must match the extended resource name of an entry in {lists}"
            errors.invalid(f"{path}.requestMappings[{index}].resourceName", mapping.resourceName, message)
        errors.invalid_for_each(f"{path}.requestName", mapping.requestName, names.dns_label(mapping.requestName))
    errors.name(f"{path}.resourceClaimName", claim.resourceClaimName, names.dns_subdomain)


def _validate_addresses(
    addresses: Sequence[core.PodIP | core.HostIP],
    before: Sequence[core.PodIP | core.HostIP],
    path: str,
    errors: FieldErrors,
) -> None:
    """Check that newly added IP addresses are valid, and that there is at most one address per IP family."""
    known = {entry.ip for entry in before}
    for index, entry in enumerate(addresses):
        if entry.ip not in known:
            errors.invalid_for_each(f"{path}[{index}]", entry.ip, names.ip(entry.ip))
    if len({":" in entry.ip for entry in addresses}) < len(addresses):
        value = Verbatim(f"[{','.join(map(go_json, addresses))}]")
        errors.invalid(path, value, "may specify no more than one IP for each IP family")
