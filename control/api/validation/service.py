"""Validation of services. Source: the Service API reference."""

import ipaddress
from collections.abc import Sequence

from knarr.concurrency.cpu_budget import check_budget
from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import FieldErrors, Verbatim
from knarr.control.api.serialization.fields import enum_of
from knarr.control.api.validation.objectmeta import validate_labels
from knarr.control.api.validation.probes import validate_target
from knarr.protos.k8s import core_v1_pb2 as core

TYPES = enum_of(core.ServiceSpec, "type")
NODE_PORTS = ("NodePort", "LoadBalancer")
HEADLESS = "None"
AFFINITY_S_MAX = 86400
POLICIES = enum_of(core.ServiceSpec, "externalTrafficPolicy")
FAMILIES = enum_of(core.ServiceSpec, "ipFamilies")
ONLY_LOAD_BALANCER = "may only be used when `type` is 'LoadBalancer'"
SOURCE_RANGES = "service.beta.kubernetes.io/load-balancer-source-ranges"
UNCHANGED = "may not change once set"


def validate_service(service: core.Service, errors: FieldErrors) -> None:
    """Validate a Service. Its defaults must already be applied and its cluster IPs allocated."""
    spec = service.spec
    if not spec.ports and spec.clusterIP != HEADLESS and spec.type != "ExternalName":
        errors.required("spec.ports")
    if spec.type in NODE_PORTS and spec.clusterIP == HEADLESS:
        errors.invalid("spec.clusterIPs[0]", HEADLESS, f"may not be set to 'None' for {spec.type} services")
    if spec.type == "ExternalName":
        _validate_external_name(spec, errors)
    seen: set[str] = set()
    for index, port in enumerate(spec.ports):
        _validate_port(port, f"spec.ports[{index}]", len(spec.ports) > 1, seen, errors)
    validate_labels(spec.selector, "spec.selector", errors)
    _validate_affinity(spec, errors)
    if spec.type != "ExternalName":
        validate_addresses(spec, errors)
    for index, address in enumerate(spec.externalIPs):
        problems = names.ip(address) or names.endpoint_ip(address)
        errors.invalid_for_each(f"spec.externalIPs[{index}]", address, problems)
    errors.one_of("spec.type", spec.type, TYPES)
    _validate_unique_ports(spec, errors)
    _validate_load_balancer(spec, errors)
    _validate_source_annotation(service, errors)
    _validate_policies(service, errors)


def _validate_external_name(spec: core.ServiceSpec, errors: FieldErrors) -> None:
    for name in ("clusterIPs", "ipFamilies"):
        if getattr(spec, name):
            errors.forbidden(f"spec.{name}", "may not be set for ExternalName services")
    if spec.HasField("ipFamilyPolicy"):
        errors.forbidden("spec.ipFamilyPolicy", "may not be set for ExternalName services")
    name = spec.externalName.removesuffix(".")
    if not name:
        errors.required("spec.externalName")
    else:
        errors.invalid_for_each("spec.externalName", name, names.dns_subdomain(name))


def _validate_port(
    port: core.ServicePort, path: str, is_one_of_many: bool, seen: set[str], errors: FieldErrors
) -> None:
    if port.name or is_one_of_many:
        errors.unique_name(f"{path}.name", port.name, names.dns_label, seen)
    errors.invalid_for_each(f"{path}.port", port.port, names.port(port.port))
    errors.one_of(f"{path}.protocol", port.protocol, enum_of(port, "protocol"))
    validate_target(port.targetPort, f"{path}.targetPort", errors)
    if port.HasField("appProtocol"):
        errors.invalid_for_each(f"{path}.appProtocol", port.appProtocol, names.qualified(port.appProtocol))


def _validate_affinity(spec: core.ServiceSpec, errors: FieldErrors) -> None:
    errors.one_of("spec.sessionAffinity", spec.sessionAffinity, enum_of(spec, "sessionAffinity"))
    timeout_s = spec.sessionAffinityConfig.clientIP.timeoutSeconds
    if spec.sessionAffinity == "ClientIP" and not 0 < timeout_s <= AFFINITY_S_MAX:
        detail = f"must be greater than 0 and less than {AFFINITY_S_MAX}"
        errors.invalid("spec.sessionAffinityConfig.clientIP.timeoutSeconds", timeout_s, detail)


def validate_addresses(spec: core.ServiceSpec, errors: FieldErrors) -> None:
    """Check the cluster IPs and their families."""
    path = "spec.clusterIPs"
    addresses = [*spec.clusterIPs]
    if spec.clusterIP and not addresses:
        errors.required(path)
    elif spec.clusterIP != (addresses or [""])[0]:
        message = (
            "first value must match `clusterIP`"
            if spec.clusterIP
            else "must be empty when `clusterIP` is not specified"
        )
        errors.invalid(path, addresses, message)
    for index, family in enumerate(spec.ipFamilies):
        if family not in FAMILIES:
            errors.not_supported(f"spec.ipFamilies[{index}]", family, FAMILIES)
        if family in spec.ipFamilies[:index]:
            errors.duplicate(f"spec.ipFamilies[{index}]", family)
    errors.enum("spec", spec, "ipFamilyPolicy")
    before = len(errors.causes)
    for index, address in enumerate(addresses):
        if index or address != HEADLESS:
            errors.invalid_for_each(f"{path}[{index}]", address, names.ip(address))
        elif len(addresses) > 1:
            errors.invalid(path, addresses, "'None' must be the first and only value")
    if len(addresses) > 2:
        errors.invalid(path, addresses, "may only hold up to 2 values")
    if len(errors.causes) == before and HEADLESS not in addresses:
        _validate_families(addresses, spec.ipFamilies, path, errors)


