"""The PodStatus that the kubelet reports, computed from the pod, the runtime's state and the probes. Pure.

The rules are the Kubernetes API's: pod lifecycle (phases), PodCondition types, ContainerState. A final phase never
changes. A container that the runtime no longer has keeps its last reported state.
"""

from collections.abc import Iterable

from knarr.containers import interception
from knarr.control.api.pods.resources import pod_requests
from knarr.control.api.pods.restarts import can_restart_all, should_restart
from knarr.control.api.pods.waiting import FAILED_MOUNT
from knarr.control.kubelet.decisions.plan import (
    EVICTED,
    Failure,
    View,
    deadline_passed,
    ephemeral_specs,
    is_outdated,
    is_terminal,
)
from knarr.control.kubelet.decisions.qos import qos_class
from knarr.control.kubelet.decisions.resize import (
    applied_limits,
    has_outdated_request,
    in_effect,
    pod_needs_resize,
    quantities,
    total_resources,
)
from knarr.control.kubelet.decisions.restart import LOST_EXIT_CODE, Restarts, is_backing_off, is_sidecar
from knarr.control.kubelet.decisions.state import Container, PodRuntime, State
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import meta_v1_pb2 as meta

OWNED_CONDITIONS = (
    "PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled", "PodResizePending",
    "PodResizeInProgress", "AllContainersRestarting",
)  # fmt: skip
"""Conditions that the kubelet writes; it keeps all others as they are."""

IMAGE_BACKOFF_SHOWS_AFTER_S = 1.0
"""How long a failed pull is reported as ErrImagePull before ImagePullBackOff, seconds."""


def pod_status(
    pod: core.Pod, runtime: PodRuntime, view: View, now: float, host_ip: str = "", runtime_name: str = "knarr"
) -> core.PodStatus:
    """The status to report for ``pod`` at ``now`` (seconds since the epoch).

    ``runtime_name`` prefixes container ids, ``knarr://<id>``, as the CRI Version names the runtime.
    """
    if _is_changed_after_end(pod):
        return pod.status
    return _Status(pod, runtime, view, now, host_ip, runtime_name).build()


def _is_changed_after_end(pod: core.Pod) -> bool:
    """Whether the pod was changed after it had finished. A resize or a debugger then has no effect, and no status."""
    status = pod.status
    reported = (*status.initContainerStatuses, *status.containerStatuses, *status.ephemeralContainerStatuses)
    has_sandbox = any(c.type == "PodReadyToStartContainers" and c.status == "True" for c in status.conditions)
    is_running = any(entry.state.HasField("running") for entry in reported)
    if not is_terminal(pod) or has_sandbox or is_running:
        return False
    return 0 < status.observedGeneration < pod.metadata.generation


