"""The kubelet's decisions: computes the next CRI actions from a pod and its state in the runtime. Pure.

``plan_pod`` is level-triggered: it depends only on the current state, keeps no memory and may be called at any time.
The worker executes the actions and calls it again.

The order is that of Kubernetes' pod lifecycle: the sandbox, the init containers one after the other, then all
containers at once. If the sandbox dies, a new one replaces it and the init containers run again. On deletion the
containers stop first, then the sandbox is removed.
"""

import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from control.kubelet.decisions.qos import limits_of
from control.kubelet.decisions.resize import Refusal, applied, in_effect, needs_restart
from control.kubelet.decisions.restart import finished, is_backing_off, restart_at, successor_backoff_s
from control.kubelet.decisions.state import Container, Limits, PodRuntime, State
from protos.k8s import core_v1_pb2 as core

DEFAULT_GRACE_S = 30
EVICTED = "Evicted"
"""``status.reason`` of an evicted pod."""


@dataclass(frozen=True)
class RunSandbox:
    """Start sandbox ``attempt``, after stopping the dead sandboxes in ``replaces``."""

    attempt: int
    replaces: tuple[str, ...] = ()

    @property
    def key(self) -> tuple[str, ...]:
        """Actions with equal keys never run at the same time."""
        return ("sandbox",)


@dataclass(frozen=True)
class PullImage:
    """Pull the image of container ``name`` while the sandbox starts."""

    name: str

    @property
    def key(self) -> tuple[str, ...]:
        """See RunSandbox."""
        return ("pull", self.name)


@dataclass(frozen=True)
class StartContainer:
    """Create and start instance ``attempt`` of container ``name``. ``created``: its id, if it only needs starting."""

    name: str
    attempt: int
    sandbox_id: str
    backoff_s: float = 0.0
    created: str = ""

    @property
    def key(self) -> tuple[str, ...]:
        """See RunSandbox."""
        return ("start", self.name)


@dataclass(frozen=True)
class ResizeContainer:
    """Give running container ``id`` other limits."""

    id: str
    name: str
    limits: Limits

    @property
    def key(self) -> tuple[str, ...]:
        """See RunSandbox."""
        return ("resize", self.id)


@dataclass(frozen=True)
class StopContainer:
    """Ask container ``id`` to end within ``grace_s`` seconds, then kill it. ``reason`` is the Killing event's text.

    ``order``: the grace period of the pod's deletion; -1 if the pod is not being deleted.
    """

    id: str
    name: str
    grace_s: int
    reason: str
    order: int = -1

    @property
    def key(self) -> tuple[str, ...]:
        """Contains ``order``: a stop with a shorter grace period may run while the first stop is still in progress."""
        return ("stop", self.id, str(self.order))


@dataclass(frozen=True)
class RemoveContainer:
    """Remove container ``id``."""

    id: str

    @property
    def key(self) -> tuple[str, ...]:
        """See RunSandbox."""
        return ("remove", self.id)


@dataclass(frozen=True)
class StopSandbox:
    """Stop sandbox ``id`` without removing it, so that the logs of a finished pod stay readable."""

    id: str

    @property
    def key(self) -> tuple[str, ...]:
        """See RunSandbox."""
        return ("stop", self.id)


@dataclass(frozen=True)
class RemoveSandbox:
    """Stop and remove sandbox ``id`` with all its containers."""

    id: str

    @property
    def key(self) -> tuple[str, ...]:
        """See RunSandbox."""
        return ("remove", self.id)


@dataclass(frozen=True)
class FinishPod:
    """Delete the pod's object from the API: the runtime has nothing left of the deleted pod."""

    @property
    def key(self) -> tuple[str, ...]:
        """See RunSandbox."""
        return ("finish",)


Action = (
    RunSandbox
    | PullImage
    | StartContainer
    | ResizeContainer
    | StopContainer
    | RemoveContainer
    | StopSandbox
    | RemoveSandbox
    | FinishPod
)


@dataclass(frozen=True)
class Probed:
    """The probe results of one running container. ``failed``: the kind of probe that requires a restart, or ""."""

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
    """Why the node evicts a pod: it is short of a resource (``is_disruption``), or the pod exceeds its own limits.

    ``reason`` is ``status.reason``; it differs for a pod that the node cannot run at all.
    """

    message: str
    grace_s: int = 1
    is_disruption: bool = False
    reason: str = EVICTED


