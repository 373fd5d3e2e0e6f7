"""Why a pod waits, restarts, is not ready, was evicted or does not end. Pure.

The kubelet's decisions are in the pod's status and events, so this only reads them, and says what they mean.
"""

import re

from control.api import meta, resources, times
from control.api.restarts import should_restart
from control.insight import remedies, running
from control.insight.placement import Placement
from control.insight.serving import traffic
from control.insight.starting import why_stuck
from control.insight.words import Step, ago, answer, because, count, listed, named, sentence, within
from control.insight.world import World
from protos.k8s import core_v1_pb2 as core
from protos.knarr import insight_pb2 as pb

ORDINARY = ("", "ContainerCreating", "PodInitializing", "CrashLoopBackOff")
"""The reasons of a waiting container that do not say that it cannot start."""
SETTLED_S = 10
"""A container that has run so long after a restart does not count as crashing, seconds."""


def why_pod(pod: core.Pod, world: World, placement: Placement | None) -> pb.WhyResponse:
    """Explain the state of a pod. ``placement``: the scheduler's decision, if the caller may see nodes."""
    if meta.is_deleting(pod):
        return _ending(pod, world)
    if pod.status.phase in ("Succeeded", "Failed"):
        return _over(pod, world)
    if not pod.spec.nodeName:
        return _waiting_for_node(pod, world, placement)
    if blocked := _blocked(pod, world):
        return blocked
    return _running(pod, world, placement)


def _name(pod: core.Pod) -> str:
    return f"Pod {pod.metadata.name}"


# -- no node ----------------------------------------------------------------------------------------------------------


def _waiting_for_node(pod: core.Pod, world: World, placement: Placement | None) -> pb.WhyResponse:
    if gates := [gate.name for gate in pod.spec.schedulingGates]:
        text = f"{_name(pod)} is pending: it has the scheduling gate {listed(gates)}."
        command = f"ctl patch {named(pod)}{within(pod)} {remedies.as_patch({'spec': {'schedulingGates': None}})}"
        why = ["Whoever set the gate has to remove it. Until then, nobody looks for a node."]
        return answer(pod, text, why, [(command, "remove it yourself")])
    scheduler = pod.spec.schedulerName or "default-scheduler"
    if scheduler != "default-scheduler":
        text = f"{_name(pod)} is pending: it asks for the scheduler {scheduler}, which has not given it a node."
        step = remedies.patch(pod, world, {"schedulerName": "default-scheduler"}, "use the cluster's own")
        return answer(pod, text, ["knarr's own scheduler leaves such pods alone."], [step])
    if placement is None:
        condition = meta.find_condition(pod.status.conditions, "PodScheduled")
        message = condition.message if condition is not None else "the scheduler has not decided yet"
        text = f"{_name(pod)} is pending: {sentence(message)}"
        return answer(pod, text, ["You may not list nodes, so the reasons for each are left out."])
    decision = placement.decision
    if not decision.verdicts:
        steps = [("ctl status", "see whether the kubelet runs, which registers the node")]
        return answer(pod, f"{_name(pod)} is pending: the cluster has no node.", steps=steps)
    if decision.node is not None:
        text = f"{_name(pod)} is pending, but node {decision.node} has room for it now."
        why = ["The scheduler tries again within seconds. If this lasts, the scheduler does not run."]
        response = answer(pod, text, why, [("ctl status", "see whether the scheduler runs")])
    else:
        obstacle, steps, cause = placement.obstacle()
        text = f"{_name(pod)} is pending: no node can take it. {obstacle}".strip()
        reasons = [each for each in placement.refusals() if each.text != obstacle]
        response = answer(pod, text, [*reasons, *filter(None, [placement.preemption()])], steps, cause=cause)
    response.nodes.extend(placement.verdicts(""))
    return response


# -- a node, but not running ------------------------------------------------------------------------------------------


def _blocked(pod: core.Pod, world: World) -> pb.WhyResponse | None:
    """Why the containers of a pod do not run; None if they do."""
    name = pod.spec.nodeName
    node = world.get("nodes", name)
    if node is not None and not meta.condition_is(node.status.conditions, "Ready"):
        return answer(pod, f"{_name(pod)} is on a node that does not look after it.", cause=node)
    if world.lacks("nodes", name):
        steps = [("ctl get nodes", "see which nodes there are; the cluster deletes the pods of others after a while")]
        return answer(pod, f"{_name(pod)} is on node {name}, which does not exist.", steps=steps)
    for status in (*pod.status.initContainerStatuses, *pod.status.containerStatuses):
        if status.state.waiting.reason not in ORDINARY:
            return why_stuck(pod, status.name, status.state.waiting.reason, status.state.waiting.message, world)
        if status.state.terminated.reason == "ContainerStatusUnknown":
            return _absent(pod)
        if _is_crashing(pod, status, world.now):
            return _ended(pod, status, world)
    if pod.status.phase in ("", "Pending") or any(s.state.HasField("waiting") for s in pod.status.containerStatuses):
        return _starting(pod, world)
    return _absent(pod) if world.is_absent(pod) else None


