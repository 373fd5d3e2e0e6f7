"""The pod planner: computes the next CRI actions from a pod and its state in the runtime.

``plan_pod`` is level-triggered: it depends only on the current state, is stateless and may be called at any time.
The worker executes the actions and calls it again.

The order is that of Kubernetes' pod lifecycle: the sandbox, the init containers one after the other, then all
containers at once, except that a postStart hook delays the containers after its own. If the sandbox dies, a new one
replaces it and the init containers run again. On deletion the regular containers stop first, then the sidecars in
reverse order, and then the sandbox is removed.

This module is pure (it does no I/O).
"""

import math
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
lazy from hashlib import sha256

from knarr.control.api.pods.restarts import should_restart
from knarr.control.kubelet.decisions.actions import (
    Action,
    FinishPod,
    PullImage,
    RemoveContainer,
    RemoveSandbox,
    ResizeContainer,
    ResizePod,
    RunSandbox,
    StartContainer,
    StopContainer,
    StopSandbox,
)
from knarr.control.kubelet.decisions.qos import limits_of, pod_limits_of
from knarr.control.kubelet.decisions.resize import (
    PendingResize,
    applied_limits,
    has_outdated_request,
    in_effect,
    needs_restart,
    pod_needs_resize,
)
from knarr.control.kubelet.decisions.restart import (
    BACKOFF,
    CYCLE_MIN_S,
    Restarts,
    is_sidecar,
    restart_at,
)
from knarr.control.kubelet.decisions.state import Container, Limits, PodRuntime, State
from knarr.protos.k8s import core_v1_pb2 as core

DEFAULT_GRACE_S = 30
EVICTED = "Evicted"
"""``status.reason`` of an evicted pod."""


@dataclass(frozen=True)
class ProbeState:
    """The probe results of a running container.

    If a failed probe requires a restart, ``failed`` is the probe's kind.
    """

    ready: bool = True
    started: bool = True
    failed: str = ""
    grace_s: int | None = None


@dataclass(frozen=True)
class Failure:
    """A failed attempt to start a sandbox or container, which left no container in the runtime.

    ``reason`` and ``message`` become the container's waiting state. The next attempt is at ``retry_at`` or later.
    """

    reason: str
    message: str
    at: float
    retry_at: float


@dataclass(frozen=True)
class Eviction:
    """A decision to evict or reject a pod, with the reason and message for the pod's status.

    ``is_disruption`` is true if the cause is node pressure, and not the pod itself.
    """

    message: str
    grace_s: int = 1
    is_disruption: bool = False
    reason: str = EVICTED


@dataclass(frozen=True)
class View:
    """The kubelet's in-memory knowledge of a pod, which supplements the state that the runtime reports.

    ``probes`` is keyed by container ID. ``failures`` is keyed by container name, with "" for the sandbox. ``discard``
    requests the removal of a finished pod's logs and files. ``dead_containers_max`` is the number of older instances to
    keep per container (-1 keeps all), and ``retention_s`` is the minimum time to keep them.
    """

    probes: Mapping[str, ProbeState] = field(default_factory=dict)
    failures: Mapping[str, Failure] = field(default_factory=dict)
    eviction: Eviction | None = None
    discard: bool = False
    refusal: PendingResize | None = None
    """The reason why the node cannot grant a requested resize, if any."""
    resize_error: str = ""
    """Why the runtime failed to resize the pod."""
    resized: Mapping[str, Limits] = field(default_factory=dict)
    """The limits of containers that were resized since the kubelet started, by container id."""
    pod_limits: Limits | None = None
    """The limits of the pod's cgroup, if they were set since the kubelet started."""
    replaced: Collection[str] = ()
    """The IDs of containers that were stopped in order to restart them, after a failed probe or a changed spec."""
    dead_containers_max: int = 1
    retention_s: float = 0.0

    def probe_state(self, container: Container) -> ProbeState:
        """Return a container's probe results. A container without probes counts as started and ready."""
        return self.probes.get(container.id, ProbeState())


