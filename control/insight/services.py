"""Explains whether connections to a Service reach its pods."""

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from difflib import get_close_matches
from shlex import quote

from knarr.control.api import meta
from knarr.control.api.cluster.events import REFUSED
from knarr.control.api.formats.selectors import from_labels
from knarr.control.api.gateway.names import is_gateway_service
from knarr.control.api.meta import ApiObject
from knarr.control.controllers.network.target_ports import serves, target_port
from knarr.control.insight import listeners, network_policies, portability, progress, protocols, remedies, selectors
from knarr.control.insight.checklist import Checklist, Issue
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.dependencies import missing_service
from knarr.control.insight.endpoints import describe_near_match, exclusion_reason, ready_pods, selected_pods
from knarr.control.insight.formatting import (
    Step,
    ago,
    because,
    build_response,
    count,
    flag_for,
    join_names,
    kind_name,
    namespace_flag,
    object_arg,
    sentence,
    similar_names,
)
from knarr.control.insight.health.services import BUILT_IN
from knarr.control.insight.health.states import State
from knarr.control.insight.interceptions import describe_programs, intercepted_pods
from knarr.control.insight.object_health import REPLICATED_KINDS, health_of
from knarr.control.insight.pods import why_pod
from knarr.control.insight.remedies import set_field
from knarr.control.insight.sockets import open_ports, port_problem
from knarr.control.insight.workloads import why_starting, why_workload
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr import insight_pb2 as pb

EXAMINED_MAX = 6
"""The maximum number of pods of a service that are checked."""
CLIENTS_MAX = 10
REFUSALS_S = 600
"""The age in seconds up to which an event about a refused connection is included in a Service's explanation."""
SIMILARITY = 0.85
"""The minimum similarity (0 to 1) at which a pod's labels are suggested as a correction for a selector."""


def why_service(service: core.Service, cluster: ClusterView, port: core.ServicePort | None = None) -> pb.WhyResponse:
    """Explain whether a Service works, by checking its listener, endpoints, target ports and network policies.

    If ``port`` is given, check only that port as an Ingress or route backend. The HTTP proxy connects to the pods
    directly.
    """
    checks = Checklist(checked=["endpoints"])
    if service.spec.type == "ExternalName":
        return _explain_alias(service, cluster)
    if not service.spec.selector:
        return _explain_no_selector(service, cluster, is_backend=port is not None)
    pods = selected_pods(service, cluster)
    ready = ready_pods(service, cluster)
    waiting = None if ready else _explain_wait(service, pods, cluster)
    if waiting is not None:
        return waiting
    if not ready and health_of(service, cluster).state in (State.STOPPED, State.COMPLETED):
        cause = progress.owner_behind(service, cluster) or pods[0]
        return build_response(
            service, f"Service {service.metadata.name} has no endpoints.", is_problem=False, cause=cause
        )
    if not pods:
        return _explain_no_pods(service, cluster)
    excluded = []
    for pod in pods:
        if reason := exclusion_reason(service, pod):
            excluded.append(because(f"Pod {pod.metadata.name} receives no requests: {reason}.", about=pod))
    checks.reasons += excluded[:10]
    if port is None:
        listeners.check_ports(checks, service, cluster)
    examined = examined_pods(service, cluster)
    service_ports = service.spec.ports if port is None else [port]
    for service_port in service_ports:
        if port is None and _is_placeholder(service, service_port, examined, cluster):
            text = f"Its pods do not use port {service_port.port}, which a headless Service does not require."
            checks.reasons.append(because(text))
            continue
        reachable = _check_target_port(checks, service, service_port, examined, cluster)
        if reachable is None or port is not None:
            continue
        # After an issue, a connection through the Service would only fail for the same cause.
        if service.spec.clusterIP != "None" and not checks.issues:
            is_new = progress.has_just_started(reachable, cluster)
            listeners.check_connection(checks, service, service_port.port, cluster, reachable.spec.nodeName, is_new)
        for pod in examined:
            protocols.check_declared(checks, service, service_port, pod, cluster)
    if len(examined) == EXAMINED_MAX and len(ready) > EXAMINED_MAX:
        checks.skip(count(len(ready) - len(examined), "more pod"), f"only {EXAMINED_MAX} are examined")
    if not ready:
        checks.issues.append(Issue("has no endpoints", cause=pods[0]))
    selectors.check_service(checks, service, ready, cluster)
    if not checks.issues:
        for pod in examined:
            result = why_pod(pod, cluster, None)
            checks.include(result)
            if result.is_problem:
                checks.issues.append(Issue(f"sends requests to {count(len(ready), 'pod')}", cause=pod))
                break
    if port is None and ready:
        network_policies.check(checks, service, examined, cluster)
        _check_load_balancer(checks, service, cluster)
    healthy = f"sends requests to {count(len(ready), 'pod')}"
    if intercepted := intercepted_pods(ready):
        healthy += f", with {len(intercepted)} intercepted. {describe_programs(intercepted)}"
    return checks.report(service, healthy)


