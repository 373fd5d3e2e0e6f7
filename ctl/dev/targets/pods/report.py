"""Updates the record of each workload from its pods, and reports when it is ready, or why it is not.

It also deletes the stuck pods of a StatefulSet, which would otherwise fail forever.
"""

import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

from knarr.control.api import meta
from knarr.control.api.serialization.documents import Document
from knarr.control.client import Client, errors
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
    probe_delay_s,
    runs_of,
)
from knarr.ctl.dev.targets.pods.readiness import judge
from knarr.ctl.dev.targets.pods.templates import REVISION, Workload
from knarr.ctl.dev.targets.pods.tracker import Pods, workload_name
from knarr.ctl.dev.targets.pods.urls import Health, Urls
from knarr.ctl.dev.targets.status import CHECK_S, STARTUP_S, ServiceStatus, State
from knarr.ctl.projects.progress import report_detail, report_progress
from knarr.protos.k8s.batch_v1_pb2 import Job
from knarr.protos.k8s.core_v1_pb2 import Pod
from knarr.protos.knarr import insight_pb2 as pb
from knarr.rpc.blocking_client import run_blocking

SCHEDULING_S = 5.0
"""How long a workload may lack pods on nodes before ``why`` is asked."""
REASONS_SHOWN = 4


@dataclass(kw_only=True)
class PodService(ServiceStatus):
    """The record of one revision of a workload. Times are monotonic."""

    desired: Workload
    unready_since: float
    next_check: float = 0
    is_on_hold: bool = False
    """Whether it is not started until something else is ready."""
    running_since: float | None = None
    """Since when Kubernetes has called all its pods ready."""
    follows_failure: bool = False
    """Whether the previous revision was failing, so that this one may well do so too."""

    @property
    def key(self) -> Key:
        """That of the workload."""
        return self.desired.key

    @property
    def is_suspect(self) -> bool:
        """Whether it has failed, or has not yet shown that the failure of its predecessor is over."""
        return self.state is State.FAILED or (self.follows_failure and not self.is_settled)

    def unsettle(self) -> None:
        """Its pods must prove themselves again."""
        super().unsettle()
        self.running_since = None

    def hold(self, reason: str, now: float) -> None:
        """Record why it is on hold, or with an empty reason, that it no longer is."""
        if not reason and not self.is_on_hold:
            return
        self.is_on_hold, self.unready_since = bool(reason), now
        if not self.is_settled:
            self.wait(reason)