@dataclass(frozen=True)
class View:
    """The kubelet's facts about a pod in addition to the runtime's state.

    ``probes`` are by container id, ``failures`` by container name ("" is the sandbox). ``discard``: disk space is
    scarce, so remove the logs and files of a finished pod. ``kept``: how many ended instances of a container are kept
    beside the newest one, for their logs and lastState (-1: all); ``kept_s``: for how many seconds at least.
    """

    probes: Mapping[str, Probed] = field(default_factory=dict)
    failures: Mapping[str, Failure] = field(default_factory=dict)
    eviction: Eviction | None = None
    discard: bool = False
    refusal: Refusal | None = None
    """Why the node does not give the pod the resources in its spec."""
    resize_error: str = ""
    """Why the runtime did not."""
    resized: Mapping[str, Limits] = field(default_factory=dict)
    """The limits of containers that were resized since the kubelet started, by container id."""
    kept: int = 1
    kept_s: float = 0.0

    def probed(self, container: Container) -> Probed:
        """The probe results of ``container``; a container without probes is started and ready."""
        return self.probes.get(container.id, Probed())


@dataclass(frozen=True)
class Plan:
    """The actions to start now, and when to plan again even if nothing changes (seconds since the epoch)."""

    actions: tuple[Action, ...] = ()
    wake_at: float | None = None


def plan_pod(pod: core.Pod | None, runtime: PodRuntime, view: View, now: float) -> Plan:
    """The next actions for a pod. ``pod`` None: the API has no such pod, so remove its containers and sandboxes."""
    if pod is None:
        return _plan_removal(runtime, runtime.grace_s, "Stopping container {}")
    if pod.metadata.HasField("deletionTimestamp"):
        return _plan_deletion(pod, runtime, now)
    if over(pod) or deadline_passed(pod, now) or view.eviction is not None:
        return _plan_rest(pod, runtime, view)
    return _Planner(pod, runtime, view, now).plan()


def over(pod: core.Pod) -> bool:
    """True if the pod's phase is final (Succeeded or Failed)."""
    return pod.status.phase in ("Succeeded", "Failed")


def keeps_nothing(pod: core.Pod, view: View) -> bool:
    """True if the pod's logs and files are to be removed as soon as it has ended: it was evicted, or disk is scarce."""
    evicted = view.eviction is not None or (over(pod) and pod.status.reason == EVICTED)
    return evicted or (over(pod) and view.discard)


def deadline_passed(pod: core.Pod, now: float) -> bool:
    """True if the pod has been active for longer than spec.activeDeadlineSeconds."""
    limited = pod.spec.HasField("activeDeadlineSeconds") and pod.status.HasField("startTime")
    return limited and now >= pod.status.startTime.seconds + pod.spec.activeDeadlineSeconds


def grace_of(pod: core.Pod) -> int:
    """The pod's termination grace period, seconds."""
    return (
        pod.spec.terminationGracePeriodSeconds
        if pod.spec.HasField("terminationGracePeriodSeconds")
        else DEFAULT_GRACE_S
    )


def is_sidecar(spec: core.Container) -> bool:
    """True for an init container that keeps running beside the others."""
    return spec.restartPolicy == "Always"


def _plan_deletion(pod: core.Pod, runtime: PodRuntime, now: float) -> Plan:
    """Stop within the rest of the grace period. It counts from the deletion: a kubelet restart does not extend it."""
    total = pod.metadata.deletionGracePeriodSeconds
    left = math.ceil(pod.metadata.deletionTimestamp.seconds + 1 - now)
    if runtime.empty:
        return Plan((FinishPod(),))
    return _plan_removal(
        runtime, max(min(total, left), 0 if total == 0 else 1), "Stopping container {}", order=total, pod=pod
    )


