"""Explain GatewayClasses and Gateways: their status conditions, listeners and certificates."""

import json
from collections.abc import Iterator, Sequence
from difflib import get_close_matches
from shlex import quote

from knarr.control.api import meta
from knarr.control.api.gateway import names
from knarr.control.api.gateway.references import Reference
from knarr.control.api.meta import ApiObject
from knarr.control.api.networking.ingress import certificate_problem
from knarr.control.insight import certificates, remedies
from knarr.control.insight.checklist import Checklist, Issue
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import (
    Step,
    ago,
    because,
    count,
    join_names,
    kind_name,
    namespace_flag,
    object_arg,
    sentence,
)
from knarr.control.insight.gatewayapi import (
    Listener,
    Status,
    addresses_of,
    listeners_of,
    name_from,
    own_status,
    service_key,
    spec_of,
)
from knarr.control.insight.listeners import check_connection, listen_failures
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr import insight_pb2 as pb


def check_freshness(status: Status, controller: str, scope: str = "") -> Issue | None:
    """Return an issue if a status is missing or outdated. ``controller`` is the controller's name, if known."""
    if status.is_reported and not status.outdated:
        return None
    steps = [("ctl get pods -A", f"check that the controller {controller or 'of its GatewayClass'} is running")]
    if controller == names.CONTROLLER:
        steps = [("ctl status", "check that the controllers are running")]
    subject = f"the controller {controller}" if controller else "its controller"
    if status.outdated:
        return Issue(f"has a change that {subject} has not processed: {status.outdated}", steps)
    return Issue(f"has no status{scope}: {subject} has not processed it", steps)


def edit_step(obj: ApiObject, purpose: str) -> Step:
    """Suggest a command that opens an object in an editor."""
    return f"ctl edit {object_arg(obj)}{namespace_flag(obj)}", purpose


def grant_step(obj: ApiObject, target: Reference, cluster: ClusterView) -> Step:
    """Suggest a command that creates a ReferenceGrant, allowing ``obj`` to refer to ``target``."""
    kind = kind_name(obj)
    namespace = obj.metadata.namespace
    grants = cluster.custom_kind(names.GRANTS)
    manifest = {
        "apiVersion": grants.api_version if grants else f"{names.GROUP}/v1beta1",
        "kind": "ReferenceGrant",
        "metadata": {"name": f"{namespace}-{kind.lower()}s-to-{target.name}"},
        "spec": {
            "from": [{"group": names.GROUP, "kind": kind, "namespace": namespace}],
            "to": [{"group": target.group, "kind": target.kind, "name": target.name}],
        },
    }
    command = f"echo {quote(json.dumps(manifest))} | ctl apply -n {quote(target.namespace)} -f -"
    return command, f"allow {kind}s in namespace {namespace} to refer to {target.kind} {target.key}"


# -- GatewayClasses --------------------------------------------------------------------------------------------------


def why_class(gateway_class: ApiObject, cluster: ClusterView) -> pb.WhyResponse:
    """Explain whether a GatewayClass is accepted, and list its Gateways."""
    gateways = gateways_of(gateway_class, cluster)
    reasons = [because(f"Gateway {meta.key(gateway)} uses it.", about=gateway) for gateway in gateways[:10]]
    steps = [(f"ctl tree {object_arg(gateway_class)}", "show its Gateways and their routes")] if gateways else []
    healthy = f"is accepted by the controller {spec_of(gateway_class).get('controllerName')}"
    return Checklist(class_issues(gateway_class), reasons=reasons).report(gateway_class, healthy, steps)


def class_issues(gateway_class: ApiObject) -> list[Issue]:
    """The problems of a GatewayClass."""
    status = own_status(gateway_class)
    if issue := check_freshness(status, spec_of(gateway_class).get("controllerName", "")):
        return [issue]
    if not status.is_true("Accepted"):
        text = f"is not accepted: {status.failure('Accepted') or 'it has no Accepted condition'}"
        return [Issue(text, [edit_step(gateway_class, "correct its spec")])]
    return []


