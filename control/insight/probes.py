"""Explains why a probe fails, from its spec, the pod's sockets and the kubelet's events.

This module is pure (it does no I/O).
"""

import re
from dataclasses import dataclass
from typing import Any

from knarr.control.insight import remedies
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import Finding, Step, ago, join_names
from knarr.control.insight.log_errors import find_error
from knarr.control.insight.shared.programs import shell_script
from knarr.control.insight.sockets import open_ports, port_problem
from knarr.protos.k8s import core_v1_pb2 as core

RECENT_S = 60
"""How long a probe failure is considered recent, in seconds."""
REPEAT_S = 330
"""The longest pause between the kubelet's reports of a probe that keeps failing, in seconds."""
REPEATED_FAILURES = 3
REFUSED = re.compile(r"refused|Errno 111|connect call failed|cannot connect|failed to connect", re.IGNORECASE)
TIMED_OUT = re.compile(r"timed out|deadline exceeded|Timeout exceeded", re.IGNORECASE)
ERRORED = "probe errored"
"""The text that marks an event about a probe that could not be run. Such a probe never restarts the container."""
NO_PROGRAM = re.compile(r"no such program|executable file not found|cannot exec|no such file|: (command )?not found$")
IDLE_COMMAND = re.compile(r"\s*((while|do|exec) +)*((\S*/)?(sleep|tail|echo|date|touch|true|trap|wait|done|:)(\s.*)?)?")
"""Matches a shell command that cannot start a server."""
SLOW_START_S = 300
"""The time that a suggested startup probe allows, in seconds."""


def probe_event(pod: core.Pod, name: str, kind: str, cluster: ClusterView) -> core.Event | None:
    """The newest event about a failure of a container's ``liveness``, ``readiness`` or ``startup`` probe."""
    for event in reversed(cluster.events(pod)):
        path = event.involvedObject.fieldPath
        is_own = "{" not in path or path.endswith(f"{{{name}}}")
        if is_own and event.reason == "Unhealthy" and event.message.lower().startswith(kind):
            return event
    return None


def killing_probe(pod: core.Pod, name: str, last: core.ContainerStateTerminated, cluster: ClusterView) -> str:
    """Return "liveness" or "startup" if that probe caused the container's termination, or else ""."""
    event = cluster.last_event(pod, "Killing")
    pattern = f"(?:^| ){name} failed (liveness|startup) probe"
    match = re.search(pattern, event.message) if event is not None else None
    return match[1] if event and match and abs(event.lastTimestamp.seconds - last.finishedAt.seconds) < RECENT_S else ""


@dataclass(frozen=True)
class _FailingProbe:
    """A failing probe and its context. ``detail`` is the last error that the kubelet reported, if any."""

    pod: core.Pod
    container: core.Container
    kind: str
    detail: str
    cluster: ClusterView

    @property
    def spec(self) -> core.Probe:
        probe: core.Probe = getattr(self.container, f"{self.kind}Probe")
        return probe

    @property
    def mechanism(self) -> str:
        return next((name for name in ("httpGet", "tcpSocket", "grpc") if self.spec.handler.HasField(name)), "exec")

    @property
    def action(self) -> Any:
        return getattr(self.spec.handler, self.mechanism)

    @property
    def port(self) -> int:
        """The pod port that the probe connects to, or 0 if the probe uses no pod port."""
        port = 0 if getattr(self.action, "host", "") else getattr(self.action, "port", 0)
        if isinstance(port, int):
            return port
        return port.intVal or next((item.containerPort for item in self.container.ports if item.name == port.strVal), 0)

    @property
    def limit_s(self) -> int:
        """The approximate time after which the probe gives up."""
        return self.spec.initialDelaySeconds + self.spec.periodSeconds * self.spec.failureThreshold

    def patch(self, fields: dict[str, object], purpose: str, kind: str = "") -> Step:
        fields = {f"{kind or self.kind}Probe": fields}
        return remedies.patch_container(self.pod, self.cluster, self.container.name, fields, purpose)


def _examine(pod: core.Pod, name: str, kind: str, cluster: ClusterView) -> _FailingProbe:
    event = probe_event(pod, name, kind, cluster)
    detail = find_error(event.message.partition(": ")[2].splitlines()).text if event is not None else ""
    return _FailingProbe(pod, remedies.container_named(pod, name), kind, detail, cluster)