def _absent(pod: core.Pod) -> pb.WhyResponse:
    text = f"{_name(pod)} does not run: node {pod.spec.nodeName} no longer has its container."
    why = ["After a restore or a reboot the kubelet starts it again, and then reports what is missing."]
    return answer(pod, text, why, [(f"ctl why {named(pod)}{within(pod)}", "ask again in some seconds")])


def _is_crashing(pod: core.Pod, status: core.ContainerStatus, now: float) -> bool:
    """Whether a container waits for its restart, or is in the first seconds after several short runs."""
    state, last = status.state, status.lastState.terminated
    if state.HasField("terminated"):
        spec = remedies.container_named(pod, status.name)
        is_kept = should_restart(spec, pod.spec, 0) and not remedies.is_init(pod, status.name)
        return is_kept or state.terminated.exitCode != 0
    was_short = last.finishedAt.seconds - last.startedAt.seconds < SETTLED_S
    is_fresh = status.restartCount > 1 and was_short and now - state.running.startedAt.seconds < SETTLED_S
    return is_fresh or state.waiting.reason == "CrashLoopBackOff"


def _ended(pod: core.Pod, status: core.ContainerStatus, world: World) -> pb.WhyResponse:
    last = running.last_end(status)
    if last.reason in ("StartError", "ContainerCannotRun"):
        return why_stuck(pod, status.name, last.reason, last.message, world)
    return running.why_ended(pod, status, world)


def _starting(pod: core.Pod, world: World) -> pb.WhyResponse:
    if name := next((each.name for each in pod.status.initContainerStatuses if each.state.HasField("running")), ""):
        text = f"{_name(pod)} is starting: its init container {name} runs, and the others wait for it."
        explanation = answer(pod, text, steps=[remedies.logs(pod, name, "see what it does")], is_problem=False)
        explanation.last_line = running.last_line(pod, name, world)
        return explanation
    events = world.events(pod)
    if events and events[-1].reason in ("FailedMount", "FailedAttachVolume", "FailedCreatePodSandBox", "Failed"):
        return why_stuck(pod, pod.spec.containers[0].name, events[-1].reason, events[-1].message, world)
    text = f"{_name(pod)} is starting on node {pod.spec.nodeName}."
    return answer(pod, text, [sentence(event.message) for event in events[-1:]], is_problem=False)


# -- running ----------------------------------------------------------------------------------------------------------


def _running(pod: core.Pod, world: World, placement: Placement | None) -> pb.WhyResponse:
    trouble, steps, container = _trouble(pod, world)
    reasons: list[pb.Reason] = []
    for status in pod.status.containerStatuses:
        if status.restartCount and status.lastState.HasField("terminated"):
            last = status.lastState.terminated
            text = f"Container {status.name} has restarted {count(status.restartCount, 'time')}"
            text += f", the last time {ago(last.finishedAt, world.now)}."
            reasons.append(because(text, [running.how_it_ended(last)]))
            steps.append(remedies.logs(pod, status.name, "read the last words before the restart", previous=True))
    reasons += traffic(pod, world)
    if placement is not None:
        node = pod.spec.nodeName
        reasons.append(because(f"It is on node {node}.", placement.choice(node)))
    text = sentence(f"{_name(pod)} runs, but {trouble}") if trouble else f"{_name(pod)} runs and is ready."
    explanation = answer(pod, text, reasons, steps, is_problem=bool(trouble))
    explanation.last_line = running.last_line(pod, container, world) if container else ""
    if placement is not None:
        explanation.nodes.extend(placement.verdicts(pod.spec.nodeName))
    return explanation


