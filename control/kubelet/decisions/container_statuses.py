"""The ContainerStatus of each container of a pod, by the rules of the Kubernetes API.

A container that the runtime no longer has keeps its last reported state.

This module is pure (it does no I/O).
"""

from collections.abc import Iterable

from knarr.control.api.pods.restarts import should_restart
from knarr.control.api.pods.waiting import FAILED_MOUNT, POST_START_ERROR
from knarr.control.kubelet.decisions.plan import Failure, ephemeral_specs, is_outdated
from knarr.control.kubelet.decisions.restart import LOST_EXIT_CODE, is_sidecar
from knarr.control.kubelet.decisions.state import Container, PodRuntime, State
from knarr.control.kubelet.decisions.status_inputs import Observed, time_of
from knarr.formats.units import format_duration_s
from knarr.protos.k8s import core_v1_pb2 as core

IMAGE_BACKOFF_SHOWS_AFTER_S = 1.0
"""The number of seconds for which a failed pull is reported as ErrImagePull before it becomes ImagePullBackOff."""


def set_container_statuses(observed: Observed, status: core.PodStatus) -> None:
    """Add all container statuses to a pod's status.

    Init containers keep their order, and the others are sorted by name.
    """
    status.initContainerStatuses.extend(
        _container_status(observed, spec, observed.old.initContainerStatuses, init=True)
        for spec in observed.pod.spec.initContainers
    )
    for spec in sorted(observed.pod.spec.containers, key=lambda spec: spec.name):
        status.containerStatuses.append(_container_status(observed, spec, observed.old.containerStatuses))
    for spec in sorted(ephemeral_specs(observed.pod), key=lambda spec: spec.name):
        status.ephemeralContainerStatuses.append(
            _container_status(observed, spec, observed.old.ephemeralContainerStatuses)
        )
        status.ephemeralContainerStatuses[-1].ClearField("started")
    if observed.is_removed():
        _end_waiting(observed, status)


def started_instances(runtime: PodRuntime, name: str) -> list[Container]:
    """Return the instances of a container that have been started, newest first."""
    return [container for container in runtime.instances(name) if container.state is not State.CREATED]


def _end_waiting(observed: Observed, status: core.PodStatus) -> None:
    """Mark a deleted pod's waiting containers as terminated, unless an init container was still blocking them."""
    init = status.initContainerStatuses
    regular = status.containerStatuses
    begun = [index for index, entry in enumerate(init) if entry.containerID]
    last_begun = max(begun, default=0)
    due = list(init[: last_begun + 1])
    if observed.was_initialized() or not init:
        due.extend(regular)
    for entry in due:
        if entry.state.HasField("waiting"):
            entry.state.CopyFrom(core.ContainerState(terminated=_unknown_end()))


def _container_status(
    observed: Observed, spec: core.Container, reported: Iterable[core.ContainerStatus], init: bool = False
) -> core.ContainerStatus:
    old = next((entry for entry in reported if entry.name == spec.name), None)
    instances = started_instances(observed.runtime, spec.name)
    if not instances:
        status = _absent_container(observed, spec, old)
        has_succeeded = status.state.HasField("terminated") and not status.state.terminated.exitCode
        status.ready = observed.is_ending and init and not is_sidecar(spec) and has_succeeded
        return status
    newest = instances[0]
    before = instances[1] if len(instances) > 1 else None
    probe_state = observed.view.probe_state(newest)
    status = core.ContainerStatus(
        name=spec.name,
        restartCount=newest.attempt,
        image=newest.image or spec.image,
        imageID=newest.image_ref or newest.image_id,
        containerID=_container_id(observed, newest),
        started=newest.running and probe_state.started,
        ready=_is_ready(observed, spec, newest, init),
    )
    status.volumeMounts.extend(_mount_status(mount, newest) for mount in spec.volumeMounts)
    if (user := newest.user) is not None:
        status.user.linux.CopyFrom(core.LinuxContainerUser(uid=user.uid, gid=user.gid, supplementalGroups=user.groups))
    _set_container_resources(observed, spec, newest, old, status)
    status.state.CopyFrom(_state(observed, spec, newest))
    if status.state.HasField("waiting") and newest.over:
        status.lastState.terminated.CopyFrom(_terminated_state(observed, newest))
    elif before is not None:
        status.lastState.terminated.CopyFrom(_terminated_state(observed, before))
    elif old is not None and old.containerID and old.restartCount < newest.attempt:  # the runtime has lost that run
        lost = _absent_container(observed, spec, old)
        status.lastState.CopyFrom(lost.state if lost.state.HasField("terminated") else lost.lastState)
    elif old is not None and old.HasField("lastState"):
        status.lastState.CopyFrom(old.lastState)
    return status


def _set_container_resources(
    observed: Observed,
    spec: core.Container,
    newest: Container,
    old: core.ContainerStatus | None,
    status: core.ContainerStatus,
) -> None:
    """Report the container's actual resources, and the requests that the node has allocated."""
    before = old if old is not None and old.HasField("resources") else None
    is_refused = before is not None and observed.view.refusal is not None
    requests = before.allocatedResources if before is not None and is_refused else spec.resources.requests
    for name, amount in requests.items():
        status.allocatedResources[name].CopyFrom(amount)
    is_done = not is_refused and observed.has_desired_limits(spec, newest)
    status.resources.CopyFrom(spec.resources if before is None or is_done else before.resources)


