"""Reports the state of a deployed application: when a workload is ready, why it is not, and the URLs.

It also deletes the stuck pods of a StatefulSet, which would otherwise fail forever.
"""

import math
import re
import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from copy import copy
from dataclasses import dataclass, field, replace

from knarr.control.api import meta
from knarr.control.api.serialization.documents import Document
from knarr.control.client import Client, errors
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.explanations import explain_object
from knarr.ctl.client.urls.listeners import is_listening
from knarr.ctl.client.urls.lookup import object_urls
from knarr.ctl.client.urls.published import LOCAL_SUFFIX
from knarr.ctl.dev.project.documents import Key, key_of
from knarr.ctl.dev.targets.pods.objects.objects import WEBHOOK_KINDS
from knarr.ctl.dev.targets.pods.templates import REVISION, Workload
from knarr.ctl.dev.targets.pods.tracker import Pods, workload_name
from knarr.ctl.dev.targets.status import ServiceStatus
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.progress import report_detail, report_progress
from knarr.protos.k8s.batch_v1_pb2 import Job
from knarr.protos.k8s.core_v1_pb2 import Pod
from knarr.protos.knarr import insight_pb2 as pb
from knarr.rpc.blocking_client import run_blocking

SCHEDULING_S, STARTUP_S = 5.0, 30.0
"""How long a workload without a failed container may lack pods on nodes, or be unready, before ``why`` is asked."""
STABLE_S = 5.0
"""How long a container must run after a restart to count as ready."""
CHECK_S = 2.0
URL_CHECK_S = 0.3
URL_TIMEOUT_S = 15.0
REASONS_SHOWN = 4
ROUTES = ("Ingress", "HTTPRoute", "GRPCRoute")


@dataclass
class _State:
    """What has been reported of one revision of a workload. Times are monotonic."""

    workload: Workload
    unready_since: float = field(default_factory=time.monotonic)
    is_ready: bool = False
    next_check: float = 0
    problems: set[str] = field(default_factory=set)
    problem: str = ""
    """The text of the latest one."""
    is_complete: bool = False
    announced: str = ""
    waiting: str = ""
    """Why it is on hold, if it is."""


