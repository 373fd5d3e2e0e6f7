"""Explains why a started container exits or fails its probes. Pure.

These explanations use data from the node: the tail of a log, and the listening sockets.
"""

import re
from typing import Any

from control.api.pods import resources
from control.api.pods.restarts import should_restart
from control.insight import configuration, logs, remedies
from control.insight.checklist import Checklist, attach_log
from control.insight.cluster_view import ClusterView
from control.insight.formatting import Finding, amount, build_response, count, sentence
from control.insight.sockets import open_ports, port_problem
from protos.k8s import core_v1_pb2 as core
from protos.knarr import insight_pb2 as pb

SIGNALS = {
    1: "SIGHUP",
    2: "SIGINT",
    6: "SIGABRT",
    9: "SIGKILL",
    11: "SIGSEGV, a segmentation fault",
    15: "SIGTERM",
}
EXIT_CODES = {
    126: "which shells use for a file that cannot be executed",
    127: "which shells use for a command that was not found",
}
"""The conventional meanings of exit codes. Codes of 128 and above indicate a signal."""

RECENT_S = 60
"""How long a probe failure is considered recent, in seconds."""


def last_termination(status: core.ContainerStatus) -> core.ContainerStateTerminated:
    """The most recent termination of a container."""
    return status.state.terminated if status.state.HasField("terminated") else status.lastState.terminated


def describe_exit(last: Any) -> str:
    """Describe the meaning of an exit code."""
    prefix = f"The container exited with code {last.exitCode}"
    if last.reason == "OOMKilled":
        return f"{prefix}: the kernel killed it, because it ran out of memory."
    if last.message:
        return f"{prefix}: {sentence(last.message)}"
    if last.exitCode == 0:
        return "The container exited successfully (exit code 0), but the pod's restartPolicy requires it to run."
    if last.exitCode > 128:
        return f"{prefix}, which usually means signal {SIGNALS.get(last.exitCode - 128, last.exitCode - 128)}."
    return f"{prefix}, {EXIT_CODES.get(last.exitCode, 'which the program chose: check its logs for the reason')}."


def why_exited(pod: core.Pod, status: core.ContainerStatus, cluster: ClusterView) -> pb.WhyResponse:
    """Explain a container that has failed permanently, or that exits after each start."""
    last, previous = last_termination(status), status.state.HasField("running")
    spec = remedies.container_named(pod, status.name)
    is_final = pod.status.phase == "Failed" or not should_restart(spec, pod.spec, last.exitCode)
    start = f"Pod {pod.metadata.name} {'has failed' if is_final else 'is crash-looping'}: "
    start += f"{'init ' if remedies.is_init(pod, status.name) else ''}container {status.name}"
    lines, reasons, checks = logs.last_lines(pod, status.name, cluster, previous), [describe_exit(last)], Checklist()
    logs.check_log(checks, pod, status.name, cluster, previous)
    logs.check_mounts(checks, pod, status.name, cluster)
    configuration.check_optional(checks, pod, spec, cluster)
    if not is_final:
        reasons.append(f"It has restarted {count(status.restartCount, 'time')}. The back-off grows with each restart.")
    steps = [remedies.logs(pod, status.name, "show the logs of the terminated container", previous)]
    killing = cluster.last_event(pod, "Killing")
    kind = re.search(f"{status.name} failed (liveness|startup) probe", killing.message) if killing else None
    hook = cluster.last_event(pod, "FailedPostStartHook") if spec.lifecycle.HasField("postStart") else None
    limit = resources.amounts(spec.resources.limits).get("memory")
    shared = resources.amounts(pod.spec.resources.limits).get("memory")
    if last.reason == "OOMKilled" and shared and (not limit or limit >= shared):
        text = f"{start} was killed at the pod's memory limit of {amount('memory', shared)}."
        steps.insert(0, remedies.manifest(pod, cluster, "raise the pod's resources.limits.memory"))
    elif last.reason == "OOMKilled" and limit:
        text = f"{start} exceeded its memory limit of {amount('memory', limit)}."
        arguments = f"-c {status.name} --limits=memory={resources.text_of('memory', 2 * limit)}"
        steps.insert(0, remedies.change(pod, cluster, "set resources", arguments, "double the limit"))
    elif killing is not None and kind and abs(killing.lastTimestamp.seconds - last.finishedAt.seconds) < RECENT_S:
        cause, fixes = failing_probe(pod, status.name, kind[1], cluster)
        text, steps = sentence(f"{start} was killed, because {cause}"), [*fixes, *steps]
    elif hook is not None and abs(hook.lastTimestamp.seconds - last.finishedAt.seconds) < RECENT_S:
        text = sentence(
            f"{start} was killed, because its postStart hook failed: {hook.message.partition('failed: ')[2]}"
        )
        steps.insert(0, remedies.manifest(pod, cluster, "check its lifecycle.postStart"))
    elif checks.issues:
        issue = checks.issues.pop(0)
        text, steps = f"{start} exited with code {last.exitCode}, and {issue.text}.", [*issue.steps, *steps]
    else:
        how = f"with code {last.exitCode}" if last.exitCode else "successfully, but is expected to keep running"
        text = f"{start} exited {how}." + (f" Last log line: {lines[-1].strip()}" if lines else "")
    reasons += [f"Also, {issue.text}." for issue in (*checks.issues, *checks.warnings)]
    explanation = build_response(pod, text, [*reasons, *checks.reasons], steps)
    explanation.not_checked.extend(checks.not_checked)
    attach_log(explanation, lines)
    return explanation


