"""Explains HTTPRoutes and GRPCRoutes by checking their Gateways, backend Services and pods."""

from collections.abc import Iterator
from difflib import get_close_matches
from functools import partial

from knarr.control.api.gateway import names
from knarr.control.api.gateway.precedence import backend_protocol
from knarr.control.api.meta import ApiObject
from knarr.control.api.networking.precedence import find_port
from knarr.control.insight import protocols, shadowing
from knarr.control.insight import services as service_insight
from knarr.control.insight.checklist import Checklist, Issue
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import Step, because, join_names, namespace_flag, object_arg
from knarr.control.insight.gatewayapi import (
    Backend,
    Parent,
    Rule,
    addresses_of,
    candidate_listeners,
    describe_requests,
    gateway_kind,
    hostnames_on,
    is_parent,
    listeners_of,
    name_from,
    parents_of,
    rules_of,
    spec_of,
)
from knarr.control.insight.gateways import (
    check_freshness,
    check_listener,
    controller_of,
    edit_step,
    gateway_issues,
    grant_step,
)
from knarr.control.insight.remedies import set_field
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.core_v1_pb2 import ServicePort
from knarr.protos.knarr import insight_pb2 as pb

ROUTES_MAX = 10
"""The maximum number of routes of a Gateway to check."""

Check = Issue | pb.Reason
"""The result of one check, which is either a problem (``Issue``) or a line of information (``Reason``)."""


def why_route(route: ApiObject, cluster: ClusterView) -> pb.WhyResponse:
    """Explain whether a route is served, and where it sends requests."""
    parents = parents_of(route)
    checks = Checklist(checked=["status conditions"])
    _add(checks, (check for parent in parents for check in _check_parent(route, parent, cluster)))
    if not parents:
        steps = [(f"ctl get {names.GATEWAYS} -A", "list the Gateways"), edit_step(route, "name one in spec.parentRefs")]
        checks.issues.append(Issue("is not attached to a Gateway: it has no parentRefs", steps))
    if not checks.issues:
        for parent in parents:
            gateway = gateway_of(parent, cluster)
            if gateway is None:
                continue
            for listener in candidate_listeners(route, parent, gateway):
                hosts = [host for host in hostnames_on(route, listener) if "*" not in host]
                check_listener(checks, gateway, listener, hosts, cluster)
        shadowing.check_route(checks, route, names.ROUTES[gateway_kind(route)], cluster)
    _add(checks, _check_rules(checks, route, parents, cluster))
    healthy = f"is accepted by {join_names([*dict.fromkeys(name_from(route, parent.target) for parent in parents)])}"
    return checks.report(route, healthy, [(f"ctl url {object_arg(route)}{namespace_flag(route)}", "print its URL")])


def _add(checks: Checklist, results: Iterator[Check]) -> None:
    for result in results:
        if isinstance(result, Issue):
            checks.issues.append(result)
        else:
            checks.reasons.append(result)


def gateway_of(parent: Parent, cluster: ClusterView) -> ApiObject | None:
    """Return the Gateway that a parentRef refers to, or None if the Gateway is missing or not visible."""
    return cluster.peek(names.GATEWAYS, parent.target.key) if parent.is_gateway else None


def is_missing(parent: Parent, cluster: ClusterView) -> bool:
    """Return whether a parentRef refers to a Gateway that definitely does not exist."""
    is_visible = parent.is_gateway and cluster.visible(names.GATEWAYS, parent.target.namespace) is not None
    return is_visible and gateway_of(parent, cluster) is None


def routes_of(gateway: ApiObject, cluster: ClusterView) -> list[ApiObject]:
    """Return the routes that refer to a Gateway.

    Without cluster-wide access, only the Gateway's namespace is searched.
    """
    routes = [
        route
        for resource in names.ROUTES.values()
        for route in cluster.visible(resource) or cluster.visible(resource, gateway.metadata.namespace) or ()
    ]
    return [route for route in routes if any(is_parent(gateway, parent) for parent in parents_of(route))]


def add_routes(response: pb.WhyResponse, gateway: ApiObject, cluster: ClusterView) -> None:
    """Extend the explanation of a Gateway with the state of its routes."""
    routes = routes_of(gateway, cluster)
    results = [(route, why_route(route, cluster)) for route in routes[:ROUTES_MAX]]
    response.reasons.extend(because(result.summary, about=route) for route, result in results)
    if len(routes) > ROUTES_MAX:
        response.reasons.append(because(f"{ROUTES_MAX} of its {len(routes)} routes were checked."))
    if any(cluster.visible(resource) is None for resource in names.ROUTES.values()):
        response.reasons.append(because("You may not list the routes of all namespaces, so some may be missing."))
    failing = [route for route, result in results if result.is_problem]
    if failing and not response.is_problem:
        response.summary += f" {len(failing)} of its routes {'needs' if len(failing) == 1 else 'need'} attention."
        response.observations.append(f"{object_arg(failing[0])} needs attention")
        response.next.insert(
            0, pb.Step(command=f"ctl why {object_arg(failing[0])}{namespace_flag(failing[0])}", purpose="explain it")
        )


