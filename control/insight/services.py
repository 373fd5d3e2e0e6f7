"""Explains which pods a Service or Ingress reaches, using the functions of the endpoint controllers. Pure."""

import json
import re
from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from difflib import get_close_matches
from shlex import quote
from typing import Any

from control.api import meta
from control.api.cluster.events import LISTEN_FAILED, LISTENING, PORT_IN_USE, REFUSED
from control.api.formats.selectors import from_labels, from_message
from control.api.gateway.names import is_gateway_service
from control.api.networking.ingress import CLASS, NAME, NAMESPACE, certificate_errors, is_served
from control.controllers.network.target_ports import ports_of, serves, target_port
from control.insight import container_failures, remedies
from control.insight.cluster_view import ClusterView
from control.insight.formatting import (
    Finding,
    Step,
    ago,
    because,
    build_response,
    count,
    join_names,
    namespace_flag,
    object_arg,
)
from protos.k8s import core_v1_pb2 as core
from protos.k8s.networking_v1_pb2 import Ingress
from protos.knarr import insight_pb2 as pb

EXAMINED_MAX = 3
"""The maximum number of pods of a service whose sockets and network policies are checked."""
BUILT_IN = {
    "default/kubernetes": "the API server",
    **dict.fromkeys(("kube-system/kube-dns", "kube-system/ingress"), "the proxy of each node"),
}
CLIENTS_MAX = 10
REFUSALS_S = 600
"""How long a refused connection is reported, in seconds."""
LISTEN_FAILURES_S = 75
"""A proxy repeats its PortInUse or ListenFailed event every 30 seconds, so an older one no longer applies."""
SIMILARITY = 0.85
"""How similar, from 0 to 1, the labels of other pods must be to be suggested as a correction of a selector."""


def selected_pods(service: core.Service, world: ClusterView) -> list[core.Pod]:
    """The pods that a service selects."""
    if not service.spec.selector:
        return []
    selector = from_labels(service.spec.selector)
    return [pod for pod in world.list("pods", service.metadata.namespace) if selector.matches(pod.metadata.labels)]


def exclusion_reason(service: core.Service, pod: core.Pod) -> str:
    """Why a service does not send requests to a pod that it selects; "" if it does."""
    if meta.is_deleting(pod):
        return "it is being deleted"
    if not serves(pod):
        return "it has no IP address yet" if not pod.status.podIP else "it has terminated"
    if not meta.pod_is_ready(pod) and not service.spec.publishNotReadyAddresses:
        return "it is not ready"
    if len(ports_of(service, pod)) < len(service.spec.ports):
        names = [port.targetPort.strVal for port in service.spec.ports if port.targetPort.type == 1]
        return f"it has no port named {join_names(names)}"
    return ""


def traffic(pod: core.Pod, world: ClusterView) -> Iterator[pb.Reason]:
    """Which services send requests to a pod."""
    namespace = pod.metadata.namespace
    services = [s for s in world.list("services", namespace) if s.spec.selector and pod in _filter_selected(s, [pod])]
    if not services:
        if "services" not in world.hidden:
            near = [text for s in world.list("services", namespace) if (text := _describe_near_match(s, pod))]
            yield because("No service sends it requests, because none selects its labels.", near)
        return
    for service in services:
        reason = exclusion_reason(service, pod)
        yield because(
            f"Service {service.metadata.name} sends it {f'no requests: {reason}' if reason else 'requests'}.",
            about=service,
        )


def _filter_selected(service: core.Service, pods: Iterable[core.Pod]) -> list[core.Pod]:
    selector = from_labels(service.spec.selector)
    return [pod for pod in pods if selector.matches(pod.metadata.labels)]


def _describe_near_match(service: core.Service, pod: core.Pod) -> str:
    """The labels that the pod lacks, for a service that selects some of its labels."""
    selector, labels = service.spec.selector, pod.metadata.labels
    differing = [key for key in selector if labels.get(key) != selector[key]]
    if not selector or (len(differing) == len(selector) and not any(key in labels for key in selector)):
        return ""
    lacks = [f"{key}={selector[key]}" + (f" (it has {labels[key]})" if key in labels else "") for key in differing]
    return f"Service {service.metadata.name} requires {join_names(lacks)}."