def probe_event(pod: core.Pod, kind: str, cluster: ClusterView) -> Any | None:
    """The newest event about a failure of the pod's ``liveness``, ``readiness`` or ``startup`` probes."""
    failures = (event for event in reversed(cluster.events(pod)) if event.reason == "Unhealthy")
    return next((event for event in failures if event.message.lower().startswith(kind)), None)


def failing_probe(pod: core.Pod, name: str, kind: str, cluster: ClusterView) -> Finding:
    """Why a probe of a container fails, and the steps that fix the probe."""
    spec, field = remedies.container_named(pod, name), f"{kind}Probe"
    handler = getattr(spec, field).handler
    mechanism = next((candidate for candidate in ("httpGet", "tcpSocket", "grpc") if handler.HasField(candidate)), "")
    port = getattr(handler, mechanism).port if mechanism else 0
    if not isinstance(port, int):
        port = port.intVal or next(
            (container_port.containerPort for container_port in spec.ports if container_port.name == port.strVal), 0
        )
    if (
        port
        and not getattr(getattr(handler, mechanism), "host", "")
        and (problem := port_problem(pod, port, "TCP", cluster))
    ):
        fixes = [{field: {mechanism: {"port": other}}} for other in open_ports(pod, "TCP", cluster)][:1]
        steps = [
            remedies.patch_container(pod, cluster, name, fix, "probe the port that it listens on") for fix in fixes
        ]
        if kind == "liveness" and not cluster.sockets(pod) and not spec.HasField("startupProbe"):
            startup = {"startupProbe": {"tcpSocket": {"port": port}, "periodSeconds": 2, "failureThreshold": 150}}
            steps.append(
                remedies.patch_container(pod, cluster, name, startup, "if it starts slowly, allow it 5 minutes")
            )
            problem += " yet, and there is no startupProbe to delay the check"
        return f"its {kind} probe uses port {port}, but {problem}", steps
    if mechanism == "httpGet" and port and not handler.httpGet.host:
        scheme = handler.httpGet.scheme or "HTTP"
        result = cluster.probe(pod, port, scheme.lower(), "", handler.httpGet.path)
        if result is not None and (protocol := result.protocol.upper()) in {"HTTP", "HTTPS"} - {scheme}:
            step = remedies.patch_container(
                pod, cluster, name, {field: {mechanism: {"scheme": protocol}}}, "use that scheme"
            )
            return f"its {kind} probe uses {scheme}, but port {port} speaks {protocol}", [step]
    event = probe_event(pod, kind, cluster)
    detail = event.message.partition("failed: ")[2] if event is not None else ""
    if mechanism == "httpGet" and re.search(r"\b404\b", detail):
        step = remedies.patch_container(
            pod, cluster, name, {field: {mechanism: {"path": "PATH"}}}, "probe a path that exists"
        )
        return f"its {kind} probe requests {handler.httpGet.path}, and the program responds with 404 Not Found", [step]
    if event is None:
        delay_s = getattr(spec, field).initialDelaySeconds
        return f"its {kind} probe has not succeeded" + (f" (initialDelaySeconds is {delay_s})" if delay_s else ""), []
    return f"its {kind} probe is failing" + (f": {detail}" if detail.strip() else ""), []
