"""Explains why a pod is pending, restarting, not ready, evicted or stuck terminating. Pure.

The kubelet records its decisions in the pod's status and events, so this module only reads and interprets them.
"""

import re

from control.api import meta
from control.api.formats import times
from control.api.pods import resources
from control.api.pods.restarts import should_restart
from control.insight import container_failures, remedies
from control.insight.cluster_view import ClusterView
from control.insight.formatting import (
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
from control.insight.scheduling import Placement
from control.insight.services import traffic
from control.insight.start_failures import why_stuck
from protos.k8s import core_v1_pb2 as core
from protos.knarr import insight_pb2 as pb

NORMAL_WAITING_REASONS = ("", "ContainerCreating", "PodInitializing", "CrashLoopBackOff")
"""The reasons of a waiting container that do not indicate a failure to start."""
STABLE_S = 10
"""A container that has run this long after a restart no longer counts as crashing, in seconds."""


def why_pod(pod: core.Pod, world: ClusterView, placement: Placement | None) -> pb.WhyResponse:
    """Explain the state of a pod. ``placement``: the scheduler's decision, if the caller may see nodes."""
    if meta.is_deleting(pod):
        return _explain_terminating(pod, world)
    if pod.status.phase in ("Succeeded", "Failed"):
        return _explain_finished(pod, world)
    if not pod.spec.nodeName:
        return _explain_unscheduled(pod, world, placement)
    if blocked := _explain_not_running(pod, world):
        return blocked
    return _explain_running(pod, world, placement)


def _name(pod: core.Pod) -> str:
    return f"Pod {pod.metadata.name}"


# -- not scheduled ----------------------------------------------------------------------------------------------------


def _explain_unscheduled(pod: core.Pod, world: ClusterView, placement: Placement | None) -> pb.WhyResponse:
    if gates := [gate.name for gate in pod.spec.schedulingGates]:
        text = f"{_name(pod)} is pending: it has the scheduling gate {join_names(gates)}."
        command = (
            f"ctl patch {object_arg(pod)}{namespace_flag(pod)} {remedies.as_patch({'spec': {'schedulingGates': None}})}"
        )
        notes = ["The pod is not scheduled until the controller that set the gate removes it."]
        return build_response(pod, text, notes, [(command, "remove the gate manually")])
    scheduler = pod.spec.schedulerName or "default-scheduler"
    if scheduler != "default-scheduler":
        text = f"{_name(pod)} is pending: it specifies the scheduler {scheduler}, which has not scheduled it."
        step = remedies.patch(pod, world, {"schedulerName": "default-scheduler"}, "use the default scheduler")
        return build_response(pod, text, ["The default scheduler ignores such pods."], [step])
    if placement is None:
        condition = meta.find_condition(pod.status.conditions, "PodScheduled")
        message = condition.message if condition is not None else "the scheduler has not decided yet"
        text = f"{_name(pod)} is pending: {sentence(message)}"
        return build_response(pod, text, ["You may not list nodes, so the reasons for each node are omitted."])
    decision = placement.decision
    if not decision.verdicts:
        steps = [("ctl status", "check that the kubelet is running; it registers the node")]
        return build_response(pod, f"{_name(pod)} is pending: the cluster has no nodes.", steps=steps)
    if decision.node is not None:
        text = f"{_name(pod)} is pending, but node {decision.node} has room for it now."
        notes = ["The scheduler retries within seconds. If the pod stays pending, the scheduler is not running."]
        response = build_response(pod, text, notes, [("ctl status", "check that the scheduler is running")])
    else:
        obstacle, steps, cause = placement.obstacle()
        text = f"{_name(pod)} is pending: no node can run it. {obstacle}".strip()
        reasons = [reason for reason in placement.refusals() if reason.text != obstacle]
        response = build_response(pod, text, [*reasons, *filter(None, [placement.preemption()])], steps, cause=cause)
    response.nodes.extend(placement.verdicts(""))
    return response


# -- scheduled, but not running ---------------------------------------------------------------------------------------


def _explain_not_running(pod: core.Pod, world: ClusterView) -> pb.WhyResponse | None:
    """Why the containers of a pod are not running; None if they are."""
    name = pod.spec.nodeName
    node = world.get("nodes", name)
    if node is not None and not meta.condition_is(node.status.conditions, "Ready"):
        return build_response(pod, f"{_name(pod)} is on a node that is not ready.", cause=node)
    if world.lacks("nodes", name):
        steps = [("ctl get nodes", "list the nodes; pods on nodes that do not exist are deleted after a while")]
        return build_response(pod, f"{_name(pod)} is on node {name}, which does not exist.", steps=steps)
    for status in (*pod.status.initContainerStatuses, *pod.status.containerStatuses):
        if status.state.waiting.reason not in NORMAL_WAITING_REASONS:
            return why_stuck(pod, status.name, status.state.waiting.reason, status.state.waiting.message, world)
        if status.state.terminated.reason == "ContainerStatusUnknown":
            return _explain_missing_container(pod)
        if _is_crashing(pod, status, world.now):
            return _explain_exit(pod, status, world)
    if pod.status.phase in ("", "Pending") or any(s.state.HasField("waiting") for s in pod.status.containerStatuses):
        return _explain_starting(pod, world)
    return _explain_missing_container(pod) if world.is_absent(pod) else None


def _explain_missing_container(pod: core.Pod) -> pb.WhyResponse:
    text = f"{_name(pod)} is not running: node {pod.spec.nodeName} no longer has its container."
    notes = ["After a restore or a reboot, the kubelet restarts the pod and then reports anything that is missing."]
    return build_response(
        pod, text, notes, [(f"ctl why {object_arg(pod)}{namespace_flag(pod)}", "check again in a few seconds")]
    )


def _is_crashing(pod: core.Pod, status: core.ContainerStatus, now: float) -> bool:
    """Whether a container is waiting to be restarted, or has just started after several short runs."""
    state, last = status.state, status.lastState.terminated
    if state.HasField("terminated"):
        spec = remedies.container_named(pod, status.name)
        restarts_on_success = should_restart(spec, pod.spec, 0) and not remedies.is_init(pod, status.name)
        return restarts_on_success or state.terminated.exitCode != 0
    was_short = last.finishedAt.seconds - last.startedAt.seconds < STABLE_S
    is_fresh = status.restartCount > 1 and was_short and now - state.running.startedAt.seconds < STABLE_S
    return is_fresh or state.waiting.reason == "CrashLoopBackOff"


def _explain_exit(pod: core.Pod, status: core.ContainerStatus, world: ClusterView) -> pb.WhyResponse:
    last = container_failures.last_termination(status)
    if last.reason in ("StartError", "ContainerCannotRun"):
        return why_stuck(pod, status.name, last.reason, last.message, world)
    return container_failures.why_exited(pod, status, world)


def _explain_starting(pod: core.Pod, world: ClusterView) -> pb.WhyResponse:
    if name := next(
        (status.name for status in pod.status.initContainerStatuses if status.state.HasField("running")), ""
    ):
        text = f"{_name(pod)} is starting: its init container {name} is running, and the others are waiting for it."
        explanation = build_response(pod, text, steps=[remedies.logs(pod, name, "show its logs")], is_problem=False)
        explanation.last_line = container_failures.last_line(pod, name, world)
        return explanation
    events = world.events(pod)
    if events and events[-1].reason in ("FailedMount", "FailedAttachVolume", "FailedCreatePodSandBox", "Failed"):
        return why_stuck(pod, pod.spec.containers[0].name, events[-1].reason, events[-1].message, world)
    text = f"{_name(pod)} is starting on node {pod.spec.nodeName}."
    return build_response(pod, text, [sentence(event.message) for event in events[-1:]], is_problem=False)


# -- running ----------------------------------------------------------------------------------------------------------


def _explain_running(pod: core.Pod, world: ClusterView, placement: Placement | None) -> pb.WhyResponse:
    problem, steps, container = _find_problem(pod, world)
    reasons: list[pb.Reason] = []
    for status in pod.status.containerStatuses:
        if status.restartCount and status.lastState.HasField("terminated"):
            last = status.lastState.terminated
            text = f"Container {status.name} has restarted {count(status.restartCount, 'time')}"
            text += f", most recently {ago(last.finishedAt, world.now)}."
            reasons.append(because(text, [container_failures.describe_exit(last)]))
            steps.append(remedies.logs(pod, status.name, "show the logs of the previous container", previous=True))
    reasons += traffic(pod, world)
    if placement is not None:
        node = pod.spec.nodeName
        reasons.append(because(f"It is on node {node}.", placement.choice(node)))
    text = sentence(f"{_name(pod)} is running, but {problem}") if problem else f"{_name(pod)} is running and ready."
    explanation = build_response(pod, text, reasons, steps, is_problem=bool(problem))
    explanation.last_line = container_failures.last_line(pod, container, world) if container else ""
    if placement is not None:
        explanation.nodes.extend(placement.verdicts(pod.spec.nodeName))
    return explanation


def _find_problem(pod: core.Pod, world: ClusterView) -> tuple[str, list[Step], str]:
    """The problem of a running pod as the end of a sentence, the next steps, and the affected container."""
    for status in pod.status.containerStatuses:
        name, spec = status.name, remedies.container_named(pod, status.name)
        if not status.state.HasField("running"):
            continue
        inspect_steps = [
            remedies.logs(pod, name, "show the container's logs"),
            remedies.describe(pod, "show its probes"),
        ]
        if denial := container_failures.missing_role(pod, name, world):
            return denial[0], [*denial[1], inspect_steps[0]], name
        if not status.ready:
            kind = "startup" if spec.HasField("startupProbe") and not status.started else "readiness"
            cause, steps = container_failures.failing_probe(pod, name, kind, world)
            return f"is not ready: {cause}", [*steps, *inspect_steps], name
        event = container_failures.probe_event(pod, "liveness", world) if spec.HasField("livenessProbe") else None
        if event is not None and world.now - event.lastTimestamp.seconds < container_failures.RECENT_S:
            cause, steps = container_failures.failing_probe(pod, name, "liveness", world)
            if steps:  # otherwise the program may only have been slow once
                return f"will be restarted: {cause}", [*steps, *inspect_steps], name
    if meta.pod_is_ready(pod):
        return "", [], ""
    gates = [gate.conditionType for gate in pod.spec.readinessGates]
    unmet = [gate for gate in gates if not meta.condition_is(pod.status.conditions, gate)]
    cause = f": another controller must set its readiness gate {join_names(unmet)}" if unmet else ""
    return f"is not ready{cause}", [remedies.describe(pod, "show its conditions")], ""


# -- terminated -------------------------------------------------------------------------------------------------------


def _explain_finished(pod: core.Pod, world: ClusterView) -> pb.WhyResponse:
    if pod.status.phase == "Succeeded":
        text = f"{_name(pod)} has completed: all its containers exited successfully."
        return build_response(pod, text, steps=[remedies.logs(pod, "", "show its logs")], is_problem=False)
    if pod.status.reason == "Evicted":
        return _explain_eviction(pod, world)
    statuses = (*pod.status.initContainerStatuses, *pod.status.containerStatuses)
    failed = next((status for status in statuses if status.state.terminated.exitCode), None)
    if failed is not None and not pod.status.reason:
        return _explain_exit(pod, failed, world)
    text = f"{_name(pod)} has failed: {sentence(pod.status.message or pod.status.reason or 'its node gave no reason')}"
    return build_response(pod, text, steps=[remedies.describe(pod, "show its events")])


def _explain_eviction(pod: core.Pod, world: ClusterView) -> pb.WhyResponse:
    start, message = f"{_name(pod)} was evicted:", pod.status.message
    if match := re.search(r'EmptyDir volume "(.+)" exceeds the limit "(\d+(?:[KMGT]i|[kMGT])?)"', message):
        double = resources.text_of("memory", 2 * resources.amount("memory", match[2]))
        volume = {"name": match[1], "emptyDir": {"sizeLimit": double}}
        step = remedies.patch(pod, world, {"volumes": [volume]}, "double the limit")
        return build_response(
            pod, f"{start} its emptyDir {match[1]} exceeded its size limit of {match[2]}.", steps=[step]
        )
    if re.search("exceeds the (total )?limit|exceeded its local", message):
        step = remedies.manifest(pod, world, "check its storage limits, and raise them")
        return build_response(pod, f"{start} it exceeded its ephemeral storage limit.", [sentence(message)], [step])
    node = pod.spec.nodeName
    steps = [(f"ctl why node/{node}", "check the node"), ("ctl top pods -A", "find the pods with the highest usage")]
    notes = [sentence(message), "Pods that use more than they requested are evicted first."]
    return build_response(pod, f"{start} node {node} was low on a resource.", notes, steps)


def _explain_terminating(pod: core.Pod, world: ClusterView) -> pb.WhyResponse:
    remaining_s = pod.metadata.deletionTimestamp.seconds - world.now
    node = world.get("nodes", pod.spec.nodeName) if pod.spec.nodeName else None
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
        reasons.append("Its grace period has expired, and the kubelet is killing its containers.")
    steps.append(
        (f"ctl delete {object_arg(pod)}{namespace_flag(pod)} --grace-period=0 --force", "delete it immediately")
    )
    return build_response(
        pod,
        f"{_name(pod)} is being deleted.",
        reasons,
        steps,
        is_problem=remaining_s < -5 or bool(pod.metadata.finalizers),
    )
