"""Explains an Ingress by following a request: class, listener, precedence, certificate, Service and pod."""

import shlex
from collections.abc import Iterator
from functools import partial
from typing import Any

from knarr.control.api import meta
from knarr.control.api.networking.hostnames import patterns_of
from knarr.control.api.networking.ingress import (
    CLASS,
    NAME,
    NAMESPACE,
    certificate_errors,
    certificate_problem,
    class_of,
    is_served,
)
from knarr.control.api.networking.ingress_annotations import (
    NGINX,
    AccessError,
    access_of,
    ignored_annotations,
    is_canary,
    is_expression,
    restrictions,
    rewrite_target,
)
from knarr.control.api.networking.precedence import PROTOCOLS, REWRITE, backend_protocol, find_port
from knarr.control.insight import certificates, listeners, progress, services, shadowing
from knarr.control.insight.checklist import Checklist, Issue
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import Finding, Step, build_response, join_names, namespace_flag, object_arg
from knarr.control.insight.protocols import Request
from knarr.control.insight.remedies import set_field
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.networking_v1_pb2 import Ingress, IngressServiceBackend, IngressTLS
from knarr.protos.knarr import insight_pb2 as pb

PATHS_MAX = 20
"""The maximum number of Ingress paths that are tested with a real request."""


def why_ingress(ingress: Ingress, cluster: ClusterView) -> pb.WhyResponse:
    """Explain whether requests reach the pods behind an Ingress."""
    classes = {ingress_class.metadata.name: ingress_class for ingress_class in cluster.list("ingressclasses")}
    checks = Checklist()
    class_name = class_of(ingress)
    if "ingressclasses" in cluster.hidden:
        checks.skip("class, listener and route precedence", "you may not list IngressClasses")
    elif class_name not in classes and not is_served(ingress, classes):
        cause = f"its class {class_name} does not exist" if class_name else "it has no class"
        steps = [("ctl get ingressclasses", "list the classes")]
        if class_name:
            steps.insert(0, (f"ctl create ingressclass {shlex.quote(class_name)}", "let knarr serve this class"))
        if CLASS in classes:
            steps.insert(0, set_field(ingress, "/spec/ingressClassName", CLASS, "use the built-in class"))
        return build_response(ingress, f"Ingress {ingress.metadata.name} is not served: {cause}.", steps=steps)
    elif is_served(ingress, classes):
        checks.checked.append("class")
        _check_listener(checks, ingress, cluster)
        _check_annotations(checks, ingress, cluster)
        if is_canary(ingress):
            checks.issues.append(Issue("gets no requests, because it is a canary"))
        else:
            shadowing.check_ingress(checks, ingress, cluster)
    else:
        checks.skip("listener and route precedence", f"the controller {classes[class_name].spec.controller} serves it")
    _check_tls(checks, ingress, cluster)
    _check_backends(checks, ingress, is_served(ingress, classes), cluster)
    if not ingress.status.loadBalancer.ingress and progress.is_new(ingress, cluster):
        checks.pending.append("has no address yet")
    elif not ingress.status.loadBalancer.ingress:
        checks.issues.append(Issue("has no address yet", [("ctl status", "check that the controllers are running")]))
    return checks.report(ingress, "sends requests to its services")


def _check_listener(checks: Checklist, ingress: Ingress, cluster: ClusterView) -> None:
    if cluster.visible("services", NAMESPACE) is None:
        checks.skip("listener", f"you may not list the Services of {NAMESPACE}")
    elif (shared := cluster.peek("services", f"{NAMESPACE}/{NAME}")) is not None:
        ports = [port.port for port in shared.spec.ports if ingress.spec.tls or port.name != "https"]
        listeners.check_ports(checks, shared, cluster, ports)
        if not checks.issues:
            for port in ports:
                listeners.check_connection(checks, shared, port, cluster, is_new=progress.is_new(ingress, cluster))