# -- parents ---------------------------------------------------------------------------------------------------------


def _check_parent(route: ApiObject, parent: Parent, cluster: ClusterView) -> Iterator[Check]:
    name = name_from(route, parent.target)
    status = parent.status
    gateway = gateway_of(parent, cluster)
    if is_missing(parent, cluster):
        yield Issue(f"refers to {name}, which does not exist", _suggest_gateways(route, parent, cluster))
        return
    listeners = []
    controller = str(status.entry.get("controllerName", ""))
    if gateway is not None:
        listeners = candidate_listeners(route, parent, gateway)
        controller = controller_of(gateway, cluster) or controller
    is_accepted = status.is_true("Accepted") and not status.outdated
    if gateway is not None and any(gateway_issues(gateway, listeners, cluster)):
        yield Issue(f"is not {'fully ' if is_accepted else ''}served by {name}", cause=gateway)
        if not status.is_reported:
            return
    if not parent.is_gateway and not status.is_reported:
        yield Issue(f"has no status for {name}: knarr serves only routes whose parent is a Gateway")
    elif issue := check_freshness(status, controller, f" for {name}"):
        yield issue
    elif not is_accepted:
        failure = status.failure("Accepted") or "it has no Accepted condition"
        yield Issue(f"is not accepted by {name}: {failure}", _suggest_acceptance(route, parent, gateway))
    elif failure := status.failure("PartiallyInvalid"):
        yield Issue(f"has rules that {name} does not serve: {failure}", [edit_step(route, "correct these rules")])
    if gateway is None and parent.is_gateway:
        yield because(f"{name} was not checked: you may not list the Gateways of its namespace.")
    elif gateway is not None and is_accepted and addresses_of(gateway):
        on = f", with listener {join_names([str(listener) for listener in listeners])}" if listeners else ""
        yield because(f"{name} has the address {join_names(addresses_of(gateway))}{on}.", about=gateway)


def _suggest_gateways(route: ApiObject, parent: Parent, cluster: ClusterView) -> list[Step]:
    target = parent.target
    steps = []
    for gateway in cluster.visible(names.GATEWAYS) or ():
        if gateway.metadata.name == target.name:
            namespace = gateway.metadata.namespace
            purpose = f"use the Gateway of this name in namespace {namespace}"
            steps.append(set_field(route, f"{parent.pointer}/namespace", namespace, purpose))
    existing = sorted(gateway.metadata.name for gateway in cluster.visible(names.GATEWAYS, target.namespace) or ())
    for name in get_close_matches(target.name, existing, 1):
        steps.append(set_field(route, f"{parent.pointer}/name", name, "use the Gateway with a similar name"))
    return [*steps[:2], (f"ctl get {names.GATEWAYS} -A", "list the Gateways")]


def _suggest_acceptance(route: ApiObject, parent: Parent, gateway: ApiObject | None) -> list[Step]:
    reason = parent.status.reason("Accepted")
    steps = [edit_step(route, "correct its spec")]
    if gateway is None:
        return steps
    if reason == "NotAllowedByListeners":
        return [edit_step(gateway, "admit the route in allowedRoutes of a listener")]
    if reason in ("NoMatchingParent", "NoMatchingListenerHostname"):
        steps.append((f"ctl why {object_arg(gateway)}{namespace_flag(gateway)}", "list the listeners"))
    existing = [listener.name for listener in listeners_of(gateway)]
    if parent.section is not None and parent.section not in existing:
        for name in get_close_matches(parent.section, existing, 1, cutoff=0):
            steps.insert(0, set_field(route, f"{parent.pointer}/sectionName", name, f"use the listener {name}"))
    return steps


# -- backends --------------------------------------------------------------------------------------------------------