@dataclass(frozen=True)
class Plan:
    """The actions to start now, and when to plan again even if nothing changes (seconds since the epoch)."""

    actions: tuple[Action, ...] = ()
    wake_at: float | None = None


def plan_pod(pod: core.Pod | None, runtime: PodRuntime, view: View, now: float) -> Plan:
    """Compute the next actions for a pod. If ``pod`` is None, the pod was deleted and its containers are removed."""
    if pod is None:
        return _plan_removal(runtime, runtime.grace_s)
    if pod.metadata.HasField("deletionTimestamp"):
        return _plan_deletion(pod, runtime, now)
    if is_terminal(pod) or deadline_passed(pod, now) or view.eviction is not None:
        return _plan_termination(pod, runtime, view)
    return _Planner(pod, runtime, view, now).plan()


def before_hooks(
    pod: core.Pod, runtime: PodRuntime, starting: Collection[str], replaced: Collection[str] = ()
) -> PodRuntime:
    """Return the runtime state with containers shown as not yet started while their postStart hooks run.

    Such containers are not probed, are not ready, and delay later containers. ``starting`` holds the names of the
    containers that are being started, and ``replaced`` is the field of :class:`View`.
    """
    regular = (*pod.spec.initContainers, *pod.spec.containers)
    names = {spec.name for spec in regular if spec.name in starting and spec.lifecycle.HasField("postStart")}
    if not names or Restarts(pod, runtime, replaced).pod_finished():  # a sidecar that runs must now be stopped
        return runtime
    containers = (replace(c, state=State.CREATED) if c.running and c.name in names else c for c in runtime.containers)
    return replace(runtime, containers=tuple(containers))


def is_terminal(pod: core.Pod) -> bool:
    """True if the pod's phase is final (Succeeded or Failed)."""
    return pod.status.phase in ("Succeeded", "Failed")


def should_discard(pod: core.Pod, view: View) -> bool:
    """Return whether to remove a pod's logs and files as soon as it terminates, as after an eviction."""
    evicted = view.eviction is not None or (is_terminal(pod) and pod.status.reason == EVICTED)
    return evicted or (is_terminal(pod) and view.discard)


def deadline_passed(pod: core.Pod, now: float) -> bool:
    """True if the pod has been active for longer than spec.activeDeadlineSeconds."""
    limited = pod.spec.HasField("activeDeadlineSeconds") and pod.status.HasField("startTime")
    return limited and now >= pod.status.startTime.seconds + pod.spec.activeDeadlineSeconds


def grace_of(pod: core.Pod) -> int:
    """Return the pod's termination grace period in seconds."""
    return (
        pod.spec.terminationGracePeriodSeconds
        if pod.spec.HasField("terminationGracePeriodSeconds")
        else DEFAULT_GRACE_S
    )


def _plan_deletion(pod: core.Pod, runtime: PodRuntime, now: float) -> Plan:
    """Plan how to stop and remove a deleted pod within its remaining grace period."""
    total = pod.metadata.deletionGracePeriodSeconds
    # The grace period counts from the deletion, so a kubelet restart does not extend it.
    remaining = math.ceil(pod.metadata.deletionTimestamp.seconds + 1 - now)
    if runtime.empty:
        return Plan((FinishPod(),))
    return _plan_removal(runtime, max(min(total, remaining), 0 if total == 0 else 1), order=total, pod=pod)


def stop_order(pod: core.Pod) -> dict[str, list[str]]:
    """Map each sidecar to the containers that must stop first, namely the regular containers and later sidecars."""
    order = {}
    earlier = [spec.name for spec in pod.spec.containers]
    for spec in filter(is_sidecar, reversed(pod.spec.initContainers)):
        order[spec.name], earlier = earlier, [*earlier, spec.name]
    return order


