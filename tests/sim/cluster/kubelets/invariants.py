"""What must always hold on a node, even during faults. Each public function yields what is wrong with one event."""

import signal
from pathlib import Path
from typing import NamedTuple

from sim.cluster.history import is_active
from sim.cluster.kubelets.edges import MACHINE
from sim.cluster.kubelets.runs import spec_of, statuses_of
from sim.cluster.kubelets.specs import RESTART_ALL_CODE
from sim.cluster.placement import requested_cpu

from knarr.control.api import meta

ROUNDING_S = 1.1
"""By how much a grace period may be cut short, because the API and CRI count whole seconds."""
FIRST_BACKOFF_S = 10


class Reason(NamedTuple):
    """A reason to stop a container, which has existed since ``at``."""

    at: float
    grace_s: float
    is_orderly: bool = False
    """Whether the whole pod stops, so that its sidecars must wait for the other containers."""


def of_start(node, run):
    """Check a container that starts. It is not yet among the node's runs."""
    if run.pod.spec.nodeName != node.name:
        yield "starts on the wrong node"
    if not run.is_unconfirmed and any(map(_reports_end, node.history.writes(run.uid))):
        yield "starts after the kubelet has reported the end of its pod"
    if earlier := [other for other in node.runs_of[run.uid] if other.name == run.name]:
        yield from _of_restart(node, run, earlier)
    if run.is_regular or run.is_init:
        yield from _of_order(node, run)
    admitted = {other.uid for other in (run, *node.running()) if not _needs_new_admission(node, other)}
    pods = map(node.history.current, admitted)
    if sum(requested_cpu(pod) for pod in pods if pod and is_active(pod)) > 1000 * MACHINE.cpus:
        yield "starts although the node has no CPU left for it"
    yield from of_volumes(node, run)


def _reports_end(write):
    return write.actor == "kubelet" and not write.call.is_unconfirmed and meta.pod_is_finished(write.obj)


def _needs_new_admission(node, run):
    """A restarted kubelet may reject a running pod if its predecessor has never reported that pod."""
    calls = [write.call for write in node.history.writes(run.uid) if write.actor == "kubelet"]
    was_reported = any(call.peer.process is run.kubelet and not call.is_unconfirmed for call in calls)
    return not run.kubelet.is_alive and not was_reported


def _of_restart(node, run, earlier):
    last = earlier[-1]
    if last.is_running:
        yield "runs twice"
    if run.attempt <= last.attempt:
        yield "does not count its restart"
    is_in_new_sandbox = run.sandbox_id != last.sandbox_id
    if _image_changes(node, last) or _restarts_of_all(node, run) or (run.is_init and is_in_new_sandbox):
        return
    if _is_final(last):
        yield f"runs again after the exit code {last.exit_code}, against its restart policy"
    is_undisturbed = not node.plane.jumps_s and run.pod.metadata.generation == 1 and not last.is_running
    has_failed_twice = len(earlier) > 1 and earlier[-2].sandbox_id == run.sandbox_id
    if is_undisturbed and has_failed_twice and run.started_at < last.exited_at + FIRST_BACKOFF_S - ROUNDING_S:
        yield "restarts without a back-off"


def _is_final(run):
    """Return whether a container has exited, and its restart policy does not allow another run."""
    if run.is_running or run.is_sidecar:
        return False
    policy = run.pod.spec.restartPolicy if run.is_regular or run.is_init else "Never"
    return policy == "Never" or (run.exit_code == 0 and (policy == "OnFailure" or run.is_init))


def _of_order(node, run):
    neighbors = [other for other in node.runs_of[run.uid] if other.sandbox_id == run.sandbox_id]
    for spec in run.pod.spec.initContainers:
        if spec.name == run.name:
            break
        runs = [other for other in neighbors if other.name == spec.name]
        if not any(_has_started(node, other) if other.is_sidecar else other.exit_code == 0 for other in runs):
            yield f"starts before the init container {spec.name} allows it"


