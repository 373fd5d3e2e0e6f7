"""Tracks each workload's status from its pods, and reports readiness and failures.

It also deletes a StatefulSet's failed old pods, which would otherwise block its rollout forever.
"""

import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from knarr.control.api import meta
from knarr.control.api.kinds import by_kind
from knarr.control.api.pods.crash_loops import EARLY_CRASH_S
from knarr.control.api.serialization.documents import Document
from knarr.control.client import Client, errors
from knarr.ctl.client.advice import why_command
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.explanations import explain_object
from knarr.ctl.client.urls.listeners import Observation, observe
from knarr.ctl.dev.project.documents import Key
from knarr.ctl.dev.targets.pods.pod_states import (
    has_completed,
    has_failed,
    is_crashing,
    is_initializing,
    is_ready,
    last_crash,
    probe_delay_s,
    runs_of,
)
from knarr.ctl.dev.targets.pods.readiness import judge
from knarr.ctl.dev.targets.pods.templates import REVISION, Workload
from knarr.ctl.dev.targets.pods.tracker import Pods, workload_name
from knarr.ctl.dev.targets.pods.urls import Health, Urls
from knarr.ctl.dev.targets.remedies import advise_on_crash
from knarr.ctl.dev.targets.status import CHECK_S, STABLE_S, STARTUP_S, ServiceStatus, State, format_ports
from knarr.ctl.projects.progress import report_detail, report_progress
from knarr.protos.k8s.batch_v1_pb2 import Job
from knarr.protos.k8s.core_v1_pb2 import Pod
from knarr.protos.knarr import insight_pb2 as pb
from knarr.rpc.blocking_client import run_blocking

SCHEDULING_S = 5.0
"""How long a workload's pods may be missing or unscheduled before the cause is investigated."""
REASONS_SHOWN = 4
DELETED = "It was deleted. To deploy it again, restart 'ctl dev'."


@dataclass(kw_only=True)
class PodService(ServiceStatus):
    """The status of one revision of a workload. Timestamps come from ``time.monotonic()``."""

    desired: Workload
    unready_since: float
    next_check: float = 0
    is_on_hold: bool = False
    """Whether the workload is waiting for a dependency before it starts."""
    running_since: float | None = None
    """The time at which all the workload's pods were first seen to be Ready, or None."""
    follows_failure: bool = False
    """Whether the previous revision was failing, which makes the readiness check stricter."""
    exposed: Collection[int] | None = None
    """The ports that the workload's images expose, or None until they are looked up."""
    restarts: dict[tuple[str, str], int] = field(default_factory=dict)
    """The restart count of each container at the last check, keyed by the pod's UID and the container's name."""
    was_ready: bool = False
    """Whether the workload has been reported as ready since its last reported crash."""
    stable_at: float = 0
    """The earliest time at which the workload may be reported as ready again after a crash."""

    @property
    def key(self) -> Key:
        return self.desired.key

    @property
    def is_suspect(self) -> bool:
        """Whether the workload has failed, or replaces a failed revision and is not ready yet."""
        return self.state is State.FAILED or self.is_lingering or (self.follows_failure and not self.is_settled)

    def unsettle(self) -> None:
        """Mark the workload as no longer ready, and reset its uptime."""
        super().unsettle()
        self.running_since = None

    def hold(self, reason: str, now: float) -> None:
        """Record why the workload is waiting. An empty reason ends the wait."""
        if not reason and not self.is_on_hold:
            return
        self.is_on_hold = bool(reason)
        self.unready_since = now
        if not self.is_settled:
            self.wait(reason)