def _validate_families(addresses: Sequence[str], families: Sequence[str], path: str, errors: FieldErrors) -> None:
    versions = [f"IPv{ipaddress.ip_address(address).version}" for address in addresses]
    if len({*versions}) < len(versions):
        errors.invalid(path, [*addresses], "may specify no more than one IP for each IP family")
    for index, (address, version, family) in enumerate(zip(addresses, versions, families, strict=False)):
        if family in FAMILIES and family != version:
            message = f"expected an {family} value as indicated by `ipFamilies[{index}]`"
            errors.invalid(f"{path}[{index}]", address, message)


def _validate_unique_ports(spec: core.ServiceSpec, errors: FieldErrors) -> None:
    """Check that ports and node ports are unique for each protocol."""
    for index, port in enumerate(spec.ports):
        if port.nodePort and spec.type == "ClusterIP":
            errors.forbidden(f"spec.ports[{index}].nodePort", "may not be used when `type` is 'ClusterIP'")
    for index, port in enumerate(spec.ports):
        check_budget(index)
        others = spec.ports[:index]
        if port.nodePort and any(
            (port.protocol, port.nodePort) == (other.protocol, other.nodePort) for other in others
        ):
            errors.duplicate(f"spec.ports[{index}].nodePort", port.nodePort)
    for index, port in enumerate(spec.ports):
        check_budget(index)
        if any((port.protocol, port.port) == (other.protocol, other.port) for other in spec.ports[:index]):
            port_json = f'{{"Name":"","Protocol":"{port.protocol}","AppProtocol":null,"Port":{port.port},"TargetPort":0'
            errors.duplicate(f"spec.ports[{index}]", Verbatim(f'{port_json},"NodePort":0}}'))


def _validate_load_balancer(spec: core.ServiceSpec, errors: FieldErrors) -> None:
    is_load_balancer = spec.type == "LoadBalancer"
    path = "spec.LoadBalancerSourceRanges"
    if spec.loadBalancerSourceRanges and not is_load_balancer:
        errors.forbidden(path, ONLY_LOAD_BALANCER)
    for index, text in enumerate(spec.loadBalancerSourceRanges):
        errors.invalid_for_each(f"{path}[{index}]", text.strip(), names.first_cidr(text.strip()))
    if spec.HasField("allocateLoadBalancerNodePorts") and not is_load_balancer:
        errors.forbidden("spec.allocateLoadBalancerNodePorts", ONLY_LOAD_BALANCER)
    if spec.HasField("loadBalancerClass"):
        if is_load_balancer:
            class_ = spec.loadBalancerClass
            errors.invalid_for_each("spec.loadBalancerClass", class_, names.qualified(class_))
        else:
            errors.forbidden("spec.loadBalancerClass", ONLY_LOAD_BALANCER)


def _validate_source_annotation(service: core.Service, errors: FieldErrors) -> None:
    ranges = service.metadata.annotations.get(SOURCE_RANGES)
    path = f"metadata.annotations[{SOURCE_RANGES}]"
    if ranges is None or service.spec.loadBalancerSourceRanges:
        return
    if service.spec.type != "LoadBalancer":
        errors.forbidden(path, ONLY_LOAD_BALANCER)
    for text in ranges.split(",") if ranges.strip() else ():
        errors.invalid_for_each(path, text.strip(), names.first_cidr(text.strip()))


def _validate_policies(service: core.Service, errors: FieldErrors) -> None:
    """Check the traffic policies, the health check node port and the traffic distribution."""
    spec = service.spec
    path = "spec.externalTrafficPolicy"
    if spec.type in NODE_PORTS or (spec.type == "ClusterIP" and spec.externalIPs):
        errors.one_of(path, spec.externalTrafficPolicy, POLICIES)
    elif spec.externalTrafficPolicy:
        errors.invalid(path, spec.externalTrafficPolicy, "may only be set for externally-accessible services")
    port = spec.healthCheckNodePort
    if needs_health_port(service):
        errors.invalid_for_each("spec.healthCheckNodePort", port, names.port(port))
    elif port:
        detail = "may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'"
        errors.invalid("spec.healthCheckNodePort", port, detail)
    errors.enum("spec", spec, "internalTrafficPolicy")
    errors.enum("spec", spec, "trafficDistribution")


def needs_health_port(service: core.Service) -> bool:
    """Return whether the Service needs a ``healthCheckNodePort`` for its load balancer."""
    return service.spec.type == "LoadBalancer" and service.spec.externalTrafficPolicy == "Local"


def validate_service_update(new: core.Service, old: core.Service, errors: FieldErrors) -> None:
    """Forbid changes to a Service's cluster IPs, primary IP family, load balancer class and health check port.

    Each rule applies only if the field is in use both before and after the update.
    """
    types = {new.spec.type, old.spec.type}
    if "ExternalName" not in types:
        for index, (address, before) in enumerate(zip(new.spec.clusterIPs, old.spec.clusterIPs, strict=False)):
            if address != before:
                errors.invalid(f"spec.clusterIPs[{index}]", [*new.spec.clusterIPs], UNCHANGED)
        is_headless = HEADLESS in (new.spec.clusterIP, old.spec.clusterIP)
        if not is_headless and [*new.spec.ipFamilies][:1] != [*old.spec.ipFamilies][:1]:
            errors.invalid("spec.ipFamilies[0]", [*new.spec.ipFamilies], UNCHANGED)
    if types == {"LoadBalancer"}:
        errors.immutable_field("loadBalancerClass", new.spec, old.spec, detail=UNCHANGED)
    keeps_health_port = needs_health_port(new) and needs_health_port(old)
    if keeps_health_port and new.spec.healthCheckNodePort != old.spec.healthCheckNodePort:
        errors.forbidden("spec.healthCheckNodePort", "field is immutable")
