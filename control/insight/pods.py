"""Explains why a pod is pending, restarting, not ready, evicted or stuck terminating.

``health/pods.py`` decides the pod's state. This module finds the cause in the pod's events, logs and sockets.
"""

import re
from collections.abc import Sequence

from knarr.containers import interception
from knarr.control.api import meta
from knarr.control.api.formats import times
from knarr.control.api.pods import crash_loops, resources
from knarr.control.insight import (
    configuration,
    container_failures,
    dependencies,
    logs,
    network_policies,
    placement_rules,
    portability,
    probes,
    progress,
    remedies,
    units,
)
from knarr.control.insight.checklist import Checklist, Issue, attach_log
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.endpoints import traffic
from knarr.control.insight.formatting import (
    Step,
    ago,
    because,
    build_response,
    count,
    join_names,
    namespace_flag,
    object_arg,
    sentence,
)
from knarr.control.insight.generic import pinned_claim
from knarr.control.insight.health.pods import RESTARTED, all_statuses, is_warming_up
from knarr.control.insight.health.states import CRASH_LOOP, CRASHED, NOT_READY, Health, State
from knarr.control.insight.interceptions import has_placeholder, why_intercepted, why_placeholder
from knarr.control.insight.log_errors import mentions_errors
from knarr.control.insight.object_health import health_of
from knarr.control.insight.scheduling import Placement
from knarr.control.insight.start_failures import why_stuck
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr import insight_pb2 as pb


def why_pod(pod: core.Pod, cluster: ClusterView, placement: Placement | None) -> pb.WhyResponse:
    """Explain the state of a pod. ``placement`` is the scheduler's decision, if available."""
    health = health_of(pod, cluster)
    if meta.is_deleting(pod):
        return _explain_terminating(pod, health, cluster)
    if pod.spec.nodeName and pod.status.phase != "Succeeded" and not meta.pod_is_ready(pod):
        for text, steps in units.mistyped(pod, cluster, "limits"):
            return build_response(pod, f"{_name(pod)} cannot run: {text}.", steps=steps)
    if pod.status.phase in ("Succeeded", "Failed"):
        return _explain_finished(pod, health, cluster)
    if not pod.spec.nodeName:
        return _explain_unscheduled(pod, cluster, placement)
    if blocked := _explain_not_running(pod, health, cluster):
        return blocked
    if has_placeholder(pod):
        return why_placeholder(pod)
    if pod.status.reason == interception.REASON and meta.pod_is_ready(pod):
        return why_intercepted(pod, [pod], traffic(pod, cluster))
    return _explain_running(pod, health, cluster, placement)


def _name(pod: core.Pod) -> str:
    return f"Pod {pod.metadata.name}"


# -- not scheduled ----------------------------------------------------------------------------------------------------


def _explain_unscheduled(pod: core.Pod, cluster: ClusterView, placement: Placement | None) -> pb.WhyResponse:
    if gates := [gate.name for gate in pod.spec.schedulingGates]:
        text = f"{_name(pod)} is pending: it has the scheduling gate {join_names(gates)}."
        patch = remedies.as_patch({"spec": {"schedulingGates": None}})
        command = f"ctl patch {object_arg(pod)}{namespace_flag(pod)} {patch}"
        notes = ["The pod is not scheduled until the controller that set the gate removes it."]
        return build_response(pod, text, notes, [(command, "remove the gate manually")], is_problem=False)
    scheduler = pod.spec.schedulerName or "default-scheduler"
    if scheduler != "default-scheduler":
        text = f"{_name(pod)} is pending: it specifies the scheduler {scheduler}, which has not scheduled it."
        step = remedies.patch(pod, cluster, {"schedulerName": "default-scheduler"}, "use the default scheduler")
        return build_response(pod, text, ["The default scheduler ignores such pods."], [step])
    condition = meta.find_condition(pod.status.conditions, "PodScheduled")
    if placement is not None:
        may_fit = placement.decision.node is not None
    else:  # without the condition, the scheduler has not rejected it yet
        may_fit = condition is None and "nodes" not in cluster.hidden
    if may_fit and progress.is_new(pod, cluster):
        return progress.report(pod, "is waiting to be scheduled")
    if placement is None:
        message = condition.message if condition is not None else "the scheduler has not decided yet"
        text = f"{_name(pod)} is pending: {sentence(message)}"
        return build_response(pod, text, ["You may not list nodes, so the reasons for each node are omitted."])
    decision = placement.decision
    if not decision.verdicts:
        steps = [("ctl status", "check that the kubelet is running; it registers the node")]
        return build_response(pod, f"{_name(pod)} is pending: the cluster has no nodes.", steps=steps)
    if decision.node is not None:
        text = f"{_name(pod)} is pending, but node {decision.node} has room for it now."
        notes = ["A running scheduler retries within seconds."]
        response = build_response(pod, text, notes, [("ctl status", "check that the scheduler is running")])
    else:
        obstacle, steps, cause = placement.obstacle()
        text = f"{_name(pod)} is pending: no node can run it. {obstacle}".strip()
        reasons = [reason for reason in placement.refusals() if reason.text != obstacle]
        if preemption := placement.preemption():
            reasons.append(because(preemption))
        response = build_response(pod, text, reasons, steps, cause=cause)
    response.nodes.extend(placement.verdicts(""))
    return response