class Reporter:
    """Tracks the status of workloads, and prints each change once."""

    def __init__(
        self,
        context: Context,
        client: Client,
        pods: Pods,
        runtimes: Sequence[str] = (),
        find_exposed: Callable[[Pod], Collection[int]] = lambda _: (),
    ) -> None:
        """``runtimes`` are the CRI endpoints of this host's nodes."""
        self._find_exposed = find_exposed
        self._context = context
        self._client = client
        self._pods = pods
        self._runtimes = runtimes
        self._urls = Urls(context, client)
        self._services: dict[str, PodService] = {}
        """The status of each workload, keyed by its pod template hash."""

    def expect(
        self,
        workloads: Sequence[Workload],
        documents: Sequence[Document],
    ) -> None:
        """Start tracking the workloads that were just applied."""
        known = self._services
        failing = {service.key for service in known.values() if service.is_suspect}
        self._services = {}
        for workload in workloads:
            service = known.get(workload.revision) or self._new_service(workload, failing)
            if workload.replicas > service.desired.replicas:
                service.unsettle()
            service.desired = workload
            service.images = [slot.service for slot in workload.slots]
            self._services[workload.revision] = service
        self._urls.expect(documents)

    def expect_waiting(self, reasons: Mapping[Key, str]) -> None:
        """Record and report the workloads that are waiting for a dependency."""
        for service in self._services.values():
            reason = reasons.get(service.key, "")
            if reason and not service.is_on_hold:
                report_detail(f"{service.key} is {reason}")
            service.hold(reason, time.monotonic())

    def poll(self, outdated: Collection[str] = ()) -> None:
        """Check all workloads, and print status changes and new URLs. Raises ApiError.

        Workloads in ``outdated`` do not run the latest code yet, so they are not announced as ready.
        """
        for service in self._services.values():
            if not service.is_on_hold:
                self._check(service, is_outdated=service.name in outdated)
        health = self._assess_health(is_outdated=bool(outdated))
        if self._urls.is_due:
            self._urls.announce(health)
        self._urls.announce_https(health.ready_pods)

    def statuses(self) -> list[PodService]:
        """Return each workload's status, including its current pods and URLs."""
        for revision, service in self._services.items():
            pods = self._pods.of_revision(revision)
            service.pods = sorted(map(meta.key, pods))
            self._urls.add_to(service, pods)
        return [*self._services.values()]

    def _new_service(self, workload: Workload, failing: Collection[Key]) -> PodService:
        key = workload.key
        now = time.monotonic()
        service = PodService(key.name, workload=key, desired=workload, unready_since=now)
        has_crashing_pod = any(is_crashing(pod) for pod in self._pods_of(key))
        service.follows_failure = key in failing or has_crashing_pod
        return service

    def _assess_health(self, is_outdated: bool) -> Health:
        services = self._services.values()
        ready = [service for service in services if service.is_settled]
        ready_pods = [pod for service in ready for pod in self._pods.of_revision(service.desired.revision)]
        is_failing = any(service.state is State.FAILED or service.is_lingering for service in services)
        servers = [service for service in services if not service.desired.is_task]
        starting = [service for service in servers if service.state is State.STARTING and not service.is_lingering]
        if is_outdated or is_failing:  # then a workload that is on hold may wait forever
            starting = [service for service in starting if not service.is_on_hold]
        return Health(ready_pods, bool(ready), is_failing, is_outdated, is_settled=not starting)

    def _check(self, service: PodService, is_outdated: bool) -> None:
        workload = service.desired
        pods = self._pods.of_revision(workload.revision)
        self._notice_crashes(service, pods)
        state = self._judge(service, pods)
        if state is State.STARTING:
            service.unsettle()
            self._diagnose(service, pods)
            return
        if state is State.COMPLETED:
            service.settle(state)
        elif service.state is not State.READY and time.monotonic() >= service.stable_at:
            self._verify(service, pods)
        if service.is_settled:
            service.unready_since = time.monotonic()
        if pods and not is_outdated and (outcome := service.announce()):
            report_progress(f"{workload.key} {outcome}")

    def _notice_crashes(self, service: PodService, pods: Sequence[Pod]) -> None:
        """Report a crash in a workload that was previously reported as ready.

        The kubelet restarts a container immediately after its first crash, so the restart count may be the only sign.
        """
        known = service.restarts
        service.restarts = {}
        for pod in pods:
            for status in pod.status.containerStatuses:
                identity = (pod.metadata.uid, status.name)
                service.restarts[identity] = status.restartCount
                crash = last_crash(status)
                if crash is None or not service.was_ready or status.restartCount <= known.get(identity, 0):
                    continue
                service.was_ready = False
                run_s = crash.finishedAt.seconds - crash.startedAt.seconds
                service.stable_at = time.monotonic() + STABLE_S + (1.5 * run_s if run_s < EARLY_CRASH_S else 0)
                if service.state is not State.FAILED:
                    service.unsettle()
                    key = Key("Pod", service.key.namespace, pod.metadata.name)
                    cause = "ran out of memory" if crash.reason == "OOMKilled" else f"exited with code {crash.exitCode}"
                    summary = f"Container {status.name} {cause}, and was restarted."
                    self._report_problem(service, key, pb.WhyResponse(is_problem=True, summary=summary))

    def _verify(self, service: PodService, pods: Sequence[Pod]) -> None:
        """Run additional checks on a workload's Ready pods, and mark the workload as ready if they pass."""
        now = time.monotonic()
        if service.running_since is None:
            service.running_since = now
        running_s = now - service.running_since
        must_serve = service.key.kind == "Deployment"
        if service.exposed is None and pods:
            service.exposed = self._find_exposed(pods[0])
        verdicts = []
        for pod in pods:
            observed = self._observe(pod)
            verdict = judge(pod, observed, running_s, service.follows_failure, must_serve, service.exposed or ())
            verdicts.append(verdict)
            if verdict.closed_ports and now - service.unready_since > STARTUP_S:
                self._report_closed_ports(service, verdict.closed_ports, observed)
                return
        if all(verdict.is_ready for verdict in verdicts):
            caveats = [verdict.caveat for verdict in verdicts]
            service.settle(State.READY, max(caveats, default=""))
            service.follows_failure = False
            service.was_ready = True

    def _report_closed_ports(self, service: PodService, ports: Collection[int], observed: Observation) -> None:
        if on_loopback := observed.loopback_ports.intersection(ports):
            summary = f"It listens on port {format_ports(on_loopback)} only on localhost. Make it listen on 0.0.0.0."
            self._report_problem(service, service.key, pb.WhyResponse(is_problem=True, summary=summary))
        elif message := service.linger(ports, observed.ports or ()):
            report_progress(f"{service.key} {message}")

    def _observe(self, pod: Pod) -> Observation:
        return run_blocking(observe(pod, self._runtimes))

    def _judge(self, service: PodService, pods: Sequence[Pod]) -> State:
        """Classify a workload as ready, completed or still starting, based on its pods' status."""
        workload = service.desired
        kind = service.key.kind
        is_complete = self._is_complete(service, pods)
        if is_complete and workload.is_task:
            return State.COMPLETED
        if kind == "CronJob" and not pods:
            return State.COMPLETED
        if workload.is_task or not all(map(is_ready, pods)):
            return State.STARTING
        if workload.replicas and not pods:  # it may have been stopped or deleted after it was ready
            return State.STARTING
        # Once it is settled, an autoscaler or the user may scale it below its manifest's replicas.
        if not service.is_settled:
            if len(pods) < workload.replicas:
                return State.STARTING
            if kind == "Deployment" and self._serves_old_code(workload):
                return State.STARTING
        return State.COMPLETED if is_complete else State.READY

    def _is_complete(self, service: PodService, pods: Sequence[Pod]) -> bool:
        """Return whether a workload has finished successfully."""
        if not any(pod.status.phase == "Succeeded" for pod in pods):
            return False
        if service.desired.is_parallel_job and service.state is not State.COMPLETED:
            return self._has_job_completed(service.key)
        return True

    def _diagnose(self, service: PodService, pods: Sequence[Pod]) -> None:
        """Diagnose an unready workload as ``ctl why`` does, if a container has failed or startup is too slow."""
        if service.key.kind == "StatefulSet":
            self._delete_stuck_pods(service.desired)
        if time.monotonic() < service.next_check:
            return
        unready = [pod for pod in pods if not is_ready(pod)]
        failed = [pod for pod in unready if has_failed(pod)]
        if not failed and not self._is_overdue(service, pods):
            return
        service.next_check = time.monotonic() + CHECK_S
        # Always the same pod is chosen, or one problem would be reported for each replica in turn.
        pod = min(failed or unready, key=lambda pod: pod.metadata.name, default=None)
        if pod is None:
            self._diagnose_workload(service, has_pods=bool(pods))
            return
        key = Key("Pod", service.key.namespace, pod.metadata.name)
        with suppress(errors.NotFound):
            response = self._explain(key, "v1")
            if self._is_current(pod):
                self._report_problem(service, key, response)
            else:
                service.next_check = 0

    def _diagnose_workload(self, service: PodService, has_pods: bool) -> None:
        """Report why a workload lacks pods, for example because another command has stopped or deleted it."""
        key = service.key
        workload = service.desired
        try:
            kind = by_kind(workload.api_version, key.kind)
            run_blocking(self._client.get(kind.message, key.name, key.namespace))
            response = self._explain(key, workload.api_version)
        except errors.NotFound:
            # A finished Job may be removed by its ttlSecondsAfterFinished.
            response = pb.WhyResponse(is_problem=not workload.is_task, summary=DELETED)
        self._report_problem(service, key, response)
        if not (response.is_problem or has_pods or workload.is_task):
            service.wait(response.summary)

    def _explain(self, key: Key, api_version: str) -> pb.WhyResponse:
        reference = pb.ObjectRef(api_version=api_version, kind=key.kind, namespace=key.namespace, name=key.name)
        return run_blocking(explain_object(self._client, pb.WhyRequest(object=reference)))

    def _is_overdue(self, service: PodService, pods: Sequence[Pod]) -> bool:
        """Return whether a workload is taking too long to start."""
        if any(_belongs_to(pod, service.key) for pod in self._pods.terminating()):
            # The new pods may need the name, ports or volumes of the old one.
            service.unready_since = time.monotonic()
        waited_s = time.monotonic() - service.unready_since
        if not pods or not all(pod.spec.nodeName for pod in pods):
            return waited_s > SCHEDULING_S
        if all(map(is_initializing, pods)) and self._has_other_unready_pod():
            # Its init containers may wait for that workload.
            service.unready_since = time.monotonic()
            return False
        return waited_s > STARTUP_S + probe_delay_s(pods)

    def _has_other_unready_pod(self) -> bool:
        """Return whether any current pod is unready for a reason other than a running init container."""
        pods = [pod for revision in self._services for pod in self._pods.of_revision(revision)]
        return any(not is_ready(pod) and not is_initializing(pod) for pod in pods)

    def _has_job_completed(self, key: Key) -> bool:
        try:
            job = run_blocking(self._client.get(Job, key.name, key.namespace))
        except errors.NotFound:
            return False
        return meta.condition_is(job.status.conditions, "Complete")

    def _is_current(self, pod: Pod) -> bool:
        """Return whether a cached pod status is still accurate, so that a diagnosis based on it is valid."""
        live = run_blocking(self._client.get(Pod, pod.metadata.name, pod.metadata.namespace))
        return runs_of(live) == runs_of(pod) and not self._observe(pod).has_exited

    def _report_problem(self, service: PodService, key: Key, response: pb.WhyResponse) -> None:
        if not response.is_problem:
            return
        details = []
        if response.error_line not in response.summary:
            details.append(f"  From the log: {response.error_line}")
        for reason in response.reasons[:REASONS_SHOWN]:
            details.append(f"  - {reason.text}")
        text = "\n".join([response.summary, *details])
        summary_without_name = response.summary.replace(key.name, "")
        if not service.fail(text, summary_without_name, response.brief):
            return
        lines = [f"{service.key} is not ready: {response.summary}", *details]
        if self._serves_old_code(service.desired):
            lines.append("  Pods of the previous version still receive the requests.")
        advice = advise_on_crash([response.error_line, *response.log_lines])
        if advice:
            lines.append(f"  {advice}")
        lines.append(f"  For details, run: {why_command(str(key), key.namespace, self._context)}")
        report_progress("\n".join(lines))

    def _pods_of(self, key: Key) -> list[Pod]:
        """The pods of all revisions of a workload."""
        return [pod for pod in self._pods.all() if _belongs_to(pod, key)]

    def _old_pods(self, workload: Workload) -> list[Pod]:
        pods = self._pods_of(workload.key)
        return [pod for pod in pods if pod.metadata.annotations.get(REVISION) not in self._services]

    def _serves_old_code(self, workload: Workload) -> bool:
        return any(is_ready(pod) and not has_completed(pod) for pod in self._old_pods(workload))

    def _delete_stuck_pods(self, workload: Workload) -> None:
        """Delete a StatefulSet's failed old pods, which its controller would never replace."""
        for pod in self._old_pods(workload):
            if not has_failed(pod):
                continue
            metadata = pod.metadata
            deletion = self._client.delete(Pod, metadata.name, metadata.namespace, uid=metadata.uid)
            with suppress(errors.NotFound, errors.Conflict):
                run_blocking(deletion)


def _belongs_to(pod: Pod, workload: Key) -> bool:
    return workload_name(pod) == workload.name and pod.metadata.namespace == workload.namespace
