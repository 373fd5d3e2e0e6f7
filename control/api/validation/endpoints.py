"""Validation of Endpoints and EndpointSlices."""

from collections.abc import Sequence

from knarr.concurrency.cpu_budget import check_budget
from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.serialization.fields import enum_of
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import discovery_v1_pb2 as discovery

ADDRESS_TYPES = enum_of(discovery.EndpointSlice, "addressType")
ENDPOINTS_MAX, ADDRESSES_MAX, PORTS_MAX, HINTS_MAX = 1000, 100, 20000, 8


def validate_endpoints(endpoints: core.Endpoints, errors: FieldErrors) -> None:
    """Validate the addresses and ports in each subset of an Endpoints object."""
    for index, subset in enumerate(endpoints.subsets):
        path = f"subsets[{index}]"
        if not subset.addresses and not subset.notReadyAddresses:
            errors.required(path, "must specify `addresses` or `notReadyAddresses`")
        for name in ("addresses", "notReadyAddresses"):
            for at, address in enumerate(getattr(subset, name)):
                _validate_address(address, f"{path}.{name}[{at}]", errors)
        _validate_ports(subset.ports, f"{path}.ports", errors)


def _validate_address(address: core.EndpointAddress, path: str, errors: FieldErrors) -> None:
    errors.invalid_for_each(f"{path}.ip", address.ip, names.ip(address.ip))
    if address.hostname:
        errors.invalid_for_each(f"{path}.hostname", address.hostname, names.dns_label(address.hostname))
    if address.HasField("nodeName"):
        errors.invalid_for_each(f"{path}.nodeName", address.nodeName, names.dns_subdomain(address.nodeName))
    errors.invalid_for_each(f"{path}.ip", address.ip, names.endpoint_ip(address.ip))


def _validate_ports(ports: Sequence[core.EndpointPort], path: str, errors: FieldErrors) -> None:
    for index, port in enumerate(ports):
        at = f"{path}[{index}]"
        if port.name:
            errors.invalid_for_each(f"{at}.name", port.name, names.dns_label(port.name))
        elif len(ports) > 1:
            errors.required(f"{at}.name")
        errors.invalid_for_each(f"{at}.port", port.port, names.port(port.port))
        errors.one_of(f"{at}.protocol", port.protocol, enum_of(port, "protocol"))
        _validate_protocol(port, at, errors)


def _validate_protocol(port: core.EndpointPort | discovery.EndpointPort, path: str, errors: FieldErrors) -> None:
    if port.HasField("appProtocol"):
        errors.invalid_for_each(f"{path}.appProtocol", port.appProtocol, names.qualified(port.appProtocol))


def validate_endpoint_slice(obj: discovery.EndpointSlice, errors: FieldErrors) -> None:
    """Validate an EndpointSlice's address type, ports and endpoints."""
    errors.one_of("addressType", obj.addressType, ADDRESS_TYPES)
    _validate_slice_ports(obj, errors)
    if len(obj.endpoints) > ENDPOINTS_MAX:
        errors.too_many("endpoints", len(obj.endpoints), ENDPOINTS_MAX)
        return
    for index, endpoint in enumerate(obj.endpoints):
        _validate_endpoint(endpoint, obj.addressType, f"endpoints[{index}]", errors)


def _validate_endpoint(endpoint: discovery.Endpoint, type_: str, path: str, errors: FieldErrors) -> None:
    at = f"{path}.addresses"
    if not endpoint.addresses:
        errors.required(at)
    elif len(endpoint.addresses) > ADDRESSES_MAX:
        errors.too_many(at, len(endpoint.addresses), ADDRESSES_MAX)
    for index, address in enumerate(endpoint.addresses):
        _validate_slice_address(type_, address, at, index, errors)
    if endpoint.HasField("nodeName"):
        errors.invalid_for_each(f"{path}.nodeName", endpoint.nodeName, names.dns_subdomain(endpoint.nodeName))
    if endpoint.HasField("hostname"):
        errors.invalid_for_each(f"{path}.hostname", endpoint.hostname, names.dns_label(endpoint.hostname))
    for field, rule in (("forZones", names.label_value), ("forNodes", names.dns_subdomain)):
        hints = getattr(endpoint.hints, field)
        if len(hints) > HINTS_MAX:
            errors.too_many(f"{path}.hints.{field}", len(hints), HINTS_MAX)
        for index, hint in enumerate(hints):
            check_budget(index)
            if hint.name in [other.name for other in hints[:index]]:
                errors.duplicate(f"{path}.hints.{field}[{index}].name", hint.name)
            errors.invalid_for_each(f"{path}.hints.{field}[{index}].name", hint.name, rule(hint.name))


def _validate_slice_address(type_: str, text: str, path: str, index: int, errors: FieldErrors) -> None:
    at = f"{path}[{index}]"
    address = names.parse_address(text)
    if type_ == "FQDN":
        _validate_domain(text, at, errors)
    elif type_ in ADDRESS_TYPES:
        errors.invalid_for_each(at, text, names.ip(text) if type_ == "IPv4" else names.canonical_ip(text))
        if address is not None:
            if f"IPv{address.version}" != type_:
                errors.invalid(path, text, f"must be an {type_} address")
            errors.invalid_for_each(at, text, names.endpoint_ip(text))


def _validate_domain(text: str, path: str, errors: FieldErrors) -> None:
    name = text.removesuffix(".")
    problems = names.dns_subdomain(name)
    if not text:
        errors.required(path)
    elif problems:
        errors.invalid(path, name, ",".join(problems))
    elif "." not in name:
        errors.invalid(path, name, "should be a domain with at least two segments separated by dots")


def _validate_slice_ports(obj: discovery.EndpointSlice, errors: FieldErrors) -> None:
    if len(obj.ports) > PORTS_MAX:
        errors.too_many("ports", len(obj.ports), PORTS_MAX)
        return
    seen = set()
    for index, port in enumerate(obj.ports):
        path = f"ports[{index}]"
        if port.name:
            errors.invalid_for_each(f"{path}.name", port.name, names.dns_label(port.name))
        if port.name in seen:
            errors.duplicate(f"{path}.name", port.name)
        seen.add(port.name)
        errors.enum(path, port, "protocol")
        _validate_protocol(port, path, errors)


def validate_endpoint_slice_update(
    new: discovery.EndpointSlice, old: discovery.EndpointSlice, errors: FieldErrors
) -> None:
    """Forbid changes to an EndpointSlice's address type."""
    errors.unchanged("addressType", new.addressType, old.addressType)