def _is_placeholder(
    service: core.Service, port: core.ServicePort, pods: Sequence[core.Pod], cluster: ClusterView
) -> bool:
    """Whether a Service is headless, and its pods are known not to use a port, not even on a loopback address."""
    if service.spec.clusterIP != "None":
        return False
    for pod in pods:
        number = target_port(port, pod)
        sockets = cluster.sockets(pod)
        if number and (sockets is None or any(socket.port == number for socket in sockets)):
            return False
    return bool(pods)


def _explain_wait(service: core.Service, pods: Sequence[core.Pod], cluster: ClusterView) -> pb.WhyResponse | None:
    """Explain that a Service has no endpoints because its pods are starting or being replaced.

    Otherwise return None.
    """
    cause = ""
    if alive := [pod for pod in pods if not meta.is_deleting(pod)]:
        cause = why_starting(alive, cluster)
    elif progress.announced_wait(service):
        return progress.why_held(service)
    elif (owner := progress.owner_behind(service, cluster)) is not None and kind_name(owner) in REPLICATED_KINDS:
        result = why_workload(owner, cluster)
        cause = result.summary if result.is_progressing else ""
    elif pods:
        cause = why_starting(pods, cluster)
    elif progress.is_new(service, cluster, progress.APPLY_S):
        cause = f"It has just been created, and no pod has {_format_labels(dict(service.spec.selector))} yet."
    return progress.report(service, f"has no endpoints at the moment. {cause}") if cause else None


def check_backend(
    checks: Checklist,
    service: core.Service,
    port: core.ServicePort | None,
    request: protocols.Request,
    cluster: ClusterView,
    send: bool,
) -> bool:
    """Check a Service that is the backend of an Ingress or route. Return False if the Service has a problem.

    If ``send`` is true, also send the test request to a sample of the Service's pods.
    """
    result = why_service(service, cluster, port)
    checks.include(result)
    if result.is_progressing:
        checks.pending.append(f"is waiting for a backend. {result.summary.removesuffix('.')}")
    elif result.HasField("cause") and not result.is_problem:
        checks.idle = f"has no pods behind service {service.metadata.name}, because none is meant to run now"
    checks.reasons.append(because(f"{request.label}: {result.summary}", about=service))
    for pod in examined_pods(service, cluster)[:1]:
        portability.check_backend(checks, pod, cluster)
    if send and port is not None and not (result.is_problem or result.is_progressing):
        for index, pod in enumerate(examined_pods(service, cluster)):
            own = Checklist() if index else checks
            protocols.check_request(own, request, port, pod, cluster)
            if index and not checks.issues:  # of the other replicas, only failures are of interest
                checks.issues += own.issues
    return not result.is_problem


def examined_pods(service: core.Service, cluster: ClusterView) -> list[core.Pod]:
    """Return a small sample of a Service's ready pods, preferring pods with different owners."""
    pods = [pod for pod in selected_pods(service, cluster) if meta.pod_is_ready(pod) and not meta.is_deleting(pod)]
    by_owner = {getattr(meta.controller_of(pod), "uid", pod.metadata.uid): pod for pod in pods}
    return [*{pod.metadata.name: pod for pod in (*by_owner.values(), *pods)}.values()][:EXAMINED_MAX]