def _has_passed(node, run, command):
    return command in run.passed and run.passed[command] <= node.world.now


def _has_started(node, run):
    if run.spec.lifecycle.HasField("postStart") and not _has_passed(node, run, "postStart"):
        return False
    return not run.spec.HasField("startupProbe") or _has_passed(node, run, "startupProbe")


def of_volumes(node, run):
    """Check that the files of a container exist. This is done at its start and at its exit."""
    if run.is_unconfirmed or meta.pod_is_finished(run.pod):  # another writer has ended the pod during the start
        return
    for mount in run.process.config.mounts:
        path = Path(mount.host_path)
        is_unmounted = mount.container_path == "/label" and path not in node.mounts
        if is_unmounted or not path.exists():
            yield f"runs without its {mount.container_path}"


def of_signal(node, run, number):
    """Check that a container is stopped for a reason, in the right order, and with its grace period."""
    if run.is_lost or run.is_unconfirmed:
        return
    now = node.world.now
    reasons = [*_reasons_of_pod(node, run), *_reasons_of_container(node, run)]
    is_due = any(now >= reason.at + reason.grace_s - ROUNDING_S for reason in reasons)
    if not reasons:
        yield "is stopped without a reason"
    elif number == signal.SIGKILL:
        if not is_due:
            yield "is killed before its grace period has ended"
        if run.terminated_at is None and all(reason.grace_s for reason in reasons):
            yield "is killed without SIGTERM"
    elif not is_due:
        others = [other for other in node.runs_of[run.uid] if other.is_regular and not other.is_unconfirmed]
        is_needed = run.is_sidecar and any(other.is_running for other in others)
        if is_needed and all(reason.is_orderly for reason in reasons):
            yield "is stopped before the containers that it supports"
        has_hook = run.spec.lifecycle.HasField("preStop") and node.world.faults.is_calm  # a fault may fail the hook
        if has_hook and not _has_passed(node, run, "preStop"):
            yield "gets SIGTERM before its preStop hook has ended"


def _reasons_of_pod(node, run):
    grace_s = run.pod.spec.terminationGracePeriodSeconds
    writes = node.history.writes(run.uid)
    deletion = node.history.deletion(run.uid)
    for write in writes:
        if write.new is None:
            yield Reason(write.at, 0)
        elif meta.is_deleting(write.new):
            # A shortened grace period also counts from the first deletion. Its end is a time on the wall clock.
            at = 0 if node.plane.jumps_s else deletion.call.sent_at if deletion.call else 0
            yield Reason(at, write.new.metadata.deletionGracePeriodSeconds, is_orderly=True)
        elif meta.pod_is_finished(write.new) and not any(map(_reports_end, writes)):
            yield Reason(write.at, grace_s, is_orderly=True)
    if deadline_s := run.pod.spec.activeDeadlineSeconds:
        at = writes[0].at + (0 if node.plane.jumps_s else deadline_s - 1)
        if at <= node.world.now:
            yield Reason(at, grace_s, is_orderly=True)
    if _needs_new_admission(node, run):
        yield Reason(run.started_at, 1)
    if node.may_have_evicted():
        yield Reason(node.short_of_memory_since, 1)
    yield from (Reason(at, 0) for at in _restarts_of_all(node, run))
    final = {other.name: other for other in node.runs_of[run.uid] if _is_final(other)}
    has_failed_init = any(other.is_init and other.exit_code for other in final.values())
    if not run.is_regular and (has_failed_init or all(spec.name in final for spec in run.pod.spec.containers)):
        yield Reason(min(other.exited_at for other in node.runs_of[run.uid] if _is_final(other)), grace_s)