def gateways_of(gateway_class: ApiObject, cluster: ClusterView) -> list[ApiObject]:
    """Return the Gateways of a GatewayClass.

    The result is empty unless the user may list Gateways in all namespaces.
    """
    gateways = cluster.visible(names.GATEWAYS) or ()
    return [gateway for gateway in gateways if spec_of(gateway).get("gatewayClassName") == gateway_class.metadata.name]


def class_of(gateway: ApiObject, cluster: ClusterView) -> ApiObject | None:
    """The GatewayClass of a Gateway, if it exists and the caller may see it."""
    name = spec_of(gateway).get("gatewayClassName")
    return next((obj for obj in cluster.visible(names.CLASSES) or () if obj.metadata.name == name), None)


def controller_of(gateway: ApiObject, cluster: ClusterView) -> str:
    """Return the name of a Gateway's controller, or "" if it is unknown."""
    gateway_class = class_of(gateway, cluster)
    return str(spec_of(gateway_class).get("controllerName", "")) if gateway_class is not None else ""


# -- Gateways --------------------------------------------------------------------------------------------------------


def why_gateway(gateway: ApiObject, cluster: ClusterView) -> pb.WhyResponse:
    """Explain a Gateway: its class, listeners, certificates and addresses."""
    reasons = []
    listeners = listeners_of(gateway)
    if controller := controller_of(gateway, cluster):
        text = f"GatewayClass {spec_of(gateway)['gatewayClassName']} belongs to the controller {controller}."
        reasons.append(because(text, about=class_of(gateway, cluster)))
    for listener in listeners:
        if listener.status.is_true("Programmed") and not (listener.failure or listener.status.outdated):
            routes = listener.status.entry.get("attachedRoutes")
            attached = f", with {count(routes, 'route')}" if isinstance(routes, int) else ""
            reasons.append(because(f"Listener {listener} is programmed{attached}."))
    issues = list(gateway_issues(gateway, listeners, cluster))
    service = service_of(gateway, cluster)
    if service is not None and not addresses_of(gateway) and cluster.visible("events", gateway.metadata.namespace):
        warnings = [event for event in cluster.events(service) if event.type == "Warning"]
        for event in warnings[-2:]:
            when = ago(event.lastTimestamp, cluster.now)
            text = f"Service {service.metadata.name}, {when}: {sentence(event.message)}"
            reasons.append(because(text, about=service))
    steps = [(f"ctl url {object_arg(gateway)}{namespace_flag(gateway)}", "print its URL")]
    checks = Checklist(issues, reasons=reasons, checked=["status conditions"])
    if not issues:
        for listener in listeners:
            hosts = [] if "*" in listener.hostname else [listener.hostname]
            check_listener(checks, gateway, listener, hosts, cluster)
    return checks.report(gateway, f"is programmed at {join_names(addresses_of(gateway))}", steps)


def check_listener(
    checks: Checklist, gateway: ApiObject, listener: Listener, hosts: Sequence[str], cluster: ClusterView
) -> None:
    """Connect to a listener, and check that its certificates are valid for ``hosts``."""
    if (service := service_of(gateway, cluster)) is not None:
        check_connection(checks, service, listener.port, cluster)
    else:
        checks.skip("listener", "the Gateway has no Service of knarr that you may list")
    secrets = [cluster.peek("secrets", ref.key) for ref in listener.certificates]
    if any(secret is None for secret in secrets):
        checks.skip("certificate", "you may not list its Secret")
    else:
        certificates.check(checks, [secret for secret in secrets if secret is not None], hosts, cluster)


def service_of(gateway: ApiObject, cluster: ClusterView) -> core.Service | None:
    """The Service that knarr has created for a Gateway."""
    service = cluster.peek("services", service_key(gateway))
    return service if service is not None and meta.is_controlled_by(service, gateway) else None