def _check_target_port(
    checks: Checklist, service: core.Service, port: core.ServicePort, pods: Sequence[core.Pod], cluster: ClusterView
) -> core.Pod | None:
    """Check that the pods listen on a Service port's target port. Return a pod that accepted a connection, if any."""
    protocol = port.protocol or "TCP"
    reachable = None
    failures = list[tuple[core.Pod, str]]()
    for pod in pods:
        number = target_port(port, pod)
        name = pod.metadata.name
        if number is None:
            failures.append((pod, f"pod {name} has no port named {port.targetPort.strVal}"))
        elif protocol == "SCTP" or pod.spec.hostNetwork:
            checks.skip("target port", "it uses SCTP or the host's network")
        elif progress.may_open_port(pod, cluster):
            checks.pending.append(f"is waiting for pod {name}, which has just started, to listen on port {number}")
        elif problem := port_problem(pod, number, protocol, cluster):
            failures.append((pod, f"it forwards them to port {number}, but in pod {name} {problem}"))
        elif protocol != "TCP" and cluster.sockets(pod) is None:
            checks.skip("target port", cluster.why_unknown("sockets"))
        elif protocol != "TCP":
            checks.checked.append("target port")
        elif (result := cluster.probe(pod, number)) is None:
            if cluster.sockets(pod) is not None:
                checks.checked.append("target port")
            checks.skip("connection to the pod", cluster.why_unknown("probe"))
        elif result.error and progress.has_just_started(pod, cluster):  # the connection may predate the sockets
            checks.pending.append(f"is waiting for pod {name}, which has just started, to accept connections")
        elif result.error:
            failures.append((pod, f"a connection from the node to port {number} of pod {name} fails ({result.error})"))
        else:
            checks.checked += ["target port", "connection to the pod"]
            reachable = pod
    if failures:
        checks.checked.append("target port")
        pod, cause = failures[0]
        is_total = len(failures) == len(pods)
        text = f"refuses connections to its port {port.port}"
        if not is_total:
            text = f"has a pod that {text}"
        steps = _target_port_steps(service, port, pod, is_total, cluster)
        checks.issues.append(Issue(f"{text}: {cause}", steps))
    return reachable


def _target_port_steps(
    service: core.Service, port: core.ServicePort, pod: core.Pod, is_total: bool, cluster: ClusterView
) -> list[Step]:
    used = [target_port(item, pod) for item in service.spec.ports]
    pointer = f"/spec/ports/{[*service.spec.ports].index(port)}"
    others = [other for other in open_ports(pod, port.protocol or "TCP", cluster) if other not in used][:2]
    steps = [
        set_field(service, f"{pointer}/targetPort", other, "target the port that the pod listens on")
        for other in others
    ]
    if not is_total:
        steps = [
            (f"ctl get pods{namespace_flag(service)} --show-labels", "check whether the selector matches too many")
        ]
    steps.append(remedies.manifest(pod, cluster, "check how the program is started: it must listen on 0.0.0.0"))
    return [*steps, remedies.logs(pod, "", "show the container's logs")]


def _check_load_balancer(checks: Checklist, service: core.Service, cluster: ClusterView) -> None:
    if service.spec.type != "LoadBalancer" or service.status.loadBalancer.ingress:
        return
    text = "has no external address yet"
    if other := service.spec.loadBalancerClass:
        checks.issues.append(Issue(f"{text}: the controller for the class {other} must assign one"))
        return
    warnings = [event for event in cluster.events(service) if event.type == "Warning"]
    if progress.is_new(service, cluster) and not warnings:
        checks.pending.append(text)
        return
    checks.reasons += [
        because(f"{ago(event.lastTimestamp, cluster.now)}: {sentence(event.message)}") for event in warnings[-2:]
    ]
    checks.issues.append(Issue(text, [("ctl status", "check that the controllers are running")]))


def _explain_alias(service: core.Service, cluster: ClusterView) -> pb.WhyResponse:
    checks = Checklist()
    target = service.spec.externalName
    text = f"is a DNS alias for {target}"
    if ".svc." in target and (finding := missing_service(service, target.rstrip("."), cluster)):
        checks.issues.append(Issue(f"{text}: {finding[0]}", finding[1]))
    else:
        checks.skip(target, "the targets of aliases are not looked up")
    return checks.report(service, f"{text}, so it needs no pods")