class Reporter:
    """Prints each change of state once."""

    def __init__(self, context: Context, client: Client, pods: Pods) -> None:
        self._context, self._client, self._pods = context, client, pods
        self._states: dict[str, _State] = {}
        self._exposed: dict[Key, Document] = {}
        self._unannounced: dict[Key, float | None] = {}
        """The objects whose URLs are still to be printed, and when to stop waiting for them."""
        self._urls: dict[Key, list[str]] = {}
        self._next_url_check = 0.0
        self._one_shots: Collection[str] = ()
        self.outdated: Collection[str] = ()
        """The names of the workloads that lack a saved change, or are not deployed yet. They are not called ready."""

    def expect(
        self, workloads: Sequence[Workload], documents: Sequence[Document], one_shots: Collection[str] = ()
    ) -> None:
        """Follow what has just been applied. ``one_shots`` names the workloads that need not keep running."""
        self._one_shots = one_shots
        self._states = {item.revision: self._states.get(item.revision) or _State(item) for item in workloads}
        for workload in workloads:
            self._states[workload.revision].workload = workload  # its replicas may have changed
        exposed = {key_of(document): document for document in exposed_objects(documents)}
        changed = [key for key in exposed if key in self._unannounced or exposed[key] != self._exposed.get(key)]
        self._exposed, self._unannounced = exposed, dict.fromkeys(changed)

    def expect_waiting(self, reasons: Mapping[Key, str]) -> None:
        """Report the workloads that are on hold until others are ready, which is not a problem."""
        for state in self._states.values():
            reason = reasons.get(state.workload.key, "")
            if reason and not state.waiting:
                report_detail(f"{state.workload.key} is {reason}")
            if reason or state.waiting:
                state.waiting, state.unready_since = reason, time.monotonic()

    def poll(self) -> None:
        """Report what has changed. Raises ApiError."""
        for state in self._states.values():
            self._check(state)
        servers = (state for state in self._states.values() if state.workload.key.kind != "Job")
        is_blocked = bool(self.outdated) or any(state.problems for state in self._states.values())
        is_settled = all(state.is_ready or state.problems or (state.waiting and is_blocked) for state in servers)
        if self._unannounced and time.monotonic() >= self._next_url_check:
            ready = [
                pod for key, state in self._states.items() if state.is_ready for pod in self._pods.of_revision(key)
            ]
            for key in [*self._unannounced]:
                if is_settled or _serves(self._exposed[key], ready):
                    self._announce(key)
            is_failing = math.inf in self._unannounced.values() or any(s.problems for s in self._states.values())
            self._next_url_check = time.monotonic() + (CHECK_S if is_failing else URL_CHECK_S)

    def statuses(self) -> list[ServiceStatus]:
        """The state of each workload, as far as it has been reported."""
        return [self._status(state) for state in self._states.values()]

    def _status(self, state: _State) -> ServiceStatus:
        workload = state.workload
        pods = self._pods.of_revision(workload.revision)
        services = [key for key, document in self._exposed.items() if _serves(document, pods)]
        routes = [key for key, document in self._exposed.items() if _routes_to(document, workload.key.name)]
        status = ServiceStatus(
            workload.key.name,
            "starting",
            [slot.service for slot in workload.slots],
            urls=[url for key in (*services, *routes) for url in self._urls.get(key, ())],
            workload=workload.key,
            pods=sorted(meta.key(pod) for pod in pods),
        )
        if state.is_ready:
            return replace(status, state="completed" if state.is_complete else "ready")
        if state.waiting:
            return replace(status, error=state.waiting)
        return replace(status, state="failed", error=state.problem) if state.problems else status

    def _is_overdue(self, state: _State, pods: Sequence[Pod]) -> bool:
        """Whether a start takes too long. A pod that waits in an init container may wait for another workload."""
        key = state.workload.key
        if any(
            (workload_name(old), old.metadata.namespace) == (key.name, key.namespace)
            for old in self._pods.terminating()
        ):
            state.unready_since = time.monotonic()  # the new pods may need its name, ports or volumes
        waited_s = time.monotonic() - state.unready_since
        if not pods or not all(pod.spec.nodeName for pod in pods):
            return waited_s > SCHEDULING_S
        unready = (pod for other in self._states for pod in self._pods.of_revision(other) if not _is_ready(pod))
        if all(map(_is_initializing, pods)) and not all(map(_is_initializing, unready)):
            state.unready_since = time.monotonic()
            return False
        return waited_s > STARTUP_S + _probe_delay_s(pods)

    def _check(self, state: _State) -> None:
        if state.waiting:
            return
        workload, now = state.workload, time.monotonic()
        pods = self._pods.of_revision(workload.revision)
        may_complete = workload.key.kind == "Deployment" and workload.key.name in self._one_shots
        unready = [pod for pod in pods if not _is_ready(pod)]
        is_complete = any(pod.status.phase == "Succeeded" or (may_complete and _has_completed(pod)) for pod in pods)
        if is_complete and workload.is_parallel_job and not state.is_complete:
            is_complete = self._has_job_completed(workload.key)
        # Once it is ready, an autoscaler or the user may scale it below the replicas of its manifest.
        is_running = not unready and (state.is_ready or len(pods) >= workload.replicas)
        if workload.key.kind == "Deployment" and not state.is_ready and any(map(_is_ready, self._old_pods(workload))):
            is_running = False  # the old code still gets requests
        if is_running and not (state.is_ready or is_complete) and (ports := self._closed_ports(workload, pods)):
            if now - state.unready_since > STARTUP_S:
                summary = f"It runs, but accepts no connections on port {ports}: check its log, and listen on 0.0.0.0."
                self._report_problem(state, workload.key, pb.WhyResponse(is_problem=True, summary=summary))
            return
        is_done = is_complete if workload.key.kind == "Job" else is_running or (may_complete and is_complete)
        if is_done:
            outcome = "has completed" if is_complete else "is ready"
            if pods and outcome != state.announced and workload.key.name not in self.outdated:
                report_progress(f"{workload.key} {outcome}")
                state.announced = outcome
            state.is_ready, state.unready_since, state.problems, state.is_complete = True, now, set(), is_complete
            return
        state.is_ready, state.announced = False, ""
        if workload.key.kind == "StatefulSet":
            self._delete_stuck_pods(workload)
        failed = [pod for pod in unready if _has_failed(pod)]
        if now < state.next_check or not (failed or self._is_overdue(state, pods)):
            return
        state.next_check = now + CHECK_S
        key, api_version = workload.key, workload.api_version
        if unready:  # always the same pod, or one problem would be reported for each replica in turn
            key, api_version = Key("Pod", key.namespace, min(pod.metadata.name for pod in failed or unready)), "v1"
        reference = pb.ObjectRef(api_version=api_version, kind=key.kind, namespace=key.namespace, name=key.name)
        with suppress(errors.NotFound):
            self._report_problem(
                state, key, run_blocking(explain_object(self._client, pb.WhyRequest(object=reference)))
            )

    def _has_job_completed(self, key: Key) -> bool:
        try:
            job = run_blocking(self._client.get(Job, key.name, key.namespace))
        except errors.NotFound:
            return False
        return meta.condition_is(job.status.conditions, "Complete")

    def _closed_ports(self, workload: Workload, pods: Sequence[Pod]) -> str:
        """The published ports of a server that listens on none. Django's keeps running after an error in the code."""
        for pod in pods if workload.key.kind == "Deployment" else ():
            ports = [port for item in pod.spec.containers for port in item.ports if port.protocol == "TCP"]
            ports = [port for port in ports if port.hostPort]
            checks = (is_listening(pod, port.hostPort, self._context.runtime_endpoint) for port in ports)
            if ports and not any(map(run_blocking, checks)):
                return " or ".join(dict.fromkeys(str(port.containerPort) for port in ports))
        return ""

    def _report_problem(self, state: _State, key: Key, response: pb.WhyResponse) -> None:
        identity = re.sub(r"\d+\w*", "", response.summary.replace(key.name, ""))  # without counts and ages
        if not response.is_problem or identity in state.problems:
            return
        state.problems.add(identity)
        lines = [f"{state.workload.key} is not ready: {response.summary}"]
        if response.last_line not in response.summary:
            lines.append(f"  Last log line: {response.last_line}")
        lines += [f"  - {reason.text}" for reason in response.reasons[:REASONS_SHOWN]]
        state.problem = "\n".join([response.summary, *lines[1:]])
        if any(_is_ready(pod) for pod in self._old_pods(state.workload)):
            lines.append("  Pods of the previous version still receive the requests.")
        namespace = "" if key.namespace == "default" else f" -n {key.namespace}"
        report_progress("\n".join([*lines, f"  For details, run: ctl why {key}{namespace}"]))

    def _old_pods(self, workload: Workload) -> list[Pod]:
        key = workload.key
        return [
            pod
            for pod in self._pods.all()
            if (workload_name(pod), pod.metadata.namespace) == (key.name, key.namespace)
            and pod.metadata.annotations.get(REVISION) not in self._states
        ]

    def _delete_stuck_pods(self, workload: Workload) -> None:
        """A StatefulSet does not replace a pod that never became ready, even after its template is fixed."""
        for pod in filter(_has_failed, self._old_pods(workload)):
            with suppress(errors.NotFound, errors.Conflict):
                run_blocking(self._client.delete(Pod, pod.metadata.name, pod.metadata.namespace, uid=pod.metadata.uid))

    def _announce(self, key: Key) -> None:
        """Print the URLs of an object as soon as they work, or the reason why they do not."""
        context, now = copy(self._context), time.monotonic()
        context.namespace = key.namespace
        deadline = self._unannounced[key] = self._unannounced[key] or now + URL_TIMEOUT_S
        is_explained = self.outdated or any(state.problems for state in self._states.values())
        problems: list[str] = []
        try:
            urls = run_blocking(object_urls(context, [str(key)], True, 0, problems.append))
        except (CtlError, errors.NotFound) as err:
            if is_explained:
                self._unannounced[key] = None  # the cause is known: wait for it to end
            elif now > deadline or "port-forward" in str(err):
                report_progress(f"Warning: {err}")
                self._unannounced[key] = math.inf  # keep trying, without another warning
                if "port-forward" in str(err):  # it will never have a URL
                    del self._unannounced[key]
            return
        if problems and key.kind in ROUTES:  # a route has its URL before its backends have endpoints
            if is_explained and not any(state.is_ready for state in self._states.values()):
                self._unannounced[key] = None
                return
            if not is_explained and now < deadline < math.inf:
                return
        for problem in () if is_explained and key.kind in ROUTES else problems:
            report_progress(f"Warning: {problem}")
        del self._unannounced[key]
        self._urls[key] = [*dict.fromkeys(map(str, urls))]
        for text in self._urls[key]:
            report_progress(f"{key}: {text}")
        for note in dict.fromkeys(note for url in urls for note in url.notes()):
            report_progress(note)