class _Status:
    def __init__(
        self, pod: core.Pod, runtime: PodRuntime, view: View, now: float, host_ip: str, runtime_name: str
    ) -> None:
        self.pod = pod
        self.runtime = runtime
        self.view = view
        self.now = now
        self.host_ip = host_ip
        self.runtime_name = runtime_name
        self.old = pod.status
        is_deleted = pod.metadata.HasField("deletionTimestamp")
        is_stopped = is_deleted or is_terminal(pod) or view.eviction is not None or deadline_passed(pod, now)
        self.restarts = Restarts(pod, runtime, view.replaced, is_stopped)
        self.is_ending = is_stopped or self.restarts.pod_finished()

    def build(self) -> core.PodStatus:
        status = core.PodStatus(qosClass=self.old.qosClass or qos_class(self.pod), hostIP=self.host_ip)
        if self.host_ip:
            status.hostIPs.add(ip=self.host_ip)
        self._addresses(status)
        status.startTime.CopyFrom(self.old.startTime if self.old.HasField("startTime") else time_of(self.now))
        if not self._was_rejected():
            self._containers(status)
            self._pod_resources(status)
        self._phase(status)
        self._conditions(status)
        if self.pod.metadata.HasField("generation"):
            status.observedGeneration = self.pod.metadata.generation
        # The control plane writes these, and NodeRestriction forbids a node to change them.
        status.resourceClaimStatuses.extend(self.old.resourceClaimStatuses)
        status.nodeAllocatableResourceClaimStatuses.extend(self.old.nodeAllocatableResourceClaimStatuses)
        if self.old.HasField("extendedResourceClaimStatus"):
            status.extendedResourceClaimStatus.CopyFrom(self.old.extendedResourceClaimStatus)
        return status

    def _containers(self, status: core.PodStatus) -> None:
        status.initContainerStatuses.extend(
            self._container(spec, self.old.initContainerStatuses, True) for spec in self.pod.spec.initContainers
        )
        for spec in sorted(self.pod.spec.containers, key=lambda spec: spec.name):
            status.containerStatuses.append(self._container(spec, self.old.containerStatuses))
        for spec in sorted(ephemeral_specs(self.pod), key=lambda spec: spec.name):
            status.ephemeralContainerStatuses.append(self._container(spec, self.old.ephemeralContainerStatuses))
            status.ephemeralContainerStatuses[-1].ClearField("started")
        if self._is_removed():
            self._end_waiting(status)

    def _is_removed(self) -> bool:
        """Whether the pod is deleted, and the runtime has nothing left of it. Its host ports are free then, too."""
        return self.pod.metadata.HasField("deletionTimestamp") and self.runtime.empty

    def _was_initialized(self) -> bool:
        return any(condition.type == "Initialized" and condition.status == "True" for condition in self.old.conditions)

    def _end_waiting(self, status: core.PodStatus) -> None:
        """Report the containers that were due to start as terminated. Those behind an init container keep waiting."""
        init = status.initContainerStatuses
        regular = status.containerStatuses
        begun = [index for index, entry in enumerate(init) if entry.containerID]
        last_begun = max(begun, default=0)
        due = list(init[: last_begun + 1])
        if self._was_initialized() or not init:
            due.extend(regular)
        for entry in due:
            if entry.state.HasField("waiting"):
                entry.state.CopyFrom(core.ContainerState(terminated=_unknown_end()))

    def _pod_resources(self, status: core.PodStatus) -> None:
        """Report the requests that the node has allocated to the whole pod, and the resources that are in effect."""
        is_refused = self.view.refusal is not None
        allocated = self.old.allocatedResources if is_refused else quantities(pod_requests(self.pod))
        for name, amount in allocated.items():
            status.allocatedResources[name].CopyFrom(amount)
        resources = self.old.resources if is_refused or self._is_resizing() else total_resources(self.pod)
        if resources.requests or resources.limits:
            status.resources.CopyFrom(resources)

    def _is_resizing(self) -> bool:
        specs = (*self.pod.spec.initContainers, *self.pod.spec.containers)
        instances = ((spec, self.runtime.newest(spec.name)) for spec in specs)
        if any(newest is not None and not self._has_desired_limits(spec, newest) for spec, newest in instances):
            return True
        return not self.is_ending and pod_needs_resize(self.pod, self.runtime, self.view.pod_limits)

    def _was_rejected(self) -> bool:
        """True if the pod was evicted or rejected before any container ran: it then has no container statuses."""
        reported = (*self.old.initContainerStatuses, *self.old.containerStatuses)
        rejected = self.old.phase == "Failed" and not reported
        evicted = self.view.eviction is not None or self.old.reason == EVICTED or rejected
        return evicted and not self.runtime.containers and not any(entry.containerID for entry in reported)

    def _addresses(self, status: core.PodStatus) -> None:
        sandbox = self.runtime.sandbox
        ips: Iterable[str] = sandbox.ips if sandbox is not None else ()
        if sandbox is not None and self.pod.spec.hostNetwork and self.host_ip:
            ips = (self.host_ip,)
        if not ips and self.is_ending:
            ips = [entry.ip for entry in self.old.podIPs]
        for ip in ips:
            status.podIPs.add(ip=ip)
        if status.podIPs:
            status.podIP = status.podIPs[0].ip

    def _phase(self, status: core.PodStatus) -> None:
        if self.old.phase in ("Succeeded", "Failed"):
            status.phase = self.old.phase
            status.reason = self.old.reason
            status.message = self.old.message
        elif self.view.eviction is not None:
            running = any(container.running for container in self.runtime.containers)
            status.phase = (self.old.phase or "Pending") if running else "Failed"  # Failed only once stopped
            status.reason, status.message = (
                ("", "") if running else (self.view.eviction.reason, self.view.eviction.message)
            )
        elif deadline_passed(self.pod, self.now) and any(container.running for container in self.runtime.containers):
            status.phase = self.old.phase or "Pending"
        elif deadline_passed(self.pod, self.now):
            status.phase = "Failed"
            status.reason = "DeadlineExceeded"
            status.message = "Pod was active on the node longer than the specified deadline"
        elif self._is_removed():
            states = (entry.state for entry in status.containerStatuses)
            has_succeeded = all(state.HasField("terminated") and not state.terminated.exitCode for state in states)
            status.phase = "Succeeded" if has_succeeded else "Failed"
        else:
            status.phase = phase(self.pod, self.runtime, self.restarts)
            status.reason, status.message = _interception(self.runtime)
        if not status.reason:
            status.ClearField("reason")
            status.ClearField("message")

    def _container(
        self, spec: core.Container, reported: Iterable[core.ContainerStatus], init: bool = False
    ) -> core.ContainerStatus:
        old = next((entry for entry in reported if entry.name == spec.name), None)
        instances = started_instances(self.runtime, spec.name)
        if not instances:
            status = self._absent_container(spec, old)
            has_succeeded = status.state.HasField("terminated") and not status.state.terminated.exitCode
            status.ready = self.is_ending and init and not is_sidecar(spec) and has_succeeded
            return status
        newest = instances[0]
        before = instances[1] if len(instances) > 1 else None
        probe_state = self.view.probe_state(newest)
        status = core.ContainerStatus(
            name=spec.name,
            restartCount=newest.attempt,
            image=newest.image or spec.image,
            imageID=newest.image_ref or newest.image_id,
            containerID=self._container_id(newest),
            started=newest.running and probe_state.started,
            ready=self._ready(spec, newest, init),
        )
        status.volumeMounts.extend(_mount_status(mount, newest) for mount in spec.volumeMounts)
        if (user := newest.user) is not None:
            status.user.linux.CopyFrom(
                core.LinuxContainerUser(uid=user.uid, gid=user.gid, supplementalGroups=user.groups)
            )
        self._resources(spec, newest, old, status)
        status.state.CopyFrom(self._state(spec, newest))
        if status.state.HasField("waiting") and newest.over:
            status.lastState.terminated.CopyFrom(self._terminated_state(newest))
        elif before is not None:
            status.lastState.terminated.CopyFrom(self._terminated_state(before))
        elif old is not None and old.containerID and old.restartCount < newest.attempt:  # the runtime has lost that run
            lost = self._absent_container(spec, old)
            status.lastState.CopyFrom(lost.state if lost.state.HasField("terminated") else lost.lastState)
        elif old is not None and old.HasField("lastState"):
            status.lastState.CopyFrom(old.lastState)
        return status

    def _resources(
        self, spec: core.Container, newest: Container, old: core.ContainerStatus | None, status: core.ContainerStatus
    ) -> None:
        """Report the container's actual resources, and the requests that the node has allocated."""
        before = old if old is not None and old.HasField("resources") else None
        is_refused = before is not None and self.view.refusal is not None
        requests = before.allocatedResources if before is not None and is_refused else spec.resources.requests
        for name, amount in requests.items():
            status.allocatedResources[name].CopyFrom(amount)
        is_done = not is_refused and self._has_desired_limits(spec, newest)
        status.resources.CopyFrom(spec.resources if before is None or is_done else before.resources)

    def _has_desired_limits(self, spec: core.Container, container: Container) -> bool:
        limits = applied_limits(self.pod, spec, container, self.view.resized)
        return not container.running or (
            in_effect(self.pod, spec, limits) and not has_outdated_request(spec, container)
        )

    def _ready(self, spec: core.Container, newest: Container, init: bool) -> bool:
        probe_state = self.view.probe_state(newest)
        if self.restarts.is_superseded(newest):
            return False
        if init and not is_sidecar(spec):
            return newest.succeeded
        return newest.running and probe_state.started and probe_state.ready

    def _absent_container(self, spec: core.Container, old: core.ContainerStatus | None) -> core.ContainerStatus:
        """The status of a container that is not in the runtime: not created yet, or removed since the last report."""
        status = core.ContainerStatus(
            name=spec.name, restartCount=0, image=spec.image, imageID="", ready=False, started=False
        )
        if old is not None and old.containerID:
            status.CopyFrom(old)
            status.ready = False
            status.started = False
            if old.state.HasField("running"):
                lost = status.state.terminated
                lost.CopyFrom(_unknown_end())
                lost.containerID = old.containerID
                lost.startedAt.CopyFrom(old.state.running.startedAt)
                lost.finishedAt.CopyFrom(time_of(self.now))
                status.state.ClearField("running")
            if self._failure(spec) is not None and not self.is_ending:  # as after a restore without the image
                if status.state.HasField("terminated"):
                    status.lastState.CopyFrom(status.state)
                status.state.CopyFrom(core.ContainerState(waiting=self._waiting_state(spec)))
            elif self.is_ending and status.state.HasField("waiting") and status.lastState.HasField("terminated"):
                status.state.CopyFrom(status.lastState)
            return status
        status.volumeMounts.extend(_mount_status(mount, None) for mount in spec.volumeMounts)
        status.state.waiting.CopyFrom(self._waiting_state(spec))
        return status

    def _waiting_state(self, spec: core.Container) -> core.ContainerStateWaiting:
        failure = self._failure(spec)
        if failure is not None and failure.reason != FAILED_MOUNT:
            return waiting_of(failure, spec.image, self.now)
        waiting = core.ContainerStateWaiting()
        waiting.reason = "PodInitializing" if self.pod.spec.initContainers else "ContainerCreating"
        if failure is not None:
            waiting.message = failure.message  # Kubernetes has it only in an event
        return waiting

    def _failure(self, spec: core.Container) -> Failure | None:
        """Why the container cannot start. The pod's volumes come before everything else."""
        if self.pod.metadata.HasField("deletionTimestamp"):
            return None
        of_sandbox = self.view.failures.get("")
        if of_sandbox is not None and of_sandbox.reason == FAILED_MOUNT:
            return of_sandbox
        return self.view.failures.get(spec.name)

    def _state(self, spec: core.Container, newest: Container) -> core.ContainerState:
        state = core.ContainerState()
        failure = self._failure(spec)
        is_in_backoff = is_backing_off(newest, self.now) and not is_outdated(self.pod, spec, newest, self.view)
        if newest.running:
            state.running.startedAt.CopyFrom(time_of(newest.started_s))
        elif self.is_ending or self.restarts.is_final(spec, newest) or self.restarts.is_kept(newest):
            state.terminated.CopyFrom(self._terminated_state(newest))
        elif failure is not None and not (is_in_backoff and failure.reason == "RunContainerError"):
            state.waiting.CopyFrom(self._waiting_state(spec))
        elif self.restarts.is_superseded(newest):
            state.waiting.reason = "RestartingAllContainers"
            state.waiting.message = "A restart rule restarts all containers of the pod"
        elif is_in_backoff:
            state.waiting.CopyFrom(crash_loop(self.pod, spec.name, newest))
        elif newest.id in self.view.replaced and not should_restart(spec, self.pod.spec, newest.exit_code):
            state.waiting.reason = "ContainerCreating"  # the API would not let it leave the terminated state
        else:
            state.terminated.CopyFrom(self._terminated_state(newest))
        return state

    def _terminated_state(self, container: Container) -> core.ContainerStateTerminated:
        reason = container.reason or ("Completed" if container.exit_code == 0 else "Error")
        terminated = core.ContainerStateTerminated(
            exitCode=container.exit_code, reason=reason, containerID=self._container_id(container)
        )
        if container.message:
            terminated.message = container.message
        terminated.startedAt.CopyFrom(time_of(container.started_s))
        terminated.finishedAt.CopyFrom(time_of(container.finished_s))
        return terminated

    def _container_id(self, container: Container) -> str:
        return f"{self.runtime_name}://{container.id}"

    def _conditions(self, status: core.PodStatus) -> None:
        scheduled = core.PodCondition(type="PodScheduled", status="True")
        sandbox = self.runtime.sandbox
        network = core.PodCondition(
            type="PodReadyToStartContainers",
            status=_bool(sandbox is not None and bool(sandbox.ips or self.pod.spec.hostNetwork)),
        )
        initialized = self._initialized_condition(status)
        ready = self._containers_ready(status)
        pod_ready = core.PodCondition()
        pod_ready.CopyFrom(ready)
        pod_ready.type = "Ready"
        self._readiness_gates(pod_ready)
        for condition in (network, initialized, pod_ready, ready, scheduled):
            status.conditions.append(self._stamp(condition))
        if (resize := self._resize()) is not None:
            status.conditions.append(self._stamp(resize))
        if can_restart_all(self.pod.spec):
            status.conditions.append(self._stamp(self._restarting_condition(status)))
        others = [c for c in self.old.conditions if c.type not in OWNED_CONDITIONS]
        if self.view.eviction is not None and self.view.eviction.is_disruption:
            target = core.PodCondition(type="DisruptionTarget", status="True", reason="TerminationByKubelet")
            target.message = self.view.eviction.message
            others = [c for c in others if c.type != target.type]
            others.append(self._stamp(target))
        status.conditions.extend(others)

    def _stamp(self, condition: core.PodCondition) -> core.PodCondition:
        if self.pod.metadata.HasField("generation"):
            condition.observedGeneration = self.pod.metadata.generation
        return with_transition_time(condition, self.old.conditions, self.now)

    def _restarting_condition(self, status: core.PodStatus) -> core.PodCondition:
        condition = core.PodCondition(type="AllContainersRestarting", status="False")
        if status.phase in ("Succeeded", "Failed"):
            condition.reason = "PodCompleted" if status.phase == "Succeeded" else "PodFailed"
        elif (trigger := self.restarts.trigger) is not None:
            condition.status = "True"
            condition.reason = "RestartAllContainersStarted"
            condition.message = (
                f"container {trigger.name} exited with code {trigger.exit_code}, which matches a restart rule"
            )
        return condition

    def _resize(self) -> core.PodCondition | None:
        """The condition of a resize that is not done yet."""
        if (refusal := self.view.refusal) is not None:
            return core.PodCondition(
                type="PodResizePending", status="True", reason=refusal.reason, message=refusal.message
            )
        if not self._is_resizing():
            return None
        condition = core.PodCondition(type="PodResizeInProgress", status="True")
        if self.view.resize_error:
            condition.reason = "Error"
            condition.message = self.view.resize_error
        return condition

    def _initialized_condition(self, status: core.PodStatus) -> core.PodCondition:
        done = core.PodCondition(type="Initialized", status="True")
        if status.phase == "Succeeded":
            done.reason = "PodCompleted"
            return done
        sidecars = {spec.name for spec in self.pod.spec.initContainers if is_sidecar(spec)}
        missing = [c.name for c in status.initContainerStatuses if not (c.started if c.name in sidecars else c.ready)]
        has_begun = any(self.runtime.newest(spec.name) for spec in self.pod.spec.containers)
        if self.is_ending:  # its sidecars are stopped, and its containers removed
            has_begun = has_begun or self._was_initialized()
        if missing and not has_begun:
            done.status = "False"
            done.reason = "ContainersNotInitialized"
            done.message = f"containers with incomplete status: [{' '.join(missing)}]"
        return done

    def _containers_ready(self, status: core.PodStatus) -> core.PodCondition:
        condition = core.PodCondition(type="ContainersReady", status="True")
        ready = {entry.name for entry in (*status.initContainerStatuses, *status.containerStatuses) if entry.ready}
        names = [spec.name for spec in (*filter(is_sidecar, self.pod.spec.initContainers), *self.pod.spec.containers)]
        unready = [name for name in names if name not in ready]
        if status.phase in ("Succeeded", "Failed"):
            condition.status = "False"
            condition.reason = "PodCompleted" if status.phase == "Succeeded" else "PodFailed"
        elif unready:
            condition.status = "False"
            condition.reason = "ContainersNotReady"
            condition.message = f"containers with unready status: [{' '.join(unready)}]"
        return condition

    def _readiness_gates(self, ready: core.PodCondition) -> None:
        statuses = {condition.type: condition.status for condition in self.old.conditions}
        open_gates = [
            gate.conditionType for gate in self.pod.spec.readinessGates if statuses.get(gate.conditionType) != "True"
        ]
        if ready.status == "True" and open_gates:
            ready.status = "False"
            ready.reason = "ReadinessGatesNotReady"
            ready.message = ", ".join(
                f'the status of pod readiness gate "{gate}" is not "True", but {statuses[gate]}'
                if gate in statuses
                else f'corresponding condition of pod readiness gate "{gate}" does not exist.'
                for gate in open_gates
            )


