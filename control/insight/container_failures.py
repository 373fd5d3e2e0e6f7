"""Explains why a started container exits, fails its probes, or is denied access by the API server. Pure.

These explanations use data from the node: the tail of a log, and the listening sockets.
"""

import re
from collections.abc import Iterator
from typing import Any

from control.api.pods import resources
from control.api.pods.restarts import should_restart
from control.insight import remedies
from control.insight.cluster_view import ClusterView
from control.insight.formatting import Finding, amount, build_response, count, join_names, sentence
from protos.k8s import core_v1_pb2 as core
from protos.knarr import insight_pb2 as pb

SIGNALS = {
    1: "SIGHUP",
    2: "SIGINT",
    6: "SIGABRT: the program aborted",
    9: "SIGKILL: it was killed, or did not exit in time after SIGTERM",
    11: "SIGSEGV: a segmentation fault, which is a bug in the program",
    15: "SIGTERM: it was asked to terminate",
}
EXIT_CODES = {
    126: "the file exists, but cannot be executed",
    127: "the command was not found in the image",
}
"""The conventional meanings of exit codes. Codes of 128 and above indicate a signal."""

RECENT_S = 60
"""How long a probe failure is considered recent, in seconds."""
LINE_MAX = 200
FORBIDDEN = re.compile(
    r'User "system:serviceaccount:(?P<account>[-a-z0-9.:]+)" cannot (?P<verb>[a-z]+) '
    r'resource "(?P<resource>[-a-z0-9/]+)" in API group "(?P<group>[-a-z0-9.]*)"'
    r'(?: in the namespace "(?P<namespace>[-a-z0-9]+)")?'
)
"""The API server's message for status 403. Logs are untrusted, so only safe characters are copied into a command."""


def last_line(pod: core.Pod, container: str, world: ClusterView, previous: bool = False) -> str:
    """The last non-empty line of a log; "" if there is none, or the caller may not read the log."""
    lines = (re.sub(r"\x1b\[[0-9;]*m", "", line) for line in reversed(world.log(pod, container, previous)))
    line = "".join(char if char.isprintable() else " " for char in next(filter(str.strip, lines), "")).strip()
    return line if len(line) <= LINE_MAX else line[: LINE_MAX - 3] + "..."


def last_termination(status: core.ContainerStatus) -> core.ContainerStateTerminated:
    """The most recent termination of a container."""
    return status.state.terminated if status.state.HasField("terminated") else status.lastState.terminated


def describe_exit(last: Any) -> str:
    """Describe the meaning of an exit code."""
    prefix = f"The container exited with code {last.exitCode}"
    if last.reason == "OOMKilled":
        return f"{prefix}: the kernel killed it, because it used more memory than its limit."
    if last.message:
        return f"{prefix}: {sentence(last.message)}"
    if last.exitCode == 0:
        return "The container exited successfully (exit code 0), but the pod's restartPolicy requires it to run."
    if last.exitCode > 128:
        return f"{prefix}, which is signal {SIGNALS.get(last.exitCode - 128, last.exitCode - 128)}."
    return f"{prefix}, {EXIT_CODES.get(last.exitCode, 'which the program chose: check its logs for the reason')}."


def why_exited(pod: core.Pod, status: core.ContainerStatus, world: ClusterView) -> pb.WhyResponse:
    """Explain a container that has failed permanently, or that exits after each start."""
    last, previous = last_termination(status), status.state.HasField("running")
    spec = remedies.container_named(pod, status.name)
    is_final = pod.status.phase == "Failed" or not should_restart(spec, pod.spec, last.exitCode)
    start = f"Pod {pod.metadata.name} {'has failed' if is_final else 'is crash-looping'}: "
    start += f"{'init ' if remedies.is_init(pod, status.name) else ''}container {status.name}"
    line, reasons = last_line(pod, status.name, world, previous), [describe_exit(last)]
    if not is_final:
        reasons.append(f"It has restarted {count(status.restartCount, 'time')}. The back-off grows with each restart.")
    steps = [remedies.logs(pod, status.name, "show the logs of the terminated container", previous)]
    killing = world.last_event(pod, "Killing")
    kind = re.search(f"{status.name} failed (liveness|startup) probe", killing.message) if killing else None
    limit = resources.amounts(spec.resources.limits).get("memory")
    shared = resources.amounts(pod.spec.resources.limits).get("memory")
    if last.reason == "OOMKilled" and shared and (not limit or limit >= shared):
        text = f"{start} was killed at the pod's memory limit of {amount('memory', shared)}."
        steps.insert(0, remedies.manifest(pod, world, "raise the pod's resources.limits.memory"))
    elif last.reason == "OOMKilled" and limit:
        text = f"{start} exceeded its memory limit of {amount('memory', limit)}."
        arguments = f"-c {status.name} --limits=memory={resources.text_of('memory', 2 * limit)}"
        steps.insert(0, remedies.change(pod, world, "set resources", arguments, "double the limit"))
    elif killing is not None and kind and abs(killing.lastTimestamp.seconds - last.finishedAt.seconds) < RECENT_S:
        cause, fixes = failing_probe(pod, status.name, kind[1], world)
        text, steps = sentence(f"{start} was killed, because {cause}"), [*fixes, *steps]
    elif denial := missing_role(pod, status.name, world, previous):
        text, steps = f"{start} exited, and {denial[0]}.", [*denial[1], *steps]
    else:
        how = f"with code {last.exitCode}" if last.exitCode else "successfully, but is expected to keep running"
        text = f"{start} exited {how}." + (f" Last log line: {line}" if line else "")
    explanation = build_response(pod, text, reasons, steps)
    explanation.last_line = line
    return explanation