def _check_annotations(checks: Checklist, ingress: Ingress, cluster: ClusterView) -> None:
    steps = [(f"ctl edit {object_arg(ingress)}{namespace_flag(ingress)}", "correct its annotations")]
    try:
        if "realm" in restrictions(ingress) and cluster.visible("secrets", ingress.metadata.namespace) is not None:
            access_of(ingress, partial(cluster.peek, "secrets"))
    except AccessError as err:
        checks.issues.append(Issue(f"responds to all requests with status 503: {err}", steps))
    checks.warnings += [Issue(text, steps) for text in ignored_annotations(ingress)]


def _check_tls(checks: Checklist, ingress: Ingress, cluster: ClusterView) -> None:
    namespace = ingress.metadata.namespace
    if not ingress.spec.tls:
        return
    if cluster.visible("secrets", namespace) is None:
        checks.skip("certificate", "you may not list Secrets")
        return
    for name, error in certificate_errors(ingress, partial(cluster.peek, "secrets")):
        exists = cluster.peek("secrets", f"{namespace}/{name}") is not None
        step = certificates.store_certificate(namespace, name, replace=exists)
        checks.issues.append(Issue(f"has no certificate: its secret {name} {error}", [step]))
    hosts = [*dict.fromkeys(rule.host.lower() for rule in ingress.spec.rules if rule.host)]
    listed = {host for entry in ingress.spec.tls for host in _tls_hosts(entry)}
    if unlisted := [host for host in hosts if listed.isdisjoint(patterns_of(host))]:
        steps = [(f"ctl edit {object_arg(ingress)}{namespace_flag(ingress)}", "add the host to spec.tls")]
        if unlisted == hosts:
            text = f"has no certificate for {join_names(hosts)}: spec.tls lists only {join_names(sorted(listed))}"
            checks.issues.append(Issue(text, steps))
        else:  # some hosts may be meant for plain HTTP
            checks.warnings.append(Issue(f"its spec.tls has no certificate for {join_names(unlisted)}", steps))
    secured = [host for host in hosts if host not in unlisted] if hosts else sorted(listed)
    for host in secured:
        if (secret := _served_secret(ingress, host, cluster)) is not None:
            certificates.check(checks, [secret], [host], cluster)


def _served_secret(ingress: Ingress, host: str, cluster: ClusterView) -> core.Secret | None:
    """Return the TLS Secret that is served for a host. The most specific match among all Ingresses wins."""
    served = cluster.cached(shadowing.visible_ingresses, ingress.metadata.namespace)
    is_served = any(meta.key(other) == meta.key(ingress) for other in served)
    owners = served if is_served else [ingress]
    entries = [(owner.metadata.namespace, entry) for owner in owners for entry in owner.spec.tls]
    for pattern in patterns_of(host):
        # Among the entries without hosts, the proxy prefers those of the host's own Ingress.
        own = [] if pattern else [(ingress.metadata.namespace, entry) for entry in ingress.spec.tls]
        for namespace, entry in (*own, *entries):
            if pattern not in _tls_hosts(entry):
                continue
            secret: core.Secret | None = cluster.peek("secrets", f"{namespace}/{entry.secretName}")
            if not certificate_problem(secret):
                return secret
    return None


def _tls_hosts(entry: IngressTLS) -> list[str]:
    """Return the host patterns of a ``spec.tls`` entry. An entry without hosts yields "", which matches every host."""
    return [host.lower() for host in entry.hosts] or [""]