def errored_liveness(pod: core.Pod, name: str, cluster: ClusterView) -> Finding | None:
    """Explain why a container's liveness probe cannot be run, or return None if no such error was reported."""
    event = probe_event(pod, name, "liveness", cluster)
    if event is None or ERRORED not in event.message.partition(": ")[0]:
        return None
    # The kubelet repeats an event less and less often, so its age says little.
    starts = [item.state.running.startedAt.seconds for item in pod.status.containerStatuses if item.name == name]
    if event.lastTimestamp.seconds < max(starts, default=0):
        return None
    probe = _examine(pod, name, "liveness", cluster)
    step = remedies.manifest(pod, cluster, "correct its livenessProbe")
    cause, steps = _wrong_target(probe) or _missing_program(probe) or (f"cannot be run ({probe.detail})", [step])
    return f"its liveness probe {cause}, so the container is not restarted if it hangs", steps


def repeated_liveness(pod: core.Pod, name: str, cluster: ClusterView) -> Finding | None:
    """Describe a liveness probe that has failed repeatedly and may still be failing, or return None."""
    event = probe_event(pod, name, "liveness", cluster)
    if event is None or event.count < REPEATED_FAILURES or cluster.now - event.lastTimestamp.seconds > REPEAT_S:
        return None
    text = f"its liveness probe has failed {event.count} times, last reported {ago(event.lastTimestamp, cluster.now)}"
    if detail := _examine(pod, name, "liveness", cluster).detail:
        text += f": {detail}"
    return text, [remedies.describe(pod, "show its probes")]


def is_misconfigured(pod: core.Pod, name: str, kind: str, cluster: ClusterView) -> bool:
    """Whether a probe fails because of a mistake, such as a wrong port, rather than because of a slow start."""
    probe = _examine(pod, name, kind, cluster)
    has_other_port = probe.port and cluster.sockets(pod) and port_problem(pod, probe.port, "TCP", cluster)
    checks = (_wrong_target, _wrong_scheme, _rejected, _missing_program)
    return bool(has_other_port) or any(check(probe) for check in checks)


def failing_probe(pod: core.Pod, name: str, kind: str, cluster: ClusterView) -> Finding:
    """Explain why a container's probe fails, and suggest fixes."""
    probe = _examine(pod, name, kind, cluster)
    for check in (_wrong_target, _closed_port, _wrong_scheme, _rejected, _missing_program, _timeout):
        if finding := check(probe):
            return f"its {kind} probe {finding[0]}", finding[1]
    if probe_event(pod, name, kind, cluster) is None:
        delay_s = probe.spec.initialDelaySeconds
        return f"its {kind} probe has not succeeded" + (f" (initialDelaySeconds is {delay_s})" if delay_s else ""), []
    text = f"its {kind} probe is failing" + (f": {probe.detail}" if probe.detail else "")
    if probe.mechanism == "exec" and REFUSED.search(probe.detail) and (ports := open_ports(pod, "TCP", cluster)):
        text += f" (the program listens on {join_names([str(port) for port in ports])})"
    return text, _allow_slow_start(probe)


def _allow_slow_start(probe: _FailingProbe) -> list[Step]:
    """Suggest a generous startup probe if the container may be killed before it has finished starting."""
    purpose = "if it starts slowly, allow it 5 minutes"
    patience: dict[str, object] = {"periodSeconds": 2, "failureThreshold": 150}
    if probe.kind == "readiness" or not (probe.port or REFUSED.search(probe.detail)) or "statuscode" in probe.detail:
        return []
    if _never_listens(probe):
        return [remedies.manifest(probe.pod, probe.cluster, "make its command start the server, or remove the probe")]
    if probe.kind == "startup":
        return [probe.patch(patience, purpose)]
    action = (
        {"tcpSocket": {"port": probe.port}} if probe.port else {"exec": {"command": [*probe.spec.handler.exec.command]}}
    )
    is_possible = not probe.container.HasField("startupProbe") and (probe.port or probe.mechanism == "exec")
    return [probe.patch({**action, **patience}, purpose, "startup")] if is_possible else []


def _never_listens(probe: _FailingProbe) -> bool:
    """Whether more time would not help, because the command only idles or the probe already allows several minutes."""
    spec = probe.container
    facts = probe.cluster.container(probe.pod, spec.name)
    words = [*spec.command, *spec.args]
    has_entrypoint = not spec.command and (facts is None or [facts.program.name] != words[:1])
    script = "".join(shell_script(spec)[:1]) or " ".join(words)
    is_idle = not has_entrypoint and all(map(IDLE_COMMAND.fullmatch, re.split(r"[;&|\n`]|\$\(", script)))
    is_patient = probe.kind == "startup" and probe.limit_s >= SLOW_START_S
    return is_patient or (is_idle and len(probe.pod.spec.containers) == 1)


