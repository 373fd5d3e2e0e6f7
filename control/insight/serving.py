"""Which pods a service reaches and why not others, with the functions of the endpoint controllers. Pure."""

import json
import re
from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from difflib import get_close_matches
from shlex import quote
from typing import Any

from control.api import meta
from control.api.events import LISTEN_FAILED, LISTENING, REFUSED
from control.api.gateway.names import is_gateway_service
from control.api.ingress import CLASS, NAME, NAMESPACE, certificate_faults, is_served
from control.api.selectors import from_labels, from_message
from control.controllers.serving import ports_of, serves, target_port
from control.insight import remedies, running
from control.insight.words import Finding, Step, ago, answer, because, count, listed, named, within
from control.insight.world import World
from protos.k8s import core_v1_pb2 as core
from protos.k8s.networking_v1_pb2 import Ingress
from protos.knarr import insight_pb2 as pb

EXAMINED_MAX = 3
"""The sockets and policies of at most so many pods of a service are examined."""
BUILT_IN = {
    "default/kubernetes": "the API server",
    **dict.fromkeys(("kube-system/kube-dns", "kube-system/ingress"), "the proxy of each node"),
}
CLIENTS_MAX = 10
REFUSALS_S = 600
"""For how long a refused connection is mentioned, seconds."""
LISTEN_FAILURES_S = 75
"""A proxy repeats its ListenFailed event every 30 seconds, so an older one no longer applies."""
SIMILARITY = 0.85
"""How similar, from 0 to 1, the labels of other pods have to be to count as what a selector meant."""


def selected(service: core.Service, world: World) -> list[core.Pod]:
    """The pods that a service selects."""
    if not service.spec.selector:
        return []
    selector = from_labels(service.spec.selector)
    return [pod for pod in world.list("pods", service.metadata.namespace) if selector.matches(pod.metadata.labels)]


def obstacle(service: core.Service, pod: core.Pod) -> str:
    """Why a service does not send requests to a pod that it selects; "" if it does."""
    if meta.is_deleting(pod):
        return "it is being deleted"
    if not serves(pod):
        return "it has no address yet" if not pod.status.podIP else "it has ended"
    if not meta.pod_is_ready(pod) and not service.spec.publishNotReadyAddresses:
        return "it is not ready"
    if len(ports_of(service, pod)) < len(service.spec.ports):
        names = [port.targetPort.strVal for port in service.spec.ports if port.targetPort.type == 1]
        return f"it has no port named {listed(names)}"
    return ""


def traffic(pod: core.Pod, world: World) -> Iterator[pb.Reason]:
    """Which services send requests to a pod."""
    namespace = pod.metadata.namespace
    services = [s for s in world.list("services", namespace) if s.spec.selector and pod in _matching(s, [pod])]
    if not services:
        if "services" not in world.hidden:
            near = [text for s in world.list("services", namespace) if (text := _near(s, pod))]
            yield because("No service sends it requests, because none selects its labels.", near)
        return
    for service in services:
        why = obstacle(service, pod)
        yield because(
            f"Service {service.metadata.name} sends it {f'nothing: {why}' if why else 'requests'}.", about=service
        )


def _matching(service: core.Service, pods: Iterable[core.Pod]) -> list[core.Pod]:
    selector = from_labels(service.spec.selector)
    return [pod for pod in pods if selector.matches(pod.metadata.labels)]


def _near(service: core.Service, pod: core.Pod) -> str:
    """The labels that the pod lacks, for a service that selects some of its labels."""
    wanted, labels = service.spec.selector, pod.metadata.labels
    differing = [key for key in wanted if labels.get(key) != wanted[key]]
    if not wanted or (len(differing) == len(wanted) and not any(key in labels for key in wanted)):
        return ""
    lacks = [f"{key}={wanted[key]}" + (f" (it has {labels[key]})" if key in labels else "") for key in differing]
    return f"Service {service.metadata.name} asks for {listed(lacks)}."


