"""Sends a request to a pod, and compares the protocol and the status of the response with what clients expect.

This module is pure (it does no I/O).
"""

import re
from collections.abc import Callable
from http import HTTPStatus
from typing import TYPE_CHECKING, NamedTuple

from knarr.control.api.networking.precedence import H2C
from knarr.control.controllers.network.target_ports import target_port
from knarr.control.insight import configuration, remedies
from knarr.control.insight.checklist import Checklist, Issue
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import Step, because
from knarr.control.insight.pod_subject import PodSubject
from knarr.control.insight.shared.files import check_mounts
from knarr.protos.k8s import core_v1_pb2 as core

if TYPE_CHECKING:
    from knarr.protos.knarr.node_pb2 import ProbeResponse

NAMES = {"http": "plain HTTP", "https": "HTTPS", "h2c": "HTTP/2 without TLS (gRPC)", "h2": "HTTP/2 over TLS"}
APP_PROTOCOLS = {"http": "http", "https": "https", "h2c": H2C, "h2": "https"}
HTTP_PORTS = (3000, 5000, 8000, 8080)
HTTP_IN_LOG = re.compile(r"http://|HTTP/1\.[01]|\b(GET|POST) /")
EXPECTED_STATUSES = (
    HTTPStatus.UNAUTHORIZED,
    HTTPStatus.METHOD_NOT_ALLOWED,
    HTTPStatus.UPGRADE_REQUIRED,
    HTTPStatus.NOT_IMPLEMENTED,
)
"""The HTTP error statuses that a healthy application may return for an anonymous GET request."""


class Request(NamedTuple):
    """A request as the HTTP proxy would send it to a backend.

    Attributes:
        label: A description of the request, such as ``shop.test/api``.
        protocol: "http", "https", "h2c" or "h2". If it is empty, the port's ``appProtocol`` decides.
        path: The request path, or "" if a rewrite or regular expression makes the path unknown.
        use_protocol: A function that suggests a command for switching the backend protocol.
        strip_path: A suggested command for removing the path prefix from requests.
    """

    label: str
    protocol: str
    host: str
    path: str
    use_protocol: Callable[[str], Step]
    strip_path: Step


def set_app_protocol(service: core.Service, port: core.ServicePort, protocol: str) -> Step:
    """Suggest a command that sets the ``appProtocol`` of a Service port."""
    pointer = f"/spec/ports/{[*service.spec.ports].index(port)}/appProtocol"
    return remedies.set_field(service, pointer, APP_PROTOCOLS[protocol], "declare the protocol that the pod speaks")


def _mismatch(result: ProbeResponse, expected: str) -> str:
    """Describe how a test request failed, such as "speaks HTTPS".

    Return "" if the server used the expected protocol.
    """
    if result.error:
        return f"refuses the connection ({result.error})"
    if result.protocol:
        return "" if result.protocol == expected else f"speaks {NAMES[result.protocol]}"
    return (
        "accepts the connection, but does not respond within 3 s"
        if result.timed_out
        else "does not respond in that protocol"
    )


def check_declared(
    checks: Checklist, service: core.Service, port: core.ServicePort, pod: core.Pod, cluster: ClusterView
) -> None:
    """Check that a pod speaks the protocol implied by a Service port's ``appProtocol``, name or number."""
    declared = "h2c" if port.appProtocol == H2C else port.appProtocol.lower()
    suggested = declared or _conventional_protocol(port)
    number = target_port(port, pod) or 0
    probed = _probed_scheme(pod, number)
    expected = suggested or probed
    if not expected and _is_web_server(port, pod, number, cluster):
        expected = "http"
    if expected not in NAMES or not number:
        return
    # Another protocol than the application's own would leave errors in its log, so its probes' scheme is used.
    protocol = probed if probed and expected in ("http", "https") else expected
    host = _accepted_host(pod, number, cluster)
    result = cluster.probe(pod, number, protocol, host, "/")
    if result is None:
        return
    if not suggested and result.protocol != expected:
        return  # any program may use such a port
    checks.checked.append("protocol")
    target = f"port {number} of pod {pod.metadata.name}"
    steps = [remedies.logs(pod, "", "show the container's logs")]
    failure = _mismatch(result, expected)
    if failure and declared:
        if result.protocol:
            steps = [set_app_protocol(service, port, result.protocol)]
        checks.issues.append(Issue(f"declares {NAMES[expected]} for {target}, which {failure}", steps))
    elif failure:  # a name or a number is only a convention
        text = f"port {port.port} suggests {NAMES[expected]}, and leads to {target}, which {failure}"
        checks.warnings.append(Issue(text, steps))
    elif result.status >= HTTPStatus.INTERNAL_SERVER_ERROR and result.status not in EXPECTED_STATUSES:
        text = f"pod {pod.metadata.name} responds to GET / with {_status(result.status)}"
        checks.warnings.append(Issue(text, steps, log=_log(pod, number, cluster)))