def recent_connections(service: core.Service, cluster: ClusterView) -> Iterator[pb.Reason]:
    """Describe the clients that recently connected to a Service, and the clients that a proxy refused."""
    callers = cluster.callers(service)
    events = cluster.events(service)
    recent = [event for event in events if cluster.now - event.lastTimestamp.seconds < REFUSALS_S]
    refusals = [event for event in recent if event.reason == REFUSED]
    if not callers and not refusals:
        if callers is not None:  # None means that they are unknown
            yield because("No connections were seen in the last two minutes.")
        return
    all_pods = list(cluster.list("pods")) or cluster.list("pods", service.metadata.namespace)
    pods = {pod.status.podIP: pod for pod in all_pods if serves(pod) and not pod.spec.hostNetwork}
    own_addresses = [*service.spec.clusterIPs, *(entry.ip for entry in service.status.loadBalancer.ingress)]

    def client(address: str, text: str) -> pb.Reason:
        pod = pods.get(address)
        if address in own_addresses:  # a connection to a local address has that address as its source, too
            source = "A node itself, as with curl, ctl url or ctl why"
        elif pod is not None:
            source = f"Pod {pod.metadata.name} in {pod.metadata.namespace}"
        else:
            source = address
        return because(f"{source}: {text}.", about=pod)

    counts = Counter[str]()
    for caller in callers or ():
        counts[caller.address] += caller.connections
    if counts:
        clients = [client(address, count(number, "connection")) for address, number in counts.most_common(CLIENTS_MAX)]
        yield because(f"It had connections from {count(len(counts), 'client')} in the last two minutes.", clients)
    clients = []
    for event in reversed(refusals):
        if match := re.search(r"from (\S+) to port (\d+)", event.message):
            address, port = match.groups()
            clients.append(client(address, f"port {port}, most recently {ago(event.lastTimestamp, cluster.now)}"))
    if clients:
        yield because("Connections were refused, because no pod accepted them.", clients[:CLIENTS_MAX])


def _explain_no_pods(service: core.Service, cluster: ClusterView) -> pb.WhyResponse:
    name = f"Service {service.metadata.name}"
    flag = namespace_flag(service)
    selector = dict(service.spec.selector)
    if "pods" in cluster.hidden:
        return build_response(service, f"{name} selects pods, which you may not list.", is_problem=False)
    if (owner := progress.owner_behind(service, cluster)) is not None:
        return build_response(service, f"{name} has no endpoints.", cause=owner)
    pods = list(cluster.list("pods", service.metadata.namespace))
    steps = [(f"ctl get pods{flag} --show-labels", "compare the labels of the pods with the selector")]
    existing = _values_of_keys(selector, pods)
    if similar := get_close_matches(_format_labels(selector), existing, n=1, cutoff=SIMILARITY):
        command = f"ctl set selector {object_arg(service)}{flag} {similar[0]}"
        steps.insert(0, (command, "select the pods with similar labels"))

    nearby = cluster.nearby("pods", service.metadata.namespace)
    elsewhere = [pod for pod in nearby if from_labels(selector).matches(pod.metadata.labels)]
    if elsewhere:
        namespaces = sorted({pod.metadata.namespace for pod in elsewhere})
        text = f"{name} has no endpoints: it is in namespace {service.metadata.namespace}, and the pods that it "
        text += f"would select are in {join_names(namespaces)}."
        steps.append((f"ctl get {object_arg(service)}{flag} -o yaml", "a Service must be in the namespace of its pods"))
    else:
        noun = "labels" if len(selector) > 1 else "label"
        text = f"{name} has no endpoints: no pod has the {noun} {_format_labels(selector)}."

    hints = [describe_near_match(service, pod) for pod in pods]
    reasons = [hint for hint in dict.fromkeys(hints) if hint]
    if existing and not reasons:
        reasons.append(f"The pods of its namespace have {join_names(existing)}.")
    return build_response(service, text, reasons[:5], steps)


def _values_of_keys(selector: Mapping[str, str], pods: Iterable[core.Pod]) -> list[str]:
    """Return the distinct label combinations that the pods have for the selector's keys, formatted as selectors."""
    found = set()
    for pod in pods:
        labels = {key: pod.metadata.labels[key] for key in selector if key in pod.metadata.labels}
        found.add(_format_labels(labels))
    return sorted(found - {""})