def _is_ready(observed: Observed, spec: core.Container, newest: Container, init: bool) -> bool:
    probe_state = observed.view.probe_state(newest)
    if observed.restarts.is_superseded(newest):
        return False
    if init and not is_sidecar(spec):
        return newest.succeeded
    return newest.running and probe_state.started and probe_state.ready


def _absent_container(
    observed: Observed, spec: core.Container, old: core.ContainerStatus | None
) -> core.ContainerStatus:
    """Build the status of a container that has not been created yet, or has been removed from the runtime."""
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
            lost.finishedAt.CopyFrom(time_of(observed.now))
            status.state.ClearField("running")
        if _failure(observed, spec) is not None and not observed.is_ending:  # as after a restore without the image
            if status.state.HasField("terminated"):
                status.lastState.CopyFrom(status.state)
            status.state.CopyFrom(core.ContainerState(waiting=_waiting_state(observed, spec)))
        elif observed.is_ending and status.state.HasField("waiting") and status.lastState.HasField("terminated"):
            status.state.CopyFrom(status.lastState)
        return status
    status.volumeMounts.extend(_mount_status(mount, None) for mount in spec.volumeMounts)
    status.state.waiting.CopyFrom(_waiting_state(observed, spec))
    return status


def _waiting_state(observed: Observed, spec: core.Container) -> core.ContainerStateWaiting:
    failure = _failure(observed, spec)
    if failure is not None and failure.reason != FAILED_MOUNT:
        return waiting_of(failure, spec.image, observed.now)
    waiting = core.ContainerStateWaiting()
    waiting.reason = "PodInitializing" if observed.pod.spec.initContainers else "ContainerCreating"
    if failure is not None:
        waiting.message = failure.message  # Kubernetes has it only in an event
    return waiting


def _failure(observed: Observed, spec: core.Container) -> Failure | None:
    """Return the reason why a container cannot start, if any. A failed volume mount takes precedence."""
    if observed.pod.metadata.HasField("deletionTimestamp"):
        return None
    of_sandbox = observed.view.failures.get("")
    if of_sandbox is not None and of_sandbox.reason == FAILED_MOUNT:
        return of_sandbox
    failure = observed.view.failures.get(spec.name)
    if failure is not None and failure.reason == POST_START_ERROR and observed.now >= failure.retry_at:
        return None  # from now on, the container waits only for its crash-loop back-off
    return failure


def _state(observed: Observed, spec: core.Container, newest: Container) -> core.ContainerState:
    state = core.ContainerState()
    failure = _failure(observed, spec)
    has_delay = observed.restarts.is_backing_off(newest, observed.now)
    is_in_backoff = has_delay and not is_outdated(observed.pod, spec, newest, observed.view)
    if newest.running:
        state.running.startedAt.CopyFrom(time_of(newest.started_s))
    elif observed.is_ending or observed.restarts.is_final(spec, newest) or observed.restarts.is_kept(newest):
        state.terminated.CopyFrom(_terminated_state(observed, newest))
    elif failure is not None and not (is_in_backoff and failure.reason == "RunContainerError"):
        state.waiting.CopyFrom(_waiting_state(observed, spec))
    elif observed.restarts.is_superseded(newest):
        state.waiting.reason = "RestartingAllContainers"
        state.waiting.message = "A restart rule restarts all containers of the pod"
    elif is_in_backoff:
        state.waiting.CopyFrom(crash_loop(observed.pod, spec.name, newest))
    elif newest.id in observed.view.replaced and not should_restart(spec, observed.pod.spec, newest.exit_code):
        state.waiting.reason = "ContainerCreating"  # the API would not let it leave the terminated state
    else:
        state.terminated.CopyFrom(_terminated_state(observed, newest))
    return state


def _terminated_state(observed: Observed, container: Container) -> core.ContainerStateTerminated:
    reason = container.reason or ("Completed" if container.exit_code == 0 else "Error")
    terminated = core.ContainerStateTerminated(
        exitCode=container.exit_code, reason=reason, containerID=_container_id(observed, container)
    )
    if container.message:
        terminated.message = container.message
    terminated.startedAt.CopyFrom(time_of(container.started_s))
    terminated.finishedAt.CopyFrom(time_of(container.finished_s))
    return terminated


def _container_id(observed: Observed, container: Container) -> str:
    return f"{observed.runtime_name}://{container.id}"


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


def waiting_of(failure: Failure, image: str, now: float) -> core.ContainerStateWaiting:
    """Return the waiting state for a failed start.

    A failed pull is shown as ErrImagePull at first, and then as ImagePullBackOff.
    """
    if failure.reason == "ErrImagePull" and now >= failure.at + IMAGE_BACKOFF_SHOWS_AFTER_S:
        message = f'Back-off pulling image "{image}": ErrImagePull: {failure.message}'
        return core.ContainerStateWaiting(reason="ImagePullBackOff", message=message)
    return core.ContainerStateWaiting(reason=failure.reason, message=failure.message)


def crash_loop(pod: core.Pod, name: str, container: Container) -> core.ContainerStateWaiting:
    """Return the CrashLoopBackOff waiting state for a container."""
    delay = format_duration_s(container.backoff_s)
    where = f"pod={pod.metadata.name}_{pod.metadata.namespace}({pod.metadata.uid})"
    return core.ContainerStateWaiting(
        reason="CrashLoopBackOff", message=f"back-off {delay} restarting failed container={name} {where}"
    )
