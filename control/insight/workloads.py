"""Explains why a workload does not have its desired pods.

The controllers record their decisions in conditions. The underlying causes are found in the pods.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from knarr.control.api import meta
from knarr.control.api.meta import ApiObject
from knarr.control.api.pods.waiting import start_failure
from knarr.control.api.printers.pods import status_of
from knarr.control.api.storage import claims
from knarr.control.controllers.workloads.deployment_plan import newest
from knarr.control.insight import portability, progress, remedies
from knarr.control.insight.admission import why_rejected
from knarr.control.insight.checklist import Checklist, Issue
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import (
    Step,
    ago,
    because,
    build_response,
    count,
    kind_name,
    namespace_flag,
    object_arg,
    sentence,
)
from knarr.control.insight.interceptions import has_placeholder, intercepted_pods, why_intercepted, why_placeholder
from knarr.control.insight.pods import why_pod
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import autoscaling_v2_pb2 as autoscaling
from knarr.protos.k8s import batch_v1_pb2 as batch
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr import insight_pb2 as pb

EXAMINED_MAX = 6
"""The maximum number of ready pods of a workload that are checked."""


def pods_of(owner: ApiObject, cluster: ClusterView) -> list[core.Pod]:
    """The pods of a workload, including those of its ReplicaSets or Jobs."""
    between = {"Deployment": "replicasets", "CronJob": "jobs"}.get(kind_name(owner))
    if between is None:
        return list(cluster.of(owner, "pods"))
    return [pod for middle in cluster.of(owner, between) for pod in cluster.of(middle, "pods")]


def desired_pods(owner: Any) -> int:
    """The desired number of pods of a workload."""
    if kind_name(owner) == "DaemonSet":
        return int(owner.status.desiredNumberScheduled)
    if kind_name(owner) == "Job":
        return int(owner.spec.parallelism if owner.spec.HasField("parallelism") else 1)
    return int(owner.spec.replicas if owner.spec.HasField("replicas") else 1)


def count_ready(pods: Iterable[core.Pod]) -> int:
    """How many pods are ready."""
    return sum(meta.pod_is_ready(pod) and not meta.is_deleting(pod) for pod in pods)


def why_workload(owner: Any, cluster: ClusterView) -> pb.WhyResponse:
    """Explain a Deployment, ReplicaSet, ReplicationController, StatefulSet or DaemonSet."""
    kind = kind_name(owner)
    pods = pods_of(owner, cluster)
    if progress.announced_wait(owner) and all(meta.pod_is_ready(pod) or meta.is_deleting(pod) for pod in pods):
        return progress.why_held(owner)
    if pods and all(map(has_placeholder, pods)):
        return why_placeholder(owner)
    name = f"{kind} {owner.metadata.name}"
    desired = desired_pods(owner)
    ready_count = count_ready(pods)
    if "pods" in cluster.hidden or (kind == "Deployment" and "replicasets" in cluster.hidden):
        ready_count = owner.status.numberReady if kind == "DaemonSet" else owner.status.readyReplicas
        text = f"{name} has {ready_count} of {count(desired, 'pod')} ready. You may not list them."
        return build_response(owner, text, is_problem=ready_count < desired)

    readiness = f"{ready_count} of {count(desired, 'pod')} ready"
    state = f"has {readiness}"
    argument = f"{object_arg(owner)}{namespace_flag(owner)}"
    reasons = list(_rollout(owner, cluster)) if kind == "Deployment" else []
    steps = list[Step]()
    unready = [pod for pod in pods if not meta.pod_is_ready(pod) and not meta.is_deleting(pod)]
    if ready_count >= desired:  # pods that were evicted or rejected stay after they are replaced
        unready = [pod for pod in unready if not meta.pod_is_finished(pod)]
    if kind == "Deployment" and owner.spec.paused and not progress.announced_wait(owner):
        steps.append((f"ctl rollout resume {argument}", "resume the rollout"))
    elif kind == "Deployment" and unready and count_ready(_old_pods(owner, cluster)):
        state = f"is rolling out, with {readiness}"
        steps.append((f"ctl rollout undo {argument}", "roll back to the working revision"))
    text = f"{name} {state}."
    reasons += _unready_reasons(unready)

    if error := _creation_error(owner, cluster):
        cause, fixes = why_rejected(owner, error, cluster)
        summary = sentence(f"{name} {state}: {cause}")
        return build_response(owner, summary, [sentence(error), *reasons], [*fixes, *steps])
    if outdated := _outdated_pods(owner, unready):
        stuck = outdated[0]
        result = why_pod(stuck, cluster, placement=None)
        if result.is_problem:
            cause = f"pod {stuck.metadata.name} has an older template, and is not replaced until it is ready"
            reasons.append(because(result.summary, about=stuck))
            command = f"ctl delete {object_arg(stuck)}{namespace_flag(owner)}"
            step = command, "replace it with a pod of the current template"
            return build_response(owner, f"{name} {state}: {cause}.", reasons, [step])
    if starting := why_starting(unready, cluster):
        return progress.report(owner, f"{state}. {starting}", reasons)
    if unready:
        return build_response(owner, text, reasons, steps, cause=_least_healthy_pod(unready))
    if desired == 0 and not pods:
        return build_response(owner, f"{name} has no pods, because it is scaled to 0.", reasons, is_problem=False)
    if ready_count < desired:
        if wait := progress.awaited_by(owner, cluster):
            return progress.report(owner, f"is {wait} ({ready_count}/{desired} pods ready)", reasons)
        reasons.append(because(f"It has {count(len(pods), 'pod')}; the controller has not created the others yet."))
        steps.append((f"ctl describe {argument}", "show its events"))
        steps.append(("ctl status", "check that the controllers are running"))
        return build_response(owner, text, reasons, steps)

    alive = [pod for pod in pods if meta.pod_is_ready(pod) and not meta.is_deleting(pod)]
    if intercepted := intercepted_pods(alive):
        return why_intercepted(owner, intercepted, reasons)
    checks = Checklist(reasons=reasons, checked=["replicas"])
    # Recently restarted pods come first, because a crash-looping pod is ready during its short runs.
    alive.sort(key=lambda pod: (-_last_restart(pod), pod.metadata.creationTimestamp.seconds))
    if failing := _examine_ready_pods(checks, alive, cluster):
        return checks.record(build_response(owner, text, reasons, steps, cause=failing))
    if kind == "Deployment" and owner.spec.paused and alive:
        current = newest(owner, cluster.of(owner, "replicasets"))
        if current is None:
            checks.issues.append(Issue("runs an older template: its rollout is paused", steps))
    if kind == "StatefulSet":
        _check_service_name(checks, owner, cluster)
        _check_update_strategy(checks, owner, alive)
    _check_unused_claims(checks, owner, cluster)
    portability.check_workload(checks, owner, alive, cluster)
    return checks.report(owner, f"is ready ({ready_count}/{desired} pods)", steps)


def _examine_ready_pods(checks: Checklist, pods: Sequence[core.Pod], cluster: ClusterView) -> core.Pod | None:
    """Check the first few pods in the list, and return the first pod that has a problem, if any."""
    if len(pods) > EXAMINED_MAX:
        checks.skip(count(len(pods) - EXAMINED_MAX, "more pod"), f"only {EXAMINED_MAX} are examined")
    for pod in pods[:EXAMINED_MAX]:
        result = why_pod(pod, cluster, placement=None)
        if result.is_problem:
            return pod
        if checks.warnings:  # replicas tend to have the same ones
            del result.observations[:]
        checks.include(result)
    return None


def why_starting(pods: Sequence[core.Pod], cluster: ClusterView) -> str:
    """Return a summary of one pod's state if the unready pods appear to be starting normally, or else ""."""
    oldest = sorted(pods, key=lambda pod: pod.metadata.creationTimestamp.seconds)[:EXAMINED_MAX]
    examined = [_least_healthy_pod(pods), *oldest] if pods else []
    if examined and all(why_pod(pod, cluster, None).is_progressing for pod in examined):
        return why_pod(examined[0], cluster, None).summary
    return ""


