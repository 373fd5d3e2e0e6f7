"""Explains why a workload does not have its desired pods.

The controllers record their decisions in conditions. The underlying causes are found in the pods.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from knarr.control.api import meta
from knarr.control.api.meta import ApiObject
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
from knarr.control.insight.health.states import Health, State
from knarr.control.insight.health.workloads import (
    FAILED_CREATE,
    MISSING_PODS,
    SUSPENDED,
    desired_pods,
    has_finished,
    least_healthy,
    reported_ready,
)
from knarr.control.insight.interceptions import has_placeholder, intercepted_pods, why_intercepted, why_placeholder
from knarr.control.insight.object_health import health_of, hides_pods, pods_of, with_health
from knarr.control.insight.placement_rules import node_labels
from knarr.control.insight.pods import why_pod
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import autoscaling_v2_pb2 as autoscaling
from knarr.protos.k8s import batch_v1_pb2 as batch
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr import insight_pb2 as pb

EXAMINED_MAX = 6
"""The maximum number of ready pods of a workload that are checked."""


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
    health = health_of(owner, cluster)
    if hides_pods(owner, cluster):
        text = f"{name} has {reported_ready(owner)} of {count(desired, 'pod')} ready. You may not list them."
        response = build_response(owner, text, is_problem=health.is_problem)
        response.is_progressing = health.state is State.STARTING
        return response

    readiness = f"{ready_count} of {count(desired, 'pod')} ready"
    state = f"has {readiness}"
    argument = f"{object_arg(owner)}{namespace_flag(owner)}"
    reasons = list(_rollout(owner, cluster)) if kind == "Deployment" else []
    steps = list[Step]()
    unready = [pod for pod in pods if not meta.pod_is_ready(pod) and not meta.is_deleting(pod)]
    responsible = _responsible_pod(health, pods)
    if responsible is None or not meta.pod_is_finished(responsible):  # then the finished pods have been replaced
        unready = [pod for pod in unready if not meta.pod_is_finished(pod)]
    if kind == "Deployment" and owner.spec.paused and not progress.announced_wait(owner):
        steps.append((f"ctl rollout resume {argument}", "resume the rollout"))
    elif kind == "Deployment" and unready and count_ready(_old_pods(owner, cluster)):
        state = f"is rolling out, with {readiness}"
        steps.append((f"ctl rollout undo {argument}", "roll back to the working revision"))
    text = f"{name} {state}."
    reasons += _unready_reasons(unready)

    if health.reason == FAILED_CREATE:
        error = health.message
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
    if responsible is not None:
        if starting := why_starting([responsible, *unready], cluster):
            return progress.report(owner, f"{state}. {starting}", reasons)
        return build_response(owner, text, reasons, steps, health.state is not State.STOPPED, cause=responsible)
    if health.state is State.STOPPED and all(map(meta.pod_is_finished, pods)):
        cause = "it is scaled to 0"
        if kind == "DaemonSet":
            cause = "it selects no node"
            for node in [*(cluster.visible("nodes") or ())][:1]:
                rules = node_labels(owner.spec.template.spec, node.metadata.labels, node.metadata.name, cluster)
                reasons += [because(f"Node {node.metadata.name} {rule}") for rule in rules]
        return build_response(owner, f"{name} has no pods, because {cause}.", reasons, is_problem=False)
    if health.reason == MISSING_PODS:
        if not health.is_problem:
            return progress.report(owner, f"is {health.message} ({ready_count}/{desired} pods ready)", reasons)
        if kind == "Deployment" and owner.spec.paused and not cluster.of(owner, "replicasets"):
            return build_response(owner, f"{name} {state}, because its first rollout is paused.", reasons, steps)
        reasons.append(because(f"It has {count(len(pods), 'pod')}; the controller has not created the others yet."))
        steps.append((f"ctl describe {argument}", "show its events"))
        steps.append(("ctl status", "check that the controllers are running"))
        return build_response(owner, text, reasons, steps)

    alive = [pod for pod in pods if meta.pod_is_ready(pod) and not meta.is_deleting(pod)]
    if intercepted := intercepted_pods(alive):
        return why_intercepted(owner, intercepted, reasons)
    checks = Checklist(reasons=reasons, checked=["replicas"])
    # Recently restarted pods come first, because they are the most likely to have warnings.
    alive.sort(key=lambda pod: (-_last_restart(pod), pod.metadata.creationTimestamp.seconds))
    if failing := _examine_ready_pods(checks, alive, cluster):
        return checks.record(build_response(owner, text, reasons, steps, cause=failing))
    if kind == "Deployment" and owner.spec.paused and alive:
        current = newest(owner, cluster.of(owner, "replicasets"))
        if current is None:
            checks.warnings.append(Issue("its pods have an older template, because its rollout is paused", steps))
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
    pods = [pod for pod in pods if not pod.spec.schedulingGates]
    oldest = sorted(pods, key=lambda pod: pod.metadata.creationTimestamp.seconds)[:EXAMINED_MAX]
    examined = [least_healthy(with_health(pods, cluster))[0], *oldest] if pods else []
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


def _responsible_pod(health: Health, pods: Iterable[core.Pod]) -> core.Pod | None:
    return next((pod for pod in pods if pod.metadata.name == health.part), None)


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
    health = health_of(job, cluster)
    responsible = _responsible_pod(health, pods)
    if health.state is State.COMPLETED:
        return build_response(job, f"{name} has completed.", steps=logs, is_problem=False)
    if health.reason == FAILED_CREATE:
        error = health.message
        cause, steps = why_rejected(job, error, cluster)
        return build_response(job, sentence(f"{name} cannot create pods: {cause}"), [sentence(error)], steps)
    failure = meta.find_condition(job.status.conditions, "Failed")
    if failure is not None and failure.status == "True":
        notes = [sentence(failure.message or failure.reason)]
        show = remedies.manifest(job, cluster, "show its limits")
        if failure.reason == "DeadlineExceeded":
            text = f"{name} has failed: it ran longer than its deadline of {job.spec.activeDeadlineSeconds} s."
            return build_response(job, text, notes, [show])
        if responsible is None:
            detail = "You may not list its pods." if "pods" in cluster.hidden else "No failed pod is left to inspect."
            return build_response(job, f"{name} has failed. {detail}", notes, [show])
        return build_response(job, f"{name} has failed.", notes, cause=responsible)
    if progress.announced_wait(job):
        return progress.why_held(job)
    if health.reason == SUSPENDED:
        patch = remedies.as_patch({"spec": {"suspend": False}})
        step = f"ctl patch {object_arg(job)}{namespace_flag(job)} {patch}", "resume it"
        return build_response(job, f"{name} is suspended, so it creates no pods.", steps=[step], is_problem=False)
    text = (
        f"{name} is running: {job.status.succeeded} succeeded, {job.status.failed} failed, {job.status.active} active."
    )
    if responsible is not None:
        return build_response(job, text, _unready_reasons(unready), cause=responsible)
    return build_response(job, text, steps=logs, is_problem=False)


def why_cronjob(cronjob: batch.CronJob, cluster: ClusterView) -> pb.WhyResponse:
    """Explain the state of a CronJob, based on its most recent Jobs."""
    name = f"CronJob {cronjob.metadata.name}"
    job = max(cluster.of(cronjob, "jobs"), key=lambda job: job.metadata.creationTimestamp.seconds, default=None)
    health = health_of(cronjob, cluster)
    if health.state is State.STOPPED:
        return build_response(cronjob, f"{name} is suspended, so it creates no jobs.", is_problem=False)
    if job is not None and health_of(job, cluster).state is not State.STOPPED and why_job(job, cluster).is_problem:
        return build_response(cronjob, f"The last job of {name} has not succeeded.", cause=job)
    if health.part:  # a newer job is still running
        last = cluster.get("jobs", f"{cronjob.metadata.namespace}/{health.part}")
        return build_response(cronjob, f"The last finished job of {name} has failed.", cause=last)
    if job is not None and cronjob.spec.concurrencyPolicy == "Forbid" and not has_finished(job):
        text = f"{name} creates no jobs while job {job.metadata.name} runs, because its concurrencyPolicy is Forbid."
        step = remedies.manifest(cronjob, cluster, "if jobs can hang, set activeDeadlineSeconds in its jobTemplate")
        started = f"The job was created {ago(job.metadata.creationTimestamp, cluster.now)}."
        return build_response(cronjob, text, [started], [step], is_problem=False)
    if health.reason == FAILED_CREATE:
        return build_response(cronjob, f"{name} cannot create jobs: {sentence(health.message)}")
    return build_response(cronjob, f"{name} creates jobs on the schedule '{cronjob.spec.schedule}'.", is_problem=False)


def why_autoscaler(autoscaler: autoscaling.HorizontalPodAutoscaler, cluster: ClusterView) -> pb.WhyResponse:
    """Explain why an autoscaler does or does not scale, from the result of its last decision."""
    name = f"Autoscaler {autoscaler.metadata.name}"
    status = autoscaler.status
    flag = namespace_flag(autoscaler)
    failed = [c for c in status.conditions if c.status == "False" and c.type in ("AbleToScale", "ScalingActive")]
    limited = meta.find_condition(status.conditions, "ScalingLimited")
    target = autoscaler.spec.scaleTargetRef
    ref = f"{target.kind.lower()}/{target.name}"
    if any(condition.reason == "ScalingDisabled" for condition in status.conditions):
        return build_response(autoscaler, f"{name} is inactive, because {ref} is scaled to 0.", is_problem=False)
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
    # It is normal to idle at minReplicas, or to be slowed down by a scaling policy.
    is_limited = limited is not None and limited.status == "True" and limited.reason == "TooManyReplicas"
    text = f"{name} requests {count(status.desiredReplicas, 'replica')}, and {ref} has {status.currentReplicas}."
    steps = [(f"ctl edit hpa/{autoscaler.metadata.name}{flag}", "change its limits")] if is_limited else []
    return build_response(autoscaler, text, reasons, steps, is_problem=is_limited)