def why_service(service: core.Service, world: ClusterView) -> pb.WhyResponse:
    """Explain why a service has no endpoints, or which it has."""
    name = f"Service {service.metadata.name}"
    if service.spec.type == "ExternalName":
        text = f"{name} is a DNS alias for {service.spec.externalName}, so it needs no pods."
        return build_response(service, text, is_problem=False)
    if not service.spec.selector:
        return _explain_no_selector(service, world)
    pods = selected_pods(service, world)
    ready = [pod for pod in pods if not exclusion_reason(service, pod)]
    reasons = [
        because(f"Pod {pod.metadata.name} receives no requests: {reason}.", about=pod)
        for pod in pods
        if (reason := exclusion_reason(service, pod))
    ]
    if not pods:
        return _explain_no_pods(service, world)
    examined = [pod for pod in pods if meta.pod_is_ready(pod) and not meta.is_deleting(pod)][:EXAMINED_MAX]
    if problems := [problem for pod in examined if (problem := _check_target_ports(service, pod, world))]:
        return problems[0]
    if not ready:
        return build_response(service, f"{name} has no endpoints.", reasons[:10], cause=pods[0])
    policies = [_denying_policies(pod, world) for pod in ready[:EXAMINED_MAX]]
    if all(policies):
        return _explain_denied(service, policies[0][0])
    text = f"{name} sends requests to {count(len(ready), 'pod')}."
    if service.spec.type == "LoadBalancer" and not service.status.loadBalancer.ingress:
        text = f"{name} works inside the cluster, but has no external address yet."
        if other := service.spec.loadBalancerClass:
            return build_response(service, text, [because(f"The controller for the class {other} must assign one.")])
        reason = "The load balancer address range is exhausted, or the controllers are not running."
        return build_response(
            service, text, [because(reason), *reasons[:10]], [("ctl status", "check the controllers")]
        )
    return build_response(service, text, reasons[:10], is_problem=False)


def recent_connections(service: core.Service, world: ClusterView) -> Iterator[pb.Reason]:
    """The clients that have connected to a service recently, and those that the proxies have refused."""
    callers, events = world.callers(service), world.events(service)
    refusals = [e for e in events if e.reason == REFUSED and world.now - e.lastTimestamp.seconds < REFUSALS_S]
    if not callers and not refusals:
        yield from [because("No connections were seen in the last two minutes.")] if callers is not None else ()
        return
    all_pods = list(world.list("pods")) or world.list("pods", service.metadata.namespace)
    pods = {pod.status.podIP: pod for pod in all_pods if serves(pod) and not pod.spec.hostNetwork}

    def client(address: str, text: str) -> pb.Reason:
        pod = pods.get(address)
        source = f"Pod {pod.metadata.name} in {pod.metadata.namespace}" if pod is not None else address
        return because(f"{source}: {text}.", about=pod)

    counts = Counter[str]()
    for caller in callers or ():
        counts[caller.address] += caller.connections
    if counts:
        clients = [client(address, count(number, "connection")) for address, number in counts.most_common(CLIENTS_MAX)]
        yield because(f"It had connections from {count(len(counts), 'client')} in the last two minutes.", clients)
    clients = [
        client(match[1], f"port {match[2]}, most recently {ago(event.lastTimestamp, world.now)}")
        for event in reversed(refusals)
        if (match := re.search(r"from (\S+) to port (\d+)", event.message))
    ]
    if clients:
        yield because("Connections were refused, because no pod accepted them.", clients[:CLIENTS_MAX])