def why_service(service: core.Service, world: World) -> pb.WhyResponse:
    """Explain why a service has no endpoints, or which it has."""
    name = f"Service {service.metadata.name}"
    if service.spec.type == "ExternalName":
        text = f"{name} is only another name for {service.spec.externalName}: it has no pods, and needs none."
        return answer(service, text, is_problem=False)
    if not service.spec.selector:
        return _by_hand(service, world)
    pods = selected(service, world)
    ready = [pod for pod in pods if not obstacle(service, pod)]
    reasons = [
        because(f"Pod {pod.metadata.name} gets nothing: {why}.", about=pod)
        for pod in pods
        if (why := obstacle(service, pod))
    ]
    if not pods:
        return _without_pods(service, world)
    examined = [pod for pod in pods if meta.pod_is_ready(pod) and not meta.is_deleting(pod)][:EXAMINED_MAX]
    if wrong := [each for pod in examined if (each := _wrong_port(service, pod, world))]:
        return wrong[0]
    if not ready:
        return answer(service, f"{name} has no endpoints.", reasons[:10], cause=pods[0])
    walls = [_walls(pod, world) for pod in ready[:EXAMINED_MAX]]
    if all(walls):
        return _walled(service, walls[0][0])
    text = f"{name} sends requests to {count(len(ready), 'pod')}."
    if service.spec.type == "LoadBalancer" and not service.status.loadBalancer.ingress:
        text = f"{name} works inside the cluster, but has no external address yet."
        if other := service.spec.loadBalancerClass:
            return answer(service, text, [because(f"The controller of the class {other} has to give it one.")])
        why = "All addresses of the load balancer range are taken, or the controllers do not run."
        return answer(service, text, [because(why), *reasons[:10]], [("ctl status", "see whether the controllers run")])
    return answer(service, text, reasons[:10], is_problem=False)


def calls(service: core.Service, world: World) -> Iterator[pb.Reason]:
    """The clients that have connected to a service lately, and those that the proxies have refused."""
    callers, events = world.callers(service), world.events(service)
    refusals = [e for e in events if e.reason == REFUSED and world.now - e.lastTimestamp.seconds < REFUSALS_S]
    if not callers and not refusals:
        yield from [because("No connection to it was seen in the last two minutes.")] if callers is not None else ()
        return
    everywhere = list(world.list("pods")) or world.list("pods", service.metadata.namespace)
    pods = {pod.status.podIP: pod for pod in everywhere if serves(pod) and not pod.spec.hostNetwork}

    def client(address: str, text: str) -> pb.Reason:
        pod = pods.get(address)
        who = f"Pod {pod.metadata.name} in {pod.metadata.namespace}" if pod is not None else address
        return because(f"{who}: {text}.", about=pod)

    counts = Counter[str]()
    for each in callers or ():
        counts[each.address] += each.connections
    if counts:
        clients = [client(address, count(number, "connection")) for address, number in counts.most_common(CLIENTS_MAX)]
        yield because(f"It was called by {count(len(counts), 'client')} in the last two minutes.", clients)
    clients = [
        client(match[1], f"port {match[2]}, the last time {ago(event.lastTimestamp, world.now)}")
        for event in reversed(refusals)
        if (match := re.search(r"from (\S+) to port (\d+)", event.message))
    ]
    if clients:
        yield because("Connections were refused, because no pod took them.", clients[:CLIENTS_MAX])


def _without_pods(service: core.Service, world: World) -> pb.WhyResponse:
    name, flag, wanted = f"Service {service.metadata.name}", within(service), dict(service.spec.selector)
    if "pods" in world.hidden:
        return answer(service, f"{name} selects pods, which you may not list.", is_problem=False)
    for plural in ("deployments", "statefulsets", "daemonsets", "replicationcontrollers"):
        for owner in world.list(plural, service.metadata.namespace):
            if from_labels(wanted).matches(owner.spec.template.metadata.labels):
                return answer(service, f"{name} has no endpoints.", cause=owner)
    pods = list(world.list("pods", service.metadata.namespace))
    steps = [(f"ctl get pods{flag} --show-labels", "compare the labels of the pods with the selector")]
    theirs = {_text({key: pod.metadata.labels[key] for key in wanted if key in pod.metadata.labels}) for pod in pods}
    for similar in get_close_matches(_text(wanted), sorted(theirs - {""}), 1, SIMILARITY):
        steps.insert(0, (f"ctl set selector {named(service)}{flag} {similar}", "select the pods with similar labels"))
    text = f"{name} has no endpoints: no pod has the label{'s' * (len(wanted) > 1)} {_text(wanted)}."
    near = dict.fromkeys(each for pod in pods if (each := _near(service, pod)))
    return answer(service, text, list(near)[:5], steps)


def _text(labels: dict[str, str]) -> str:
    return ",".join(f"{key}={value}" for key, value in sorted(labels.items()))