def _reasons_of_container(node, run):
    times = [run.failed[name] for name in ("livenessProbe", "startupProbe", "postStart") if name in run.failed]
    times += _image_changes(node, run)
    has_probe = run.spec.HasField("livenessProbe") or run.spec.HasField("startupProbe")
    may_time_out = has_probe and node.has_stalled()
    may_lose_hook = run.spec.lifecycle.HasField("postStart") and not node.world.faults.is_calm
    if may_time_out or may_lose_hook:
        times.append(run.started_at)
    return [Reason(at, run.pod.spec.terminationGracePeriodSeconds) for at in times]


def _image_changes(node, run):
    """Return the times of the writes that asked for a newer image than the container has."""
    specs = [(write.at, spec_of(write.obj, run.name)) for write in node.history.writes(run.uid)]
    since = next(at for at, spec in specs if spec and spec.image == run.image)
    return [at for at, spec in specs if at >= since and spec and spec.image != run.image]


def _restarts_of_all(node, run):
    """Return the times at which a rule has asked for a restart of all containers of the pod."""
    triggers = (other for other in node.runs_of[run.uid] if other.spec.restartPolicyRules)
    return [other.exited_at for other in triggers if other.exit_code == RESTART_ALL_CODE]


def of_write(node, write):
    """Check a kubelet's write to a pod. A status may lag behind the truth, but must have been true once."""
    pod = write.obj
    runs = node.runs_of[pod.metadata.uid]
    running = [run for run in runs if run.is_running and not run.is_unconfirmed]
    if pod.spec.nodeName != node.name:
        yield "the pod belongs to another node"
    if write.call.method == "Delete":
        if running:
            yield f"{running[0]} still runs"
        if not meta.pod_is_finished(pod) and not _is_in_a_hurry(node, pod):
            yield "the pod has not reached a final phase"
        return
    # The request of a dead kubelet can arrive after its successor has decided otherwise.
    if meta.pod_is_finished(pod) and not meta.pod_is_finished(write.old) and write.call.peer.process.is_alive:
        yield from _of_final_phase(node, pod, runs, running)
    before = statuses_of(write.old)
    for name, status in statuses_of(pod).items():
        if name in before and status.restartCount < before[name].restartCount:
            yield f"the restart count of {name} decreases"
        if run := node.runs.get(status.containerID.rpartition("/")[2]):
            yield from _of_status(node, run, status, pod)


def _is_in_a_hurry(node, pod):
    """Return whether the kubelet may have removed the pod's containers without waiting for its status update."""
    return node.may_have_evicted() or any(_needs_new_admission(node, run) for run in node.runs_of[pod.metadata.uid])


def _of_final_phase(node, pod, runs, running):
    if any(run.is_regular for run in running):
        yield "a container of the finished pod still runs"
    codes = {run.name: run.exit_code for run in runs}
    has_succeeded = all(codes.get(spec.name) == 0 for spec in pod.spec.containers)
    is_unknown = _is_in_a_hurry(node, pod) or any(run.is_unconfirmed or run.is_lost for run in runs)
    if not is_unknown and not pod.status.reason and has_succeeded != (pod.status.phase == "Succeeded"):
        yield f"the exit codes are {codes}"


def _of_status(node, run, status, pod):
    if run.uid != pod.metadata.uid:
        yield f"the status describes {run}"
    is_excused = status.state.terminated.reason == "ContainerStatusUnknown" and _is_in_a_hurry(node, pod)
    if status.state.HasField("terminated") and not is_excused and status.state.terminated.exitCode != run.exit_code:
        yield f"{run} has the exit code {run.exit_code}, not {status.state.terminated.exitCode}"
    is_ending = not is_active(pod) or pod.spec.activeDeadlineSeconds or node.may_have_evicted()
    if status.ready and status.state.HasField("running"):
        lacks_probe = run.spec.HasField("readinessProbe") and not _has_passed(node, run, "readinessProbe")
        if lacks_probe or not (is_ending or _has_started(node, run)):
            yield f"{run} has never been ready"