def _outdated_pods(owner: Any, pods: Iterable[core.Pod]) -> list[core.Pod]:
    """Return the StatefulSet pods that were created from an older template."""
    revision = owner.status.updateRevision if kind_name(owner) == "StatefulSet" else ""
    return [
        pod for pod in pods if revision and pod.metadata.labels.get("controller-revision-hash", revision) != revision
    ]


def _check_update_strategy(checks: Checklist, owner: apps.StatefulSet, pods: Sequence[core.Pod]) -> None:
    strategy = owner.spec.updateStrategy
    stale = _outdated_pods(owner, pods)
    if stale and (strategy.type == "OnDelete" or strategy.rollingUpdate.partition):
        cause = (
            "is OnDelete" if strategy.type == "OnDelete" else f"has the partition {strategy.rollingUpdate.partition}"
        )
        step = remedies.set_field(owner, "/spec/updateStrategy", {"type": "RollingUpdate"}, "update all pods")
        text = f"pod {stale[0].metadata.name} has an older template, because its updateStrategy {cause}"
        checks.warnings.append(Issue(text, [step]))


def _check_service_name(checks: Checklist, owner: apps.StatefulSet, cluster: ClusterView) -> None:
    """Warn if a StatefulSet's serviceName does not exist, because its pods then have no DNS names."""
    name, namespace = owner.spec.serviceName, owner.metadata.namespace
    if not name or cluster.visible("services", namespace) is None:
        return
    checks.checked.append("serviceName")
    if cluster.peek("services", f"{namespace}/{name}") is None:
        step = f"ctl get services{namespace_flag(owner)}", "find or create the headless Service for its pods"
        text = f"its pods have no DNS names, because Service {name}, its serviceName, does not exist"
        checks.warnings.append(Issue(text, [step]))


