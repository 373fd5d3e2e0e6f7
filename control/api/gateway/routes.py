"""Check HTTPRoutes and GRPCRoutes, resolve their backends, and attach them to the listeners of Gateways."""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from knarr.control.api import meta
from knarr.control.api.formats.selectors import SelectorError, from_message
from knarr.control.api.gateway import fields, names
from knarr.control.api.gateway.gateways import Gateway, Listener, describe_unsupported
from knarr.control.api.gateway.references import Cluster, Problem, Reference, check_grant, intersect
from knarr.control.api.networking.route_patterns import compile_route_pattern
from knarr.formats.patterns import PatternError
from knarr.protos.k8s.meta_v1_pb2 import LabelSelector

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject

HEADER_NAME = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
CONTROL_CHARACTER = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
FRAMING_HEADERS = frozenset(
    ("connection", "content-length", "keep-alive", "proxy-connection", "te", "trailer", "transfer-encoding", "upgrade")
)
"""Headers that a filter must not change, because a peer would then read the message differently than the proxy."""
DURATION = re.compile(r"(\d{1,5})(h|ms|m|s)")
UNIT_S = {"h": 3600, "m": 60, "s": 1, "ms": 0.001}


@dataclass(frozen=True)
class Backend:
    """A resolved backendRef. If ``problem`` is set, requests routed to this backend get status 500."""

    service: str
    """The key of the Service."""
    port: int
    weight: int
    filters: Sequence[Mapping[str, Any]]
    problem: Problem | None


@dataclass(frozen=True)
class Rule:
    """A rule of a route: its supported fields, and its resolved backends."""

    spec: Mapping[str, Any]
    backends: Sequence[Backend]


@dataclass(frozen=True)
class Parent:
    """A route's reference to a knarr Gateway, and the listeners that the route is attached to."""

    ref: Mapping[str, Any]
    gateway: Gateway
    listeners: Sequence[Listener]
    rejected: Problem | None


@dataclass
class Route:
    """An HTTPRoute or a GRPCRoute.

    An ``invalid`` route is not accepted. The requests that it matches get status 500 instead of going to another route,
    because an unsupported filter may be the one that restricts access.
    """

    obj: ApiObject
    kind: str
    hostnames: list[str]
    rules: list[Rule] = field(default_factory=list)
    parents: list[Parent] = field(default_factory=list)
    invalid: Problem | None = None

    def is_attached_to(self, listener: Listener) -> bool:
        """Whether the route gets requests from ``listener``."""
        return any(attached is listener for parent in self.parents for attached in parent.listeners)


def attach_routes(cluster: Cluster, gateways: Sequence[Gateway]) -> list[Route]:
    """Attach routes to the Gateways and return all routes, oldest first.

    Rules are resolved only for routes that refer to one of the Gateways.
    """
    by_key = {meta.key(gateway.obj): gateway for gateway in gateways}
    objects = [(kind, obj) for kind, resource in names.ROUTES.items() for obj in cluster.list(resource)]
    objects.sort(key=lambda item: (item[1].metadata.creationTimestamp.seconds, meta.key(item[1])))
    routes: list[Route] = []
    for kind, obj in objects:
        spec, unsupported = fields.read_spec(obj, fields.ROUTE[kind])
        route = Route(obj, kind, [hostname.lower() for hostname in spec.get("hostnames", ())])
        for ref in spec.get("parentRefs", ()):
            target = Reference.parse(ref, obj.metadata.namespace, "Gateway", names.GROUP)
            if target.full_kind == f"Gateway.{names.GROUP}" and target.key in by_key:
                route.parents.append(_attach(route, ref, by_key[target.key], routes, cluster))
        if route.parents:
            for rule in spec.get("rules", ()):
                unsupported += _unsupported_values(rule)
                backends = [_resolve_backend(route, ref, cluster) for ref in rule.get("backendRefs", ())]
                route.rules.append(Rule(rule, backends))
            route.invalid = describe_unsupported("UnsupportedValue", unsupported)
        routes.append(route)
    return routes


def parse_duration(text: str) -> float:
    """Convert a duration such as ``1m30s`` to seconds."""
    return sum(int(number) * UNIT_S[unit] for number, unit in DURATION.findall(text))


# -- attachment ------------------------------------------------------------------------------------------------------


def _attach(route: Route, ref: Mapping[str, Any], gateway: Gateway, older: Sequence[Route], cluster: Cluster) -> Parent:
    def reject(reason: str, message: str) -> Parent:
        return Parent(ref, gateway, (), Problem(reason, message))

    name, namespace = f"Gateway {meta.key(gateway.obj)}", route.obj.metadata.namespace
    if gateway.rejected:
        return reject("NoMatchingParent", f"{name} is not accepted: {gateway.rejected.message}")
    listeners = [
        listener
        for listener in gateway.listeners
        if ref.get("sectionName", listener.name) == listener.name and ref.get("port", listener.port) == listener.port
    ]
    if not listeners:
        requested = " and ".join(f"{key} {ref[key]}" for key in ("sectionName", "port") if key in ref)
        return reject("NoMatchingParent", f"{name} has no listener with {requested}")
    listeners = [listener for listener in listeners if _allows(gateway, listener, route, cluster)]
    if not listeners:
        message = f"allowedRoutes of {name} does not allow {route.kind}s from namespace {namespace}"
        return reject("NotAllowedByListeners", message)
    hostnames = route.hostnames or [""]
    listeners = [item for item in listeners if any(intersect(item.hostname, hostname) for hostname in hostnames)]
    if not listeners:
        return reject("NoMatchingListenerHostname", f"no listener of {name} matches {', '.join(hostnames)}")
    for other in older:
        if other.kind != route.kind and _share_hostname(route, other):
            listeners = [listener for listener in listeners if not other.is_attached_to(listener)]
            if not listeners:
                return reject("HostnameConflict", f"the older {other.kind} {meta.key(other.obj)} has the same hostname")
    return Parent(ref, gateway, listeners, None)