def _interception(runtime: PodRuntime) -> tuple[str, str]:
    """The reason and message of a pod in which programs of the host serve. Clients show the reason as its status."""
    sentences = [f"Container {c.name} is served by {c.message}." for c in runtime.containers if c.is_intercepted]
    return (interception.REASON, " ".join(sentences)) if sentences else ("", "")


def _unknown_end() -> core.ContainerStateTerminated:
    message = "The container could not be located when the pod was terminated"
    return core.ContainerStateTerminated(exitCode=LOST_EXIT_CODE, reason="ContainerStatusUnknown", message=message)


def _mount_status(mount: core.VolumeMount, container: Container | None) -> core.VolumeMountStatus:
    status = core.VolumeMountStatus(name=mount.name, mountPath=mount.mountPath)
    if mount.readOnly:
        path = "/" + mount.mountPath.removeprefix("/")
        is_recursive = mount.recursiveReadOnly == "Enabled" or (container and path in container.recursive_mounts)
        status.readOnly = True
        status.recursiveReadOnly = "Enabled" if is_recursive else "Disabled"
    return status


def started_instances(runtime: PodRuntime, name: str) -> list[Container]:
    """The instances that were started, newest first; the status leaves out one that is only created."""
    return [container for container in runtime.instances(name) if container.state is not State.CREATED]