def _explain_no_pods(service: core.Service, world: ClusterView) -> pb.WhyResponse:
    name, flag, selector = f"Service {service.metadata.name}", namespace_flag(service), dict(service.spec.selector)
    if "pods" in world.hidden:
        return build_response(service, f"{name} selects pods, which you may not list.", is_problem=False)
    for plural in ("deployments", "statefulsets", "daemonsets", "replicationcontrollers"):
        for owner in world.list(plural, service.metadata.namespace):
            if from_labels(selector).matches(owner.spec.template.metadata.labels):
                return build_response(service, f"{name} has no endpoints.", cause=owner)
    pods = list(world.list("pods", service.metadata.namespace))
    steps = [(f"ctl get pods{flag} --show-labels", "compare the labels of the pods with the selector")]
    existing = {
        _format_labels({key: pod.metadata.labels[key] for key in selector if key in pod.metadata.labels})
        for pod in pods
    }
    for similar in get_close_matches(_format_labels(selector), sorted(existing - {""}), 1, SIMILARITY):
        steps.insert(
            0, (f"ctl set selector {object_arg(service)}{flag} {similar}", "select the pods with similar labels")
        )
    text = f"{name} has no endpoints: no pod has the label{'s' * (len(selector) > 1)} {_format_labels(selector)}."
    near = dict.fromkeys(hint for pod in pods if (hint := _describe_near_match(service, pod)))
    return build_response(service, text, list(near)[:5], steps)


def _format_labels(labels: dict[str, str]) -> str:
    return ",".join(f"{key}={value}" for key, value in sorted(labels.items()))


def _check_target_ports(service: core.Service, pod: core.Pod, world: ClusterView) -> pb.WhyResponse | None:
    """The explanation if a ready pod does not listen on a target port of the service; None otherwise."""
    for index, port in enumerate(service.spec.ports):
        number, protocol = target_port(port, pod), port.protocol or "TCP"
        if number is None:
            cause = f"pod {pod.metadata.name} has no port named {port.targetPort.strVal}"
        elif protocol != "SCTP" and (problem := container_failures.port_problem(pod, number, protocol, world)):
            cause = f"it forwards them to port {number}, but in pod {pod.metadata.name} {problem}"
        else:
            continue
        used = [target_port(service_port, pod) for service_port in service.spec.ports]
        steps = [
            set_field(service, f"/spec/ports/{index}/targetPort", other, "target the port that the pod listens on")
            for other in container_failures.open_ports(pod, protocol, world)
            if other not in used
        ][:2]
        steps.append(remedies.manifest(pod, world, "check how the program is started: it must listen on 0.0.0.0"))
        steps.append(remedies.logs(pod, "", "show the container's logs"))
        text = f"Service {service.metadata.name} refuses connections to its port {port.port}: {cause}."
        return build_response(service, text, steps=steps)
    return None


def set_field(obj: Any, path: str, value: Any, purpose: str) -> Step:
    """The step that sets the field at a JSON pointer."""
    patch = remedies.as_patch([{"op": "add", "path": path, "value": value}])
    return f"ctl patch {object_arg(obj)}{namespace_flag(obj)} --type=json {patch}", purpose


def _denying_policies(pod: core.Pod, world: ClusterView) -> list[Any]:
    """The network policies that isolate a pod, if none of them allows any ingress traffic."""
    policies = [
        policy
        for policy in world.list("networkpolicies", pod.metadata.namespace)
        if "Ingress" in policy.spec.policyTypes and from_message(policy.spec.podSelector).matches(pod.metadata.labels)
    ]
    return [] if any(policy.spec.ingress for policy in policies) else policies


