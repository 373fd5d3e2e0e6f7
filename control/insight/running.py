"""Why a container that has started ends, fails its probes, or is refused by the API server. Pure.

These explanations use what the node observes: the end of a log, and the sockets that listen.
"""

import re
from collections.abc import Iterator
from typing import Any

from control.api import resources
from control.api.restarts import should_restart
from control.insight import remedies
from control.insight.words import Finding, amount, answer, count, listed, sentence
from control.insight.world import World
from protos.k8s import core_v1_pb2 as core
from protos.knarr import insight_pb2 as pb

SIGNALS = {
    1: "SIGHUP",
    2: "SIGINT",
    6: "SIGABRT: it aborted itself",
    9: "SIGKILL: somebody killed it, or it did not end in time after SIGTERM",
    11: "SIGSEGV: it used memory that is not its own, which is an error in the program",
    15: "SIGTERM: it was asked to end",
}
CODES = {
    126: "the file is there, but cannot be executed",
    127: "the command was not found in the image",
}
"""The conventional meanings of exit codes. 128 and more is a signal."""

RECENT_S = 60
"""For how long a failed probe counts, seconds."""
LINE_MAX = 200
FORBIDDEN = re.compile(
    r'User "system:serviceaccount:(?P<account>[-a-z0-9.:]+)" cannot (?P<verb>[a-z]+) '
    r'resource "(?P<resource>[-a-z0-9/]+)" in API group "(?P<group>[-a-z0-9.]*)"'
    r'(?: in the namespace "(?P<namespace>[-a-z0-9]+)")?'
)
"""The API server's message for status 403. A log is anybody's text, so only harmless characters get into a command."""


def last_line(pod: core.Pod, container: str, world: World, previous: bool = False) -> str:
    """The last line of a log that has text; "" if there is none, or the caller may not read it."""
    lines = (re.sub(r"\x1b\[[0-9;]*m", "", line) for line in reversed(world.log(pod, container, previous)))
    line = "".join(each if each.isprintable() else " " for each in next(filter(str.strip, lines), "")).strip()
    return line if len(line) <= LINE_MAX else line[: LINE_MAX - 3] + "..."


def last_end(status: core.ContainerStatus) -> core.ContainerStateTerminated:
    """How a container ended the last time."""
    return status.state.terminated if status.state.HasField("terminated") else status.lastState.terminated


def how_it_ended(last: Any) -> str:
    """The meaning of an exit code."""
    when = f"The container ended with exit code {last.exitCode}"
    if last.reason == "OOMKilled":
        return f"{when}: the kernel killed it, because it used more memory than its limit."
    if last.message:
        return f"{when}: {sentence(last.message)}"
    if last.exitCode == 0:
        return "The container ended without an error (exit code 0), but the pod's restartPolicy wants it to run."
    if last.exitCode > 128:
        return f"{when}, which is signal {SIGNALS.get(last.exitCode - 128, last.exitCode - 128)}."
    return f"{when}, {CODES.get(last.exitCode, 'which the program chose: its log says why')}."


def why_ended(pod: core.Pod, status: core.ContainerStatus, world: World) -> pb.WhyResponse:
    """Explain a container that has failed for good, or that ends after each start."""
    last, previous = last_end(status), status.state.HasField("running")
    spec = remedies.container_named(pod, status.name)
    is_over = pod.status.phase == "Failed" or not should_restart(spec, pod.spec, last.exitCode)
    start = f"Pod {pod.metadata.name} {'has failed' if is_over else 'restarts again and again'}: "
    start += f"{'init ' if remedies.is_init(pod, status.name) else ''}container {status.name}"
    line, reasons = last_line(pod, status.name, world, previous), [how_it_ended(last)]
    if not is_over:
        reasons.append(f"It has had {count(status.restartCount, 'restart')}. The kubelet waits longer before each.")
    steps = [remedies.logs(pod, status.name, "read the last words of the container", previous)]
    killing = world.last_event(pod, "Killing")
    kind = re.search(f"{status.name} failed (liveness|startup) probe", killing.message) if killing else None
    limit = resources.amounts(spec.resources.limits).get("memory")
    shared = resources.amounts(pod.spec.resources.limits).get("memory")
    if last.reason == "OOMKilled" and shared and (not limit or limit >= shared):
        text = f"{start} was killed at the pod's memory limit of {amount('memory', shared)}."
        steps.insert(0, remedies.manifest(pod, world, "raise the pod's resources.limits.memory"))
    elif last.reason == "OOMKilled" and limit:
        text = f"{start} uses more memory than its limit of {amount('memory', limit)}."
        more = f"-c {status.name} --limits=memory={resources.text_of('memory', 2 * limit)}"
        steps.insert(0, remedies.change(pod, world, "set resources", more, "double the limit"))
    elif killing is not None and kind and abs(killing.lastTimestamp.seconds - last.finishedAt.seconds) < RECENT_S:
        cause, fixes = failing_probe(pod, status.name, kind[1], world)
        text, steps = sentence(f"{start} is killed, because {cause}"), [*fixes, *steps]
    elif refused := missing_role(pod, status.name, world, previous):
        text, steps = f"{start} ends, and {refused[0]}.", [*refused[1], *steps]
    else:
        how = f"with exit code {last.exitCode}" if last.exitCode else "without an error, but has to keep running"
        text = f"{start} ends {how}." + (f" Its last line: {line}" if line else "")
    explanation = answer(pod, text, reasons, steps)
    explanation.last_line = line
    return explanation