def exposed_objects(documents: Sequence[Document]) -> Iterator[Document]:
    """The objects that are meant for clients outside the cluster; if there are none, the Services with an address."""
    services = [item for item in documents if item["kind"] == "Service" and (item.get("spec") or {}).get("ports")]
    webhooks = {*_webhook_services(documents)}  # only the API server calls these
    services = [item for item in services if key_of(item) not in webhooks]
    services = [
        item for item in services if any(port.get("protocol", "TCP") == "TCP" for port in item["spec"]["ports"])
    ]
    external = [item for item in services if item["spec"].get("type") in ("LoadBalancer", "NodePort")]
    external += [item for item in documents if item["kind"] in ROUTES]
    local = [item for item in services if key_of(item).name.endswith(LOCAL_SUFFIX) and item not in external]
    internal = (
        item for item in services if item["spec"].get("clusterIP") != "None" and "externalName" not in item["spec"]
    )
    yield from [*external, *local] if external else internal


def _webhook_services(documents: Sequence[Document]) -> Iterator[Key]:
    for document in (item for item in documents if item["kind"] in WEBHOOK_KINDS):
        for webhook in document.get("webhooks") or ():
            if service := (webhook.get("clientConfig") or {}).get("service"):
                yield Key("Service", service.get("namespace", ""), service.get("name", ""))


