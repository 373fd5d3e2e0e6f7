"""Checks the host names in a container's log and configuration against the cluster's Services.

If an error message mentions no host, the hosts in the container's configuration are checked instead. This module is
pure (it does no I/O).
"""

from collections.abc import Sequence
from difflib import get_close_matches

from knarr.control.api.meta import ApiObject
from knarr.control.api.networking.precedence import find_port
from knarr.control.controllers.network.target_ports import target_port
from knarr.control.insight import addresses, configuration, network_policies, progress, remedies
from knarr.control.insight.addresses import Address
from knarr.control.insight.checklist import Checklist, Issue
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.endpoints import ready_pods
from knarr.control.insight.formatting import Finding, join_names, namespace_flag, object_arg
from knarr.control.insight.sockets import port_problem
from knarr.protos.k8s import core_v1_pb2 as core

LOOPBACK = ("localhost", "127.0.0.1")
OWN_LOOPBACK = "in a pod, localhost is the pod itself"
HOSTS_MAX = 5


def check(checks: Checklist, pod: core.Pod, container: str, log: Sequence[str], cluster: ClusterView) -> None:
    """Add an issue for each failed lookup or connection in a log that would fail again now."""
    lookups = [line for line in reversed(log) if addresses.LOOKUP_FAILED.search(line)]
    connections = [line for line in reversed(log) if addresses.CONNECTION_FAILED.search(line) and line not in lookups]
    if not (lookups or connections):
        return
    if cluster.visible("services", pod.metadata.namespace) is None:
        checks.skip("the hosts in its log", "you may not list Services")
        return
    checks.checked.append("the hosts in its log")
    spec = remedies.container_named(pod, container)
    configured = list(addresses.configured(pod, spec, cluster))
    if lookups:
        _check_lookups(checks, pod, lookups, configured, cluster)
    if connections:
        _check_connections(checks, pod, connections, configured, log, cluster)


def _check_lookups(
    checks: Checklist, pod: core.Pod, errors: Sequence[str], configured: Sequence[Address], cluster: ClusterView
) -> None:
    """Explain DNS errors in a log. If the errors mention no host, check the configured hosts."""
    named = [address for line in errors for address in addresses.unresolved_in(line)]
    hosts = list(dict.fromkeys(address.host for address in named or configured))
    for host in hosts[:HOSTS_MAX]:
        finding = _check_name(checks, pod, host, cluster)
        if finding is None:
            continue
        cause, steps = finding
        if named:
            start = f"it cannot resolve {host}"
        else:
            start = f"its log reports a failed lookup, and it is configured to use {host}"
        checks.issues.append(Issue(f"{start}: {cause}", steps))


def _check_connections(
    checks: Checklist,
    pod: core.Pod,
    errors: Sequence[str],
    configured: Sequence[Address],
    log: Sequence[str],
    cluster: ClusterView,
) -> None:
    """Explain connection errors in a log.

    If the errors mention no Service or localhost port, check the configured addresses.
    """
    found = [address for line in errors for address in addresses.sockets_in(line)]
    named = [address for address in found if address.host in LOOPBACK or _service_at(pod, address.host, cluster)]
    is_refused = any("refused" in line.lower() for line in errors)
    suspects = list(dict.fromkeys(named or configured))
    for address in suspects[:HOSTS_MAX]:
        service = _service_at(pod, address.host, cluster)
        finding = None
        if address.host in LOOPBACK:
            port = address.port or _loopback_port(configured, log)
            if is_refused:  # only a refusal shows that nothing listens there
                finding = _check_loopback(pod, port, cluster)
        elif service is not None:
            ports = [item.port for item in configured if _service_at(pod, item.host, cluster) is service]
            port = address.port or _only_port(ports)
            finding = _check_service(pod, service, port, cluster)
        if finding is None:
            continue
        cause, steps = finding
        target = f"{address.host}:{port}" if port else address.host
        if named:
            start = f"it cannot connect to {target}"
        else:
            start = f"its log reports a failed connection, and it is configured to use {target}"
        checks.issues.append(Issue(f"{start}: {cause}", steps))


def _loopback_port(configured: Sequence[Address], log: Sequence[str]) -> int:
    """Return the localhost port that a container connects to, or 0 if the port is unknown or ambiguous."""
    # A client may log the port on another line than the error.
    lines = [line for line in log if "connect" in line.lower()]
    mentioned = [address for line in lines for address in addresses.sockets_in(line)]
    ports = [address.port for address in (*configured, *mentioned) if address.host in LOOPBACK and address.port]
    return _only_port(ports)