def _trouble(pod: core.Pod, world: World) -> tuple[str, list[Step], str]:
    """The fault of a pod that runs, as the end of a sentence; the steps; the container that it is about."""
    for status in pod.status.containerStatuses:
        name, spec = status.name, remedies.container_named(pod, status.name)
        if not status.state.HasField("running"):
            continue
        look = [remedies.logs(pod, name, "see what the program says"), remedies.describe(pod, "see how it is probed")]
        if refused := running.missing_role(pod, name, world):
            return refused[0], [*refused[1], look[0]], name
        if not status.ready:
            kind = "startup" if spec.HasField("startupProbe") and not status.started else "readiness"
            cause, steps = running.failing_probe(pod, name, kind, world)
            return f"is not ready: {cause}", [*steps, *look], name
        event = running.probe_event(pod, "liveness", world) if spec.HasField("livenessProbe") else None
        if event is not None and world.now - event.lastTimestamp.seconds < running.RECENT_S:
            cause, steps = running.failing_probe(pod, name, "liveness", world)
            if steps:  # otherwise the program may only have been slow once
                return f"will be restarted: {cause}", [*steps, *look], name
    if meta.pod_is_ready(pod):
        return "", [], ""
    gates = [each.conditionType for each in pod.spec.readinessGates]
    closed = [each for each in gates if not meta.condition_is(pod.status.conditions, each)]
    cause = f": another program has to set its readiness gate {listed(closed)}" if closed else ""
    return f"is not ready{cause}", [remedies.describe(pod, "see the conditions")], ""


# -- over -------------------------------------------------------------------------------------------------------------


def _over(pod: core.Pod, world: World) -> pb.WhyResponse:
    if pod.status.phase == "Succeeded":
        text = f"{_name(pod)} has done its work: all its containers ended without an error."
        return answer(pod, text, steps=[remedies.logs(pod, "", "read what it wrote")], is_problem=False)
    if pod.status.reason == "Evicted":
        return _evicted(pod, world)
    statuses = (*pod.status.initContainerStatuses, *pod.status.containerStatuses)
    failed = next((each for each in statuses if each.state.terminated.exitCode), None)
    if failed is not None and not pod.status.reason:
        return _ended(pod, failed, world)
    text = f"{_name(pod)} has failed: {sentence(pod.status.message or pod.status.reason or 'its node gave no reason')}"
    return answer(pod, text, steps=[remedies.describe(pod, "see its events")])


def _evicted(pod: core.Pod, world: World) -> pb.WhyResponse:
    start, message = f"{_name(pod)} was evicted:", pod.status.message
    if match := re.search(r'EmptyDir volume "(.+)" exceeds the limit "(\d+(?:[KMGT]i|[kMGT])?)"', message):
        double = resources.text_of("memory", 2 * resources.amount("memory", match[2]))
        volume = {"name": match[1], "emptyDir": {"sizeLimit": double}}
        step = remedies.patch(pod, world, {"volumes": [volume]}, "double the limit")
        return answer(pod, f"{start} its emptyDir {match[1]} grew beyond its own limit of {match[2]}.", steps=[step])
    if re.search("exceeds the (total )?limit|exceeded its local", message):
        step = remedies.manifest(pod, world, "see its limits of storage, and raise them")
        return answer(pod, f"{start} it wrote more than its own limit allows.", [sentence(message)], [step])
    node = pod.spec.nodeName
    steps = [(f"ctl why node/{node}", "see how the node is now"), ("ctl top pods -A", "see which pods use most")]
    why = [sentence(message), "Pods that use more than they requested go first."]
    return answer(pod, f"{start} node {node} had too little left of a resource.", why, steps)


def _ending(pod: core.Pod, world: World) -> pb.WhyResponse:
    due = pod.metadata.deletionTimestamp.seconds - world.now
    node = world.get("nodes", pod.spec.nodeName) if pod.spec.nodeName else None
    target = meta.find_condition(pod.status.conditions, "DisruptionTarget")
    why: list[str | pb.Reason] = [sentence(target.message)] if target is not None and target.message else []
    steps: list[Step] = []
    if pod.metadata.finalizers:
        why.append(
            f"It has the finalizer {listed(list(pod.metadata.finalizers))}, which another program has to remove."
        )
        steps.append(remedies.without_finalizers(pod))
    if node is not None and not meta.condition_is(node.status.conditions, "Ready"):
        why.append(f"Node {node.metadata.name} is not ready, so nobody confirms that the containers have ended.")
        steps.append((f"ctl why node/{node.metadata.name}", "see what is wrong with the node"))
    if due > 0:
        why.append(f"Its containers have {times.human_duration(due)} left to end by themselves.")
    elif not why:
        why.append("Its time to end by itself is over, and the kubelet is killing its containers.")
    steps.append(
        (f"ctl delete {named(pod)}{within(pod)} --grace-period=0 --force", "remove it at once, without waiting")
    )
    return answer(
        pod, f"{_name(pod)} is being deleted.", why, steps, is_problem=due < -5 or bool(pod.metadata.finalizers)
    )