def _check_unused_claims(checks: Checklist, owner: ApiObject, cluster: ClusterView) -> None:
    """Warn if a workload uses no claims, although an unused claim is named after the workload."""
    name, namespace = owner.metadata.name, owner.metadata.namespace
    if any(any(claims.used_by(pod)) for pod in pods_of(owner, cluster)):
        return
    names = [claim.metadata.name for claim in cluster.visible("persistentvolumeclaims", namespace) or ()]
    own = {claim for claim in names if f"-{name}-" in f"-{claim}-"}
    used = {claim for pod in cluster.list("pods", namespace) for claim in claims.used_by(pod)} if own else set()
    for claim in sorted(own - used)[:1]:
        step = remedies.manifest(owner, cluster, f"to keep its data, add claim {claim} to volumes and volumeMounts")
        checks.warnings.append(Issue(f"no pod uses claim {claim}, so nothing is stored in it", [step]))


def _last_restart(pod: core.Pod) -> int:
    return max((status.lastState.terminated.finishedAt.seconds for status in pod.status.containerStatuses), default=0)


def _least_healthy_pod(pods: Iterable[core.Pod]) -> core.Pod:
    """The pod that best shows a failure: the newest one, preferring pods that are neither starting nor finished."""

    def rank(pod: core.Pod) -> tuple[bool, bool, int]:
        is_blocked = any(start_failure(status.state.waiting) for status in pod.status.containerStatuses)
        is_starting = status_of(pod) in ("ContainerCreating", "PodInitializing") and not is_blocked
        return not is_starting, not meta.pod_is_finished(pod), pod.metadata.creationTimestamp.seconds

    return max(pods, key=rank)


def _creation_error(owner: ApiObject, cluster: ClusterView) -> str:
    """Return the error with which the API server rejects a workload's pods, or "" if there is no error."""
    controllers: Sequence[Any] = cluster.of(owner, "replicasets") if kind_name(owner) == "Deployment" else [owner]
    for controller in controllers:
        event = cluster.last_event(controller, "FailedCreate", "SuccessfulCreate")
        message = event.message if event is not None and event.reason == "FailedCreate" else ""
        if failure := meta.find_condition(controller.status.conditions, "ReplicaFailure"):
            return (message or str(failure.message)).removeprefix("Error creating: ")
        unfinished = sum(not meta.pod_is_finished(pod) for pod in cluster.of(controller, "pods"))
        is_short = unfinished < desired_pods(controller)
        lacks_condition = kind_name(controller) in ("Job", "StatefulSet", "DaemonSet")
        if message and is_short and lacks_condition:
            return message.removeprefix("Error creating: ")
    return ""