def _serves(document: Document, pods: Sequence[Pod]) -> bool:
    """Whether the document is a Service for one of the pods."""
    selector = (document.get("spec") or {}).get("selector") if document["kind"] == "Service" else None
    return bool(selector) and any((selector or {}).items() <= {**pod.metadata.labels}.items() for pod in pods)


def _routes_to(value: object, service: str) -> bool:
    """Whether a backend of an Ingress or a route has this name. A Service usually has the name of its workload."""
    if isinstance(value, list):
        return any(_routes_to(item, service) for item in value)
    if not isinstance(value, dict):
        return False
    backends = [value.get("service"), *(value.get("backendRefs") or ())]
    is_backend = any(isinstance(backend, dict) and backend.get("name") == service for backend in backends)
    return is_backend or _routes_to([value[key] for key in value.keys() - {"metadata"}], service)


def _is_initializing(pod: Pod) -> bool:
    return pod.status.phase == "Pending" and any(
        status.state.HasField("running") for status in pod.status.initContainerStatuses
    )


def _probe_delay_s(pods: Sequence[Pod]) -> int:
    """How long running pods are expected to stay unready, because their readiness probes have not begun."""
    running = (pod for pod in pods if pod.status.phase == "Running")
    return max((item.readinessProbe.initialDelaySeconds for pod in running for item in pod.spec.containers), default=0)


def _is_ready(pod: Pod) -> bool:
    """A container without a readiness probe is ready during each short run of a crash loop, which does not count."""
    has_just_restarted = any(
        status.restartCount and time.time() - status.state.running.startedAt.seconds < STABLE_S
        for status in pod.status.containerStatuses
    )
    return pod.status.phase == "Succeeded" or (
        meta.condition_is(pod.status.conditions, "Ready") and not has_just_restarted
    )


def _has_completed(pod: Pod) -> bool:
    """Whether the pod's first container has exited with the code 0."""
    states = (status.state for status in pod.status.containerStatuses[:1])
    return any(state.HasField("terminated") and state.terminated.exitCode == 0 for state in states)


def _has_failed(pod: Pod) -> bool:
    return pod.status.phase == "Failed" or any(
        status.state.terminated.exitCode
        or status.state.waiting.reason not in ("", "ContainerCreating", "PodInitializing")
        for status in (*pod.status.initContainerStatuses, *pod.status.containerStatuses)
    )
