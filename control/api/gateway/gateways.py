"""Validate the Gateways that belong to knarr's GatewayClasses, including their listeners."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from knarr.control.api import meta
from knarr.control.api.gateway import fields, names
from knarr.control.api.gateway.references import Cluster, Problem, Reference, check_grant
from knarr.control.api.networking.ingress import certificate_problem
from knarr.network.local_domains import is_local_pattern

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject

PROTOCOLS = ("HTTP", "HTTPS")


@dataclass
class Listener:
    """A Gateway listener, with any problems that its status conditions should report."""

    name: str
    port: int
    protocol: str
    hostname: str
    namespaces: Mapping[str, Any]
    """The listener's ``allowedRoutes.namespaces`` setting."""
    kinds: list[str] = field(default_factory=list)
    """The route kinds that are both allowed and supported."""
    secrets: list[str] = field(default_factory=list)
    """The keys of the certificate Secrets that the Gateway is permitted to use."""
    rejected: Problem | None = None
    conflict: Problem | None = None
    invalid_certificate: Problem | None = None
    invalid_kinds: Problem | None = None

    @property
    def problem(self) -> Problem | None:
        """The reason why the listener is not served, or None if there is no problem."""
        return self.rejected or self.invalid_certificate


@dataclass
class Gateway:
    """A Gateway that knarr is responsible for. Unsupported fields have been removed from ``spec``."""

    obj: ApiObject
    spec: dict[str, Any]
    listeners: list[Listener]
    rejected: Problem | None

    @property
    def service_key(self) -> str:
        """The ``namespace/name`` of the Service that provides the Gateway's addresses."""
        return f"{self.obj.metadata.namespace}/{names.service_name(self.obj.metadata.name)}"

    @property
    def requested_addresses(self) -> list[str]:
        """The addresses that ``spec.addresses`` asks for."""
        return [address["value"] for address in self.spec.get("addresses", ()) if address.get("value")]


def resolve_classes(cluster: Cluster) -> list[tuple[Any, Problem | None]]:
    """Return (GatewayClass, problem) for each class that knarr controls. The problem is None for an accepted class."""
    classes = []
    for obj in cluster.list(names.CLASSES):
        spec, unsupported = fields.read_spec(obj, fields.GATEWAY_CLASS)
        if spec.get("controllerName") == names.CONTROLLER:
            classes.append((obj, describe_unsupported("InvalidParameters", unsupported)))
    return classes


def resolve_gateways(cluster: Cluster) -> list[Gateway]:
    """Validate and return the Gateways that belong to knarr's GatewayClasses."""
    classes = {obj.metadata.name: problem for obj, problem in resolve_classes(cluster)}
    gateways = []
    for obj in cluster.list(names.GATEWAYS):
        spec, unsupported = fields.read_spec(obj, fields.GATEWAY)
        class_name = spec.get("gatewayClassName")
        if class_name not in classes or meta.is_deleting(obj):
            continue
        listeners = [_resolve_listener(item, obj.metadata.namespace, cluster) for item in spec.get("listeners", ())]
        _mark_conflicts([listener for listener in listeners if not listener.rejected])
        rejected = _check_gateway(spec, unsupported, listeners)
        if classes[class_name]:
            rejected = Problem("InvalidParameters", f"GatewayClass {class_name} is not accepted")
        gateways.append(Gateway(obj, spec, listeners, rejected))
    return gateways


def certificate_secrets(gateways: Iterable[Gateway]) -> set[str]:
    """The keys of the Secrets that the proxies read to serve these Gateways."""
    accepted = (gateway for gateway in gateways if not gateway.rejected)
    return {key for gateway in accepted for listener in gateway.listeners for key in listener.secrets}


def selects_namespaces(gateways: Iterable[Gateway]) -> bool:
    """Whether a listener admits routes by the labels of their namespace."""
    return any(listener.namespaces.get("from") == "Selector" for gateway in gateways for listener in gateway.listeners)


def describe_unsupported(reason: str, unsupported: Sequence[str]) -> Problem | None:
    """Return a Problem that lists the unsupported fields, or None if the list is empty."""
    return Problem(reason, f"knarr does not support {', '.join(unsupported)}") if unsupported else None