def _old_pods(deployment: apps.Deployment, cluster: ClusterView) -> list[core.Pod]:
    current = newest(deployment, cluster.of(deployment, "replicasets"))
    return [pod for pod in pods_of(deployment, cluster) if current and not meta.is_controlled_by(pod, current)]


def _rollout(deployment: apps.Deployment, cluster: ClusterView) -> Iterator[pb.Reason]:
    if deployment.spec.paused:
        yield because("Its rollout is paused: changes to the template take effect when it is resumed.")
    current = newest(deployment, cluster.of(deployment, "replicasets"))
    if deployment.spec.strategy.type != "Recreate" and current is not None and (old := _old_pods(deployment, cluster)):
        new = cluster.of(current, "pods")
        text = f"A rollout is in progress: {count(len(new), 'pod')} of the new template, {len(old)} of the old one."
        yield because(
            text, ["Old pods are removed as new ones become ready (maxUnavailable, maxSurge)."], about=current
        )
    condition = meta.find_condition(deployment.status.conditions, "Progressing")
    if condition is not None and condition.status == "False":
        text = "The rollout has made no progress for longer than its deadline (progressDeadlineSeconds)."
        yield because(text, [sentence(condition.message)])


def _unready_reasons(pods: Sequence[core.Pod]) -> Iterator[pb.Reason]:
    """Summarize unready pods, grouped by their state."""
    by_state: dict[str, list[core.Pod]] = {}
    for pod in pods:
        by_state.setdefault(status_of(pod), []).append(pod)
    for state, same in by_state.items():
        text = f"{count(len(same), 'pod')} {'is' if len(same) == 1 else 'are'} not ready: {state}."
        yield because(text, about=same[0])


def why_job(job: batch.Job, cluster: ClusterView) -> pb.WhyResponse:
    """Explain the state of a Job."""
    name = f"Job {job.metadata.name}"
    pods = cluster.of(job, "pods")
    logs = [(f"ctl logs {object_arg(job)}{namespace_flag(job)}", "show the logs of its pods")] if pods else []
    unready = [pod for pod in pods if not meta.pod_is_ready(pod) and pod.status.phase != "Succeeded"]
    if meta.condition_is(job.status.conditions, "Complete"):
        return build_response(job, f"{name} has completed.", steps=logs, is_problem=False)
    if error := _creation_error(job, cluster):
        cause, steps = why_rejected(job, error, cluster)
        return build_response(job, sentence(f"{name} cannot create pods: {cause}"), [sentence(error)], steps)
    failure = meta.find_condition(job.status.conditions, "Failed")
    if failure is not None and failure.status == "True":
        notes = [sentence(failure.message or failure.reason)]
        show = remedies.manifest(job, cluster, "show its limits")
        if failure.reason == "DeadlineExceeded":
            text = f"{name} has failed: it ran longer than its deadline of {job.spec.activeDeadlineSeconds} s."
            return build_response(job, text, notes, [show])
        if not unready:
            detail = "You may not list its pods." if "pods" in cluster.hidden else "No failed pod is left to inspect."
            return build_response(job, f"{name} has failed. {detail}", notes, [show])
        return build_response(job, f"{name} has failed.", notes, cause=_least_healthy_pod(unready))
    if progress.announced_wait(job):
        return progress.why_held(job)
    if job.spec.suspend:
        patch = remedies.as_patch({"spec": {"suspend": False}})
        step = f"ctl patch {object_arg(job)}{namespace_flag(job)} {patch}", "resume it"
        return build_response(job, f"{name} is suspended, so it creates no pods.", steps=[step])
    text = (
        f"{name} is running: {job.status.succeeded} succeeded, {job.status.failed} failed, {job.status.active} active."
    )
    if unready:
        return build_response(job, text, _unready_reasons(unready), cause=_least_healthy_pod(unready))
    ready = [pod for pod in pods if meta.pod_is_ready(pod) and not meta.is_deleting(pod)]
    for pod in ready[:EXAMINED_MAX]:
        if _last_restart(pod) and why_pod(pod, cluster, None).is_problem:  # it is ready during its short runs
            return build_response(job, text, cause=pod)
    return build_response(job, text, steps=logs, is_problem=False)