def _check_rules(checks: Checklist, route: ApiObject, parents: list[Parent], cluster: ClusterView) -> Iterator[Check]:
    rules = list(rules_of(route))
    for status in (parent.status for parent in parents if not parent.status.outdated):
        if failure := status.failure("ResolvedRefs"):
            backends = (backend for rule in rules for backend in rule.backends)
            reason = status.reason("ResolvedRefs")
            steps = [step for backend in backends for step in _suggest_backend(route, backend, reason, cluster)]
            yield Issue(f"has an invalid reference: {failure}", steps or [edit_step(route, "correct the reference")])
    is_resolved = not any(parent.status.failure("ResolvedRefs") for parent in parents if not parent.status.outdated)
    if not rules:
        yield Issue("has no rules", [edit_step(route, "add a rule with backendRefs")])
    for rule in rules:
        requests = describe_requests(route, rule)
        if rule.redirects:
            yield because(f"{requests} is redirected.")
        elif not any(backend.share for backend in rule.backends) and (rule.backends or not rule.has_filters):
            text = f"has no backend{' with a weight above 0' if rule.backends else ''} for {requests}"
            yield Issue(text, [edit_step(route, "correct the backendRefs of this rule")])
        for backend in rule.backends:
            yield from _check_backend(checks, route, rule, backend, is_resolved, cluster)


def _check_backend(
    checks: Checklist, route: ApiObject, rule: Rule, backend: Backend, is_resolved: bool, cluster: ClusterView
) -> Iterator[Check]:
    """Check one backend of a route.

    ``is_resolved`` is false if the route's status already reports an invalid reference.
    """
    target = backend.target
    name = name_from(route, backend.target)
    requests = describe_requests(route, rule, backend)
    if target.full_kind != "Service":
        yield because(f"{requests}: {name} was not checked, because it is not a Service.")
    elif cluster.visible("services", target.namespace) is None:
        yield because(f"{requests}: {name} was not checked, because you may not list the Services of its namespace.")
    elif (service := cluster.peek("services", target.key)) is None:
        steps = _suggest_backend(route, backend, "", cluster)
        issue = Issue(f"sends {requests} to {name}, which does not exist", steps)
        yield issue if is_resolved else because(f"{requests}: {name} does not exist.")
    elif service_insight.intended_port(service, backend.port) is not None:
        steps = _suggest_backend(route, backend, "", cluster)
        issue = Issue(f"sends {requests} to {name}, which has no port {backend.port}", steps)
        yield issue if is_resolved else because(f"{requests}: {name} has no port {backend.port}.", about=service)
    elif cluster.visible("pods", target.namespace) is None:
        yield because(f"{requests}: {name} exists. You may not list its pods.", about=service)
    else:
        port = find_port(service, backend.port) or ServicePort()
        request = _request(route, rule, requests, service, port)
        send = bool(backend.share and port.port) and _is_owned(route)
        known_port = port if port.port else None
        is_healthy = service_insight.check_backend(checks, service, known_port, request, cluster, send)
        if not is_healthy and backend.share:  # a backend without a share gets no requests
            yield Issue(f"sends {requests} to {name}, which needs attention", cause=service)


def _is_owned(route: ApiObject) -> bool:
    return any(parent.status.entry.get("controllerName") == names.CONTROLLER for parent in parents_of(route))


def _request(route: ApiObject, rule: Rule, label: str, service: core.Service, port: ServicePort) -> protocols.Request:
    """Build a test request for a rule's first match.

    The path is left empty unless the match is a plain path without filters.
    """
    match = rule.matches[0]
    host = next(iter(spec_of(route).get("hostnames", ())), "")
    is_known = (
        not rule.has_filters and set(match) <= {"path"} and match.get("path", {}).get("type") != "RegularExpression"
    )
    path = match.get("path", {}).get("value", "/") if is_known else ""
    strip = edit_step(route, "add a URLRewrite filter, if the application does not expect the prefix")
    protocol = backend_protocol(gateway_kind(route), port.appProtocol)
    return protocols.Request(label, protocol, host, path, partial(protocols.set_app_protocol, service, port), strip)


def _suggest_backend(route: ApiObject, backend: Backend, reason: str, cluster: ClusterView) -> list[Step]:
    target = backend.target
    if reason == "RefNotPermitted":
        return [grant_step(route, target, cluster)] if target.namespace != route.metadata.namespace else []
    services = cluster.visible("services", target.namespace)
    if services is None or target.full_kind != "Service":
        return []
    by_name = {service.metadata.name: service for service in services}
    if target.name not in by_name:
        return service_insight.suggest_services(route, f"{backend.pointer}/name", target.key, by_name)
    port = service_insight.intended_port(by_name[target.name], backend.port)
    purpose = "use a port of the Service, not of its pods"
    return [] if port is None else [set_field(route, f"{backend.pointer}/port", port, purpose)]