def _stop_all(pod: core.Pod | None, runtime: PodRuntime, grace_s: int, order: int = -1) -> tuple[StopContainer, ...]:
    """Return the actions that stop all running containers, with sidecars last."""
    running = [container for container in runtime.containers if container.running]
    after = {
        name: tuple(container.id for container in running if container.name in earlier)
        for name, earlier in (stop_order(pod) if pod is not None else {}).items()
    }
    stops = [
        StopContainer(c.id, c.name, grace_s, f"Stopping container {c.name}", order, after.get(c.name, ()))
        for c in running
    ]
    return tuple(sorted(stops, key=lambda stop: len(stop.after)))


def _plan_removal(runtime: PodRuntime, grace_s: int, order: int = 0, pod: core.Pod | None = None) -> Plan:
    if stops := _stop_all(pod, runtime, grace_s, order):
        return Plan(stops)
    # The newest sandbox goes last. Otherwise the status would go back to the containers of an older one.
    return Plan(tuple(RemoveSandbox(sandbox.id) for sandbox in runtime.sandboxes[1:] or runtime.sandboxes))


def _plan_termination(pod: core.Pod, runtime: PodRuntime, view: View) -> Plan:
    """Plan how to stop a finished or evicted pod. Stopped containers are normally kept for their logs."""
    grace_s = grace_of(pod) if view.eviction is None else view.eviction.grace_s
    if stops := _stop_all(pod, runtime, grace_s):
        return Plan(stops)
    if should_discard(pod, view):
        return _plan_removal(runtime, grace_s)
    return Plan(tuple(StopSandbox(sandbox.id) for sandbox in runtime.sandboxes if sandbox.ready))


