"""Explains why a started container exits.

These explanations use data from the node: the tail of a log, and the listening sockets.

This module is pure (it does no I/O).
"""

import re

from knarr.control.api.pods import resources
from knarr.control.api.pods.restarts import should_restart
from knarr.control.insight import configuration, logs, probes, remedies
from knarr.control.insight.checklist import Checklist, attach_log
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import Step, amount, build_response, count, sentence
from knarr.control.insight.log_errors import describe_error, find_error
from knarr.control.insight.probes import RECENT_S
from knarr.control.insight.shared.programs import shell_script
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr import insight_pb2 as pb
from knarr.protos.knarr.node_pb2 import InspectResponse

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
EMULATED_KILLER = "knarr, which enforces memory limits on a node without cgroups,"


def last_termination(status: core.ContainerStatus) -> core.ContainerStateTerminated:
    """The most recent termination of a container."""
    return status.state.terminated if status.state.HasField("terminated") else status.lastState.terminated


def describe_exit(last: core.ContainerStateTerminated, facts: InspectResponse | None = None) -> str:
    """Describe the meaning of an exit code. ``facts`` about the container show who enforces its memory limit."""
    prefix = f"The container exited with code {last.exitCode}"
    if last.reason == "OOMKilled":
        killer = "its node" if facts is None else EMULATED_KILLER if facts.lacks_cgroups else "the kernel"
        victim = "it" if last.exitCode else "one of its processes"
        return f"{prefix}: {killer} killed {victim}, because it ran out of memory."
    if last.message:
        return f"{prefix}: {sentence(last.message)}"
    if last.exitCode == 0:
        return "The container exited successfully (exit code 0), but the pod's restartPolicy requires it to run."
    if last.exitCode > 128:
        return f"{prefix}, which usually means signal {SIGNALS.get(last.exitCode - 128, last.exitCode - 128)}."
    return f"{prefix}, {EXIT_CODES.get(last.exitCode, 'which the program chose')}."


def why_exited(pod: core.Pod, status: core.ContainerStatus, cluster: ClusterView) -> pb.WhyResponse:
    """Explain a container that has failed permanently, or that exits after each start."""
    last = last_termination(status)
    previous = status.state.HasField("running")  # it has started again, so the failure is in the previous log
    spec = remedies.container_named(pod, status.name)
    is_final = pod.status.phase == "Failed" or not should_restart(spec, pod.spec, last.exitCode)
    state = "has failed" if is_final else "is crash-looping"
    role = "init container" if remedies.is_init(pod, status.name) else "container"
    start = f"{role} {status.name}"

    lines = logs.crash_log(pod, status.name, cluster, previous)
    checks = Checklist()
    logs.check_log(checks, pod, status.name, cluster, previous)
    configuration.check_optional(checks, pod, spec, cluster)

    reasons = [describe_exit(last, cluster.container(pod, status.name) if last.reason == "OOMKilled" else None)]
    steps = [remedies.logs(pod, status.name, "show the logs of the terminated container", previous)]
    if is_silent := cluster.is_log_empty(pod, status.name, previous):
        steps.clear()
    # A kill comes first, because it is certain, whatever the log suggests.
    if kill := _why_killed(pod, status, start, cluster):
        text, fixes = kill
        brief = text
        steps = [*fixes, *steps]
    elif checks.issues:
        issue = checks.issues.pop(0)
        text = f"{start} exited with code {last.exitCode}, and {issue.text}."
        brief = issue.text.removeprefix("it ")
        steps = [*issue.steps, *steps]
    else:
        how = f"with code {last.exitCode}" if last.exitCode else "successfully, but is expected to keep running"
        quote = "Its log is empty." if is_silent else describe_error(lines)
        text = f"{start} exited {how}. {quote}".rstrip()
        brief = (find_error(lines).text if last.exitCode else "") or text
        reasons += [f"A possible cause: {warning.text}." for warning in checks.warnings]
        steps += checks.steps()
        if last.exitCode == 0 and not checks.warnings:
            steps.append(_keep_running(pod, spec, cluster))
        checks.warnings.clear()  # they are not listed again below
    if not is_final:
        reasons.append(f"It has restarted {count(status.restartCount, 'time')}. The back-off grows with each restart.")
    reasons += [f"Also, {issue.text}." for issue in (*checks.issues, *checks.warnings)]

    summary = f"Pod {pod.metadata.name} {state}: {text}"
    steps = steps or [remedies.manifest(pod, cluster, "check its command, arguments and environment")]
    explanation = build_response(pod, summary, [*reasons, *checks.reasons], steps, brief=brief)
    explanation.not_checked.extend(checks.not_checked)
    attach_log(explanation, lines)
    logs.record_source(explanation, pod, status.name, previous)
    return explanation


def _why_killed(
    pod: core.Pod, status: core.ContainerStatus, start: str, cluster: ClusterView
) -> tuple[str, list[Step]] | None:
    """Return a summary and suggested fixes if a memory limit, probe or hook killed the container, or else None.

    ``start`` is the subject of the summary, such as "container web".
    """
    last = last_termination(status)
    spec = remedies.container_named(pod, status.name)
    hook = cluster.last_event(pod, "FailedPostStartHook") if spec.lifecycle.HasField("postStart") else None
    limit = resources.amounts(spec.resources.limits).get("memory")
    pod_limit = resources.amounts(pod.spec.resources.limits).get("memory")

    # The status does not report which limit was reached, so the lower one is assumed.
    if last.reason == "OOMKilled" and pod_limit and (not limit or limit >= pod_limit):
        step = remedies.manifest(pod, cluster, "raise the pod's resources.limits.memory")
        text = f"{start} was killed at the pod's memory limit of {amount('memory', pod_limit)}."
        return text, [step]
    if last.reason == "OOMKilled" and limit:
        arguments = f"-c {status.name} --limits=memory={resources.text_of('memory', 2 * limit)}"
        step = remedies.change(pod, cluster, "set resources", arguments, "double the limit")
        return f"{start} exceeded its memory limit of {amount('memory', limit)}.", [step]
    if kind := probes.killing_probe(pod, status.name, last, cluster):
        cause, fixes = probes.failing_probe(pod, status.name, kind, cluster)
        return sentence(f"{start} was killed, because {cause}"), fixes
    if hook is not None and abs(hook.lastTimestamp.seconds - last.finishedAt.seconds) < RECENT_S:
        detail = find_error(hook.message.partition("failed: ")[2].splitlines()).text
        step = remedies.manifest(pod, cluster, "check its lifecycle.postStart")
        return sentence(f"{start} was killed, because its postStart hook failed: {detail}"), [step]
    return None


def _keep_running(pod: core.Pod, spec: core.Container, cluster: ClusterView) -> Step:
    """Suggest a fix for a container that exits with code 0 but is expected to keep running."""
    script = " ".join(shell_script(spec))
    if re.search(r"(?<![&>])&\s*($|\n)|\bservice \S+ start\b", script):
        return remedies.manifest(pod, cluster, "run the server in the foreground: the container ends with its script")
    return remedies.manifest(pod, cluster, "run a server in the foreground, or use a Job for a task that completes")