def latest(runtime: PodRuntime, name: str) -> Container | None:
    """The newest instance that was started."""
    return next(iter(started_instances(runtime, name)), None)


def phase(pod: core.Pod, runtime: PodRuntime, restarts: Restarts) -> str:
    """The pod's phase from its container statuses (Kubernetes pod lifecycle)."""
    if restarts.init_failed():
        return "Failed"
    regular = [latest(runtime, spec.name) for spec in pod.spec.containers]
    if any(container is None for container in regular):
        if restarts.pod_finished():  # the runtime has lost a container that may not run again
            return "Failed" if any(map(restarts.final_exit_code, pod.spec.containers)) else "Succeeded"
        return "Running" if pod.status.phase == "Running" else "Pending"
    exited = [container for container in regular if container is not None and container.over]
    # Once the pod is being deleted, a container's own policy restarts nothing; a Job waits for the final phase.
    is_last_run = pod.metadata.HasField("deletionTimestamp") and pod.spec.restartPolicy == "Never"
    if len(exited) < len(regular) or not (is_last_run or restarts.pod_finished()):
        return "Running"
    if any(container.running for spec in pod.spec.initContainers for container in runtime.instances(spec.name)):
        return "Running"  # the sidecars are still stopping
    return "Succeeded" if all(container.succeeded for container in exited) else "Failed"