def _plan_removal(runtime: PodRuntime, grace_s: int, reason: str, order: int = 0, pod: core.Pod | None = None) -> Plan:
    sidecars = {spec.name for spec in pod.spec.initContainers if is_sidecar(spec)} if pod is not None else set()
    running = [container for container in runtime.containers if container.running]
    first = [container for container in running if container.name not in sidecars] or running
    if first:
        return Plan(tuple(StopContainer(c.id, c.name, grace_s, reason.format(c.name), order) for c in first))
    return Plan(tuple(RemoveSandbox(sandbox.id) for sandbox in runtime.sandboxes))


def _plan_rest(pod: core.Pod, runtime: PodRuntime, view: View) -> Plan:
    """Stop the containers and sandbox of a finished pod. Keep them for their logs, unless ``keeps_nothing``."""
    grace_s = grace_of(pod) if view.eviction is None else view.eviction.grace_s
    running = [container for container in runtime.containers if container.running]
    if running:
        return Plan(tuple(StopContainer(c.id, c.name, grace_s, f"Stopping container {c.name}") for c in running))
    if keeps_nothing(pod, view):
        return Plan(tuple(RemoveSandbox(sandbox.id) for sandbox in runtime.sandboxes))
    return Plan(tuple(StopSandbox(sandbox.id) for sandbox in runtime.sandboxes if sandbox.ready))


class _Planner:
    """Collects the actions of a pod that should be running."""

    def __init__(self, pod: core.Pod, runtime: PodRuntime, view: View, now: float) -> None:
        self.pod, self.runtime, self.view, self.now = pod, runtime, view, now
        self.policy = pod.spec.restartPolicy or "Always"
        self.actions: list[Action] = []
        self.wakes: list[float] = []

    def plan(self) -> Plan:
        if pod_finished(self.pod, self.runtime):
            return _plan_rest(self.pod, self.runtime, self.view)
        if self.pod.spec.HasField("activeDeadlineSeconds") and self.pod.status.HasField("startTime"):
            self.wakes.append(self.pod.status.startTime.seconds + self.pod.spec.activeDeadlineSeconds)
        if self.runtime.sandbox is None:
            self._plan_sandbox()
        else:
            self._add_ephemeral()
            if self._initialised():
                for spec in self.pod.spec.containers:
                    self._advance(spec, self.policy)
        self._forget_old_instances()
        return Plan(tuple(self.actions), min(self.wakes, default=None))

    def _plan_sandbox(self) -> None:
        first = self.pod.spec.initContainers[:1] or self.pod.spec.containers
        self.actions += [PullImage(spec.name) for spec in first if not self._held_back(spec.name)]
        if not self._held_back(""):
            old = self.runtime.sandboxes
            attempt = old[0].attempt + 1 if old else 0
            self.actions.append(RunSandbox(attempt, tuple(sandbox.id for sandbox in old)))

    def _add_ephemeral(self) -> None:
        """Start ephemeral containers once, as soon as the sandbox is ready."""
        for spec in ephemeral(self.pod):
            newest = self.runtime.newest(spec.name)
            if newest is None or newest.state is State.CREATED:
                self._advance(spec, "Never")

    def _initialised(self) -> bool:
        """Advance the init containers; True if the regular containers may run."""
        started = any(self.runtime.in_sandbox(spec.name) for spec in self.pod.spec.containers)
        for spec in self.pod.spec.initContainers:
            sidecar = is_sidecar(spec)
            if started and not sidecar:
                continue
            container = self.runtime.in_sandbox(spec.name)
            if container is not None and container.succeeded and not sidecar:
                continue
            self._advance(spec, "Always" if sidecar or self.policy == "Always" else self.policy, rerun=True)
            up = sidecar and container is not None and container.running and self.view.probed(container).started
            if not up and not started:
                return False
        return True

    def _advance(self, spec: core.Container, policy: str, rerun: bool = False) -> None:
        """Take the next step for one container: start it, restart it when due, or stop it if it must be restarted.

        ``rerun``: run it again in a new sandbox even if it had finished in an earlier one (init containers).
        """
        container = self.runtime.in_sandbox(spec.name)
        last = self.runtime.newest(spec.name)
        if container is not None and container.running:
            self._check_running(spec, container)
        elif container is not None and container.state is State.CREATED:
            self._start(spec, container.attempt, container.backoff_s, created=container.id)
        elif last is None:
            self._start(spec, 0, 0.0)
        elif container is None and (rerun or not last.over):
            self._start(spec, last.attempt + 1, last.backoff_s)
        elif not finished(last, policy):
            self._restart(spec, last)

    def _check_running(self, spec: core.Container, container: Container) -> None:
        probed = self.view.probed(container)
        if container.spec_hash and container.spec_hash != spec_hash(spec):
            self._stop(container, f"Container {spec.name} definition changed, will be restarted")
        elif probed.failed:
            self._stop(
                container, f"Container {spec.name} failed {probed.failed} probe, will be restarted", probed.grace_s
            )
        elif self.view.refusal is None:
            self._resize(spec, container)

    def _resize(self, spec: core.Container, container: Container) -> None:
        limits = applied(self.pod, container, self.view.resized)
        if needs_restart(spec, limits):
            self._stop(container, f"Container {spec.name} resize requires restart")
        elif not in_effect(spec, limits):
            self.actions.append(ResizeContainer(container.id, spec.name, limits_of(spec)))

    def _restart(self, spec: core.Container, last: Container) -> None:
        if is_backing_off(last, self.now):
            self.wakes.append(restart_at(last))
        else:
            self._start(spec, last.attempt + 1, successor_backoff_s(last))

    def _start(self, spec: core.Container, attempt: int, backoff_s: float, created: str = "") -> None:
        if self.runtime.sandbox is not None and not self._held_back(spec.name):
            self.actions.append(StartContainer(spec.name, attempt, self.runtime.sandbox.id, backoff_s, created))

    def _stop(self, container: Container, reason: str, grace_s: int | None = None) -> None:
        chosen = grace_of(self.pod) if grace_s is None else grace_s
        self.actions.append(StopContainer(container.id, container.name, chosen, reason))

    def _held_back(self, name: str) -> bool:
        failure = self.view.failures.get(name)
        if failure is None or failure.retry_at <= self.now:
            return False
        self.wakes.append(failure.retry_at)
        return True

    def _forget_old_instances(self) -> None:
        names = {container.name for container in self.runtime.containers}
        for name in sorted(names) if self.view.kept >= 0 else ():
            stale = [c for c in self.runtime.instances(name)[1 + self.view.kept :] if not c.running]
            self.wakes += [due for c in stale if (due := c.finished_s + self.view.kept_s) > self.now]
            self.actions += [RemoveContainer(c.id) for c in stale if c.finished_s + self.view.kept_s <= self.now]
        used = {container.sandbox_id for container in self.runtime.containers}
        self.actions += [RemoveSandbox(s.id) for s in self.runtime.sandboxes[1:] if s.id not in used]