def why_cronjob(cronjob: batch.CronJob, cluster: ClusterView) -> pb.WhyResponse:
    """Explain the state of a CronJob, based on its most recent Jobs."""
    name = f"CronJob {cronjob.metadata.name}"
    job = max(cluster.of(cronjob, "jobs"), key=lambda job: job.metadata.creationTimestamp.seconds, default=None)
    if cronjob.spec.suspend:
        return build_response(cronjob, f"{name} is suspended, so it creates no jobs.", is_problem=False)
    if job is not None and why_job(job, cluster).is_problem:
        return build_response(cronjob, f"The last job of {name} has not succeeded.", cause=job)
    finished = (item for item in cluster.of(cronjob, "jobs") if _has_finished(item))
    last = max(finished, key=lambda item: item.metadata.creationTimestamp.seconds, default=None)
    if last is not None and meta.condition_is(last.status.conditions, "Failed"):  # a newer one may still be running
        return build_response(cronjob, f"The last finished job of {name} has failed.", cause=last)
    if job is not None and cronjob.spec.concurrencyPolicy == "Forbid" and not _has_finished(job):
        text = f"{name} creates no jobs while job {job.metadata.name} runs, because its concurrencyPolicy is Forbid."
        step = remedies.manifest(cronjob, cluster, "if jobs can hang, set activeDeadlineSeconds in its jobTemplate")
        started = f"The job was created {ago(job.metadata.creationTimestamp, cluster.now)}."
        return build_response(cronjob, text, [started], [step], is_problem=False)
    if job is None and (warning := cluster.last_event(cronjob, "FailedCreate")):
        return build_response(cronjob, f"{name} cannot create jobs: {sentence(warning.message)}")
    return build_response(cronjob, f"{name} creates jobs on the schedule '{cronjob.spec.schedule}'.", is_problem=False)


def _has_finished(job: batch.Job) -> bool:
    return any(meta.condition_is(job.status.conditions, condition) for condition in ("Complete", "Failed"))


def why_autoscaler(autoscaler: autoscaling.HorizontalPodAutoscaler, cluster: ClusterView) -> pb.WhyResponse:
    """Explain why an autoscaler does or does not scale, from the result of its last decision."""
    name = f"Autoscaler {autoscaler.metadata.name}"
    status = autoscaler.status
    flag = namespace_flag(autoscaler)
    failed = [c for c in status.conditions if c.status == "False" and c.type in ("AbleToScale", "ScalingActive")]
    limited = meta.find_condition(status.conditions, "ScalingLimited")
    target = autoscaler.spec.scaleTargetRef
    ref = f"{target.kind.lower()}/{target.name}"
    if failed:
        steps = [("ctl top pods" + flag, "check that metrics are available")]
        if failed[0].reason == "FailedGetScale":
            steps = [(f"ctl edit hpa/{autoscaler.metadata.name}{flag}", "correct its scaleTargetRef")]
        if "missing request" in failed[0].message:
            steps = [(f"ctl set resources {ref}{flag} --requests=cpu=100m", "add the missing resource request")]
        return build_response(autoscaler, f"{name} cannot scale {ref}: {sentence(failed[0].message)}", steps=steps)
    if not status.conditions:
        return build_response(
            autoscaler, f"{name} has not been evaluated yet: it is checked every 15 seconds.", is_problem=False
        )
    reasons = [sentence(condition.message) for condition in status.conditions if condition.message]
    reasons.append("It does not scale while usage is within 10% of the target.")
    if status.HasField("lastScaleTime"):
        reasons.append(f"It last scaled {ago(status.lastScaleTime, cluster.now)}.")
    is_limited = limited is not None and limited.status == "True"
    text = f"{name} requests {status.desiredReplicas} replicas, and {ref} has {status.currentReplicas}."
    steps = [(f"ctl edit hpa/{autoscaler.metadata.name}{flag}", "change its limits")] if is_limited else []
    return build_response(autoscaler, text, reasons, steps, is_problem=is_limited)