def _wrong_port(service: core.Service, pod: core.Pod, world: World) -> pb.WhyResponse | None:
    """The explanation if a target port of the service leads to nothing in a ready pod."""
    for place, port in enumerate(service.spec.ports):
        number, protocol = target_port(port, pod), port.protocol or "TCP"
        if number is None:
            cause = f"pod {pod.metadata.name} has no port named {port.targetPort.strVal}"
        elif protocol != "SCTP" and (deaf := running.deafness(pod, number, protocol, world)):
            cause = f"it sends them to port {number}, and in pod {pod.metadata.name} {deaf}"
        else:
            continue
        used = [target_port(each, pod) for each in service.spec.ports]
        steps = [
            set_field(service, f"/spec/ports/{place}/targetPort", other, "send them to the port that it has")
            for other in running.open_ports(pod, protocol, world)
            if other not in used
        ][:2]
        steps.append(remedies.manifest(pod, world, "see how the program is started: it has to listen on 0.0.0.0"))
        steps.append(remedies.logs(pod, "", "see what the program says"))
        text = f"Service {service.metadata.name} refuses connections to its port {port.port}: {cause}."
        return answer(service, text, steps=steps)
    return None


def set_field(obj: Any, path: str, value: Any, purpose: str) -> Step:
    """The step that sets the field at a JSON pointer."""
    patch = remedies.as_patch([{"op": "add", "path": path, "value": value}])
    return f"ctl patch {named(obj)}{within(obj)} --type=json {patch}", purpose


def _walls(pod: core.Pod, world: World) -> list[Any]:
    """The network policies that isolate a pod, if none of them lets anybody in."""
    policies = [
        each
        for each in world.list("networkpolicies", pod.metadata.namespace)
        if "Ingress" in each.spec.policyTypes and from_message(each.spec.podSelector).matches(pod.metadata.labels)
    ]
    return [] if any(each.spec.ingress for each in policies) else policies