def waiting_of(failure: Failure, image: str, now: float) -> core.ContainerStateWaiting:
    """The waiting state after a failed start. A failed pull is ErrImagePull at first, then ImagePullBackOff."""
    if failure.reason == "ErrImagePull" and now >= failure.at + IMAGE_BACKOFF_SHOWS_AFTER_S:
        message = f'Back-off pulling image "{image}": ErrImagePull: {failure.message}'
        return core.ContainerStateWaiting(reason="ImagePullBackOff", message=message)
    return core.ContainerStateWaiting(reason=failure.reason, message=failure.message)


def crash_loop(pod: core.Pod, name: str, container: Container) -> core.ContainerStateWaiting:
    """The waiting state of a container that may not start again yet."""
    delay = (
        f"{int(container.backoff_s) // 60}m{int(container.backoff_s) % 60}s"
        if container.backoff_s >= 60
        else f"{int(container.backoff_s)}s"
    )
    where = f"pod={pod.metadata.name}_{pod.metadata.namespace}({pod.metadata.uid})"
    return core.ContainerStateWaiting(
        reason="CrashLoopBackOff", message=f"back-off {delay} restarting failed container={name} {where}"
    )


def with_transition_time(
    condition: core.PodCondition, old: Iterable[core.PodCondition], now: float
) -> core.PodCondition:
    """``condition`` with lastTransitionTime: unchanged while the status is the same, else ``now``."""
    before = next((entry for entry in old if entry.type == condition.type), None)
    if before is not None and before.status == condition.status and before.HasField("lastTransitionTime"):
        condition.lastTransitionTime.CopyFrom(before.lastTransitionTime)
    else:
        condition.lastTransitionTime.CopyFrom(time_of(now))
    return condition


def time_of(seconds: float) -> meta.Time:
    """meta.v1 Time, whole seconds as Kubernetes stores it."""
    return meta.Time(seconds=int(seconds), nanos=0)


def _bool(value: bool) -> str:
    return "True" if value else "False"