def _only_port(ports: Sequence[int]) -> int:
    """Return the port if all items in the list are the same, or else 0."""
    return ports[0] if len(set(ports)) == 1 else 0


def check_configured(checks: Checklist, pod: core.Pod, spec: core.Container, cluster: ClusterView) -> None:
    """Warn about unreachable addresses in a container's configuration."""
    if cluster.visible("services", pod.metadata.namespace) is None:
        return
    for host, port in [*dict.fromkeys(addresses.configured(pod, spec, cluster, clients_only=True))][:HOSTS_MAX]:
        service = _service_at(pod, host, cluster)
        if host in LOOPBACK:
            finding = _loopback_service(pod, port, cluster) if _is_closed(pod, port, cluster) else None
        else:
            finding = _check_name(Checklist(), pod, host, cluster)
        if finding is None and service is not None and not _is_own(service, pod):
            finding = _check_service(pod, service, port, cluster)
        if finding:
            text = f"it is configured to use {f'{host}:{port}' if port else host}: {finding[0]}"
            checks.warnings.append(Issue(text, finding[1]))


def check_awaited(checks: Checklist, pod: core.Pod, container: str, cluster: ClusterView) -> None:
    """Report unreachable servers that a container's command waits for. Such wait loops often log nothing."""
    if cluster.visible("services", pod.metadata.namespace) is None:
        return
    spec = configuration.expanded(pod, remedies.container_named(pod, container), cluster)
    for host, port in [*dict.fromkeys(addresses.awaited(spec))][:HOSTS_MAX]:
        service = _service_at(pod, host, cluster)
        finding = _check_name(checks, pod, host, cluster)
        if finding is None and service is not None and port:
            finding = _check_service(pod, service, port, cluster)
        if finding:
            checks.issues.append(Issue(f"its command uses {host}: {finding[0]}", finding[1]))


def service_key(host: str, namespace: str) -> tuple[str, str] | None:
    """Parse a DNS name into a Service's namespace and name. Return None if the host cannot be a Service name."""
    labels = host.split(".")
    if "svc" in labels[2:4]:
        at = labels.index("svc", 2)
        return labels[at - 1], labels[at - 2]
    return {1: (namespace, labels[0]), 2: (labels[-1], labels[0])}.get(len(labels))


def _service_at(pod: core.Pod, host: str, cluster: ClusterView) -> core.Service | None:
    """The Service with this DNS name or cluster IP."""
    if key := service_key(host, pod.metadata.namespace):
        return cluster.peek("services", "/".join(key))
    return next(
        (item for item in cluster.nearby("services", pod.metadata.namespace) if host in item.spec.clusterIPs), None
    )


def _check_name(checks: Checklist, pod: core.Pod, host: str, cluster: ClusterView) -> Finding | None:
    """Explain why a host name does not resolve, or return None if no cause is found."""
    aliases = {name for alias in pod.spec.hostAliases for name in alias.hostnames}
    if host in (*LOOPBACK, *aliases, pod.spec.hostname, pod.metadata.name) or host.replace(".", "").isdecimal():
        return None
    if (service := _service_at(pod, host, cluster)) is not None:
        if pod.spec.dnsPolicy == "Default" or (pod.spec.hostNetwork and pod.spec.dnsPolicy == "ClusterFirst"):
            step = remedies.patch(pod, cluster, {"dnsPolicy": "ClusterFirstWithHostNet"}, "use the cluster's DNS")
            return "the Service exists, but the pod uses the node's DNS servers (dnsPolicy, hostNetwork)", [step]
        return _check_service(pod, service, 0, cluster) if service.spec.clusterIP == "None" else None
    finding = missing_service(pod, host, cluster)
    if finding is None and host.count("."):
        checks.skip(host, "it is not the name of a Service that you may list, and other names are not looked up")
    return finding