def gateway_issues(gateway: ApiObject, listeners: Sequence[Listener], cluster: ClusterView) -> Iterator[Issue]:
    """Yield the problems of a Gateway and of the given listeners, with the root cause first."""
    status = own_status(gateway)
    if meta.is_deleting(gateway):
        yield Issue("is being deleted")
    elif issue := _check_class(gateway, status, cluster) or check_freshness(status, controller_of(gateway, cluster)):
        yield issue
    elif (failure := status.failure("Accepted")) and status.reason("Accepted") != "ListenersNotValid":
        yield Issue(f"is not accepted: {failure}", [edit_step(gateway, "correct its spec")])
    else:
        yield from _serving_issues(gateway, status, listeners, cluster)


def _check_class(gateway: ApiObject, status: Status, cluster: ClusterView) -> Issue | None:
    name = spec_of(gateway).get("gatewayClassName", "")
    gateway_class = class_of(gateway, cluster)
    if gateway_class is not None:
        is_working = status.is_true("Programmed") and not status.outdated
        if not is_working and class_issues(gateway_class):
            return Issue(f"is not served, because its class {name} is not accepted", cause=gateway_class)
        return None
    classes = cluster.visible(names.CLASSES)
    if classes is None:
        return None
    existing = sorted(obj.metadata.name for obj in classes)
    choices = get_close_matches(name, existing, 1) or [other for other in existing if other == names.CLASS]
    steps = [
        remedies.set_field(gateway, "/spec/gatewayClassName", other, f"use the class {other}") for other in choices
    ]
    text = f"is not served: its class {name} does not exist" if name else "is not served: it has no gatewayClassName"
    return Issue(text, [*steps, ("ctl get gatewayclasses", "list the classes")])


def _serving_issues(
    gateway: ApiObject, status: Status, listeners: Sequence[Listener], cluster: ClusterView
) -> Iterator[Issue]:
    is_programmed = status.is_true("Programmed")
    service = service_of(gateway, cluster)
    types = ["Conflicted", "Accepted", "ResolvedRefs"]
    if is_programmed:  # while the Gateway is not programmed, its listeners only repeat that
        types.append("Programmed")
    has_failed_listener = False
    for listener in listeners:
        failure = listener.status.failure(*types)
        if not failure:
            continue
        has_failed_listener = True
        steps = [*_certificate_steps(gateway, listener, cluster), edit_step(gateway, "correct the listener")]
        yield Issue(f"has a problem with listener {listener}: {failure}", steps)
    steps = [(f"ctl describe {object_arg(service or gateway)}{namespace_flag(gateway)}", "show its events")]
    is_explained = has_failed_listener and status.reason("Programmed") == "Invalid"
    if not is_programmed and not is_explained:
        failure = status.failure("Accepted", "Programmed") or "its controller has not reported the condition yet"
        yield Issue(f"is not programmed: {failure}", steps)
    elif is_programmed and not addresses_of(gateway):
        yield Issue("has no address", steps)
    if service is not None:
        for text, steps in listen_failures(service, cluster, [listener.port for listener in listeners]):
            yield Issue(f"has a port that is not open: {text}", steps)


def _certificate_steps(gateway: ApiObject, listener: Listener, cluster: ClusterView) -> Iterator[Step]:
    reason = listener.status.reason("ResolvedRefs") if listener.status.failure("ResolvedRefs") else ""
    for ref in listener.certificates:
        if reason == "RefNotPermitted" and ref.namespace != gateway.metadata.namespace:
            yield grant_step(gateway, ref, cluster)
        elif reason == "InvalidCertificateRef" and ref.full_kind == "Secret":
            secret = cluster.peek("secrets", ref.key)
            if secret is None or certificate_problem(secret):
                command, _ = certificates.store_certificate(ref.namespace, ref.name, replace=secret is not None)
                yield command, f"store a certificate and its key in {name_from(gateway, ref)}"