def _walled(service: core.Service, policy: Any) -> pb.WhyResponse:
    name = service.metadata.name
    text = f"No pod reaches service {name}: network policy {policy.metadata.name} lets nobody in to its pods."
    spec = {"podSelector": {"matchLabels": dict(service.spec.selector)}, "ingress": [{"from": [{"podSelector": {}}]}]}
    more = {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": f"to-{name}"}}
    command = f"echo {quote(json.dumps(more | {'spec': spec}))} | ctl create{within(service)} -f -"
    return answer(service, text, steps=[(command, "let the pods of this namespace in, if they should reach it")])


def _by_hand(service: core.Service, world: World) -> pb.WhyResponse:
    name = f"Service {service.metadata.name}"
    endpoints = world.get("endpoints", meta.key(service))
    for text, steps in listen_failures(service, world):
        return answer(service, f"{name} has a port that is not open: {text}.", steps=steps)
    if is_gateway_service(service) and (owner := meta.controller_of(service)) is not None:
        text = f"{name} has the addresses of Gateway {owner.name}. It needs no pods: the proxy of each node serves it."
        steps = [(f"ctl why {quote(f'gateway/{owner.name}')}{within(service)}", "check the Gateway and its routes")]
        return answer(service, text, steps=steps, is_problem=False)
    if server := BUILT_IN.get(meta.key(service)):
        return answer(service, f"{name} needs no pods: {server} answers.", is_problem=False)
    if "endpoints" in world.hidden:
        return answer(service, f"{name} has no selector, and you may not list its Endpoints.", is_problem=False)
    addresses = [address.ip for subset in (endpoints.subsets if endpoints else ()) for address in subset.addresses]
    for each in world.list("endpointslices", service.metadata.namespace) if not addresses else ():
        if each.metadata.labels.get("kubernetes.io/service-name") == service.metadata.name:
            addresses += [address for endpoint in each.endpoints for address in endpoint.addresses]
    if addresses:
        text = f"{name} sends requests to {listed(addresses)}, as its Endpoints say, which were made by hand."
        return answer(service, text, is_problem=False)
    why = ["Without a selector, somebody has to create its Endpoints by hand."]
    steps = [(f"ctl edit {'service/' + service.metadata.name}{within(service)}", "give it a selector")]
    return answer(service, f"{name} has no endpoints: it has no selector.", why, steps)


def listen_failures(service: core.Service, world: World, ports: Collection[int] | None = None) -> Iterator[Finding]:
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
        is_current = event.reason == LISTEN_FAILED and world.now - event.lastTimestamp.seconds < LISTEN_FAILURES_S
        match = re.search(r"(\S+:(\d+)): (.*)", event.message) if is_current else None
        if (
            match
            and int(match[2]) in numbers
            and opened.get((event.source.host, match[1]), 0) < event.lastTimestamp.seconds
        ):
            host = f"node {event.source.host}" if event.source.host else "a node"
            text = f"{ago(event.lastTimestamp, world.now)}, {host} could not listen on {match[1]} ({match[3]})"
            purpose = f"on {host}, find the program that has the port; the proxy takes it as soon as it is free"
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
    for place, rule in enumerate(ingress.spec.rules):
        for number, path in enumerate(rule.ingressRuleValue.http.paths):
            pointer = f"/spec/rules/{place}/http/paths/{number}/backend/service"
            yield f"{rule.host or '*'}{path.path or '/'}", pointer, path.backend.service


def targets(ingress: Ingress, world: World) -> Iterator[tuple[str, str, core.Service | None]]:
    """Host and path of each route, the name of its service, and the service if it exists."""
    for route, _, backend in _routes(ingress):
        yield route, backend.name, world.get("services", f"{ingress.metadata.namespace}/{backend.name}")


def why_ingress(ingress: Ingress, world: World) -> pb.WhyResponse:
    """Explain where an ingress sends requests."""
    classes = {each.metadata.name: each for each in world.list("ingressclasses")}
    name, wanted = f"Ingress {ingress.metadata.name}", ingress.spec.ingressClassName
    if wanted not in classes and "ingressclasses" not in world.hidden:
        text = f"{name} is not served: " + (f"its class {wanted} does not exist." if wanted else "it has no class.")
        steps = [("ctl get ingressclasses", "see the classes")]
        if CLASS in classes:
            steps.insert(0, set_field(ingress, "/spec/ingressClassName", CLASS, "use the cluster's own"))
        return answer(ingress, text, steps=steps)
    reasons: list[pb.Reason] = []
    if wanted in classes and not is_served(ingress, classes):
        reasons.append(because(f"The controller {classes[wanted].spec.controller} has to serve it."))
    shared = world.peek("services", f"{NAMESPACE}/{NAME}") if is_served(ingress, classes) else None
    for text, steps in listen_failures(shared, world) if shared is not None else ():
        return answer(ingress, f"{name} has a port that is not open: {text}.", steps=steps)
    services = {each.metadata.name: each for each in world.list("services", ingress.metadata.namespace)}
    if "services" in world.hidden:
        return answer(ingress, f"{name} leads to services, which you may not list.", reasons, is_problem=False)
    cause = None
    for route, pointer, backend in _routes(ingress):
        if wrong := _wrong_backend(ingress, pointer, backend, services):
            return answer(ingress, f"{name} sends {route} to {wrong[0]}.", reasons, wrong[1])
        below = why_service(service := services[backend.name], world)
        reasons.append(because(f"{route}: {below.summary}", about=service))
        cause = cause or (service if below.is_problem else None)
    for secret, fault in certificate_faults(ingress, lambda key: world.get("secrets", key)):
        if "secrets" not in world.hidden:
            text = f"{name} has no certificate: its secret {secret} {fault}."
            is_absent = world.lacks("secrets", f"{ingress.metadata.namespace}/{secret}")
            return answer(
                ingress, text, reasons, [store_certificate(ingress.metadata.namespace, secret, not is_absent)]
            )
    text = f"{name} does not reach all its pods." if cause else f"{name} sends requests to its services."
    return answer(ingress, text, reasons, is_problem=cause is not None, cause=cause)


def _wrong_backend(ingress: Ingress, pointer: str, backend: Any, services: dict[str, core.Service]) -> Finding | None:
    service = services.get(backend.name)
    if service is None:
        steps = suggest_services(ingress, f"{pointer}/name", f"{ingress.metadata.namespace}/{backend.name}", services)
        return f"service {backend.name}, which does not exist", steps
    ports, port = service.spec.ports, backend.port.name or backend.port.number
    if (number := intended_port(service, port)) is None:
        return None
    has = listed([f"{each.port} ({each.name})" if each.name else str(each.port) for each in ports])
    step = set_field(ingress, f"{pointer}/port", {"number": number}, "name the service's port, not the pod's")
    return f"port {port} of service {backend.name}, which has only {has}", [step]


def suggest_services(obj: Any, pointer: str, missing: str, existing: Iterable[str]) -> list[Step]:
    """The steps for a reference to a Service that does not exist. ``missing`` is its key, ``existing`` are names."""
    namespace, name = meta.split_key(missing)
    similar = get_close_matches(name, sorted(existing), 1)
    steps = [set_field(obj, pointer, other, "use the one with a similar name") for other in similar]
    return [*steps, (f"ctl get services{_namespace_flag(namespace)}", "see which services there are")]


def intended_port(service: core.Service, requested: int | str) -> int | None:
    """The port that a reference to a Service probably means; None if the Service has the requested one."""
    ports = service.spec.ports
    if service.spec.type == "ExternalName" or not ports or any(requested in (port.name, port.port) for port in ports):
        return None
    return next((port for port in ports if port.targetPort.intVal == requested), ports[0]).port