# -- scheduled, but not running ---------------------------------------------------------------------------------------


def _explain_not_running(pod: core.Pod, health: Health, cluster: ClusterView) -> pb.WhyResponse | None:
    """Explain why a pod's containers are not running, or return None if they are running."""
    name = pod.spec.nodeName
    node = cluster.get("nodes", name)
    if health.state is State.UNREACHABLE:
        return build_response(pod, f"{_name(pod)} is on a node that is not ready.", cause=node)
    if cluster.lacks("nodes", name):
        steps = [("ctl get nodes", "list the nodes; pods on nodes that do not exist are deleted after a while")]
        return build_response(pod, f"{_name(pod)} is on node {name}, which does not exist.", steps=steps)
    if pod.status.phase in ("", "Pending") and (finding := pinned_claim(pod, cluster)):
        return build_response(pod, f"{_name(pod)} cannot start: {finding[0]}.", steps=finding[1], brief=finding[0])
    if health.is_problem and health.part:
        status = _responsible_container(pod, health)
        if status.state.terminated.reason == "ContainerStatusUnknown":
            return _explain_missing_container(pod)
        if health.reason in (CRASHED, CRASH_LOOP):
            return _explain_exit(pod, status, cluster)
        if health.reason not in (NOT_READY, RESTARTED):
            return why_stuck(pod, status.name, health.reason, health.message, cluster)
    if pod.status.phase in ("", "Pending") or any(s.state.HasField("waiting") for s in pod.status.containerStatuses):
        response = _explain_starting(pod, health, cluster)
        response.is_progressing = not response.is_problem and health.state is State.STARTING
        return response
    return _explain_missing_container(pod) if cluster.is_absent(pod) else None


def _responsible_container(pod: core.Pod, health: Health) -> core.ContainerStatus:
    return next(status for status in all_statuses(pod) if status.name == health.part)


def _explain_missing_container(pod: core.Pod) -> pb.WhyResponse:
    text = f"{_name(pod)} is not running: node {pod.spec.nodeName} no longer has its container."
    notes = ["After a restore or a reboot, the kubelet restarts the pod and then reports anything that is missing."]
    return build_response(
        pod, text, notes, [(f"ctl why {object_arg(pod)}{namespace_flag(pod)}", "check again in a few seconds")]
    )


def _has_backed_off(pod: core.Pod, status: core.ContainerStatus, cluster: ClusterView) -> bool:
    """Whether the kubelet has reported a back-off since the container's last run ended."""
    event = cluster.last_event(pod, "BackOff") if status.restartCount else None
    return event is not None and event.lastTimestamp.seconds >= status.lastState.terminated.finishedAt.seconds


def _explain_exit(pod: core.Pod, status: core.ContainerStatus, cluster: ClusterView) -> pb.WhyResponse:
    last = container_failures.last_termination(status)
    if last.reason in ("StartError", "ContainerCannotRun"):
        return why_stuck(pod, status.name, last.reason, last.message, cluster)
    return container_failures.why_exited(pod, status, cluster)


