"""Traces errors in a container's log to Kubernetes-specific mistakes in the pod's spec.

A mistake is reported only if both the log error and the matching setting are found. This module is pure (it does no
I/O).
"""

import re
from collections.abc import Iterator, Sequence

from knarr.control.insight import remedies
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.configuration import expanded, variables
from knarr.control.insight.formatting import Finding, join_names, namespace_flag
from knarr.control.insight.shared.settings import REJECTED_VALUE, requested_variables
from knarr.protos.k8s import core_v1_pb2 as core

SERVICE_LINK = re.compile(r"tcp://(\d+\.\d+\.\d+\.\d+):\d+")
REJECTED = re.compile(
    r"authenticat|access denied|unauthorized|invalid (password|header|token)|WRONGPASS", re.IGNORECASE
)
TOKEN_DIRECTORY = "/var/run/secrets/kubernetes.io/serviceaccount"
NOT_FOUND = re.compile(
    r'\b(jobs|secrets|configmaps|services|deployments|statefulsets|pods)(?:\.\w+)? \\?"([-a-z0-9.]+)\\?" not found'
)
"""Matches the API server's 404 error message in a log."""


def find(pod: core.Pod, spec: core.Container, log: Sequence[str], cluster: ClusterView) -> Iterator[Finding]:
    """Yield the mistakes in a container's spec that explain errors in its log."""
    for check in (_service_link, _trailing_newline, _port_conflict, _unset_variable, _missing_token, _missing_object):
        if finding := check(pod, spec, log, cluster):
            yield finding


def _service_link(pod: core.Pod, spec: core.Container, log: Sequence[str], cluster: ClusterView) -> Finding | None:
    """Detect a service link variable, such as ``REDIS_PORT=tcp://...``, that a program expected to be a port number."""
    addresses = {match[1] for line in log if REJECTED_VALUE.search(line) for match in SERVICE_LINK.finditer(line)}
    if not addresses:
        return None
    for service in cluster.visible("services", pod.metadata.namespace) or ():
        name = f"{service.metadata.name.upper().replace('-', '_')}_PORT"
        is_linked = pod.spec.enableServiceLinks or not pod.spec.HasField("enableServiceLinks")
        if service.spec.clusterIP in addresses and is_linked and name not in variables(pod, spec, cluster):
            step = remedies.patch(pod, cluster, {"enableServiceLinks": False}, "do not set variables for Services")
            return f"its log rejects the URL that Kubernetes puts in {name} for Service {service.metadata.name}", [step]
    return None


def _trailing_newline(pod: core.Pod, spec: core.Container, log: Sequence[str], cluster: ClusterView) -> Finding | None:
    if not any(REJECTED.search(line) and re.search("fail|denied|invalid|unauth", line, re.IGNORECASE) for line in log):
        return None
    for name, (value, source) in variables(pod, spec, cluster).items():
        if source.startswith("Secret ") and value.endswith(b"\n") and value.count(b"\n") == 1:
            step = f"ctl edit secret/{source.split()[1]}{namespace_flag(pod)}", "encode the value with 'echo -n'"
            return f"its log reports rejected credentials, and variable {name} from {source} ends with a newline", [
                step
            ]
    return None


def _port_conflict(pod: core.Pod, spec: core.Container, log: Sequence[str], cluster: ClusterView) -> Finding | None:
    if not any(re.search("address (already )?in use|EADDRINUSE", line, re.IGNORECASE) for line in log):
        return None
    running = [status.name for status in pod.status.containerStatuses if status.state.HasField("running")]
    if not running or spec.name in running:
        return None
    received = expanded(pod, spec, cluster)
    words = " ".join((*log, *received.command, *received.args, *(variable.value for variable in received.env)))
    mentioned = {*map(int, re.findall(r"\b\d{2,5}\b", words)), *(port.containerPort for port in spec.ports)}
    for port in sorted(mentioned & {socket.port for socket in cluster.sockets(pod) or ()}):
        step = remedies.manifest(pod, cluster, "give each container its own port")
        return f"port {port} is in use by container {join_names(running)}: the containers of a pod share its ports", [
            step
        ]
    return None


def _unset_variable(pod: core.Pod, spec: core.Container, log: Sequence[str], cluster: ClusterView) -> Finding | None:
    """Report a variable that is missing according to the log, but exists as a key in a ConfigMap or Secret."""
    names = requested_variables(log)
    defined = {*variables(pod, spec, cluster), *(variable.name for variable in spec.env)} if names else set()
    for name in (name for name in names if name not in defined):
        for kind in ("ConfigMap", "Secret"):
            for obj in cluster.visible(f"{kind.lower()}s", pod.metadata.namespace) or ():
                if name in obj.data:
                    step = remedies.manifest(pod, cluster, f"refer to {kind} {obj.metadata.name} in env or envFrom")
                    return f"its log asks for variable {name}, which it does not get from {kind} {obj.metadata.name}", [
                        step
                    ]
    return None


def _missing_token(pod: core.Pod, spec: core.Container, log: Sequence[str], cluster: ClusterView) -> Finding | None:
    if any(mount.mountPath.rstrip("/") == TOKEN_DIRECTORY for mount in spec.volumeMounts):
        return None
    if not any(re.search("kubernetes.io/serviceaccount|service token file", line, re.IGNORECASE) for line in log):
        return None
    step = remedies.patch(pod, cluster, {"automountServiceAccountToken": True}, "mount the token")
    return "it has no service account token, because automountServiceAccountToken is false", [step]


def _missing_object(pod: core.Pod, spec: core.Container, log: Sequence[str], cluster: ClusterView) -> Finding | None:
    namespace = pod.metadata.namespace
    for plural, name in (match.groups() for line in log[-3:] if (match := NOT_FOUND.search(line))):
        if cluster.visible(plural, namespace) is not None and cluster.peek(plural, f"{namespace}/{name}") is None:
            step = remedies.manifest(pod, cluster, f"create {name}, or remove what makes {spec.name} wait for it")
            return f"it asks the API for {plural[:-1]} {name}, which namespace {namespace} does not have", [step]
    return None
