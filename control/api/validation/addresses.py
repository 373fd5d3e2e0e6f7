"""Validation of ServiceCIDRs and IPAddresses."""

import ipaddress

from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import NULL, FieldErrors
from knarr.protos.k8s.networking_v1_pb2 import IPAddress, ServiceCIDR


def validate_address(address: IPAddress, errors: FieldErrors) -> None:
    """Check the reference to the object that owns the address."""
    if not address.spec.HasField("parentRef"):
        errors.required("spec.parentRef")
        return
    parent = address.spec.parentRef
    for name in ("resource", "name"):
        if not getattr(parent, name):
            errors.required(f"spec.parentRef.{name}")
    if parent.group:
        errors.invalid_for_each("spec.parentRef.group", parent.group, names.dns_subdomain(parent.group))
    for name in ("resource", "name", "namespace"):
        if value := getattr(parent, name):
            errors.invalid_for_each(f"spec.parentRef.{name}", value, names.path_segment(value))


def validate_address_update(new: IPAddress, old: IPAddress, errors: FieldErrors) -> None:
    """Check that an update does not change ``spec.parentRef``."""
    errors.unchanged("spec.parentRef", new.spec.parentRef, old.spec.parentRef)


def validate_range(range_: ServiceCIDR, errors: FieldErrors) -> None:
    """Check that a ServiceCIDR has one or two valid CIDRs, with at most one per IP family."""
    cidrs = range_.spec.cidrs
    if not cidrs:
        errors.required("spec.cidrs", "at least one CIDR required")
    if len(cidrs) > 2:
        errors.too_many("spec.cidrs", len(cidrs), 2)
    families = []
    for index, text in enumerate(cidrs):
        problems = names.cidr(text) or _not_canonical(text)
        errors.invalid_for_each(f"spec.cidrs[{index}]", text, problems)
        families += [] if problems else [ipaddress.ip_network(text).version]
    if len(families) != len(set(families)):
        message = "may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64"
        errors.invalid("spec.cidrs", [*cidrs], message)


def _not_canonical(text: str) -> list[str]:
    canonical = str(ipaddress.ip_network(text, strict=False))
    return [] if text == canonical else [f"must be in canonical form ({canonical!r})"]


def validate_range_update(new: ServiceCIDR, old: ServiceCIDR, errors: FieldErrors) -> None:
    """Forbid changes to ``spec.cidrs``, because Services use addresses from these ranges."""
    if len(new.spec.cidrs) != len(old.spec.cidrs):
        errors.immutable("spec.cidrs", [*new.spec.cidrs] or NULL, [*old.spec.cidrs])
        return
    for index, (after, before) in enumerate(zip(new.spec.cidrs, old.spec.cidrs, strict=True)):
        errors.immutable(f"spec.cidrs[{index}]", after, before)