def _share_hostname(route: Route, other: Route) -> bool:
    return any(intersect(own, others) for own in route.hostnames for others in other.hostnames)


def _allows(gateway: Gateway, listener: Listener, route: Route, cluster: Cluster) -> bool:
    """Whether a listener allows the kind and the namespace of a route."""
    source: str = listener.namespaces.get("from", "Same")
    name = route.obj.metadata.namespace
    if route.kind not in listener.kinds:
        return False
    if source != "Selector":
        return source == "All" or name == gateway.obj.metadata.namespace
    namespace = cluster.get("namespaces", name)
    selector = listener.namespaces.get("selector")
    if namespace is None or selector is None:
        return False
    try:
        return from_message(LabelSelector(**selector)).matches(namespace.metadata.labels)
    except SelectorError:
        return False


# -- backends --------------------------------------------------------------------------------------------------------


def _resolve_backend(route: Route, ref: Mapping[str, Any], cluster: Cluster) -> Backend:
    target = Reference.parse(ref, route.obj.metadata.namespace, "Service")
    port = ref.get("port", 0)
    problem = _check_backend(route, target, port, cluster)
    return Backend(target.key, port, ref.get("weight", 1), ref.get("filters", ()), problem)


def _check_backend(route: Route, target: Reference, number: int, cluster: Cluster) -> Problem | None:
    if target.full_kind != "Service":
        return Problem("InvalidKind", f"a backend must be a Service, not {target.full_kind}")
    if denied := check_grant(cluster, route.kind, route.obj.metadata.namespace, target):
        return denied
    service = cluster.get("services", target.key)
    if service is None:
        return Problem("BackendNotFound", f"Service {target.key} does not exist")
    if service.spec.type == "ExternalName":  # it could lead to another namespace without a ReferenceGrant
        return Problem("InvalidKind", f"Service {target.key} is of type ExternalName, which is not supported")
    port = next((port for port in service.spec.ports if port.port == number and port.protocol in ("", "TCP")), None)
    if port is None:
        return Problem("BackendNotFound", f"Service {target.key} has no TCP port {number}")
    for policy in cluster.list(names.BACKEND_TLS_POLICIES):
        for ref in fields.read_spec(policy, fields.POLICY)[0].get("targetRefs", ()):
            is_target = Reference.parse(ref, policy.metadata.namespace, "Service") == target
            if is_target and ref.get("sectionName", port.name) == port.name:
                message = f"Service {target.key} has a BackendTLSPolicy, which knarr cannot enforce"
                return Problem("UnsupportedProtocol", message)
    return None


# -- values ----------------------------------------------------------------------------------------------------------


def _unsupported_values(rule: Mapping[str, Any]) -> Iterator[str]:
    """Yield a description of each value in a route rule that the proxy cannot handle."""
    for pattern in _patterns(rule):
        try:
            compile_route_pattern(pattern)
        except PatternError as err:
            yield f"the regular expression {pattern!r} ({err})"
    for duration in rule.get("timeouts", {}).values():
        if DURATION.sub("", duration):
            yield f"the duration {duration!r}"
    for owner in (rule, *rule.get("backendRefs", ())):
        for filter_ in owner.get("filters", ()):
            yield from (
                f"control characters in {text!r}" for text in _strings(filter_) if CONTROL_CHARACTER.search(text)
            )
            for modifier in (filter_.get(f"{side}HeaderModifier", {}) for side in ("request", "response")):
                yield from _unsupported_headers(modifier)


def _patterns(rule: Mapping[str, Any]) -> Iterator[str]:
    for match in rule.get("matches", ()):
        for part in (match.get("path"), match.get("method"), *match.get("headers", ()), *match.get("queryParams", ())):
            if isinstance(part, dict) and part.get("type") == "RegularExpression":
                yield from (part[key] for key in ("value", "service", "method") if key in part)


def _strings(value: object) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict | list):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _strings(item)


def _unsupported_headers(modifier: Mapping[str, Any]) -> Iterator[str]:
    for action, entries in modifier.items():
        for entry in entries:
            name = entry if action == "remove" else entry.get("name", "")
            is_ambiguous = name.lower() == "host" and action != "set"
            if not HEADER_NAME.fullmatch(name) or name.lower() in FRAMING_HEADERS or is_ambiguous:
                yield f"'{action}' for the header {name!r}"