def _explain_starting(pod: core.Pod, health: Health, cluster: ClusterView) -> pb.WhyResponse:
    if name := next(
        (status.name for status in pod.status.initContainerStatuses if status.state.HasField("running")), ""
    ):
        text = f"{_name(pod)} is starting: its init container {name} is running, and the others are waiting for it."
        checks = Checklist()
        steps = [remedies.logs(pod, name, "show its logs")]
        logs.check_log(checks, pod, name, cluster)
        dependencies.check_awaited(checks, pod, name, cluster)
        if health.is_problem:
            checks.issues.append(Issue(health.message))
        for issue in checks.issues[:1]:
            text = f"{_name(pod)} is waiting for its init container {name}, and {issue.text}."
            steps = [*issue.steps, *steps]
        spec = remedies.container_named(pod, name)
        if not checks.issues and not spec.restartPolicy:
            steps.append(
                remedies.manifest(pod, cluster, "if it is a sidecar that never exits, set restartPolicy: Always")
            )
        notes = [sentence(f"Note that {warning.text}") for warning in checks.warnings]
        explanation = build_response(pod, text, notes, steps, is_problem=bool(checks.issues))
        attach_log(explanation, cluster.log(pod, name))
        logs.record_source(explanation, pod, name)
        return explanation
    # Within one second, the event of the scheduler may sort after those of the kubelet.
    events = sorted(cluster.events(pod), key=lambda event: event.reason != "Scheduled")
    if events and events[-1].reason in ("FailedMount", "FailedAttachVolume", "FailedCreatePodSandBox", "Failed"):
        return why_stuck(pod, pod.spec.containers[0].name, events[-1].reason, events[-1].message, cluster)
    if health.is_problem:
        step = remedies.logs(pod, health.part, "show its logs")
        return build_response(pod, f"{_name(pod)} is starting, but {health.message}.", steps=[step])
    text = f"{_name(pod)} is starting on node {pod.spec.nodeName}."
    return build_response(pod, text, [sentence(event.message) for event in events[-1:]], is_problem=False)


# -- running ----------------------------------------------------------------------------------------------------------


def _explain_running(
    pod: core.Pod, health: Health, cluster: ClusterView, placement: Placement | None
) -> pb.WhyResponse:
    checks = Checklist(checked=["readiness", "restarts"])
    steps = list[Step]()
    lines: Sequence[str] = ()  # only one log is attached: the first that may show a problem
    source = "", False  # the container that wrote these lines, and whether they are from its previous run
    for status in pod.status.containerStatuses:
        if status.state.HasField("running"):
            issues_before = len(checks.issues)
            log = cluster.log(pod, status.name)
            _check_container(checks, pod, status, cluster)
            has_issues = len(checks.issues) > issues_before
            if has_issues:
                steps.append(remedies.logs(pod, status.name, "show the container's logs"))
            if not lines and (has_issues or checks.warnings or mentions_errors(log)):
                lines = log
                source = status.name, False
        if status.restartCount and status.lastState.HasField("terminated"):
            checks.reasons.append(_describe_restarts(status, cluster.now))
            if crash_loops.may_crash_again(status, cluster.now, _has_backed_off(pod, status, cluster)):
                is_failing = health.reason == RESTARTED and health.part == status.name
                _report_crash(checks, pod, status, cluster, is_failing)
                if not lines:
                    lines = logs.crash_log(pod, status.name, cluster, previous=True)
                    source = status.name, True
            steps.append(remedies.logs(pod, status.name, "show the logs of the previous container", previous=True))
    network_policies.check_dns_of_pod(checks, pod, cluster)
    portability.check_pod(checks, pod)
    for part in ("limits", "requests"):
        checks.warnings += [Issue(*finding) for finding in units.mistyped(pod, cluster, part)]

    # The next three apply only if nothing more specific was found.
    if health.is_problem and not checks.issues:
        checks.issues.append(_partly_exited_issue(pod, cluster) or _unready_issue(pod, health))
    if not (health.is_good or checks.issues or checks.pending):
        checks.pending.append("is completing" if health.state is State.TERMINATING else "is not ready yet")
    if lines and not (checks.issues or checks.warnings):
        checks.warnings.append(Issue("the log mentions errors"))

    reasons = [because(sentence(f"Also, {_as_clause(issue.text)}")) for issue in checks.issues[1:]]
    reasons += checks.reasons
    reasons += traffic(pod, cluster)
    if placement is not None:
        node = pod.spec.nodeName
        reasons.append(because(f"It is on node {node}.", placement.choice(node)))
    reasons += [because(sentence(f"Note that {warning.text}")) for warning in checks.other_warnings()]

    text = f"is running, but {checks.issues[0].text}" if checks.issues else checks.state("is running and ready")
    summary = sentence(f"{_name(pod)} {text}")
    explanation = build_response(pod, summary, reasons, checks.steps() + steps, is_problem=bool(checks.issues))
    explanation.observations.extend(f"in pod {pod.metadata.name}, {warning.text}" for warning in checks.warnings)
    checks.record(explanation)
    attach_log(explanation, lines)
    logs.record_source(explanation, pod, *source)
    if placement is not None:
        explanation.nodes.extend(placement.verdicts(pod.spec.nodeName))
    return explanation