def missing_service(obj: ApiObject, host: str, cluster: ClusterView) -> Finding | None:
    """Explain that ``host`` refers to a Service that does not exist, and suggest alternatives.

    Return None for other hosts.
    """
    own_namespace = obj.metadata.namespace
    key = service_key(host, own_namespace)
    if key is None:
        return None
    namespace, name = key
    if cluster.visible("services", namespace) is None or cluster.peek("services", f"{namespace}/{name}") is not None:
        return None
    services = cluster.nearby("services", own_namespace)
    namespaces_with_name = [service.metadata.namespace for service in services if service.metadata.name == name]
    # NAME.NAMESPACE looks like example.com. It means a Service only if that namespace exists, or is a typing error.
    if host.count(".") == 1 and not cluster.peek("namespaces", namespace):
        is_mistyped = bool(get_close_matches(namespace, namespaces_with_name))
        if not is_mistyped:
            return None

    others = [service for service in services if not (isinstance(obj, core.Pod) and _is_own(service, obj))]
    neighbors = sorted(service.metadata.name for service in others if service.metadata.namespace == namespace)
    similar = get_close_matches(name, neighbors, n=1)
    similar += [other for other in neighbors if name in other.split("-")]  # as with the prefix of a Helm release
    text = f"namespace {namespace} has no Service {name}"
    list_step = "ctl get services -A", "list the Services"

    def suggest(remark: str, other_name: str, other_namespace: str) -> Finding:
        correct = other_name if other_namespace == own_namespace else f"{other_name}.{other_namespace}"
        step = remedies.manifest(obj, cluster, f"replace {host} with {correct} in its configuration")
        return f"{text}, but {remark} (use {correct})", [step, list_step]

    if namespaces_with_name:
        return suggest(f"namespace {namespaces_with_name[0]} has one", name, namespaces_with_name[0])
    if similar:
        return suggest(f"it has {similar[0]}", similar[0], namespace)
    if cluster.peek("deployments", f"{namespace}/{name}") is not None:
        step = f"ctl expose deployment/{name} -n {namespace} --port=PORT", "create a Service for it"
        return f"{text}, only a Deployment {name}", [step, list_step]
    return text, [list_step]


def _check_loopback(pod: core.Pod, port: int, cluster: ClusterView) -> Finding | None:
    """Explain a refused connection to localhost, and suggest the Service that may have been intended."""
    if not _is_closed(pod, port, cluster):
        return None
    if (finding := _loopback_service(pod, port, cluster)) or cluster.sockets(pod) is None:
        return finding
    step = f"ctl get services{namespace_flag(pod)}", "find the Service whose name should replace localhost"
    return f"{OWN_LOOPBACK}, and nothing in it listens on port {port}", [step]


def _is_closed(pod: core.Pod, port: int, cluster: ClusterView) -> bool:
    """Return whether it is known that nothing in the pod serves a port."""
    if not port or pod.spec.hostNetwork:
        return False
    sockets = cluster.sockets(pod)
    return len(pod.spec.containers) == 1 if sockets is None else all(socket.port != port for socket in sockets)


def _is_own(service: core.Service, pod: core.Pod) -> bool:
    is_near = service.metadata.namespace == pod.metadata.namespace and bool(service.spec.selector)
    return is_near and service.spec.selector.items() <= dict(pod.metadata.labels).items()


def _loopback_service(pod: core.Pod, port: int, cluster: ClusterView) -> Finding | None:
    """Suggest a Service that exposes the given port as a replacement for localhost."""
    for service in cluster.visible("services", pod.metadata.namespace) or ():
        if find_port(service, port) is not None and not _is_own(service, pod):
            name = service.metadata.name
            step = remedies.manifest(pod, cluster, f"replace localhost with {name} in its configuration")
            return f"{OWN_LOOPBACK}, and it is Service {name} that has port {port}", [step]
    return None


def _check_service(pod: core.Pod, service: core.Service, number: int, cluster: ClusterView) -> Finding | None:
    """Explain why a pod cannot connect to a Service, or return None. ``number`` is the port, or 0 if unknown."""
    name = f"Service {service.metadata.name}"
    is_headless = service.spec.clusterIP == "None"
    steps = [(f"ctl why {object_arg(service)}{namespace_flag(service)}", "check the Service")]
    only_port = service.spec.ports[0] if len(service.spec.ports) == 1 else None
    port = find_port(service, number) if number else only_port
    numbers = [item.port for item in service.spec.ports]
    # A headless Service resolves to its pods, so a client may use any of their ports.
    if number and numbers and number not in numbers and not is_headless:
        available = join_names([str(other) for other in numbers])
        step = remedies.manifest(pod, cluster, f"use port {numbers[0]} in its configuration")
        return f"{name} has no port {number}, only {available}", [step, *steps]
    if not service.spec.selector or cluster.visible("pods", service.metadata.namespace) is None:
        return None
    if progress.expects_endpoints(service, cluster):
        return None
    backends = ready_pods(service, cluster)
    if not backends:
        return f"{name} has no ready pods", steps
    backend = backends[0]
    target: int | None = None
    if is_headless:
        target = number
    elif port is not None:
        target = target_port(port, backend)
    if not target:
        return None
    protocol = port.protocol if port is not None and port.protocol else "TCP"
    if problem := port_problem(backend, target, protocol, cluster):
        return f"{name} leads to port {target}, but in pod {backend.metadata.name} {problem}", steps
    return network_policies.denial(pod, backend, protocol, target, cluster)