class _Planner:
    """Collects the actions of a pod that should be running."""

    def __init__(self, pod: core.Pod, runtime: PodRuntime, view: View, now: float) -> None:
        self.pod = pod
        self.runtime = runtime
        self.view = view
        self.now = now
        self.restarts = Restarts(pod, runtime, due_replacements(pod, runtime, view))
        self.is_resizing_pod = view.refusal is None and pod_needs_resize(pod, runtime, view.pod_limits)
        self.actions: list[Action] = []
        self.wakes: list[float] = []
        self.awaits_hook = False

    def plan(self) -> Plan:
        if self.restarts.pod_finished():
            return _plan_termination(self.pod, self.runtime, self.view)
        if self.pod.spec.HasField("activeDeadlineSeconds") and self.pod.status.HasField("startTime"):
            self.wakes.append(self.pod.status.startTime.seconds + self.pod.spec.activeDeadlineSeconds)
        if self.runtime.sandbox is None:
            self._plan_sandbox()
        else:
            if self.is_resizing_pod:
                self.actions.append(ResizePod(self.runtime.sandbox.id, pod_limits_of(self.pod)))
            self._add_ephemeral()
            if self._previous_cycle_ended() and self._advance_init():
                for spec in self.pod.spec.containers:
                    self._advance(spec)
        self._remove_old_instances()
        return Plan(tuple(self.actions), min(self.wakes, default=None))

    def _plan_sandbox(self) -> None:
        first = self.pod.spec.initContainers[:1] or self.pod.spec.containers
        self.actions += [PullImage(spec.name) for spec in first if not self._is_backing_off(spec.name)]
        if not self._is_backing_off(""):
            old = self.runtime.sandboxes
            attempt = old[0].attempt + 1 if old else 0
            self.actions.append(RunSandbox(attempt, tuple(sandbox.id for sandbox in old)))

    def _add_ephemeral(self) -> None:
        """Start ephemeral containers once, as soon as the sandbox is ready."""
        for spec in ephemeral_specs(self.pod):
            newest = self.runtime.newest(spec.name)
            if newest is None or newest.state is State.CREATED:
                self._advance(spec)

    def _previous_cycle_ended(self) -> bool:
        """Plan the kills that a RestartAllContainers rule requires. Return whether new containers may start."""
        if running := self.restarts.to_kill():
            reason = "Container {} is killed because all containers of the pod restart"
            self.actions += [StopContainer(c.id, c.name, 0, reason.format(c.name), order=0) for c in running]
            return False
        trigger = self.restarts.trigger
        if trigger is not None and 0 <= self.now - trigger.started_s < CYCLE_MIN_S:
            self.wakes.append(trigger.started_s + CYCLE_MIN_S)
            return False
        return True

    def _current(self, name: str) -> Container | None:
        """Return a container's newest instance, unless it predates the sandbox or a restart of all containers."""
        container = self.runtime.in_sandbox(name)
        return None if container is None or self.restarts.is_superseded(container) else container

    def _advance_init(self) -> bool:
        """Plan the next step for the init containers. Return whether the regular containers may run."""
        started = any(self._current(spec.name) for spec in self.pod.spec.containers)
        for spec in self.pod.spec.initContainers:
            sidecar = is_sidecar(spec)
            if started and not sidecar:
                continue
            container = self._current(spec.name)
            if container is not None and container.succeeded and not sidecar:
                continue
            self._advance(spec, rerun=True)
            up = sidecar and container is not None and container.running and self.view.probe_state(container).started
            if not up and not started:
                return False
        return True

    def _advance(self, spec: core.Container, rerun: bool = False) -> None:
        """Plan the next step for one container, such as a start, restart or stop.

        With ``rerun``, a finished container runs again in a new sandbox, as init containers must.
        """
        container = self._current(spec.name)
        last = self.runtime.newest(spec.name)
        if container is not None and container.running:
            self._check_running(spec, container)
        elif container is not None and container.state is State.CREATED:
            self._start(spec, container.attempt, container.backoff_s, created=container.id)
        elif last is None:
            if self.restarts.final_exit_code(spec) is None:
                self._start(spec, _first_attempt(self.pod, spec.name), 0.0)
        elif self.restarts.is_superseded(last):
            self._start(spec, last.attempt + 1, 0.0)
        elif container is None and (rerun or not last.over):
            self._start(spec, last.attempt + 1, last.backoff_s)
        elif not (self.restarts.is_final(spec, last) or self.restarts.is_kept(last)):
            self._restart(spec, last)

    def _check_running(self, spec: core.Container, container: Container) -> None:
        probe_state = self.view.probe_state(container)
        if container.spec_hash and container.spec_hash != spec_hash(spec):
            self._stop(container, f"Container {spec.name} definition changed, will be restarted", is_replaced=True)
        elif probe_state.failed:
            # As in Kubernetes, the exit code does not matter, because a program may exit with 0 when it is stopped.
            restarts = (spec.restartPolicy or self.pod.spec.restartPolicy) != "Never"
            reason = f"Container {spec.name} failed {probe_state.failed} probe"
            reason += ", will be restarted" if restarts else ""
            self._stop(container, reason, probe_state.grace_s, is_replaced=restarts)
        elif self.view.refusal is None:
            self._resize(spec, container)

    def _resize(self, spec: core.Container, container: Container) -> None:
        limits = applied_limits(self.pod, spec, container, self.view.resized)
        if needs_restart(self.pod, spec, limits) or has_outdated_request(spec, container):
            self._stop(container, f"Container {spec.name} resize requires restart", is_replaced=True)
        elif not in_effect(self.pod, spec, limits) and not self.is_resizing_pod:
            desired = limits_of(spec, self.pod.spec.resources.limits)
            self.actions.append(ResizeContainer(container.id, spec.name, desired))

    def _restart(self, spec: core.Container, last: Container) -> None:
        if is_outdated(self.pod, spec, last, self.view):
            self._start(spec, last.attempt + 1, BACKOFF.first_s)
        elif self.restarts.is_backing_off(last, self.now):
            self.wakes.append(restart_at(last))
        else:
            self._start(spec, last.attempt + 1, self.restarts.successor_backoff_s(last))

    def _start(self, spec: core.Container, attempt: int, backoff_s: float, created: str = "") -> None:
        if self.is_resizing_pod and not self.view.resize_error:
            return  # cgroup v1 rejects a CPU quota above that of the pod
        if (
            (sandbox := self.runtime.sandbox) is not None
            and not self.awaits_hook
            and not self._is_backing_off(spec.name)
        ):
            self.awaits_hook = spec.lifecycle.HasField("postStart")
            self.actions.append(StartContainer(spec.name, attempt, sandbox.id, backoff_s, created, self.restarts.cycle))

    def _stop(self, container: Container, reason: str, grace_s: int | None = None, is_replaced: bool = False) -> None:
        selected = grace_of(self.pod) if grace_s is None else grace_s
        self.actions.append(StopContainer(container.id, container.name, selected, reason, is_replaced=is_replaced))

    def _is_backing_off(self, name: str) -> bool:
        failure = self.view.failures.get(name)
        if failure is None or failure.retry_at <= self.now:
            return False
        self.wakes.append(failure.retry_at)
        return True

    def _remove_old_instances(self) -> None:
        names = {container.name for container in self.runtime.containers}
        if self.view.dead_containers_max >= 0:
            for name in sorted(names):
                stale = [c for c in self.runtime.instances(name)[1 + self.view.dead_containers_max :] if not c.running]
                self.wakes += [due for c in stale if (due := c.finished_s + self.view.retention_s) > self.now]
                self.actions += [
                    RemoveContainer(c.id) for c in stale if c.finished_s + self.view.retention_s <= self.now
                ]
        used = {container.sandbox_id for container in self.runtime.containers}
        self.actions += [RemoveSandbox(s.id) for s in self.runtime.sandboxes[1:] if s.id not in used]