def pod_finished(pod: core.Pod, runtime: PodRuntime) -> bool:
    """True if every container has ended and none may restart, or an init container failed for good."""
    policy = pod.spec.restartPolicy or "Always"
    return init_failed(pod, runtime) or all(_rests(spec, runtime, policy) for spec in pod.spec.containers)


def init_failed(pod: core.Pod, runtime: PodRuntime) -> bool:
    """True if an init container failed and the restart policy forbids another attempt."""
    last = [runtime.newest(spec.name) for spec in pod.spec.initContainers if not is_sidecar(spec)]
    return pod.spec.restartPolicy == "Never" and any(c is not None and c.over and not c.succeeded for c in last)


def _rests(spec: core.Container, runtime: PodRuntime, policy: str) -> bool:
    newest = runtime.newest(spec.name)
    return newest is not None and finished(newest, policy)


def spec_hash(spec: core.Container) -> str:
    """A short hash of the fields whose change requires a new container: name and image."""
    from hashlib import sha256

    return sha256(f"{spec.name}\0{spec.image}".encode()).hexdigest()[:8]


def ephemeral(pod: core.Pod) -> list[core.Container]:
    """The ephemeral containers as ordinary container specs, with restartPolicy Never."""
    specs = []
    for added in pod.spec.ephemeralContainers:
        spec = core.Container.FromString(added.ephemeralContainerCommon.SerializeToString())
        spec.restartPolicy = "Never"
        specs.append(spec)
    return specs


def specs(pod: core.Pod) -> Iterable[core.Container]:
    """Every container of the pod, init containers first."""
    return [*pod.spec.initContainers, *pod.spec.containers, *ephemeral(pod)]