def _wrong_target(probe: _FailingProbe) -> Finding | None:
    host, port = getattr(probe.action, "host", ""), getattr(probe.action, "port", 0)
    if host and not probe.pod.spec.hostNetwork and probe.detail and "statuscode" not in probe.detail:
        step = probe.patch({probe.mechanism: {"host": None}}, "probe the pod's own address")
        return f"sets host to {host}, and the kubelet connects to that from the node, not from the pod", [step]
    if not host and not probe.port and (name := getattr(port, "strVal", "")) and not name.isdecimal():
        number = next(iter(open_ports(probe.pod, "TCP", probe.cluster)), "PORT")
        step = probe.patch({probe.mechanism: {"port": number}}, "use the port's number")
        return f"uses the port named {name}, but the container has no port of that name", [step]
    return None


def _closed_port(probe: _FailingProbe) -> Finding | None:
    pod = probe.pod
    port = probe.port
    cluster = probe.cluster
    problem = port_problem(pod, port, "TCP", cluster) if port else ""
    was_refused = bool(port and REFUSED.search(probe.detail))
    if not problem and not was_refused:
        return None
    others = open_ports(pod, "TCP", cluster)
    if cluster.sockets(pod) is None:  # the container is not running now
        others = [item.containerPort for item in probe.container.ports]
    steps = []
    if others and port not in others:
        steps.append(probe.patch({probe.mechanism: {"port": others[0]}}, "probe the port that it listens on"))
    text = f"uses port {port}, but {problem or 'the program did not listen on it'}"

    # A program that listens on the port by now, or on none so far, may only need more time to start.
    may_be_slow = not problem or not cluster.sockets(pod)
    slow_start_steps = _allow_slow_start(probe) if may_be_slow else None
    if slow_start_steps and _never_listens(probe):
        return text, slow_start_steps
    if slow_start_steps:
        slow_start_steps.append(remedies.manifest(pod, cluster, "if the program is not a server, remove the probe"))
        remedy = ", and there is no startupProbe to delay the check" if probe.kind == "liveness" else ""
        return f"{text} yet{remedy} (it allows about {probe.limit_s} s)", [*steps, *slow_start_steps]
    return (text, steps) if problem else None


def _wrong_scheme(probe: _FailingProbe) -> Finding | None:
    is_rejected = re.search(r"statuscode: (?!400)", probe.detail)  # it has understood the request
    if probe.mechanism != "httpGet" or not probe.port or is_rejected:
        return None
    scheme = probe.action.scheme or "HTTP"
    host = next((header.value for header in probe.action.httpHeaders if header.name.lower() == "host"), "")
    result = probe.cluster.probe(probe.pod, probe.port, scheme.lower(), host, probe.action.path)
    if result is None or (protocol := result.protocol.upper()) not in {"HTTP", "HTTPS"} - {scheme}:
        return None
    step = probe.patch({"httpGet": {"scheme": protocol}}, "use that scheme")
    return f"uses {scheme}, but port {probe.port} speaks {protocol}", [step]


def _rejected(probe: _FailingProbe) -> Finding | None:
    match = re.search(r"statuscode: (400|401|403|404)\b", probe.detail) if probe.mechanism == "httpGet" else None
    if match is None:
        return None
    start = f"requests {probe.action.path}, and the program responds with"
    path = {"httpGet": {"path": "PATH"}}
    if match[1] == "404":
        return f"{start} 404 Not Found", [probe.patch(dict(path), "probe a path that exists")]
    if match[1] == "400":
        header = {"httpGet": {"httpHeaders": [{"name": "Host", "value": "HOST"}]}}
        step = probe.patch(dict(header), "the probe's Host header is the pod's IP address: send an allowed host")
        return f"{start} 400 Bad Request", [step]
    step = probe.patch(dict(path), "probe a path that needs no credentials, or send them in httpHeaders")
    return f"{start} {match[1]} {'Unauthorized' if match[1] == '401' else 'Forbidden'}", [step]


def _missing_program(probe: _FailingProbe) -> Finding | None:
    if probe.mechanism != "exec" or not NO_PROGRAM.search(probe.detail):
        return None
    command = list(probe.action.command)
    if len(command) == 1 and " " in command[0]:
        step = probe.patch({"exec": {"command": ["sh", "-c", command[0]]}}, "run it with a shell")
        return f"runs the single word '{command[0]}', and the container has no executable of that name", [step]
    step = remedies.manifest(probe.pod, probe.cluster, "install it in the image, or use an httpGet or tcpSocket probe")
    return f"runs a program that the image does not have ({probe.detail})", [step]


def _timeout(probe: _FailingProbe) -> Finding | None:
    if not TIMED_OUT.search(probe.detail):
        return None
    timeout_s = probe.spec.timeoutSeconds or 1
    step = probe.patch({"timeoutSeconds": max(10, 2 * timeout_s)}, "if the program is slow, wait longer")
    return f"gets no result within its timeoutSeconds of {timeout_s}", [step]