class Reporter:
    """Prints each change of state once."""

    def __init__(self, context: Context, client: Client, pods: Pods, runtimes: Sequence[str] = ()) -> None:
        """``runtimes`` are the CRI endpoints of this host's nodes."""
        self._client, self._pods, self._runtimes = client, pods, runtimes
        self._urls = Urls(context, client)
        self._services: dict[str, PodService] = {}
        """By revision."""
        self._one_shots: Collection[str] = ()

    def expect(
        self, workloads: Sequence[Workload], documents: Sequence[Document], one_shots: Collection[str] = ()
    ) -> None:
        """Follow what has just been applied. ``one_shots`` names the workloads that need not keep running."""
        known, self._services = self._services, {}
        failing = {item.key for item in known.values() if item.is_suspect}
        for workload in workloads:
            new = PodService(workload.key.name, workload=workload.key, desired=workload, unready_since=time.monotonic())
            new.follows_failure = workload.key in failing or any(map(is_crashing, self._pods_of(workload.key)))
            service = self._services[workload.revision] = known.get(workload.revision, new)
            if workload.replicas > service.desired.replicas:
                service.unsettle()
            service.desired = workload
            service.images = [slot.service for slot in workload.slots]
        self._one_shots = one_shots
        self._urls.expect(documents)

    def expect_waiting(self, reasons: Mapping[Key, str]) -> None:
        """Report the workloads that are on hold until others are ready, which is not a problem."""
        for service in self._services.values():
            reason = reasons.get(service.key, "")
            if reason and not service.is_on_hold:
                report_detail(f"{service.key} is {reason}")
            service.hold(reason, time.monotonic())

    def poll(self, outdated: Collection[str] = ()) -> None:
        """Report what has changed. Raises ApiError.

        ``outdated`` names the workloads that lack a saved change, or are not deployed yet. They are not called ready.
        """
        for service in self._services.values():
            if not service.is_on_hold:
                self._check(service, is_outdated=service.name in outdated)
        health = self._assess_health(is_outdated=bool(outdated))
        if self._urls.is_due:
            self._urls.announce(health)
        self._urls.announce_https(health.ready_pods)

    def statuses(self) -> list[PodService]:
        """The record of each workload, with its current pods and URLs."""
        for revision, service in self._services.items():
            pods = self._pods.of_revision(revision)
            service.pods = sorted(map(meta.key, pods))
            self._urls.add_to(service, pods)
        return [*self._services.values()]

    def _assess_health(self, is_outdated: bool) -> Health:
        services = self._services.values()
        ready = [service for service in services if service.is_settled]
        ready_pods = [pod for service in ready for pod in self._pods.of_revision(service.desired.revision)]
        is_failing = any(service.state is State.FAILED for service in services)
        starting = (service for service in services if service.state is State.STARTING and not service.desired.is_task)
        is_settled = all(service.is_on_hold and (is_outdated or is_failing) for service in starting)
        return Health(ready_pods, bool(ready), is_failing, is_outdated, is_settled)

    def _check(self, service: PodService, is_outdated: bool) -> None:
        workload = service.desired
        pods = self._pods.of_revision(workload.revision)
        state = self._judge(service, pods)
        if state is State.STARTING:
            service.unsettle()
            return self._diagnose(service, pods)
        if state is State.COMPLETED:
            service.settle(state)
        elif service.state is not State.READY:
            self._verify(service, pods)
        if service.is_settled:
            service.unready_since = time.monotonic()
        if pods and not is_outdated and (outcome := service.announce()):
            report_progress(f"{workload.key} {outcome}")

    def _verify(self, service: PodService, pods: Sequence[Pod]) -> None:
        """Make a workload ready whose pods Kubernetes calls ready, unless ``readiness.py`` asks for more."""
        now = time.monotonic()
        if service.running_since is None:
            service.running_since = now
        running_s, must_serve = now - service.running_since, service.key.kind == "Deployment"
        verdicts = [judge(pod, self._observe(pod), running_s, service.follows_failure, must_serve) for pod in pods]
        closed = next((verdict.closed_ports for verdict in verdicts if verdict.closed_ports), "")
        if all(verdict.is_ready for verdict in verdicts):
            service.settle(State.READY, max((verdict.caveat for verdict in verdicts), default=""))
            service.follows_failure = False
        elif closed and now - service.unready_since > STARTUP_S:
            summary = f"It runs, but accepts no connections on port {closed}: check its log, and listen on 0.0.0.0."
            self._report_problem(service, service.key, pb.WhyResponse(is_problem=True, summary=summary))

    def _observe(self, pod: Pod) -> Observation:
        return run_blocking(observe(pod, self._runtimes))

    def _judge(self, service: PodService, pods: Sequence[Pod]) -> State:
        """``READY``, ``COMPLETED``, or else ``STARTING``."""
        workload, kind = service.desired, service.key.kind
        may_complete = kind == "Deployment" and service.name in self._one_shots
        is_complete = any(pod.status.phase == "Succeeded" or (may_complete and has_completed(pod)) for pod in pods)
        if is_complete and workload.is_parallel_job and service.state is not State.COMPLETED:
            is_complete = self._has_job_completed(workload.key)
        if (is_complete and (workload.is_task or may_complete)) or (kind == "CronJob" and not pods):
            return State.COMPLETED
        if workload.is_task or not all(map(is_ready, pods)):
            return State.STARTING
        if not service.is_settled:  # afterwards, an autoscaler or the user may scale it below its manifest's replicas
            serves_old_code = kind == "Deployment" and any(map(is_ready, self._old_pods(workload)))
            if len(pods) < workload.replicas or serves_old_code:
                return State.STARTING
        return State.COMPLETED if is_complete else State.READY

    def _diagnose(self, service: PodService, pods: Sequence[Pod]) -> None:
        """Ask ``why`` about a workload that is not ready, if a container has failed or the start takes too long."""
        key, api_version = service.key, service.desired.api_version
        if key.kind == "StatefulSet":
            self._delete_stuck_pods(service.desired)
        unready = [pod for pod in pods if not is_ready(pod)]
        failed = [pod for pod in unready if has_failed(pod)]
        if time.monotonic() < service.next_check or not (failed or self._is_overdue(service, pods)):
            return
        service.next_check = time.monotonic() + CHECK_S
        # Always the same pod is chosen, or one problem would be reported for each replica in turn.
        pod = min(failed or unready, key=lambda pod: pod.metadata.name, default=None)
        if pod is not None:
            key, api_version = Key("Pod", key.namespace, pod.metadata.name), "v1"
        reference = pb.ObjectRef(api_version=api_version, kind=key.kind, namespace=key.namespace, name=key.name)
        with suppress(errors.NotFound):
            response = run_blocking(explain_object(self._client, pb.WhyRequest(object=reference)))
            if pod is None or self._is_current(pod):
                self._report_problem(service, key, response)
            else:
                service.next_check = 0

    def _is_overdue(self, service: PodService, pods: Sequence[Pod]) -> bool:
        """Whether a start takes too long. A pod that waits in an init container may wait for another workload."""
        key = service.key
        if any(
            (workload_name(old), old.metadata.namespace) == (key.name, key.namespace)
            for old in self._pods.terminating()
        ):
            service.unready_since = time.monotonic()  # the new pods may need its name, ports or volumes
        waited_s = time.monotonic() - service.unready_since
        if not pods or not all(pod.spec.nodeName for pod in pods):
            return waited_s > SCHEDULING_S
        unready = (pod for other in self._services for pod in self._pods.of_revision(other) if not is_ready(pod))
        if all(map(is_initializing, pods)) and not all(map(is_initializing, unready)):
            service.unready_since = time.monotonic()
            return False
        return waited_s > STARTUP_S + probe_delay_s(pods)

    def _has_job_completed(self, key: Key) -> bool:
        try:
            job = run_blocking(self._client.get(Job, key.name, key.namespace))
        except errors.NotFound:
            return False
        return meta.condition_is(job.status.conditions, "Complete")

    def _is_current(self, pod: Pod) -> bool:
        """Whether the status of a pod is still true. If a container has exited since, ``why`` finds it missing."""
        live = run_blocking(self._client.get(Pod, pod.metadata.name, pod.metadata.namespace))
        return runs_of(live) == runs_of(pod) and not self._observe(pod).has_exited

    def _report_problem(self, service: PodService, key: Key, response: pb.WhyResponse) -> None:
        if not response.is_problem:
            return
        details = [] if response.last_line in response.summary else [f"  Last log line: {response.last_line}"]
        details += [f"  - {reason.text}" for reason in response.reasons[:REASONS_SHOWN]]
        if not service.fail("\n".join([response.summary, *details]), response.summary.replace(key.name, "")):
            return
        lines = [f"{service.key} is not ready: {response.summary}", *details]
        if any(is_ready(pod) for pod in self._old_pods(service.desired)):
            lines.append("  Pods of the previous version still receive the requests.")
        namespace = "" if key.namespace == "default" else f" -n {key.namespace}"
        report_progress("\n".join([*lines, f"  For details, run: ctl why {key}{namespace}"]))

    def _pods_of(self, key: Key) -> list[Pod]:
        """The pods of all revisions of a workload."""
        pods = self._pods.all()
        return [pod for pod in pods if (workload_name(pod), pod.metadata.namespace) == (key.name, key.namespace)]

    def _old_pods(self, workload: Workload) -> list[Pod]:
        pods = self._pods_of(workload.key)
        return [pod for pod in pods if pod.metadata.annotations.get(REVISION) not in self._services]

    def _delete_stuck_pods(self, workload: Workload) -> None:
        """A StatefulSet does not replace a pod that never became ready, even after its template is fixed."""
        for pod in filter(has_failed, self._old_pods(workload)):
            with suppress(errors.NotFound, errors.Conflict):
                run_blocking(self._client.delete(Pod, pod.metadata.name, pod.metadata.namespace, uid=pod.metadata.uid))