def _describe_restarts(status: core.ContainerStatus, now: float) -> pb.Reason:
    last = status.lastState.terminated
    text = f"Container {status.name} has restarted {count(status.restartCount, 'time')}"
    return because(f"{text}, most recently {ago(last.finishedAt, now)}.", [container_failures.describe_exit(last)])


def _report_crash(
    checks: Checklist, pod: core.Pod, status: core.ContainerStatus, cluster: ClusterView, is_failing: bool
) -> None:
    """Add an issue or a warning for a container that has not run long enough since its last crash."""
    findings = checks.issues if is_failing else checks.warnings
    last = status.lastState.terminated
    text = f"container {status.name} exited {ago(last.finishedAt, cluster.now)} with code {last.exitCode}"
    kind = probes.killing_probe(pod, status.name, last, cluster)
    if not kind:
        findings.append(Issue(f"{text}, and may do so again"))
        return
    cause, fixes = probes.failing_probe(pod, status.name, kind, cluster)
    is_reported = any(cause in issue.text for issue in checks.issues)  # as when the probe still fails
    if not is_reported:
        # A known cause comes first, because the summary has only the first finding.
        findings.insert(0, Issue(f"{text}: it was killed, because {cause}", fixes))


def _partly_exited_issue(pod: core.Pod, cluster: ClusterView) -> Issue | None:
    """Return an issue if some containers have exited, and others keep the pod from completing."""
    exited = [status.name for status in pod.status.containerStatuses if status.state.HasField("terminated")]
    running = [status.name for status in pod.status.containerStatuses if status.state.HasField("running")]
    if exited and running:
        text = f"container {join_names(exited)} has exited, and the pod completes only when {join_names(running)} does"
        purpose = "if that is a sidecar, move it to initContainers and give it restartPolicy: Always"
        return Issue(text, [remedies.manifest(pod, cluster, purpose)])
    return None


def _unready_issue(pod: core.Pod, health: Health) -> Issue:
    """Return the issue to report for a pod that is not ready although its regular containers look healthy."""
    if health.part:  # a sidecar
        return Issue(health.message, [remedies.logs(pod, health.part, "show its logs")])
    gates = [gate.conditionType for gate in pod.spec.readinessGates]
    unmet = [gate for gate in gates if not meta.condition_is(pod.status.conditions, gate)]
    text = "is not ready"
    if unmet:
        text += f": another controller must set its readiness gate {join_names(unmet)}"
    return Issue(text, [remedies.describe(pod, "show its conditions")])


def _as_clause(text: str) -> str:
    return f"it {text}" if text.startswith("is ") else text


def _check_container(checks: Checklist, pod: core.Pod, status: core.ContainerStatus, cluster: ClusterView) -> None:
    """Check a running container's configuration, log and probes."""
    # Each issue's text must be able to follow the words "is running, but".
    name = status.name
    spec = remedies.container_named(pod, status.name)
    configuration.check_current(checks, pod, name, cluster)
    configuration.check_optional(checks, pod, spec, cluster)
    logs.check_log(checks, pod, name, cluster)
    if finding := probes.errored_liveness(pod, name, cluster):
        checks.issues.append(Issue(*finding))
        if status.ready:
            return
    event = probes.probe_event(pod, name, "liveness", cluster) if spec.HasField("livenessProbe") else None
    if not status.ready:
        kind = "startup" if spec.HasField("startupProbe") and not status.started else "readiness"
        cause, steps = probes.failing_probe(pod, name, kind, cluster)
        was_killed = status.restartCount and probes.killing_probe(pod, name, status.lastState.terminated, cluster)
        has_time = is_warming_up(spec, status, cluster.now) and not was_killed
        if has_time and not probes.is_misconfigured(pod, name, kind, cluster):
            checks.pending.append(f"is starting: its {kind} probe has not succeeded yet")
            checks.reasons.append(because(sentence(f"So far, {cause}")))
        else:
            checks.issues.append(Issue(f"is not ready: {cause}", [*steps, remedies.describe(pod, "show its probes")]))
    elif event is not None and cluster.now - event.lastTimestamp.seconds < probes.RECENT_S:
        cause, steps = probes.failing_probe(pod, name, "liveness", cluster)
        if steps and (status.restartCount or "listens" in cause):  # otherwise it may only have been slow once
            checks.issues.append(Issue(cause, [*steps, remedies.describe(pod, "show its probes")]))
    is_unexplained = event is not None and status.ready and not (status.restartCount or checks.issues)
    if is_unexplained and (finding := probes.repeated_liveness(pod, name, cluster)):
        checks.warnings.append(Issue(*finding))