def _explain_denied(service: core.Service, policy: Any) -> pb.WhyResponse:
    name = service.metadata.name
    text = f"No pod can reach service {name}: network policy {policy.metadata.name} denies all ingress to its pods."
    spec = {"podSelector": {"matchLabels": dict(service.spec.selector)}, "ingress": [{"from": [{"podSelector": {}}]}]}
    manifest = {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": f"to-{name}"}}
    command = f"echo {quote(json.dumps(manifest | {'spec': spec}))} | ctl create{namespace_flag(service)} -f -"
    return build_response(service, text, steps=[(command, "allow traffic from this namespace, if that is intended")])


def _explain_no_selector(service: core.Service, world: ClusterView) -> pb.WhyResponse:
    name = f"Service {service.metadata.name}"
    endpoints = world.get("endpoints", meta.key(service))
    for text, steps in listen_failures(service, world):
        return build_response(service, f"{name} has a port that is not open: {text}.", steps=steps)
    if is_gateway_service(service) and (owner := meta.controller_of(service)) is not None:
        text = f"{name} has the addresses of Gateway {owner.name}. It needs no pods: the proxy of each node serves it."
        steps = [
            (f"ctl why {quote(f'gateway/{owner.name}')}{namespace_flag(service)}", "check the Gateway and its routes")
        ]
        return build_response(service, text, steps=steps, is_problem=False)
    if server := BUILT_IN.get(meta.key(service)):
        return build_response(service, f"{name} needs no pods: {server} serves it.", is_problem=False)
    if "endpoints" in world.hidden:
        return build_response(service, f"{name} has no selector, and you may not list its Endpoints.", is_problem=False)
    addresses = [address.ip for subset in (endpoints.subsets if endpoints else ()) for address in subset.addresses]
    for endpoint_slice in world.list("endpointslices", service.metadata.namespace) if not addresses else ():
        if endpoint_slice.metadata.labels.get("kubernetes.io/service-name") == service.metadata.name:
            addresses += [address for endpoint in endpoint_slice.endpoints for address in endpoint.addresses]
    if addresses:
        text = f"{name} sends requests to {join_names(addresses)}, according to its manually created Endpoints."
        return build_response(service, text, is_problem=False)
    notes = ["Without a selector, its Endpoints must be created manually."]
    steps = [(f"ctl edit {'service/' + service.metadata.name}{namespace_flag(service)}", "add a selector")]
    return build_response(service, f"{name} has no endpoints: it has no selector.", notes, steps)


def listen_failures(
    service: core.Service, world: ClusterView, ports: Collection[int] | None = None
) -> Iterator[Finding]:
    """The addresses of a Gateway's or the Ingresses' Service that a proxy cannot open. ``ports`` limits the check."""
    if not world.visible("events", service.metadata.namespace):
        return
    checked = [port for port in service.spec.ports if ports is None or port.port in ports]
    numbers = {number for port in checked for number in (port.port, port.nodePort)}
    events = world.events(service)
    opened = {
        (event.source.host, event.message.rpartition(" ")[2]): event.lastTimestamp.seconds
        for event in events
        if event.reason == LISTENING
    }
    for event in reversed(events):
        is_recent = world.now - event.lastTimestamp.seconds < LISTEN_FAILURES_S
        is_current = is_recent and event.reason in (PORT_IN_USE, LISTEN_FAILED)
        match = re.search(r"(\S+:(\d+)): (.*)", event.message) if is_current else None
        if (
            match
            and int(match[2]) in numbers
            and opened.get((event.source.host, match[1]), 0) < event.lastTimestamp.seconds
        ):
            host = f"node {event.source.host}" if event.source.host else "a node"
            text = f"{ago(event.lastTimestamp, world.now)}, {host} could not listen on {match[1]} ({match[3]})"
            purpose = f"on {host}, find the process that uses the port; the proxy binds it as soon as it is free"
            yield text, [(f"ss -ltnp 'sport = {match[2]}'", purpose)]


def store_certificate(namespace: str, name: str, replace: bool) -> Step:
    """The step that creates or replaces a TLS Secret."""
    command = f"ctl create secret tls {quote(name)}{_namespace_flag(namespace)} --cert=tls.crt --key=tls.key"
    suffix = " --dry-run=client -o yaml | ctl replace --force -f -" if replace else ""
    return command + suffix, "store the certificate and its key"


def _namespace_flag(namespace: str) -> str:
    return "" if namespace == "default" else f" -n {quote(namespace)}"


def _routes(ingress: Ingress) -> Iterator[tuple[str, str, Any]]:
    """Host and path of each route, the JSON pointer of its backend's service, and that service's name and port."""
    if ingress.spec.HasField("defaultBackend"):
        yield "everything else", "/spec/defaultBackend/service", ingress.spec.defaultBackend.service
    for index, rule in enumerate(ingress.spec.rules):
        for number, path in enumerate(rule.ingressRuleValue.http.paths):
            pointer = f"/spec/rules/{index}/http/paths/{number}/backend/service"
            yield f"{rule.host or '*'}{path.path or '/'}", pointer, path.backend.service


def targets(ingress: Ingress, world: ClusterView) -> Iterator[tuple[str, str, core.Service | None]]:
    """Host and path of each route, the name of its service, and the service if it exists."""
    for route, _, backend in _routes(ingress):
        yield route, backend.name, world.get("services", f"{ingress.metadata.namespace}/{backend.name}")


def why_ingress(ingress: Ingress, world: ClusterView) -> pb.WhyResponse:
    """Explain where an ingress sends requests."""
    classes = {ingress_class.metadata.name: ingress_class for ingress_class in world.list("ingressclasses")}
    name, class_name = f"Ingress {ingress.metadata.name}", ingress.spec.ingressClassName
    if class_name not in classes and "ingressclasses" not in world.hidden:
        text = f"{name} is not served: " + (
            f"its class {class_name} does not exist." if class_name else "it has no class."
        )
        steps = [("ctl get ingressclasses", "list the classes")]
        if CLASS in classes:
            steps.insert(0, set_field(ingress, "/spec/ingressClassName", CLASS, "use the built-in class"))
        return build_response(ingress, text, steps=steps)
    reasons: list[pb.Reason] = []
    if class_name in classes and not is_served(ingress, classes):
        reasons.append(because(f"The controller {classes[class_name].spec.controller} is responsible for it."))
    shared = world.peek("services", f"{NAMESPACE}/{NAME}") if is_served(ingress, classes) else None
    for text, steps in listen_failures(shared, world) if shared is not None else ():
        return build_response(ingress, f"{name} has a port that is not open: {text}.", steps=steps)
    services = {item.metadata.name: item for item in world.list("services", ingress.metadata.namespace)}
    if "services" in world.hidden:
        return build_response(ingress, f"{name} routes to services, which you may not list.", reasons, is_problem=False)
    cause = None
    for route, pointer, backend in _routes(ingress):
        if problem := _check_backend(ingress, pointer, backend, services):
            return build_response(ingress, f"{name} sends {route} to {problem[0]}.", reasons, problem[1])
        result = why_service(service := services[backend.name], world)
        reasons.append(because(f"{route}: {result.summary}", about=service))
        cause = cause or (service if result.is_problem else None)
    for secret, error in certificate_errors(ingress, lambda key: world.get("secrets", key)):
        if "secrets" not in world.hidden:
            text = f"{name} has no certificate: its secret {secret} {error}."
            is_absent = world.lacks("secrets", f"{ingress.metadata.namespace}/{secret}")
            return build_response(
                ingress, text, reasons, [store_certificate(ingress.metadata.namespace, secret, not is_absent)]
            )
    text = f"{name} does not reach all its pods." if cause else f"{name} sends requests to its services."
    return build_response(ingress, text, reasons, is_problem=cause is not None, cause=cause)


def _check_backend(ingress: Ingress, pointer: str, backend: Any, services: dict[str, core.Service]) -> Finding | None:
    service = services.get(backend.name)
    if service is None:
        steps = suggest_services(ingress, f"{pointer}/name", f"{ingress.metadata.namespace}/{backend.name}", services)
        return f"service {backend.name}, which does not exist", steps
    ports, port = service.spec.ports, backend.port.name or backend.port.number
    if (number := intended_port(service, port)) is None:
        return None
    available = join_names(
        [
            f"{service_port.port} ({service_port.name})" if service_port.name else str(service_port.port)
            for service_port in ports
        ]
    )
    step = set_field(ingress, f"{pointer}/port", {"number": number}, "use the service's port, not the pod's")
    return f"port {port} of service {backend.name}, which has only {available}", [step]


def suggest_services(obj: Any, pointer: str, missing: str, existing: Iterable[str]) -> list[Step]:
    """The steps for a reference to a Service that does not exist. ``missing`` is its key, ``existing`` are names."""
    namespace, name = meta.split_key(missing)
    similar = get_close_matches(name, sorted(existing), 1)
    steps = [set_field(obj, pointer, other, "use the service with a similar name") for other in similar]
    return [*steps, (f"ctl get services{_namespace_flag(namespace)}", "list the services")]


def intended_port(service: core.Service, requested: int | str) -> int | None:
    """The port that a reference to a Service probably means; None if the Service has the requested one."""
    ports = service.spec.ports
    if service.spec.type == "ExternalName" or not ports or any(requested in (port.name, port.port) for port in ports):
        return None
    return next((port for port in ports if port.targetPort.intVal == requested), ports[0]).port