def _format_labels(labels: dict[str, str]) -> str:
    return ",".join(f"{key}={value}" for key, value in sorted(labels.items()))


def _explain_no_selector(service: core.Service, cluster: ClusterView, is_backend: bool) -> pb.WhyResponse:
    name = f"Service {service.metadata.name}"
    endpoints = cluster.get("endpoints", meta.key(service))
    for text, steps in listeners.listen_failures(service, cluster):
        return build_response(service, f"{name} has a port that is not open: {text}.", steps=steps)
    owner = meta.controller_of(service)
    if is_gateway_service(service) and owner is not None:
        text = f"{name} has the addresses of Gateway {owner.name}. It needs no pods: the proxy of each node serves it."
        gateway = quote(f"gateway/{owner.name}")
        step = f"ctl why {gateway}{namespace_flag(service)}", "check the Gateway and its routes"
        return build_response(service, text, steps=[step], is_problem=False)
    if server := BUILT_IN.get(meta.key(service)):
        return build_response(service, f"{name} needs no pods: {server} serves it.", is_problem=False)
    if "endpoints" in cluster.hidden:
        return build_response(service, f"{name} has no selector, and you may not list its Endpoints.", is_problem=False)
    subsets = endpoints.subsets if endpoints else ()
    addresses = [address.ip for subset in subsets for address in subset.addresses]
    port_names = {port.name for subset in subsets for port in subset.ports}
    for endpoint_slice in cluster.list("endpointslices", service.metadata.namespace):
        if endpoint_slice.metadata.labels.get("kubernetes.io/service-name") == service.metadata.name:
            addresses += [address for endpoint in endpoint_slice.endpoints for address in endpoint.addresses]
            port_names |= {port.name for port in endpoint_slice.ports}
    addresses = [*dict.fromkeys(addresses)]
    is_headless = service.spec.clusterIP == "None"
    for port in service.spec.ports:
        if addresses and not is_headless and port.name not in port_names:
            text = f"{name} has no endpoints for its port {port.port}: ports are matched by name, and it is named "
            quoted = sorted(repr(port_name) for port_name in port_names)
            text += f"{port.name!r} in the Service, but {join_names(quoted)} in the endpoints."
            step = f"ctl edit {object_arg(service)}{namespace_flag(service)}", "use the same port name in both"
            return build_response(service, text, steps=[step])
    if addresses:
        text = f"{name} sends requests to {join_names(addresses)}, according to its manually created Endpoints."
        checks = Checklist(checked=["endpoints"])
        checks.skip("connection to the endpoints", "they are not pods")
        return checks.record(build_response(service, text, is_problem=False))
    notes = ["Without a selector, its Endpoints must be created manually."]
    steps = [(f"ctl edit service/{service.metadata.name}{namespace_flag(service)}", "add a selector")]
    # The selector was probably forgotten if requests are routed here, or if pods seem to belong to the Service.
    pods = cluster.visible("pods", service.metadata.namespace) or ()
    is_needed = is_backend or any(selectors.belongs_to(service, pod, cluster) for pod in pods)
    return build_response(service, f"{name} has no endpoints: it has no selector.", notes, steps, is_needed)


def suggest_services(obj: ApiObject, pointer: str, missing: str, existing: Iterable[str]) -> list[Step]:
    """Suggest fixes for a reference to a missing Service. ``missing`` is the Service's ``namespace/name``."""
    namespace, name = meta.split_key(missing)
    similar = similar_names(name, existing)
    steps = [set_field(obj, pointer, other, "use the service with a similar name") for other in similar]
    return [*steps, (f"ctl get services{flag_for(namespace)}", "list the services")]


def intended_port(service: core.Service, requested: int | str) -> int | None:
    """Guess which Service port was meant by an invalid port reference.

    Return None if the reference needs no correction.
    """
    ports = service.spec.ports
    if service.spec.type == "ExternalName" or not ports or any(requested in (port.name, port.port) for port in ports):
        return None
    return next((port for port in ports if port.targetPort.intVal == requested), ports[0]).port