# -- terminated -------------------------------------------------------------------------------------------------------


def _explain_finished(pod: core.Pod, health: Health, cluster: ClusterView) -> pb.WhyResponse:
    if pod.status.phase == "Succeeded":
        text = f"{_name(pod)} has completed: all its containers exited successfully."
        return build_response(pod, text, steps=[remedies.logs(pod, "", "show its logs")], is_problem=False)
    if pod.status.reason == "Evicted":
        return _explain_eviction(pod, cluster)
    if health.part:
        return _explain_exit(pod, _responsible_container(pod, health), cluster)
    text = f"{_name(pod)} has failed: {sentence(pod.status.message or pod.status.reason or 'its node gave no reason')}"
    if pod.status.reason == "NodeAffinity" and (node := cluster.peek("nodes", pod.spec.nodeName)):
        for rule in placement_rules.node_labels(pod.spec, node.metadata.labels, pod.spec.nodeName, cluster):
            text += f" Node {pod.spec.nodeName} {rule}"
    return build_response(pod, text, steps=[remedies.describe(pod, "show its events")])


def _explain_eviction(pod: core.Pod, cluster: ClusterView) -> pb.WhyResponse:
    start = f"{_name(pod)} was evicted:"
    message = pod.status.message
    if match := re.search(r'EmptyDir volume "(.+)" exceeds the limit "(\d+(?:[KMGT]i|[kMGT])?)"', message):
        double = resources.text_of("memory", 2 * resources.amount("memory", match[2]))
        volume = {"name": match[1], "emptyDir": {"sizeLimit": double}}
        step = remedies.patch(pod, cluster, {"volumes": [volume]}, "double the limit")
        return build_response(
            pod, f"{start} its emptyDir {match[1]} exceeded its size limit of {match[2]}.", steps=[step]
        )
    if re.search("exceeds the (total )?limit|exceeded its local", message):
        step = remedies.manifest(pod, cluster, "check its storage limits, and raise them")
        return build_response(pod, f"{start} it exceeded its ephemeral storage limit.", [sentence(message)], [step])
    if not re.search("low on resource|had condition", message):
        return build_response(
            pod,
            sentence(f"{start} {message or 'its node gave no reason'}"),
            steps=[remedies.describe(pod, "show its events")],
        )
    node = pod.spec.nodeName
    is_disk = bool(re.search("ephemeral-storage|inodes|DiskPressure", message))
    steps = [(f"ctl why node/{node}", "check the node"), *remedies.relieve_pressure(is_disk)]
    notes = [sentence(message), "Pods that use more than they requested are evicted first."]
    return build_response(pod, f"{start} node {node} was low on a resource.", notes, steps)


def _explain_terminating(pod: core.Pod, health: Health, cluster: ClusterView) -> pb.WhyResponse:
    remaining_s = pod.metadata.deletionTimestamp.seconds - cluster.now
    node = cluster.get("nodes", pod.spec.nodeName) if pod.spec.nodeName else None
    target = meta.find_condition(pod.status.conditions, "DisruptionTarget")
    reasons: list[str | pb.Reason] = [sentence(target.message)] if target is not None and target.message else []
    steps: list[Step] = []
    if pod.metadata.finalizers:
        reasons.append(
            f"It has the finalizer {join_names(list(pod.metadata.finalizers))}, which another controller must remove."
        )
        steps.append(remedies.without_finalizers(pod))
    if node is not None and not meta.condition_is(node.status.conditions, "Ready"):
        reasons.append(
            f"Node {node.metadata.name} is not ready, so it cannot confirm that the containers have stopped."
        )
        steps.append((f"ctl why node/{node.metadata.name}", "check the node"))
    if remaining_s > 0:
        reasons.append(f"Its containers have {times.human_duration(remaining_s)} left to shut down gracefully.")
    elif not reasons:
        reasons.append(
            "Its grace period has expired, and the kubelet has not yet confirmed that its containers have stopped."
        )
    steps.append(
        (f"ctl delete {object_arg(pod)}{namespace_flag(pod)} --grace-period=0 --force", "delete it immediately")
    )
    if health.state is State.TERMINATING:
        return progress.report(pod, "is being deleted", reasons, steps)
    return build_response(pod, f"{_name(pod)} is being deleted.", reasons, steps)