def _first_attempt(pod: core.Pod, name: str) -> int:
    """Return the restart count for a container that is not in the runtime.

    After a node restart, the count continues from the pod's status.
    """
    status = pod.status
    reported = (*status.initContainerStatuses, *status.containerStatuses, *status.ephemeralContainerStatuses)
    return next((entry.restartCount + 1 for entry in reported if entry.name == name and entry.containerID), 0)


def is_outdated(pod: core.Pod, spec: core.Container, container: Container, view: View) -> bool:
    """Return whether a container's image or resources have changed since the container was created."""
    if container.spec_hash and container.spec_hash != spec_hash(spec):
        return True
    if container.limits is None or view.refusal is not None:  # a successor would get the old resources again
        return False
    return container.limits != limits_of(spec, pod.spec.resources.limits)


def due_replacements(pod: core.Pod, runtime: PodRuntime, view: View) -> set[str]:
    """Return the IDs of the containers in ``view.replaced`` that restart whatever their exit code is.

    Kubernetes tries only once to start the successor of a container that a probe has killed. If the back-off prevents
    that start, the restart policy decides later, so a container that has exited with 0 under OnFailure stays stopped.
    """
    due = set(view.replaced)
    for spec in specs(pod) if due else ():
        last = runtime.newest(spec.name)
        if last is None or not last.over or is_outdated(pod, spec, last, view) or has_outdated_request(spec, last):
            continue
        is_delayed = Restarts(pod, runtime).is_replacement_delayed(last)
        if is_delayed and not should_restart(spec, pod.spec, last.exit_code):
            due.discard(last.id)
    return due


def spec_hash(spec: core.Container) -> str:
    """A short hash of the fields whose change requires a new container: name and image."""
    return sha256(f"{spec.name}\0{spec.image}".encode()).hexdigest()[:8]


def ephemeral_specs(pod: core.Pod) -> list[core.Container]:
    """The ephemeral containers as ordinary container specs, with restartPolicy Never."""
    specs = []
    for added in pod.spec.ephemeralContainers:
        spec = core.Container.FromString(added.ephemeralContainerCommon.SerializeToString())
        spec.restartPolicy = "Never"
        specs.append(spec)
    return specs


def specs(pod: core.Pod) -> Iterable[core.Container]:
    """Every container of the pod, init containers first."""
    return [*pod.spec.initContainers, *pod.spec.containers, *ephemeral_specs(pod)]