def _http_probes(pod: core.Pod, number: int) -> list[core.HTTPGetAction]:
    """Return the httpGet actions of the pod's readiness and startup probes for a port."""
    actions = []
    for spec in pod.spec.containers:
        names = {port.name for port in spec.ports if port.containerPort == number and port.name}
        for probe in (spec.readinessProbe, spec.startupProbe):
            action = probe.handler.httpGet
            is_same_port = action.port.intVal == number or action.port.strVal in names
            if probe.handler.HasField("httpGet") and is_same_port:
                actions.append(action)
    return actions


def _conventional_protocol(port: core.ServicePort) -> str:
    """The protocol that the name or the number of a port suggests, or ""."""
    if port.name in NAMES:
        return port.name
    return "https" if port.port == 443 else ""


def _probed_scheme(pod: core.Pod, number: int) -> str:
    return next(((action.scheme or "HTTP").lower() for action in _http_probes(pod, number)), "")


def _is_web_server(port: core.ServicePort, pod: core.Pod, number: int, cluster: ClusterView) -> bool:
    """Guess from the port number and the container's log whether a port speaks HTTP."""
    if port.port == 80:
        return True
    if port.port not in HTTP_PORTS:
        return False
    log = cluster.log(pod, _container_at(pod, number))
    return any(HTTP_IN_LOG.search(line) for line in log)


def _accepted_host(pod: core.Pod, number: int, cluster: ClusterView) -> str:
    """Choose a Host header that the application probably accepts.

    Django, Rails and Vite log errors for unknown hosts.
    """
    headers = [header for action in _http_probes(pod, number) for header in action.httpHeaders]
    hosts = [header.value for header in headers if header.name.lower() == "host"]
    spec = remedies.container_named(pod, _container_at(pod, number))
    for name, setting in configuration.variables(pod, spec, cluster).items():
        if name.endswith("ALLOWED_HOSTS"):
            hosts += re.findall(r"[a-z0-9][-a-z0-9.]*", setting.value[:200].decode(errors="replace"))
    return next(iter(hosts), "localhost")


def check_request(
    checks: Checklist, request: Request, port: core.ServicePort, pod: core.Pod, cluster: ClusterView
) -> None:
    """Send a pod the request that the HTTP proxy would send it."""
    expected = request.protocol or ("h2c" if port.appProtocol == H2C else "http")
    number = target_port(port, pod) or 0
    host = request.host.replace("**", "*").replace("*", "www")
    name = f"pod {pod.metadata.name}"
    result = cluster.probe(pod, number, expected, host, request.path or "/")
    if result is None:
        checks.skip("a request to the pod", cluster.why_unknown("probe"))
        return
    checks.checked.append("a request to the pod")
    steps = [remedies.logs(pod, "", "show the container's logs")]
    if failure := _mismatch(result, expected):
        text = f"sends {request.label} as {NAMES[expected]} to port {number} of {name}, which {failure}"
        if result.protocol:
            steps = [request.use_protocol(result.protocol)]
        checks.issues.append(Issue(text, steps))
        return
    if not (request.path and result.status):
        return
    text = f"responds to GET {request.path} with {_status(result.status)}"
    if result.status < HTTPStatus.BAD_REQUEST or result.status in EXPECTED_STATUSES:
        checks.reasons.append(because(f"Pod {pod.metadata.name} {text}.", about=pod))
    elif result.status >= HTTPStatus.INTERNAL_SERVER_ERROR:
        log = _log(pod, number, cluster)
        checks.issues.append(Issue(f"sends {request.label} to {name}, which {text}", steps, log=log))
    else:
        if result.status == HTTPStatus.NOT_FOUND:  # the application may expect the path without the route's prefix
            root = cluster.probe(pod, number, expected, host, "/")
            if root is not None and 0 < root.status < HTTPStatus.BAD_REQUEST:
                text = f"{text}, and to GET / with {_status(root.status)}"
                steps = [request.strip_path, *steps]
        checks.warnings.append(Issue(f"{name} {text}", steps, log=_log(pod, number, cluster)))
        check_mounts(checks, PodSubject(pod, _container_at(pod, number), cluster))


def _status(code: int) -> str:
    return next((f"{code} {status.phrase}" for status in HTTPStatus if status == code), f"status {code}")


def _container_at(pod: core.Pod, port: int) -> str:
    containers = pod.spec.containers
    return next(
        (spec for spec in containers if any(item.containerPort == port for item in spec.ports)), containers[0]
    ).name


def _log(pod: core.Pod, port: int, cluster: ClusterView) -> list[str]:
    return list(cluster.log(pod, _container_at(pod, port)))