def _routes(ingress: Ingress) -> Iterator[tuple[Request, str, Any]]:
    """Yield a test request, the backend's JSON pointer and the backend Service reference for each Ingress path."""
    annotations = ingress.metadata.annotations
    strip = _annotate(ingress, REWRITE, "/", "remove the prefix from requests, if the application does not expect it")
    base = Request("everything else", backend_protocol(ingress), "", "/", partial(_use_protocol, ingress), strip)
    if ingress.spec.HasField("defaultBackend"):
        yield base, "/spec/defaultBackend/service", ingress.spec.defaultBackend.service
    for index, rule in enumerate(ingress.spec.rules):
        for number, path in enumerate(rule.ingressRuleValue.http.paths):
            text = path.path or "/"
            sent = (
                f"/{annotations[REWRITE].lstrip('/')}" if annotations.get(REWRITE) else rewrite_target(ingress) or text
            )
            is_known = not is_expression(ingress, text) and "$" not in sent and "://" not in sent
            request = base._replace(label=f"{rule.host or '*'}{text}", host=rule.host, path=sent if is_known else "")
            yield request, f"/spec/rules/{index}/http/paths/{number}/backend/service", path.backend.service


def _annotate(ingress: Ingress, key: str, value: str, purpose: str) -> Step:
    return f"ctl annotate {object_arg(ingress)}{namespace_flag(ingress)} --overwrite {key}={value}", purpose


def _use_protocol(ingress: Ingress, protocol: str) -> Step:
    value = next((name for name, other in PROTOCOLS.items() if other == protocol), "HTTP")
    return _annotate(ingress, f"{NGINX}backend-protocol", value, "use the protocol that the pod speaks")


def targets(ingress: Ingress, cluster: ClusterView) -> Iterator[tuple[str, str, core.Service | None]]:
    """Yield ``(host and path, Service name, Service or None)`` for each Ingress path."""
    for request, _, backend in _routes(ingress):
        yield request.label, backend.name, cluster.get("services", f"{ingress.metadata.namespace}/{backend.name}")


def _check_backends(checks: Checklist, ingress: Ingress, is_owned: bool, cluster: ClusterView) -> None:
    """Check the backend Services of an Ingress.

    Test requests are sent only if knarr serves the Ingress (``is_owned``).
    """
    by_name = {item.metadata.name: item for item in cluster.list("services", ingress.metadata.namespace)}
    if "services" in cluster.hidden:
        checks.skip("backends", "you may not list Services")
        return
    routes = list(_routes(ingress))
    if not routes:
        checks.issues.append(Issue("has no paths and no default backend"))
    if len(routes) > PATHS_MAX:
        checks.skip("some requests", f"only {PATHS_MAX} paths are tried")
    for index, (request, pointer, backend) in enumerate(routes):
        if not backend.name:
            checks.skip(request.label, "its backend is not a Service")
        elif backend.name not in by_name and progress.is_new(ingress, cluster, progress.APPLY_S):
            checks.pending.append(f"has just been created, and service {backend.name} does not exist yet")
        elif problem := _check_reference(ingress, pointer, backend, by_name):
            checks.issues.append(Issue(f"sends {request.label} to {problem[0]}", problem[1]))
        else:
            service = by_name[backend.name]
            port = find_port(service, backend.port.name or backend.port.number)
            if not services.check_backend(checks, service, port, request, cluster, is_owned and index < PATHS_MAX):
                checks.issues.append(
                    Issue(f"sends {request.label} to service {backend.name}, which needs attention", cause=service)
                )


def _check_reference(
    ingress: Ingress, pointer: str, backend: IngressServiceBackend, by_name: dict[str, core.Service]
) -> Finding | None:
    service = by_name.get(backend.name)
    if service is None:
        steps = services.suggest_services(
            ingress, f"{pointer}/name", f"{ingress.metadata.namespace}/{backend.name}", by_name
        )
        return f"service {backend.name}, which does not exist", steps
    ports = service.spec.ports
    port = backend.port.name or backend.port.number
    if (number := services.intended_port(service, port)) is None:
        return None
    available = join_names(
        [
            f"{service_port.port} ({service_port.name})" if service_port.name else str(service_port.port)
            for service_port in ports
        ]
    )
    step = set_field(ingress, f"{pointer}/port", {"number": number}, "use the service's port, not the pod's")
    return f"port {port} of service {backend.name}, which has only {available}", [step]
