"""Validation of network policies, ingresses and ingress classes. Source: the API reference of each."""

import ipaddress
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import NULL, FieldErrors
from knarr.control.api.serialization.fields import enum_of
from knarr.control.api.validation.objectmeta import validate_domain_path, validate_selector
from knarr.control.api.validation.references import validate_object_reference
from knarr.protos.k8s import networking_v1_pb2 as networking

if TYPE_CHECKING:
    from knarr.protos.k8s import core_v1_pb2 as core

PATH_TYPES = enum_of(networking.HTTPIngressPath, "pathType")
NOT_IN_PATHS = ("//", "/./", "/../", "%2f", "%2F")
NOT_AT_ENDS = ("/..", "/.")
SCOPES = enum_of(networking.IngressClassParametersReference, "scope")
SIDES = enum_of(networking.NetworkPolicySpec, "policyTypes")
CONTROLLER_MAX = 250
CLASS_ANNOTATION = "kubernetes.io/ingress.class"


def validate_network_policy(policy: networking.NetworkPolicy, errors: FieldErrors) -> None:
    """Check the pod selector, and the ports and peers of the rules."""
    spec = policy.spec
    validate_selector(spec.podSelector, "spec.podSelector", errors)
    sides: tuple[tuple[str, str, Any], ...] = (("ingress", "from", spec.ingress), ("egress", "to", spec.egress))
    for side, peers, rules in sides:
        for index, rule in enumerate(rules):
            _validate_rule(rule, peers, f"spec.{side}[{index}]", errors)
    if len(spec.policyTypes) > len(SIDES):
        errors.invalid("spec.policyTypes", [*spec.policyTypes], "may not specify more than two policyTypes")
        return
    for index, type_ in enumerate(spec.policyTypes):
        if type_ not in SIDES:
            errors.not_supported(f"spec.policyTypes[{index}]", type_, SIDES, in_order=True)


def _validate_rule(
    rule: networking.NetworkPolicyIngressRule | networking.NetworkPolicyEgressRule,
    peers: str,
    path: str,
    errors: FieldErrors,
) -> None:
    for index, port in enumerate(rule.ports):
        _validate_policy_port(port, f"{path}.ports[{index}]", errors)
    for index, peer in enumerate(getattr(rule, peers)):
        _validate_peer(peer, f"{path}.{peers}[{index}]", errors)


def _validate_policy_port(port: networking.NetworkPolicyPort, path: str, errors: FieldErrors) -> None:
    errors.enum(path, port, "protocol")
    if port.HasField("port") and port.port.type == 0:
        number = port.port.intVal
        errors.invalid_for_each(f"{path}.port", number, names.port(number))
        if port.HasField("endPort"):
            if port.endPort < number:
                errors.invalid(f"{path}.endPort", port.endPort, "must be greater than or equal to `port`")
            errors.invalid_for_each(f"{path}.endPort", port.endPort, names.port(port.endPort))
        return
    if port.HasField("endPort"):
        reason = "non-numeric" if port.HasField("port") else "not specified"
        errors.invalid(f"{path}.endPort", port.endPort, f"may not be specified when `port` is {reason}")
    if port.HasField("port"):
        errors.invalid_for_each(f"{path}.port", port.port.strVal, names.port_name(port.port.strVal))


def _validate_peer(peer: networking.NetworkPolicyPeer, path: str, errors: FieldErrors) -> None:
    present = [name for name in ("podSelector", "namespaceSelector", "ipBlock") if peer.HasField(name)]
    for name in present:
        if name != "ipBlock":
            validate_selector(getattr(peer, name), f"{path}.{name}", errors)
    if "ipBlock" in present:
        _validate_ip_block(peer.ipBlock, f"{path}.ipBlock", errors)
        if len(present) > 1:
            errors.forbidden(path, "may not specify both ipBlock and another peer")
    if not present:
        errors.required(path, "must specify a peer")


def _validate_ip_block(block: networking.IPBlock, path: str, errors: FieldErrors) -> None:
    if not block.cidr:
        errors.required(f"{path}.cidr")
        return
    errors.invalid_for_each(f"{path}.cidr", block.cidr, names.first_cidr(block.cidr))
    for index, text in enumerate(() if names.cidr(block.cidr) else getattr(block, "except")):
        at = f"{path}.except[{index}]"
        errors.invalid_for_each(at, text, names.first_cidr(text))
        if not names.cidr(text) and not _is_inside(text, block.cidr):
            errors.invalid(at, text, "must be a strict subset of `cidr`")


def _is_inside(inner: str, outer: str) -> bool:
    one, other = (ipaddress.ip_network(text, strict=False) for text in (inner, outer))
    return one != other and one.version == other.version and one.subnet_of(other)  # type: ignore[arg-type]


# -- ingresses ---------------------------------------------------------------------------------------------------


def validate_ingress(ingress: networking.Ingress, errors: FieldErrors) -> None:
    """Check the hosts, paths and backends."""
    spec = ingress.spec
    if not spec.rules and not spec.HasField("defaultBackend"):
        errors.invalid("spec", NULL, "either `defaultBackend` or `rules` must be specified")
    if spec.HasField("defaultBackend"):
        _validate_backend(spec.defaultBackend, "spec.defaultBackend", errors)
    for index, rule in enumerate(spec.rules):
        if names.parse_address(rule.host) is not None:
            errors.invalid(f"spec.rules[{index}].host", rule.host, "must be a DNS name, not an IP address")
        if rule.host:
            _validate_host(rule.host, f"spec.rules[{index}].host", errors)
        if rule.ingressRuleValue.HasField("http"):
            _validate_paths(rule.ingressRuleValue.http.paths, f"spec.rules[{index}].http.paths", errors)
    for index, tls in enumerate(spec.tls):
        for at, host in enumerate(tls.hosts):
            _validate_host(host, f"spec.tls[{index}].hosts[{at}]", errors)
        if tls.secretName:
            errors.invalid_for_each(
                f"spec.tls[{index}].secretName", tls.secretName, names.dns_subdomain(tls.secretName)
            )
    if spec.HasField("ingressClassName"):
        errors.invalid_for_each(
            "spec.ingressClassName", spec.ingressClassName, names.dns_subdomain(spec.ingressClassName)
        )