def probe_event(pod: core.Pod, kind: str, world: ClusterView) -> Any | None:
    """The newest event about a failure of the pod's ``liveness``, ``readiness`` or ``startup`` probes."""
    failures = (event for event in reversed(world.events(pod)) if event.reason == "Unhealthy")
    return next((event for event in failures if event.message.lower().startswith(kind)), None)


def failing_probe(pod: core.Pod, name: str, kind: str, world: ClusterView) -> Finding:
    """Why a probe of a container fails, and the steps that fix the probe."""
    spec, field = remedies.container_named(pod, name), f"{kind}Probe"
    handler = getattr(spec, field).handler
    mechanism = next((candidate for candidate in ("httpGet", "tcpSocket", "grpc") if handler.HasField(candidate)), "")
    port = getattr(handler, mechanism).port if mechanism else 0
    if not isinstance(port, int):
        port = port.intVal or next(
            (container_port.containerPort for container_port in spec.ports if container_port.name == port.strVal), 0
        )
    if port and (problem := port_problem(pod, port, "TCP", world)):
        fixes = [{field: {mechanism: {"port": other}}} for other in open_ports(pod, "TCP", world)][:1]
        steps = [remedies.patch_container(pod, world, name, fix, "probe the port that it listens on") for fix in fixes]
        return f"its {kind} probe uses port {port}, but {problem}", steps
    event = probe_event(pod, kind, world)
    detail = event.message.partition("failed: ")[2] if event is not None else ""
    if mechanism == "httpGet" and re.search(r"\b404\b", detail):
        step = remedies.patch_container(
            pod, world, name, {field: {mechanism: {"path": "PATH"}}}, "probe a path that exists"
        )
        return f"its {kind} probe requests {handler.httpGet.path}, and the program responds with 404 Not Found", [step]
    return f"its {kind} probe is failing" + (f": {detail}" if detail.strip() else ""), []


def open_ports(pod: core.Pod, protocol: str, world: ClusterView) -> list[int]:
    """The ports on which a pod listens, excluding those on loopback addresses."""
    return sorted({port for address, port in _listening_sockets(pod, protocol, world) if not _is_loopback(address)})


def port_problem(pod: core.Pod, port: int, protocol: str, world: ClusterView) -> str:
    """Why a pod refuses connections to a port, as the end of a sentence; "" if it listens there, or if unknown."""
    ports = open_ports(pod, protocol, world)
    if world.sockets(pod) is None or port in ports:
        return ""
    if address := next((address for address, number in _listening_sockets(pod, protocol, world) if number == port), ""):
        return f"the program listens only on {address}:{port}, which is not reachable from outside the pod"
    return f"the program listens on {join_names(list(map(str, ports))) if ports else f'no {protocol} port'}"


def _listening_sockets(pod: core.Pod, protocol: str, world: ClusterView) -> Iterator[tuple[str, int]]:
    return ((socket.address, socket.port) for socket in world.sockets(pod) or () if socket.protocol == protocol)


def _is_loopback(address: str) -> bool:
    return address.startswith("127.") or address == "::1"


def missing_role(pod: core.Pod, container: str, world: ClusterView, previous: bool = False) -> Finding | None:
    """The permission that the pod's service account lacks, if the log contains a Forbidden error of the API server."""
    name = pod.spec.serviceAccountName or "default"
    account = f"{pod.metadata.namespace}:{name}"
    for line in reversed(world.log(pod, container, previous)):
        match = FORBIDDEN.search(line.replace("\\", ""))
        if match is None or match["account"] != account:
            continue
        verb, resource, group, namespace = match["verb"], match["resource"], match["group"], match["namespace"] or ""
        if world.allows(f"system:serviceaccount:{account}", verb, group, resource, namespace):
            continue
        plural, slash, part = resource.partition("/")
        qualified, role = f"{plural}{'.' if group else ''}{group}{slash}{part}", f"{name}-{verb}-{plural}"
        kind, flag = ("role", f" -n {namespace}") if namespace else ("clusterrole", "")
        command = f"ctl create {kind} {role}{flag} --verb={verb} --resource={qualified}"
        command += f" && ctl create {kind}binding {role}{flag} --{kind}={role} --serviceaccount={account}"
        where = f"in namespace {namespace}" if namespace else "at the cluster scope"
        text = f"according to its log, service account {name} has no role that lets it {verb} {qualified} {where}"
        return text, [(command, "grant this permission, if the program should have it")]
    return None