def probe_event(pod: core.Pod, kind: str, world: World) -> Any | None:
    """The newest event about a failure of the pod's ``liveness``, ``readiness`` or ``startup`` probes."""
    failures = (each for each in reversed(world.events(pod)) if each.reason == "Unhealthy")
    return next((each for each in failures if each.message.lower().startswith(kind)), None)


def failing_probe(pod: core.Pod, name: str, kind: str, world: World) -> Finding:
    """Why a probe of a container fails, and what corrects the probe."""
    spec, field = remedies.container_named(pod, name), f"{kind}Probe"
    handler = getattr(spec, field).handler
    way = next((each for each in ("httpGet", "tcpSocket", "grpc") if handler.HasField(each)), "")
    port = getattr(handler, way).port if way else 0
    if not isinstance(port, int):
        port = port.intVal or next((each.containerPort for each in spec.ports if each.name == port.strVal), 0)
    if port and (deaf := deafness(pod, port, "TCP", world)):
        fixes = [{field: {way: {"port": other}}} for other in open_ports(pod, "TCP", world)][:1]
        steps = [remedies.patch_container(pod, world, name, fix, "probe the port that it has") for fix in fixes]
        return f"its {kind} probe asks port {port}, and {deaf}", steps
    event = probe_event(pod, kind, world)
    detail = event.message.partition("failed: ")[2] if event is not None else ""
    if way == "httpGet" and re.search(r"\b404\b", detail):
        step = remedies.patch_container(pod, world, name, {field: {way: {"path": "PATH"}}}, "probe a path that it has")
        return f"its {kind} probe asks for {handler.httpGet.path}, and the program answers 404, not found", [step]
    return f"its {kind} probe does not succeed" + (f": {detail}" if detail.strip() else ""), []


def open_ports(pod: core.Pod, protocol: str, world: World) -> list[int]:
    """The ports on which a pod listens for others."""
    return sorted({port for address, port in _listening(pod, protocol, world) if not _is_loopback(address)})


def deafness(pod: core.Pod, port: int, protocol: str, world: World) -> str:
    """Why a pod refuses connections to a port, as the end of a sentence; "" if it listens there, or nobody knows."""
    ports = open_ports(pod, protocol, world)
    if world.sockets(pod) is None or port in ports:
        return ""
    if address := next((address for address, each in _listening(pod, protocol, world) if each == port), ""):
        return f"the program listens only on {address}:{port}, which others cannot reach"
    return f"the program listens on {listed(list(map(str, ports))) if ports else f'no {protocol} port'}"


def _listening(pod: core.Pod, protocol: str, world: World) -> Iterator[tuple[str, int]]:
    return ((each.address, each.port) for each in world.sockets(pod) or () if each.protocol == protocol)


def _is_loopback(address: str) -> bool:
    return address.startswith("127.") or address == "::1"


def missing_role(pod: core.Pod, container: str, world: World, previous: bool = False) -> Finding | None:
    """The right that the pod's service account lacks, if its log has a refusal of the API server."""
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
        wanted, role = f"{plural}{'.' if group else ''}{group}{slash}{part}", f"{name}-{verb}-{plural}"
        kind, flag = ("role", f" -n {namespace}") if namespace else ("clusterrole", "")
        command = f"ctl create {kind} {role}{flag} --verb={verb} --resource={wanted}"
        command += f" && ctl create {kind}binding {role}{flag} --{kind}={role} --serviceaccount={account}"
        where = f"in namespace {namespace}" if namespace else "in the whole cluster"
        text = f"by its log, service account {name} has no role that lets it {verb} {wanted} {where}"
        return text, [(command, "give it this right, if the program should have it")]
    return None