def validate_new_ingress(ingress: networking.Ingress, errors: FieldErrors) -> None:
    """Check that the deprecated class annotation matches ``spec.ingressClassName`` if both are set."""
    name = ingress.metadata.annotations.get(CLASS_ANNOTATION)
    if name is not None and ingress.spec.HasField("ingressClassName") and name != ingress.spec.ingressClassName:
        message = "must match `ingressClassName` when both are specified"
        errors.invalid(f"annotations.{CLASS_ANNOTATION}", name, message)


def _validate_host(host: str, path: str, errors: FieldErrors) -> None:
    errors.invalid_for_each(path, host, names.dns_wildcard(host) if "*" in host else names.dns_subdomain(host))


def _validate_paths(paths: Sequence[networking.HTTPIngressPath], path: str, errors: FieldErrors) -> None:
    if not paths:
        errors.required(path)
    for index, entry in enumerate(paths):
        at = f"{path}[{index}]"
        if not entry.HasField("pathType"):
            errors.required(f"{at}.pathType", "pathType must be specified")
            continue
        if entry.pathType not in PATH_TYPES:
            errors.not_supported(f"{at}.pathType", entry.pathType, PATH_TYPES)
        else:
            _validate_path(entry, f"{at}.path", errors)
        _validate_backend(entry.backend, f"{at}.backend", errors)


def _validate_path(entry: networking.HTTPIngressPath, path: str, errors: FieldErrors) -> None:
    text = entry.path
    if entry.pathType == "ImplementationSpecific" and not text:
        return
    if not text.startswith("/"):
        errors.invalid(path, text, "must be an absolute path")
    if entry.pathType == "ImplementationSpecific":
        return
    errors.invalid_for_each(path, text, (f"must not contain '{part}'" for part in NOT_IN_PATHS if part in text))
    errors.invalid_for_each(path, text, (f"cannot end with '{end}'" for end in NOT_AT_ENDS if text.endswith(end)))


def _validate_backend(backend: networking.IngressBackend, path: str, errors: FieldErrors) -> None:
    if backend.HasField("service") and backend.HasField("resource"):
        errors.invalid(path, "", "cannot set both resource and service backends")
    elif backend.HasField("resource"):
        _validate_reference(backend.resource, f"{path}.resource", errors)
    elif backend.HasField("service"):
        _validate_service(backend.service, path, errors)
    else:
        errors.invalid(path, "", "resource or service backend is required")


def _validate_reference(
    reference: core.TypedLocalObjectReference | networking.IngressClassParametersReference,
    path: str,
    errors: FieldErrors,
) -> None:
    """Validate the API group, kind and name in an object reference."""
    field = next(name for name in ("apiGroup", "aPIGroup") if name in reference.DESCRIPTOR.fields_by_name)
    if reference.HasField(field):
        group = getattr(reference, field)
        errors.invalid_for_each(f"{path}.apiGroup", group, names.dns_subdomain(group))
    validate_object_reference(reference, path, errors)


def _validate_service(service: networking.IngressServiceBackend, path: str, errors: FieldErrors) -> None:
    if not service.name:
        errors.required(f"{path}.service.name")
    else:
        errors.invalid_for_each(f"{path}.service.name", service.name, names.dns_label(service.name))
    port = service.port
    if port.name and port.number:
        errors.invalid(path, "", "cannot set both port name & port number")
    elif port.name:
        errors.invalid_for_each(f"{path}.service.port.name", port.name, names.port_name(port.name))
    elif port.number:
        errors.invalid_for_each(f"{path}.service.port.number", port.number, names.port(port.number))
    else:
        errors.required(path, "port name or number is required")


def validate_ingress_class(class_: networking.IngressClass, errors: FieldErrors) -> None:
    """Validate an IngressClass's controller name and parameters."""
    spec = class_.spec
    if len(spec.controller) > CONTROLLER_MAX:
        errors.too_long("spec.controller", CONTROLLER_MAX)
    validate_domain_path(spec.controller, "spec.controller", errors)
    if spec.HasField("parameters"):
        _validate_parameters(spec.parameters, "spec.parameters", errors)


def _validate_parameters(
    parameters: networking.IngressClassParametersReference, path: str, errors: FieldErrors
) -> None:
    _validate_reference(parameters, path, errors)
    scope = parameters.scope
    namespace = parameters.namespace
    at = f"{path}.namespace"
    if scope not in SCOPES:
        errors.not_supported(f"{path}.scope", scope, SCOPES)
    elif scope == "Cluster":
        if parameters.HasField("namespace"):
            errors.forbidden(at, "`parameters.scope` is set to 'Cluster'")
    elif not parameters.HasField("namespace"):
        errors.required(at, "`parameters.scope` is set to 'Namespace'")
    else:
        errors.invalid_for_each(at, namespace, names.dns_label(namespace))


def validate_ingress_class_update(
    new: networking.IngressClass, old: networking.IngressClass, errors: FieldErrors
) -> None:
    """Forbid changes to an IngressClass's controller."""
    errors.immutable("spec.controller", new.spec.controller, old.spec.controller)