def _check_gateway(spec: Mapping[str, Any], unsupported: list[str], listeners: list[Listener]) -> Problem | None:
    if unsupported:
        reason = "InvalidParameters" if "spec.infrastructure.parametersRef" in unsupported else "Invalid"
        return describe_unsupported(reason, unsupported)
    for address in spec.get("addresses", ()):
        if address.get("type", "IPAddress") != "IPAddress":
            return Problem("UnsupportedAddress", f"address type {address['type']} is not supported; use IPAddress")
    if all(listener.rejected for listener in listeners):
        return Problem("ListenersNotValid", describe_listeners(listeners) or "the Gateway has no listeners")
    return None


def describe_listeners(listeners: Iterable[Listener]) -> str:
    """Return a message that explains why each failed listener is not served."""
    return "; ".join(f"listener {item.name}: {item.problem.message}" for item in listeners if item.problem)


def _resolve_listener(spec: Mapping[str, Any], namespace: str, cluster: Cluster) -> Listener:
    allowed = spec.get("allowedRoutes", {})
    tls = spec.get("tls", {})
    listener = Listener(
        name=spec.get("name", ""),
        port=spec.get("port", 0),
        protocol=spec.get("protocol", ""),
        hostname=spec.get("hostname", "").lower(),
        namespaces=allowed.get("namespaces", {}),
    )
    if listener.protocol not in PROTOCOLS:
        message = f"protocol {listener.protocol} is not supported; use HTTP or HTTPS"
        listener.rejected = Problem("UnsupportedProtocol", message)
        return listener

    kinds = [(item.get("group", names.GROUP), item.get("kind", "")) for item in allowed.get("kinds", ())]
    supported = [(names.GROUP, kind) for kind in names.ROUTES]
    listener.kinds = [kind for group, kind in supported if not kinds or (group, kind) in kinds]
    if others := [f"{kind}.{group}" for group, kind in kinds if (group, kind) not in supported]:
        listener.invalid_kinds = describe_unsupported("InvalidRouteKinds", others)

    if not 0 < listener.port < 1 << 16:
        listener.rejected = Problem("PortUnavailable", f"{listener.port} is not a valid port")
    elif tls.get("mode", "Terminate") != "Terminate":
        listener.rejected = describe_unsupported("UnsupportedValue", [f"tls.mode: {tls['mode']}"])
    elif tls.get("options"):
        listener.rejected = describe_unsupported("UnsupportedValue", ["tls.options"])
    elif listener.protocol == "HTTPS":
        _resolve_certificates(listener, tls.get("certificateRefs", ()), namespace, cluster)
    return listener


def _resolve_certificates(
    listener: Listener, refs: Sequence[Mapping[str, Any]], namespace: str, cluster: Cluster
) -> None:
    problems = []
    if not refs and not is_local_pattern(listener.hostname):  # otherwise the local CA issues a certificate
        message = "an HTTPS listener needs tls.certificateRefs, or a hostname that ends in .localhost or .test"
        problems.append(Problem("InvalidCertificateRef", message))
    for ref in refs:
        secret = Reference.parse(ref, namespace, "Secret")
        if secret.full_kind != "Secret":
            problems.append(Problem("InvalidCertificateRef", f"a certificate must be a Secret, not {secret.full_kind}"))
        elif denied := check_grant(cluster, "Gateway", namespace, secret):
            problems.append(denied)
        else:
            listener.secrets.append(secret.key)
            if text := certificate_problem(cluster.get("secrets", secret.key)):
                problems.append(Problem("InvalidCertificateRef", f"Secret {secret.key} {text}"))
    listener.invalid_certificate = next(iter(problems), None)


def _mark_conflicts(listeners: Sequence[Listener]) -> None:
    """Reject listeners that share a port and have either different protocols or the same hostname."""
    for listener in listeners:
        others = [other for other in listeners if other is not listener and other.port == listener.port]
        if any(other.protocol != listener.protocol for other in others):
            listener.conflict = Problem("ProtocolConflict", f"port {listener.port} has both HTTP and HTTPS listeners")
        elif any(other.hostname == listener.hostname for other in others):
            listener.conflict = Problem("HostnameConflict", "another listener has the same port and hostname")
        if listener.conflict:
            listener.rejected = Problem("PortUnavailable", listener.conflict.message)
